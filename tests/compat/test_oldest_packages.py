"""Runs nodes and the command line with each dependency at the lowest version that pyproject.toml allows."""

from __future__ import annotations

import base64
import json
import random
import re
import shutil
import subprocess
import sys
import threading
import tomllib
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import httpx
import pytest
from awscrt.checksums import crc64nvme
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.cluster.dev_cluster import CREDENTIALS, DevCluster, wait_for_console
from tests.servers.process import ROOT, Servers, find_program

UNPINNED = {"pydantic-core"}  # each version of Pydantic requires its own
DATA = random.Random(0).randbytes(6 << 20)
PRINT_ALL_HELP = """
import typer
from node.cli.app import app

root = typer.main.get_command(app)

def show(command, *words):
    assert root.main([*words, "--help"], "holdfast", standalone_mode=False) == 0
    for name, child in getattr(command, "commands", {}).items():
        show(child, *words, name)

show(root)
"""
CALL_PEERS_AND_START_PROGRAMS = """
import asyncio
from node.cluster.rpc.transport.grpc_transport import GrpcServer, GrpcTransport
from node.runtime.network.event_loop import run_event_loop

async def main():
    server = GrpcServer(None, lambda heartbeat: heartbeat)
    address = f"127.0.0.1:{await server.start('127.0.0.1', 0)}"
    for turn in range(150):
        calls = asyncio.gather(*(GrpcTransport().probe(address, b"x") for _ in range(8)))
        for _ in range(turn % 6):  # varies how far the calls have come
            await asyncio.sleep(0)
        await (await asyncio.create_subprocess_exec("true")).wait()
        assert await calls == [b"x"] * 8
    await server.stop()

run_event_loop(main())
"""


def read_lower_bounds() -> dict[str, str]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    required = project["build-system"]["requires"] + project["project"]["dependencies"]
    found = {}
    for requirement in map(Requirement, required):
        bounds = [each.version for each in requirement.specifier if each.operator == ">="]
        assert len(bounds) == 1, f"{requirement} needs one lower bound"
        found[canonicalize_name(requirement.name)] = bounds[0]
    return found


@pytest.fixture(scope="module")
def python() -> Iterator[Path]:
    """A new environment with this checkout. Indirect dependencies stay pinned, so that new releases change nothing."""
    uv, bounds = find_program("uv"), read_lower_bounds()
    pins = [
        line
        for line in (ROOT / "constraints.txt").read_text().splitlines()
        if canonicalize_name(line.partition("==")[0]) not in {*bounds, *UNPINNED}
    ]
    with Servers() as servers:
        home, constraints = servers.dir / "venv", servers.dir / "constraints.txt"
        constraints.write_text("\n".join(pins))
        servers.run([sys.executable, "-m", "venv", "--without-pip", home])
        wanted = [f"{name}=={version}" for name, version in bounds.items()]
        install = [uv, "pip", "install", "--python", home, "--constraints", constraints]
        subprocess.run([*install, *wanted], check=True, timeout=500)
        # A build writes into its source tree. The copy keeps the bytecode, which saves each node seconds.
        ignored = shutil.ignore_patterns(
            ".*", "var", "data", "build", "dist", "tests", "*-results", "*.egg-info"
        )
        source = shutil.copytree(ROOT, servers.dir / "source", symlinks=True, ignore=ignored)
        servers.run([*install, "--offline", "--no-build-isolation", "--editable", source])
        yield home / "bin/python"


@pytest.fixture(scope="module")
def receiver() -> Iterator[tuple[str, list[dict[str, str]]]]:
    """An alert URL, and the messages that it has received."""
    messages = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            messages.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"json://127.0.0.1:{server.server_port}", messages
        server.shutdown()


@pytest.fixture(scope="module")
def cluster(python: Path, receiver) -> Iterator[DevCluster]:
    class OldestCluster(DevCluster):
        def start(self, node: int) -> None:
            member, command = self.members[node - 1], [python.with_name("holdfast"), "serve"]
            env = {**member.environment, **self.settings}
            self.processes[node] = self.servers.start(member.name, command, **env)

    with OldestCluster(nodes=3, drives=1, HOLDFAST_ALERT_URLS=receiver[0]) as running:
        running.client().create_bucket(Bucket="oldest")
        wait_for_console(running.members[0].console)
        yield running


def test_every_command_prints_its_help(python: Path) -> None:
    with Servers() as servers:
        printed = servers.run([python, "-c", PRINT_ALL_HELP]).stdout
    assert "Usage: holdfast serve" in printed and "Usage: holdfast bucket create" in printed


def test_starting_a_program_does_not_disturb_calls_to_peers(python: Path) -> None:
    with Servers() as servers:
        servers.run([python, "-c", CALL_PEERS_AND_START_PROGRAMS])


@pytest.mark.parametrize("algorithm", ["CRC32", "CRC32C", "CRC64NVME", "SHA256"])
def test_another_node_reads_an_encrypted_object(cluster: DevCluster, algorithm: str) -> None:
    name, field = {"Bucket": "oldest", "Key": algorithm}, f"Checksum{algorithm}"
    stored = cluster.client(1).put_object(
        **name, Body=DATA, ChecksumAlgorithm=algorithm, ServerSideEncryption="AES256"
    )
    read = cluster.client(2).get_object(**name, ChecksumMode="ENABLED")
    assert read["Body"].read() == DATA
    assert (read[field], read["ServerSideEncryption"]) == (stored[field], "AES256")


def test_the_checksums_of_parts_are_combined(cluster: DevCluster) -> None:
    s3, upload = cluster.client(), {"Bucket": "oldest", "Key": "parts"}
    checksum, parts = {"ChecksumAlgorithm": "CRC64NVME"}, []
    upload["UploadId"] = s3.create_multipart_upload(**upload, **checksum)["UploadId"]
    for number, body in enumerate((DATA, b"end"), 1):
        part = s3.upload_part(**upload, **checksum, PartNumber=number, Body=body)
        parts.append({"PartNumber": number, "ETag": part["ETag"]})
    done = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert base64.b64decode(done["ChecksumCRC64NVME"]) == crc64nvme(DATA + b"end").to_bytes(8)


def test_the_console_shows_its_pages(cluster: DevCluster) -> None:
    with httpx.Client(base_url=cluster.members[0].console, trust_env=False, timeout=60) as browser:
        keys = {"access_key": CREDENTIALS.user, "secret_key": CREDENTIALS.password}
        browser.post("/api/login", json=keys).raise_for_status()
        start = browser.get("/buckets").text
        links = set(re.findall(r'href="(/[^"#]*)"', start))
        assert "/buckets/oldest" in links
        for link in links:
            page = browser.get(link, follow_redirects=True)
            assert page.status_code == 200 and page.url.path != "/login", link
    assert "holdfast_" in cluster.metrics(1)


def test_commands_show_the_status_and_send_an_alert(
    python: Path, cluster: DevCluster, receiver
) -> None:
    env = {**cluster.members[0].environment, "HOLDFAST_ENDPOINT": cluster.s3_url(1), "COLUMNS": 200}
    program = python.with_name("holdfast")
    assert cluster.name(3) in cluster.servers.run([program, "status"], **env).stdout
    cluster.servers.run([program, "alerts", "test"], **env)
    assert "info" in [message["type"] for message in receiver[1]]
