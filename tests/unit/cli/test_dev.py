"""Tests `holdfast dev`: credentials, the nodes' environments and process supervision."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import socket
import stat
import sys
from pathlib import Path

import pytest

from node.base.config.declarations import BY_NAME
from node.base.config.drive_reserve import DEFAULT_RESERVE, DriveReserve, parse_reserve
from node.base.config.settings import InvalidConfig, load_settings
from node.base.errors import ConfigError
from node.base.limits import GIB
from node.cli import dev
from node.cli.dev import (
    Credentials,
    LocalCluster,
    LocalNode,
    build_local_nodes,
    resolve_credentials,
)
from node.cluster.drives.format_file import encode_format, new_format, new_pool
from tests.cluster.dev_cluster import free_base_port
from tests.fakes.waiting import until

CREDENTIALS = Credentials(user="admin", password="long-enough", cluster_secret="s" * 32)

ANSWERING = """
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200); self.end_headers()
port = int(os.environ["HOLDFAST_S3_LISTEN"].rpartition(":")[2])
print("serving", flush=True)
http.server.HTTPServer(("127.0.0.1", port), Handler).serve_forever()
"""
DYING = "import sys; print('the reason why'); sys.exit(7)"


async def printed(capsys: pytest.CaptureFixture[str], words: str) -> str:
    """Waits until the output contains `words` and returns it."""
    output: list[str] = []
    await until(lambda: output.append(capsys.readouterr().out) or words in "".join(output), 90)
    return "".join(output)


def members_in(directory: Path, nodes: int, **changes: object) -> tuple[LocalNode, ...]:
    planned = {
        "nodes": nodes, "drives": 2, "directory": directory, "base_port": free_base_port(nodes),
        "credentials": CREDENTIALS, "parity": None, "durability": None, "environ": {"PATH": "/bin"},
    }  # fmt: skip
    members = build_local_nodes(**(planned | changes))  # type: ignore[arg-type]
    for member in members:
        member.directory.mkdir(parents=True, exist_ok=True)
    return members


def test_nodes_can_be_spread_over_sites(tmp_path: Path) -> None:
    settings = load_settings({}, members_in(tmp_path, 4, sites=2)[0].environment)
    assert settings.pools[0].sites == ("site1", "site1", "site2", "site2")
    with pytest.raises(ConfigError, match="at least 3 nodes"):
        members_in(tmp_path, 2, sites=3)


def test_credentials_are_made_once_and_kept_private(tmp_path: Path) -> None:
    first = resolve_credentials(tmp_path, {})
    assert resolve_credentials(tmp_path, {}) == first
    file = tmp_path / "credentials.json"
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert len(first.password) >= 16


def test_environment_overrides_stored_credentials(tmp_path: Path) -> None:
    kept = resolve_credentials(tmp_path, {})
    environ = {"HOLDFAST_ROOT_USER": "anna", "HOLDFAST_ROOT_PASSWORD": "my-password"}
    given = resolve_credentials(tmp_path, environ)
    assert (given.user, given.password) == ("anna", "my-password")
    assert given.cluster_secret == kept.cluster_secret  # or identities would be unreadable
    assert resolve_credentials(tmp_path, {}) == kept
    assert "my-password" not in (tmp_path / "credentials.json").read_text()
    with pytest.raises(InvalidConfig, match="at least 8"):
        resolve_credentials(tmp_path, {"HOLDFAST_ROOT_PASSWORD": "short"})
    (tmp_path / "credentials.json").write_text("{")
    with pytest.raises(ConfigError, match="damaged"):
        resolve_credentials(tmp_path, {})


def test_each_node_gets_its_own_ports_and_drives(tmp_path: Path) -> None:
    members = members_in(
        tmp_path, 4, base_port=9000, parity=2, durability="relaxed",
        environ={"PATH": "/bin", "HOLDFAST_REGION": "eu", "HOLDFAST_S3_LISTEN": "1.2.3.4:5"},
    )  # fmt: skip
    settings = [load_settings({}, member.environment) for member in members]
    assert [s.node for s in settings] == [f"127.0.0.1:{port}" for port in (9002, 9012, 9022, 9032)]
    assert [s.s3_listen[1] for s in settings] == [9000, 9010, 9020, 9030]
    assert [s.console_listen[1] for s in settings] == [9001, 9011, 9021, 9031]
    assert settings[2].local_drive_paths == (f"{tmp_path}/node3/disk1", f"{tmp_path}/node3/disk2")
    assert {s.volumes for s in settings} == {settings[0].volumes}
    assert (settings[0].parity, settings[0].durability, settings[0].region) == (2, "relaxed", "eu")
    assert members[3].environment["PATH"] == "/bin"


def test_user_settings_are_forwarded_or_reported_as_ignored(tmp_path: Path) -> None:
    webhooks = tmp_path / "webhooks"
    webhooks.write_text("audit=https://example.org/hook\n")
    config = tmp_path / "holdfast.toml"
    config.write_text('website_domain = "web.example.org"\nparity = 1\n')
    environ = {
        "HOLDFAST_LIFECYCLE_DAY_S": "10",
        "HOLDFAST_WEBHOOKS_FILE": str(webhooks),
        "HOLDFAST_CONFIG": str(config),
        "HOLDFAST_VOLUMES": "elsewhere:9002/data/disk{1...4}",
        "HOLDFAST_TLS_CERTIFICATE": "node.crt",
        "HOLDFAST_ENDPOINT": "http://elsewhere:9000",
    }
    settings = load_settings({}, members_in(tmp_path, 2, environ=environ)[0].environment)
    assert settings.lifecycle_day_s == 10
    assert settings.webhooks["audit"].value == "https://example.org/hook"
    assert settings.website_domain == "web.example.org"
    assert (settings.parity, settings.tls, settings.endpoint) == (None, None, None)
    named = [line.partition(" is ignored")[0] for line in dev.describe_ignored_settings(environ)]
    assert named == ["HOLDFAST_VOLUMES", "HOLDFAST_TLS_CERTIFICATE", "HOLDFAST_PARITY"]
    one_node = {"HOLDFAST_NODE": "a:1", "HOLDFAST_S3_LISTEN": ":1", "HOLDFAST_TLS_CA": "ca"}
    assert len(dev.describe_ignored_settings(one_node)) == 3


def test_ignored_and_unforwarded_settings_exist_and_are_disjoint(tmp_path: Path) -> None:
    """New options are forwarded automatically; each exception needs a reason."""
    assert dev.IGNORED.keys() | set(dev.NOT_FORWARDED) < BY_NAME.keys()
    assert not dev.IGNORED.keys() & set(dev.NOT_FORWARDED)


def test_topology_mismatch_names_the_original_flags(tmp_path: Path) -> None:
    nodes = ("127.0.0.1:9002", "127.0.0.1:9012")
    pool = new_pool(
        nodes=nodes, drives_per_node=2, parity=2, drive_ids=tuple(map(_drive, range(4)))
    )
    made = new_format(
        cluster_id=_drive(9), pool=pool, durability="strict", created="2026-01-01T00:00:00Z"
    )
    dev.check_matches_existing_cluster(tmp_path, 4, 4, 19000)  # no cluster exists yet
    drive = tmp_path / "node1" / "disk1"
    drive.mkdir(parents=True)
    (drive / "format.json").write_bytes(encode_format(made))
    dev.check_matches_existing_cluster(tmp_path, 2, 2, 9000)
    for asked in ((2, 2, 19000), (4, 2, 9000), (2, 4, 9000)):
        with pytest.raises(ConfigError, match="--nodes 2 --drives 2 --base-port 9000"):
            dev.check_matches_existing_cluster(tmp_path, *asked)


def _drive(number: int) -> bytes:
    return bytes([number + 1]) * 16


def test_a_wrong_geometry_is_refused_before_anything_starts(tmp_path: Path) -> None:
    with pytest.raises(InvalidConfig, match="HOLDFAST_PARITY=5"):
        members_in(tmp_path, 4, parity=5)


async def test_cluster_reports_ready_and_stops_on_sigterm(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    members = members_in(tmp_path, 2)
    cluster = LocalCluster(members, CREDENTIALS, (sys.executable, "-c", ANSWERING))
    running = asyncio.create_task(cluster.run())
    output = await printed(capsys, "\nready\n")
    assert members[1].s3 in output
    assert "aws s3 mb s3://demo" in output
    assert "boto3.client" in output
    os.kill(os.getpid(), signal.SIGTERM)
    assert await running == 0
    assert all(process.returncode is not None for process in cluster.processes)


async def test_crashed_node_is_reported_and_stops_the_cluster(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    members = members_in(tmp_path, 2)
    first = members[0].environment["HOLDFAST_S3_LISTEN"]
    script = f"import os\nexec({ANSWERING!r} if os.environ['HOLDFAST_S3_LISTEN'] == {first!r} else {DYING!r})"
    cluster = LocalCluster(members, CREDENTIALS, (sys.executable, "-c", script))
    assert await cluster.run() == 1
    output = capsys.readouterr().out
    assert "with code 7" in output
    assert "the reason why" in output
    assert "\nready\n" not in output
    assert all(process.returncode is not None for process in cluster.processes)


async def test_a_node_that_was_stopped_leaves_the_others_running(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    members = members_in(tmp_path, 2)
    leaving = (
        f"import signal, sys\nsignal.signal(signal.SIGTERM, lambda *_: sys.exit(0))\n{ANSWERING}"
    )
    cluster = LocalCluster(members, CREDENTIALS, (sys.executable, "-c", leaving))
    running = asyncio.create_task(cluster.run())

    await printed(capsys, "\nready\n")
    first, second = cluster.processes
    first.terminate()
    await printed(capsys, "node1 was stopped; the other nodes keep running")
    assert second.returncode is None and not running.done()
    second.terminate()
    assert await running == 0


def test_taken_ports_are_named() -> None:
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        holder.listen()
        port = holder.getsockname()[1]
        assert str(port) in dev.find_busy_ports(port, 1)


def test_a_second_cluster_in_the_same_directory_is_refused(tmp_path: Path) -> None:
    held = dev.lock_directory(tmp_path)
    with pytest.raises(ConfigError, match="already running"):
        dev.lock_directory(tmp_path)
    held.close()
    dev.lock_directory(tmp_path).close()


def test_a_full_disk_is_named_before_anything_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert dev.check_free_space(tmp_path, DriveReserve(fraction=0.0, size_bytes=0)) == ""
    usage = shutil.disk_usage(tmp_path)._replace(total=100 * GIB, free=GIB // 2)
    monkeypatch.setattr(dev.shutil, "disk_usage", lambda _: usage)
    with pytest.raises(
        ConfigError, match="full: 512 MiB are free, and drives keep 1024 MiB in reserve"
    ):
        dev.check_free_space(tmp_path, DEFAULT_RESERVE)
    assert dev.check_free_space(tmp_path, parse_reserve("100MiB")) == ""
    drive = tmp_path / "node1" / "disk1"
    drive.mkdir(parents=True)
    (drive / "format.json").write_text("{}")
    assert "only reads and deletes" in dev.check_free_space(tmp_path, DEFAULT_RESERVE)
