"""Runs CLI commands against a scripted admin API."""

from __future__ import annotations

import http.server
import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from typer.testing import CliRunner

from node.cli.app import app

ROOT = {"HOLDFAST_ROOT_USER": "admin", "HOLDFAST_ROOT_PASSWORD": "long-enough"}
DRIVE = {"index": 0, "drive_id": "d1", "state": "online"}
USER = {"enabled": True, "policies": [], "keys": [], "created_s": 0.0}  # as in the first release
CLUSTER = {
    "version": "0.2.0",
    "cluster_id": "ab12",
    "node": "node1:9002",
    "parity": 8,
    "durability": "strict",
    "ready": True,
    "write_ready": True,
    "notices": ["node4:9002 is offline"],
    "nodes": [
        {
            "name": "node4:9002",
            "site": "kiel",
            "state": "dead",
            "since_s": 300.0,
            "rtt_ms": 1.25,
            "breakers": {"fast": "open", "bulk": "closed"},
            "drives": [
                {
                    **DRIVE,
                    "path": "/data/disk1",
                    "set": 0,
                    "state": "online",
                    "free_bytes": 1 << 30,
                },
                {**DRIVE, "path": "/data/disk2", "set": 0, "state": "hung"},
            ],
        }
    ],
    "sets": [
        {
            "index": 0,
            "online": 12,
            "n": 16,
            "k": 8,
            "read_tolerance": 4,
            "write_tolerance": 3,
            "write_quorum": 9,
            "margin": 4,
        }
    ],
    "repair": {"queue": 7, "oldest_s": 30.0, "undecided": 2},
}


class Node(http.server.BaseHTTPRequestHandler):
    """A fake admin API that returns scripted responses and records the requests."""

    answers: dict[str, tuple[int, Any]] = {}
    asked: list[tuple[str, str, dict[str, str], bytes]] = []

    def _answer(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        headers = {name.lower(): value for name, value in self.headers.items()}
        Node.asked.append((self.command, self.path, headers, body))
        status, answer = Node.answers.get(self.path.partition("?")[0], (404, {"code": "NotFound"}))
        data = b"" if answer is None else json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("content-length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_POST = do_PUT = do_DELETE = _answer

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def node() -> Iterator[str]:
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Node)
    Node.answers, Node.asked = {}, []
    thread = threading.Thread(target=server.serve_forever, args=(0.02,))
    thread.start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    thread.join()
    server.server_close()


def run(*arguments: str, **environment: str) -> Any:
    clean = {name: None for name in os.environ if name.startswith("HOLDFAST_")}
    return CliRunner().invoke(app, list(arguments), env={**clean, **environment})


def holdfast(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    clean = {n: v for n, v in os.environ.items() if not n.startswith("HOLDFAST_")}
    return subprocess.run(
        [sys.executable, "-m", "node.cli", *arguments],
        env={**clean, **environment},
        capture_output=True,
        text=True,
        timeout=60,
    )
