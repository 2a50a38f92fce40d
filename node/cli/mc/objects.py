"""`mc ls`, and `mc cp` and `mc mirror` from local files to a bucket."""

from __future__ import annotations

import contextlib
import mimetypes
import os
from collections.abc import Iterator
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Annotated, BinaryIO, NamedTuple
from urllib.parse import quote, unquote_plus
from xml.etree.ElementTree import tostring

import typer
from defusedxml.ElementTree import fromstring

from node.base import file_lookup
from node.base.errors import ConfigError
from node.base.limits import GIB, MIB
from node.base.model.quantities import format_size
from node.cli.admin_requests import Command, Query
from node.cli.client import RequestFailed
from node.cli.declare.bucket_settings import bucket_path, table_to_xml
from node.cli.mc.aliases import Target, resolve_target
from node.cli.mc.server import Server
from node.cli.terminal_output import print_line

PART_BYTES = 8 * MIB
MAX_FILE_BYTES = 5 * GIB  # its parts fit on one page of ListParts
Recursive = Annotated[bool, typer.Option("--recursive", "-r")]


class _Entry(NamedTuple):
    key: str
    size: int = 0
    modified: datetime | None = None  # None for a common prefix


def object_path(bucket: str, key: str) -> str:
    return f"{bucket_path(bucket)}/{quote(os.fsencode(key))}"


def list_names(context: typer.Context, path: str, recursive: Recursive = False) -> None:
    """List buckets or objects."""
    target = resolve_target(context, path, needs_bucket=recursive)
    prefix = _as_folder(target.key) if _is_folder(target) else target.key
    if target.bucket:
        entries = _list_entries(target, prefix, "" if recursive else "/")
    else:
        entries = (_Entry(f"{name}/") for name in target.server.list_buckets())
    for key, size, modified in entries:
        # Scripts select the name by its column, so the columns are those of MinIO's client.
        time = f"{modified:%Y-%m-%d %H:%M:%S}" if modified else "---------- --------"
        name = ("STANDARD " if modified else "") + (key[prefix.rfind("/") + 1 :] or "/")
        print_line(f"[{time} UTC] {format_size(size).replace(' ', ''):>8} {name}")


def copy_files(
    context: typer.Context, sources: list[str], destination: str, recursive: Recursive = False
) -> None:
    """Upload files or folders. A folder's own name is left out if it ends with a slash."""
    _require_local_sources(context, sources)
    target = resolve_target(context, destination)
    folder = _as_folder(target.key)
    is_folder = recursive or len(sources) > 1 or _is_folder(target)
    for source in sources:
        name = os.path.basename(os.path.abspath(source))
        if not os.path.isdir(source):
            _upload(Path(source), target, folder + name if is_folder else target.key)
            continue
        if not recursive:
            raise ConfigError(f"{source} is a folder: add --recursive")
        prefix = folder if source.endswith("/") else f"{folder}{name}/"
        for file, key in _walk(Path(source), prefix):
            _upload(file, target, key)


def mirror_folder(
    context: typer.Context,
    source: str,
    destination: str,
    overwrite: Annotated[bool, typer.Option("--overwrite")] = False,
) -> None:
    """Upload the files that are missing, and with --overwrite those that are newer or have another size."""
    _require_local_sources(context, [source])
    target = resolve_target(context, destination)
    for file, key in _walk(Path(source), _as_folder(target.key)):
        status, stored = file.stat(), _find_first_entry(target, key)
        if stored is None or stored.key != key or stored.modified is None:
            _upload(file, target, key)
        elif stored.size != status.st_size or stored.modified.timestamp() < int(status.st_mtime):
            if overwrite:
                _upload(file, target, key)
            else:
                print_line(f"mc: {file} has changed; --overwrite would upload it", err=True)


def _require_local_sources(context: typer.Context, sources: list[str]) -> None:
    for source in sources:
        if context.obj.find(source.partition("/")[0]):
            raise typer.BadParameter(f"{source!r} is not a local file or folder")


def _as_folder(key: str) -> str:
    return key if not key or key.endswith("/") else f"{key}/"


def _is_folder(target: Target) -> bool:
    folder = _as_folder(target.key)
    return folder == target.key or _find_first_entry(target, folder) is not None


def _find_first_entry(target: Target, prefix: str) -> _Entry | None:
    return next(_list_entries(target, prefix, "", page_size=1), None)


def _list_entries(
    target: Target, prefix: str, delimiter: str, page_size: int = 1000
) -> Iterator[_Entry]:
    first: Query = (
        ("list-type", "2"),
        ("encoding-type", "url"),
        ("prefix", prefix),
        ("delimiter", delimiter),
        ("max-keys", str(page_size)),
    )
    query = first
    while True:
        page = fromstring(target.server.request("GET", bucket_path(target.bucket), query))
        for each in page.iterfind("{*}Contents"):
            key, size, time = (
                each.findtext(f"{{*}}{n}", "") for n in ("Key", "Size", "LastModified")
            )
            yield _Entry(unquote_plus(key), int(size), datetime.fromisoformat(time))
        for each in page.iterfind("{*}CommonPrefixes/{*}Prefix"):
            yield _Entry(unquote_plus(each.text or ""))
        if not (token := page.findtext("{*}NextContinuationToken")):
            return
        query = (*first, ("continuation-token", token))


def _walk(folder: Path, prefix: str) -> Iterator[tuple[Path, str]]:
    """Yields each file with its key. Links to files are followed, and links to folders are not."""
    for path in sorted(folder.iterdir()):
        if file_lookup.is_file(path):
            yield path, prefix + path.name
        elif file_lookup.is_dir(path) and not file_lookup.is_symlink(path):
            yield from _walk(path, f"{prefix}{path.name}/")


def _upload(file: Path, target: Target, key: str) -> None:
    size = file.stat().st_size
    if size > MAX_FILE_BYTES or not file_lookup.is_file(file):
        raise typer.BadParameter(
            f"{file} is not a regular file of up to {MAX_FILE_BYTES // GIB} GiB"
        )
    kind, compression = mimetypes.guess_type(file.name)
    headers = {"content-type": kind if kind and not compression else "application/octet-stream"}
    path = object_path(target.bucket, key)
    with file.open("rb") as stream:
        if size <= PART_BYTES:
            target.server.request("PUT", path, (), stream.read(), headers)
        else:
            _upload_parts(stream, target.server, path, headers)
    print_line(f"`{file}` -> `{target.bucket}/{key}`")


def _upload_parts(stream: BinaryIO, server: Server, path: str, headers: dict[str, str]) -> None:
    created = fromstring(server.request("POST", path, (("uploads", ""),), headers=headers))
    upload = (("uploadId", created.findtext("{*}UploadId", "")),)
    try:
        count = 0
        for count, data in enumerate(iter(partial(stream.read, PART_BYTES), b""), start=1):
            server.request("PUT", path, (*upload, ("partNumber", str(count))), data)
        parts = [
            {name: part.findtext(f"{{*}}{name}") for name in ("PartNumber", "ETag")}
            for part in fromstring(server.request("GET", path, upload)).iterfind("{*}Part")
        ]
        if len(parts) != count:
            raise RequestFailed(f"{path}: the server lists {len(parts)} of {count} parts")
        document = tostring(table_to_xml("CompleteMultipartUpload", {"Part": parts}))
        result = fromstring(server.request("POST", path, upload, document).lstrip())
        if result.find("{*}ETag") is None:  # this operation can fail after the status 200
            raise RequestFailed(f"{path}: {result.findtext('{*}Message')}")
    except RequestFailed, OSError:
        with contextlib.suppress(RequestFailed):
            server.request("DELETE", path, upload)
        raise


COMMANDS: dict[str, Command] = {"ls": list_names, "cp": copy_files, "mirror": mirror_folder}
