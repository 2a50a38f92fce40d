"""Finds server programs, and runs them in a temporary folder with an environment of their own."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, cached_property
from pathlib import Path
from typing import Any, NamedTuple, NoReturn
from urllib.parse import urlsplit

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ConnectionClosedError

from tests.servers.certificates import Certificates
from tests.servers.forked_node import ForkedNode

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = Path(sys.executable).with_name("holdfast")
START_S = 120.0
_FOLDERS = (ROOT / "var/tools/servers/bin", ROOT / "var/tools/bin", ROOT / "var/tools/clients/bin")
# Below the ephemeral ports, which outgoing connections take, and below those of tests/cluster/dev_cluster.py.
_PORT_BLOCKS = range(11_000, 20_900, 300)
_reservations = contextlib.ExitStack()

Process = subprocess.Popen[bytes] | ForkedNode


def find_program(name: str) -> Path:
    """Returns the path of a server or client that scripts/test-setup.sh installed under var/tools."""
    for folder in _FOLDERS:
        if (folder / name).exists():
            return folder / name
    return report_missing(name)


def find_system_program(name: str) -> Path:
    """Returns the path of a program that scripts/test-setup.sh installs as a Debian package."""
    return Path(shutil.which(name) or report_missing(name))


def report_missing(name: str) -> NoReturn:
    """Fails the test in CI, and skips it elsewhere."""
    reason = f"{name} is not installed; scripts/test-setup.sh explains why"
    if os.environ.get("REQUIRE_SERVERS"):
        pytest.fail(reason)
    pytest.skip(reason)


@cache
def _own_ports() -> Iterator[int]:
    """Reserves a block of ports against other test processes by holding its first port until this process exits."""
    for first in _PORT_BLOCKS:
        with contextlib.suppress(OSError):
            _reservations.enter_context(socket.create_server(("127.0.0.1", first)))
            return itertools.cycle(range(first + 1, first + _PORT_BLOCKS.step))
    raise AssertionError("no free block of ports")


def free_port(count: int = 1) -> int:
    """Returns the first of `count` consecutive free ports that this process has not handed out recently."""
    for _ in range(_PORT_BLOCKS.step):
        ports = list(itertools.islice(_own_ports(), count))
        with contextlib.ExitStack() as probes, contextlib.suppress(OSError):
            for port in ports:
                probes.enter_context(socket.socket()).bind(("127.0.0.1", port))
            if ports == sorted(ports):
                return ports[0]
    raise AssertionError("no free ports")


def until(
    what: str, check: Callable[[], Any], seconds: float = START_S, step_s: float = 0.1
) -> Any:
    """Returns the first true result of `check`. A connection error counts as false."""
    end = time.monotonic() + seconds
    while True:
        with contextlib.suppress(OSError, http.client.HTTPException):
            if found := check():
                return found
        assert time.monotonic() < end, f"timed out after {seconds:g} s waiting for {what}"
        time.sleep(step_s)


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes


def request(
    method: str,
    url: str,
    body: str | bytes | None = None,
    headers: Mapping[str, str] | None = None,
    ca: str | Path | None = None,
) -> Response:
    """Sends one request to a loopback address, without following redirects."""
    parts = urlsplit(url)
    assert parts.hostname in ("127.0.0.1", "::1", "localhost"), url
    if parts.scheme == "https":
        context = ssl.create_default_context(cafile=ca)
        connection = http.client.HTTPSConnection(parts.netloc, timeout=60, context=context)
    else:
        connection = http.client.HTTPConnection(parts.netloc, timeout=60)
    with contextlib.closing(connection):
        connection.request(method, url.split(parts.netloc, 1)[1] or "/", body, dict(headers or {}))
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


def aws_client(
    service: str,
    url: str,
    keys: Sequence[str],
    region: str = "us-east-1",
    ca: str | Path | None = None,
    **config: Any,
) -> Any:
    """Returns a boto3 client that does not retry. `keys` are the access key, the secret and an optional token."""
    defaults = {
        "retries": {"total_max_attempts": 1},
        "proxies": {},
        "max_pool_connections": 32,
        "s3": {"addressing_style": "path"},
    }
    return boto3.client(
        service,
        endpoint_url=url,
        region_name=region,
        aws_access_key_id=keys[0],
        aws_secret_access_key=keys[1],
        aws_session_token=keys[2] if len(keys) > 2 else None,
        verify=str(ca) if ca else None,
        config=Config(**defaults | config),
    )


def resend_if_dropped(client: Any) -> Any:
    """Makes a client repeat a request once if the server resets the connection, as MinIO does on rare occasions.

    Never use it for Holdfast, where that would be a fault.
    """

    def find_delay_s(attempts: int, caught_exception: Exception | None, **_: Any) -> float | None:
        is_dropped = isinstance(caught_exception, ConnectionClosedError)
        return 0.1 if is_dropped and attempts == 1 else None

    client.meta.events.register("needs-retry", find_delay_s)
    return client


def stop(process: Process) -> None:
    process.send_signal(signal.SIGCONT)  # the test may have frozen it
    process.terminate()
    try:
        process.wait(15)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait(60)


class Servers(contextlib.ExitStack):
    """A context manager that owns server processes and their folder, and removes both when it exits."""

    def __init__(self) -> None:
        super().__init__()
        self.dir = Path(tempfile.mkdtemp(prefix="holdfast-servers-"))
        self.callback(shutil.rmtree, self.dir, ignore_errors=True)
        # The servers inherit no proxy, token or configuration from the user, and contact no other host.
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.dir),
            "LC_ALL": "C.UTF-8",
            "AWS_EC2_METADATA_DISABLED": "true",
            "CHECKPOINT_DISABLE": "1",
            "DBUS_SESSION_BUS_ADDRESS": "disabled:",
            "GOGC": "400",  # most servers and clients are Go programs, which then need less CPU time
        }

    @cached_property
    def tls(self) -> Certificates:
        return Certificates(self.dir)

    def start(self, name: str, command: Sequence[Any], **env: Any) -> subprocess.Popen[bytes]:
        """Starts a server whose output is appended to `log(name)`."""
        with (self.dir / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                [str(word) for word in command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.dir,
                env=self._environment(env),
            )
        self.callback(stop, process)
        return process

    def start_node(self, name: str, *arguments: Any, verb: str = "serve", **env: Any) -> Process:
        """Starts `holdfast serve ARGUMENTS`, of the release in PYTHONPATH if that is not this checkout."""
        command = [str(word) for word in (PROGRAM, verb, *arguments)]
        (log := self.dir / f"{name}.log").touch()
        process = ForkedNode(command, self._environment(env), self.dir, log)
        self.callback(stop, process)
        return process

    def wait(self, name: str, process: Process, ready: Callable[[], Any]) -> None:
        """Waits until the server is ready. A failure shows the end of its log."""

        def check() -> Any:
            assert process.poll() is None, f"{name} exited with {process.returncode}"
            return ready()

        try:
            until(name, check)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.log(name)[-3000:]}") from None

    def run(
        self, command: Sequence[Any], *, stdin: str = "", code: int | None = 0, **env: Any
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command to its end, and checks its exit code unless `code` is None."""
        done = subprocess.run(
            [str(word) for word in command],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=START_S,
            cwd=self.dir,
            env=self._environment(env),
        )
        assert code in (None, done.returncode), (
            f"{done.args} exited with {done.returncode}\n{done.stdout}{done.stderr}"
        )
        return done

    def log(self, name: str) -> str:
        return (self.dir / f"{name}.log").read_text(errors="replace")

    def _environment(self, more: Mapping[str, Any]) -> dict[str, str]:
        return self.env | {name: str(value) for name, value in more.items() if value is not None}
