"""Runs `holdfast healthcheck` as a container does. Its cost is checked by what it imports, not by a timing."""

import subprocess
import sys

import pytest

from node.runtime.network.tls import CertificateStore
from tests.fakes.certificate_authority import CertAuthority
from tests.fakes.s3_server import S3TestServer, serve_s3


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_the_health_check_loads_no_other_command(tmp_path, scheme):
    def check(*words):
        done = subprocess.run(
            [sys.executable, "-X", "importtime", "-m", "node.cli", "healthcheck", *words],
            env={"HOLDFAST_URL_FILE": str(tmp_path / "urls")},
            capture_output=True,
            text=True,
            timeout=60,
        )
        modules = {line.split()[-1] for line in done.stderr.splitlines()}
        assert "node.cli.healthcheck" in modules
        assert modules.isdisjoint(
            {"node.base.config", "node.runtime", "typer", "rich", "asyncio", "http.client"}
        )
        return done.returncode, done.stdout.removeprefix(url)

    tls = CertificateStore(CertAuthority(tmp_path).files()).context if scheme == "https" else None
    with serve_s3(S3TestServer(), tls) as world:
        url = f"{scheme}://127.0.0.1:{world.port}"
        (tmp_path / "urls").write_text(f"{url}\n{url}\n")
        assert check() == (0, "/health/live: 200\n")
        world.health.fine = False
        assert check("--path", "/health/ready") == (1, "/health/ready: 503\n")
        path = "/health/cluster?maintenance=true"
        assert check(f"--path={path}") == (1, f"{path}: 412\n")
