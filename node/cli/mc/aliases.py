"""`mc alias set`, `mc ready` and `mc ping`, and the lookup of arguments of the form ALIAS/BUCKET/KEY."""

from __future__ import annotations

import json
import os
import re
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import typer

from node.base import file_lookup
from node.base.config import text_files
from node.base.config.options import Secret
from node.base.errors import ConfigError
from node.cli.admin_requests import Command
from node.cli.client import ClientConfig, RequestFailed, probe_http_status
from node.cli.client_config import follow_local_node
from node.cli.healthcheck import find_local_endpoint
from node.cli.mc.server import POLL_S, STARTUP_WAIT_S, Server
from node.cli.terminal_output import print_line

_URL = re.compile(r"(https?://)(?:([^:]+):(.+)@)?((?:[\w.-]+|\[[\w:.]+\])(?::\d{1,5})?)/?")
Entry = Mapping[str, str]


class Aliases:
    """The aliases in MC_HOST_ variables and in config.json, which has the format of MinIO's client."""

    def __init__(self, folder: str, environ: Mapping[str, str], *, verify_tls: bool) -> None:
        self._file = Path(os.path.expanduser(folder), "config.json")
        self._environ = environ
        self._verify_tls = verify_tls

    def find(self, name: str) -> Entry | None:
        if url := self._environ.get(f"MC_HOST_{name}"):
            return _parse_url(url)
        return self._read_entries().get(name)

    def find_endpoint(self, name: str) -> str:
        """Health checks use the alias `local` without defining it."""
        if name == "local" and self.find(name) is None:
            return find_local_endpoint(self._environ)
        return self._configure(self.require(name)).s3

    def require(self, name: str) -> Entry:
        entry = self.find(name)
        if entry is None:
            raise ConfigError(
                f"{name!r} is not an alias: run `mc alias set NAME URL USER PASSWORD`"
            )
        return entry

    def connect(self, entry: Entry) -> Server:
        return Server(self._configure(entry))

    def _configure(self, entry: Entry) -> ClientConfig:
        config = ClientConfig(
            s3=entry["url"].rstrip("/"),
            console="",
            user=entry.get("accessKey", ""),
            password=Secret(entry.get("secretKey", "")),
            region="us-east-1",
            ca=self._environ.get("HOLDFAST_TLS_CA", ""),
            trusted_cas=self._environ.get("HOLDFAST_TRUSTED_CAS", ""),
            verify_tls=self._verify_tls,
        )
        return follow_local_node(config)

    def save(self, name: str, entry: Entry) -> None:
        """Replaces the file in one step, because a health check may read it meanwhile. Its mode is 600."""
        entries = self._read_entries()
        if entries.get(name) == entry:
            return
        self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile("w", dir=self._file.parent, delete=False) as file:
            json.dump({"version": "10", "aliases": entries | {name: entry}}, file, indent=2)
            file.flush()
            os.fsync(file.fileno())
        os.replace(file.name, self._file)

    def _read_entries(self) -> dict[str, Entry]:
        if not file_lookup.exists(self._file):
            return {}
        return dict(read_json_object(self._file).get("aliases", {}))


@dataclass(frozen=True, slots=True)
class Target:
    server: Server
    bucket: str
    key: str


def resolve_target(context: typer.Context, text: str, *, needs_bucket: bool = True) -> Target:
    name, _, path = text.partition("/")
    bucket, _, key = path.partition("/")
    server = context.obj.connect(context.obj.require(name))
    if needs_bucket and not bucket:
        raise ConfigError(f"{text!r} names no bucket: write {name}/BUCKET")
    return Target(server, bucket, key)


def resolve_bucket(context: typer.Context, text: str) -> Target:
    """Refuses a prefix, because the command would change the whole bucket."""
    target = resolve_target(context, text)
    if target.key:
        raise typer.BadParameter(f"{text!r} is not a bucket")
    return target


def resolve_server(context: typer.Context, text: str) -> Server:
    return resolve_target(context, text, needs_bucket=False).server


def read_json_object(path: Path) -> dict[str, Any]:
    try:
        document = json.loads(text_files.read(path))
    except ValueError as error:
        raise ConfigError(f"{path} cannot be read as JSON: {error}") from None
    if not isinstance(document, dict):
        raise ConfigError(f"{path} does not contain a JSON object")
    return document


def _parse_url(url: str) -> dict[str, str]:
    match = _URL.fullmatch(url)
    if match is None:  # the URL is not repeated, because it may contain a secret
        raise ConfigError("the URL of an alias must have the form http://host:port")
    scheme, user, password, host = match.groups("")
    return {"url": scheme + host, "accessKey": user, "secretKey": password}


def set_alias(
    context: typer.Context,
    name: str,
    url: str,
    user: str,
    password: str,
    api: str = "S3v4",
    path: str = "auto",
) -> None:
    """Check a server's address and credentials, and store them under a name."""
    entry = _parse_url(url) | {"accessKey": user, "secretKey": password, "api": api, "path": path}
    try:
        context.obj.connect(entry).request("GET", "/", (("max-buckets", "1"),))
    except RequestFailed as error:
        if error.code != "AccessDenied":  # the credentials are valid, but may not list
            raise
    context.obj.save(name, entry)
    print_line(f"Added `{name}` successfully.")


def wait_until_ready(
    context: typer.Context,
    alias: str,
    cluster_read: Annotated[bool, typer.Option("--cluster-read")] = False,
    maintenance: Annotated[bool, typer.Option("--maintenance")] = False,
) -> None:
    """Wait until the server accepts writes."""
    check = "cluster/read" if cluster_read else "cluster"
    _wait_for_health(context.obj, alias, check + ("?maintenance=true" if maintenance else ""))
    print_line(f"The cluster '{alias}' is ready")


def ping(
    context: typer.Context,
    alias: str,
    count: Annotated[int, typer.Option("--count", "-c")] = 1,
    exit_when_online: Annotated[bool, typer.Option("--exit", "-x")] = True,
) -> None:
    """Wait until the server responds. The command always ends with the first response."""
    _wait_for_health(context.obj, alias, "live")
    print_line(f"{alias}: status=ok")


def _wait_for_health(aliases: Aliases, alias: str, check: str) -> None:
    deadline = time.monotonic() + STARTUP_WAIT_S
    while True:
        endpoint = aliases.find_endpoint(alias.rstrip("/"))  # a node records it as it starts
        status = probe_http_status(endpoint, f"/minio/health/{check}")
        if status == 200:
            return
        if time.monotonic() >= deadline:
            raise RequestFailed(f"{endpoint} is not ready: {status or 'no response'}")
        time.sleep(POLL_S)


COMMANDS: dict[str, Command] = {
    "alias set": set_alias,
    "config host add": set_alias,
    "ready": wait_until_ready,
    "ping": ping,
}
