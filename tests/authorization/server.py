"""A real node with one drive, and a client that signs with botocore.

The node runs in a thread of this process, so that a test can plant a fault in it.
"""

import asyncio
import http.client
import json
import os
import re
import select
import sys
import tempfile
import threading
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple
from unittest import mock
from urllib.parse import urlencode

import structlog
import uvloop
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from node.api.minio.body_encryption import encrypt_body
from node.app.launch.prepare import prepare_launch
from node.app.machine import build_real_machine
from node.app.storage_node import Node
from node.base.config.sources import resolve_settings
from node.runtime.drive_client import DriveProcess
from tests.cluster.dev_cluster import run_cli
from tests.fakes.key_derivation import quick_key_derivation
from tests.servers.process import free_port, until

ROOT = Credentials("reference-root", "reference-root-secret")
TIMEOUT_S = 60
API_VERSIONS = {"iam": "2010-05-08", "sts": "2011-06-15"}
# Selects PBKDF2 for an encrypted body, because Argon2 is slow.
CIPHER_HEADER = bytes(32) + b"\x02" + bytes(8)


class Response(NamedTuple):
    status: int
    body: bytes

    def checked(self):
        assert self.status < 300, self
        return self

    def field(self, name):
        """Returns the text of the first XML element of this name, or None."""
        found = re.search(f"<{name}>(.*?)</{name}>", self.body.decode())
        return found and found[1]

    def json(self):
        return json.loads(self.checked().body)

    def credentials(self):
        return Credentials(
            *map(self.checked().field, ("AccessKeyId", "SecretAccessKey", "SessionToken"))
        )


class Server:
    def __init__(self, folder, **settings):
        self._settings = settings
        self.folder, self.port = folder, free_port(2)
        self._running = ExitStack()
        # By the id that the model has. Accounts that were created again on another node have new ones.
        self.account_ids = {}

    def start(self):
        environ = {
            "HOLDFAST_ROOT_USER": ROOT.access_key,
            "HOLDFAST_ROOT_PASSWORD": ROOT.secret_key,
            "HOLDFAST_S3_LISTEN": f"127.0.0.1:{self.port}",
            "HOLDFAST_CONSOLE_LISTEN": f"127.0.0.1:{self.port + 1}",
            "HOLDFAST_WORKERS": "1",
            "HOLDFAST_DRIVE_RESERVE": "100MiB",
            "HOLDFAST_DURABILITY": "relaxed",  # no test here cuts the power
            **self._settings,
        }
        resolved = resolve_settings({}, environ, folders=[str(self.folder / "drive")])
        self._running.enter_context(_node_in_thread(prepare_launch(resolved).settings))
        self._s3, self._console = (
            self._running.enter_context(
                closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S))
            )
            for port in (self.port, self.port + 1)
        )
        until("the node", lambda: self.s3(None, "GET", "/health/ready/write").status == 200)

    def stop(self):
        self._running.close()

    def s3(self, credentials, method, target, body=b"", headers=None):
        signer = credentials and S3SigV4Auth(credentials, "s3", "us-east-1")
        return self._send(self._s3, signer, method, target, body, headers)

    def query(self, credentials, service, action, **parameters):
        """Calls IAM or STS. Parameters that are None are left out."""
        given = {name: value for name, value in parameters.items() if value is not None}
        body = urlencode({"Action": action, "Version": API_VERSIONS[service], **given}).encode()
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        return self._send(
            self._s3, SigV4Auth(credentials, service, "us-east-1"), "POST", "/", body, headers
        )

    def admin(self, path, body=b""):
        """Sends a POST to the admin API as root, and returns its JSON response."""
        return self.admin_as(ROOT, "POST", path, body).json()

    def admin_as(self, credentials, method, path, body=b""):
        if isinstance(body, dict):
            body = json.dumps(body).encode()
        signer = S3SigV4Auth(credentials, "s3", "us-east-1")
        headers = {"Content-Type": "application/json"}
        return self._send(self._console, signer, method, f"/admin/v1{path}", body, headers)

    def minio_admin(self, credentials, method, path, body=b""):
        """Sends a request as `mc admin` does, which encrypts JSON bodies."""
        if isinstance(body, dict):
            text = self._with_real_ids(json.dumps(body))
            body = encrypt_body(credentials.secret_key, CIPHER_HEADER, text.encode())
        return self._send(
            self._s3, S3SigV4Auth(credentials, "s3", ""), method, f"/minio/admin/v3/{path}", body
        )

    def _with_real_ids(self, text):
        for old, new in self.account_ids.items():
            text = text.replace(old, new)
        return text

    def _send(self, connection, signer, method, target, body, headers=None):
        if self.account_ids:
            body = self._with_real_ids(body.decode("latin-1")).encode("latin-1")
            headers = {name: self._with_real_ids(text) for name, text in (headers or {}).items()}
        return _send(connection, signer, method, target, body, headers)

    def command(self, *words):
        """Runs `holdfast WORDS` as root, and returns its output."""
        settings = {
            "HOLDFAST_ENDPOINT": f"http://127.0.0.1:{self.port}",
            "HOLDFAST_ROOT_USER": ROOT.access_key,
            "HOLDFAST_ROOT_PASSWORD": ROOT.secret_key,
        }
        done = run_cli(settings, *map(str, words))
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout


def _send(connection, signer, method, target, body, headers=None):
    request = AWSRequest(method, f"http://127.0.0.1:{connection.port}{target}", headers, body)
    if signer:
        signer.add_auth(request)
    if connection.sock and select.select([connection.sock], [], [], 0)[0]:
        connection.close()  # the node has closed the idle connection
    connection.request(method, target, body, dict(request.headers))
    response = connection.getresponse()
    return Response(response.status, response.read())


@contextmanager
def _node_in_thread(settings):
    drives = []

    def create_drive(*arguments):
        drives.append(DriveProcess(*arguments))
        return drives[-1]

    async def build():
        return Node(settings, replace(build_real_machine(), drive=create_drive))

    def stop():
        pids = [drive.pid for drive in drives if drive.pid]
        run(node.stop())
        until("the drive process to exit", lambda: all(map(_has_exited, pids)))

    def run(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result(TIMEOUT_S)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner, ExitStack() as cleanup:
        loop = runner.get_loop()
        thread = threading.Thread(target=loop.run_forever, daemon=True)
        thread.start()
        cleanup.callback(thread.join, TIMEOUT_S)
        cleanup.callback(loop.call_soon_threadsafe, loop.stop)
        node = run(build())
        cleanup.callback(stop)
        run(node.start())
        yield


def _has_exited(pid):
    try:
        return os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
    except ChildProcessError:
        return True


@contextmanager
def _logging_to_stderr():
    """By default the node logs to stdout, where its lines would mix with the output of a command."""
    previous = structlog.get_config()
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.dev.ConsoleRenderer(colors=False),
        ],
        wrapper_class=structlog.make_filtering_bound_logger("error"),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
    )
    try:
        yield
    finally:
        structlog.configure(**previous)


@contextmanager
def run_server(**settings):
    with (
        _logging_to_stderr(),
        quick_key_derivation(),
        tempfile.TemporaryDirectory(prefix="holdfast-authorization-") as folder,
        # The interval would delay every IAM change, and every request with a deleted key.
        mock.patch("node.base.limits.IDENTITY_READ_MIN_INTERVAL_S", 0.0),
    ):
        server = Server(Path(folder), **settings)
        try:
            server.start()
            yield server
        finally:
            server.stop()
