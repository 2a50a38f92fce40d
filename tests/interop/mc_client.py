"""Runs `mc` against a MinIO and a Holdfast, and makes their output comparable."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.interop.mc_commands import COMMANDS, SETUP
from tests.interop.minio_identities import policy, statement
from tests.servers import holdfast, minio
from tests.servers.process import START_S, find_program

FILES = {
    "seed/a.txt": "first\n",
    "seed/docs/b.txt": "second\n",
    "policy.json": json.dumps(policy(statement("Allow", "GetObject"))),
    "bucket-policy.json": json.dumps(
        policy(
            {
                "Effect": "Allow",
                "Principal": {"AWS": ["*"]},
                "Action": ["s3:GetObject"],
                "Resource": ["arn:aws:s3:::europe/*"],
            }
        )
    ),
    "bucket-denial.json": '{"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Principal": "*", '
    '"Action": "s3:GetObject", "Resource": "arn:aws:s3:::inbox/*"}]}',
    "lifecycle.json": '{"Rules": [{"ID": "old", "Status": "Enabled", "Expiration": {"Days": 7}}]}',
    "cors.xml": "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin>"
    "<AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>",
}
# Values that differ between any two servers or runs. Only their presence is compared.
VARIABLE = {
    "versionId", "versionID", "id", "ID", "time", "min", "max", "avg", "sum", "bearerToken",
    "writeQuorum",
}  # fmt: skip
# These depend on the order of concurrent transfers, or on the speed of the client.
IGNORED = {"totalCount", "totalSize", "speed", "duration", "dns"}
TIME = re.compile(r"2\d{3}-?\d\d-?\d\dT[\d:.]+Z")
SIGNED = re.compile(r"(Signature=|signature=|policy=|Credential=|credential=)[^& ]+")


class Client:
    """Runs `mc` against one server, with a folder and a configuration of its own."""

    def __init__(self, servers, server, user: str, password: str) -> None:
        self.server, self.dir = server, servers.dir / f"client-of-{server.name}"
        self.env = servers.env | {"HOME": str(self.dir), "MC_UPDATE": "off"}
        self.values = {"PASSWORD": password, "ROOT": user, "URL": server.url}
        for name, text in FILES.items():
            (self.dir / name).parent.mkdir(parents=True, exist_ok=True)
            (self.dir / name).write_text(text)

    def split(self, command: str) -> list[str]:
        return [self.values.get(word, word) for word in shlex.split(command)]

    def run_raw(self, command: str, program=()) -> subprocess.CompletedProcess[str]:
        command, _, stdin = command.partition(" < ")
        return subprocess.run(
            [*(program or (find_program("mc"), "--json")), *self.split(command)],
            input=FILES.get(stdin, ""),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=START_S,
            cwd=self.dir,
            env=self.env,
        )

    def run(self, command: str) -> tuple[int, list[Any]]:
        """Returns the exit status and the normalized output."""
        done = self.run_raw(command)
        return done.returncode, self.normalize_output(done.stdout)

    def normalize_output(self, text: str) -> list[Any]:
        text = text.replace(str(self.dir), "")
        for name, value in self.values.items():
            text = text.replace(value, name)
        text = TIME.sub("TIME", text.replace(self.server.url.removeprefix("http://"), "HOST"))
        return sorted(map(normalize, parse_output(text)), key=json.dumps)

    def run_all(self) -> dict[str, tuple[int, list[Any]]]:
        """Returns each command's result. A repeated command has its number appended."""
        results: dict[str, tuple[int, list[Any]]] = {}
        for command in filter(None, (SETUP + SETUP + COMMANDS).splitlines()):
            names = (command, *(f"{command} #{number}" for number in range(2, 9)))
            results[next(name for name in names if name not in results)] = self.run(command)
        return results


def parse_output(text: str) -> list[Any]:
    """Returns the JSON values in the output, and its other lines as text."""
    found = []
    while text := text.lstrip():
        try:
            value, end = json.JSONDecoder().raw_decode(text)
        except ValueError:
            value = text.partition("\n")[0]
            end = len(value)
        found.append(value)
        text = text[end:]
    return found


def normalize(value: Any) -> Any:
    """Removes what is random or unordered. Of a server's error, it keeps the code and not the wording."""
    if isinstance(value, list):
        return sorted(map(normalize, value), key=json.dumps)
    if isinstance(value, str):
        return " ".join(sorted(SIGNED.sub(r"\1", value).replace(",", " ").split()))
    if not isinstance(value, dict):
        return value
    if "cause" in value:
        return {"code": (value["cause"].get("error") or {}).get("Code")}
    return {
        name: bool(each) if name in VARIABLE else normalize(each)
        for name, each in sorted(value.items())
        if name not in IGNORED and each not in ("", None)
    }


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()


def start_both(servers, region=""):
    """Starts MinIO and Holdfast with the webhook `hook`, and returns a client for each."""
    webhook = servers.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Webhook))
    threading.Thread(target=webhook.serve_forever, daemon=True).start()
    servers.callback(webhook.shutdown)
    url = f"http://127.0.0.1:{webhook.server_port}/"
    old = minio.Minio(
        servers,
        region=region,
        MINIO_NOTIFY_WEBHOOK_ENABLE_hook="on",
        MINIO_NOTIFY_WEBHOOK_ENDPOINT_hook=url,
    )
    new = holdfast.Holdfast(
        servers,
        drives=1,
        HOLDFAST_COMPATIBILITY="minio",
        HOLDFAST_WEBHOOKS=f"hook={url}",
        HOLDFAST_REGION=region,
    )
    return (
        Client(servers, old, minio.USER, minio.PASSWORD),
        Client(servers, new, holdfast.USER, holdfast.PASSWORD),
    )
