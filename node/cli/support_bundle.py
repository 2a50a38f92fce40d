"""`holdfast support`: collects diagnostics from every node into one archive."""

from __future__ import annotations

import io
import json
import os
import tarfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer

from node.base.config.file_modes import make_private
from node.base.errors import ConfigError
from node.cli import responses
from node.cli.admin_requests import AdminApi, Query
from node.cli.client import RequestFailed, decode_response
from node.cli.terminal_output import print_line
from node.runtime.system.system_resources import SystemClock

# Cluster-wide reports, which the contacted node provides.
_CLUSTER_REPORTS = {"cluster.json": "/cluster", "repair.json": "/heal", "scrub.json": "/heal/scrub"}


def write_support_bundle(
    api: AdminApi,
    file: Annotated[
        Path | None, typer.Argument(help="Output file. Default: holdfast-support-TIME.tar.gz.")
    ] = None,
) -> None:
    """Write a support bundle with the settings, health, metrics, logs, requests and drives of every node.

    The bundle contains no secrets, but it does contain node, bucket and user names and client addresses. Exits with
    code 1 if a node did not respond.
    """
    now_s = SystemClock().now()
    time = datetime.fromtimestamp(now_s, UTC).strftime("%Y%m%dT%H%M%SZ")
    name = f"holdfast-support-{time}"
    file = file or Path(f"{name}.tar.gz")
    files: dict[str, str] = {}
    problems: dict[str, str] = {}

    def get[T](model: type[T], what: str, path: str, query: Query = ()) -> T | None:
        try:
            return api.fetch(model, "GET", path, query=query)
        except RequestFailed as error:
            problems[what] = str(error)
            return None

    for each, path in _CLUSTER_REPORTS.items():
        if (response := get(object, each, path)) is not None:
            files[each] = json.dumps(response, indent=2)
        elif each == "cluster.json":  # the other requests would fail too
            raise RequestFailed(problems[each])
    try:
        locks = api.fetch_all_pages("locks", "resource")
        files["locks.json"] = json.dumps({"locks": locks}, indent=2)
    except RequestFailed as error:
        problems["locks.json"] = str(error)
    for node in decode_response(responses.ClusterStatus, json.loads(files["cluster.json"])).nodes:
        found = get(responses.SupportBundle, node.name, "/nodes/diagnosis", (("node", node.name),))
        folder = node.name.replace(":", "-").strip("[]")
        if found:
            files |= {f"{folder}/{k}": text for k, text in found.files.items()}
    if problems:
        files["problems.json"] = json.dumps(problems, indent=2)
    _write_archive(file, {f"{name}/{each}": text for each, text in files.items()}, now_s)
    print_line(f"{file}: {len(files)} files")
    for what, problem in problems.items():
        print_line(f"{what} is missing: {problem}", err=True)
    raise typer.Exit(1 if problems else 0)


def _write_archive(path: Path, files: dict[str, str], now_s: float) -> None:
    """Writes the archive with owner-only permissions, because it may contain customer names."""
    try:
        with (
            open(path, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as out,
            tarfile.open(fileobj=out, mode="w:gz") as archive,
        ):
            make_private(out.fileno())  # it may have existed
            for name, text in files.items():
                data = text.encode()
                member = tarfile.TarInfo(name)
                member.size, member.mtime, member.mode = len(data), int(now_s), 0o600
                archive.addfile(member, io.BytesIO(data))
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}") from error
