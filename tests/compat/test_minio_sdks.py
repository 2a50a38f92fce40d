"""Runs the public calls of minio-py, minio-js and minio-java against a real MinIO and Holdfast, and compares them.

Each program in minio_sdks/ prints a JSON object with the SDK's public `methods` and the `outcomes` of its steps. An
outcome is a result or "error CODE". Only the steps that are named "refuse …" may fail on MinIO, so that a mistake in
a program cannot pass as an agreement.
"""

from __future__ import annotations

import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import run_cli, wait_for_console
from tests.compat.cli_client import CliClient, base_environ, load_scenario
from tests.compat.minio_sdks.differences import NOT_CALLED, SDK_DIFFERENCES
from tests.interop.event_watchers import Webhook
from tests.servers import holdfast, minio
from tests.servers.process import ROOT, Servers, find_system_program, report_missing

pytestmark = pytest.mark.timeout(1200)
FOLDER = Path(__file__).with_name("minio_sdks")
PROGRAMS = {"py": "calls.py", "js": "calls.mjs", "java": "Calls.java"}


class TlsNode(holdfast.Holdfast):
    def start(self) -> None:
        tls = self.servers.tls
        self.ca = tls.ca
        self.env |= {"HOLDFAST_TLS_CERTIFICATE": tls.crt, "HOLDFAST_TLS_KEY": tls.key}
        self.url = self.url.replace("http:", "https:")
        self.console = self.console.replace("http:", "https:")
        super().start()


@pytest.fixture(scope="module", params=["http", "https"])
def pair(request):
    """Both servers, with the same webhook and master key. The SDKs sign and encrypt differently over TLS."""
    with Servers() as servers:
        tls, hook = request.param == "https", Webhook(servers).url
        old = minio.Minio(
            servers,
            tls=tls,
            MINIO_NOTIFY_WEBHOOK_ENABLE_primary="on",
            MINIO_NOTIFY_WEBHOOK_ENDPOINT_primary=hook,
        )
        new = (TlsNode if tls else holdfast.Holdfast)(
            servers,
            HOLDFAST_COMPATIBILITY="minio",
            HOLDFAST_WORKERS="2",
            HOLDFAST_WEBHOOKS=f"primary={hook}",
        )
        settings = {"HOLDFAST_ENDPOINT": new.url, "HOLDFAST_TLS_CA": new.ca or ""}
        wait_for_console(new.console, new.ca)
        created = run_cli(settings | holdfast.ROOT_SETTINGS, "encryption", "create", minio.KMS_KEY)
        assert created.returncode == 0, created.stderr
        yield old, new


def load_program(sdk: str, home: Path) -> CliClient:
    if sdk != "java":
        return load_scenario(f"minio_sdks/{PROGRAMS[sdk]}", home)
    command = [find_system_program("java"), "-cp", ROOT / "var/tools/java/lib/*"]
    return CliClient([*command, FOLDER / PROGRAMS[sdk]], base_environ(home), home)


@pytest.mark.ci_cases("http-py", "https-js")
@pytest.mark.parametrize("sdk", ["py", "js", pytest.param("java", marks=pytest.mark.full)])
def test_only_the_known_differences_remain(pair, sdk, tmp_path):
    if (
        sdk == "java"
        and subprocess.run(ROOT / "scripts/test-java-setup.sh", timeout=900).returncode
    ):
        report_missing("minio-java")

    def run(server, module):
        (home := tmp_path / server.name).mkdir()
        program = load_program(sdk, home)
        if server.ca:
            program.environ |= {"SSL_CERT_FILE": server.ca, "NODE_EXTRA_CA_CERTS": server.ca}
        return json.loads(program(server.url, module.USER, module.PASSWORD))

    with ThreadPoolExecutor() as pool:
        old, new = pool.map(run, pair, (minio, holdfast))
    theirs, ours = old["outcomes"], new["outcomes"]
    for name, outcome in theirs.items():
        assert outcome.startswith("error") == name.startswith("refuse"), (name, outcome)
    assert theirs.keys() == ours.keys()
    found = {f"{sdk}: {name}": (theirs[name], ours[name]) for name in theirs}
    known = {name: both for topic in SDK_DIFFERENCES.values() for name, both in topic.items()}
    assert {name: (one, other) for name, (one, other) in found.items() if one != other} == {
        name: both for name, both in known.items() if name in found
    }
    called = re.findall(r"\bclient(?:\.extensions)?\.(\w+)", (FOLDER / PROGRAMS[sdk]).read_text())
    assert set(old["methods"]) - set(called) == set(" ".join(NOT_CALLED[sdk].values()).split())
