"""The bucket or folder that a command acts on, and the object versions in it."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from datetime import datetime
from typing import Annotated, NamedTuple
from urllib.parse import unquote_plus

import typer
from defusedxml.ElementTree import fromstring

from node.base.errors import ConfigError
from node.cli.arguments import parse_object_path
from node.cli.client import RequestFailed
from node.cli.declare.bucket_settings import BucketClient, bucket_path

FolderPath = Annotated[
    str,
    typer.Argument(metavar="BUCKET[/PREFIX]", help="A bucket, or a folder such as photos/2026."),
]


class Folder(NamedTuple):
    bucket: str
    prefix: str = ""  # empty for the whole bucket

    def __str__(self) -> str:
        return f"{self.bucket}/{self.prefix}" if self.prefix else self.bucket

    @property
    def argument(self) -> str:
        """The folder as it is typed in a shell."""
        return shlex.quote(str(self))


class Version(NamedTuple):
    key: str
    id: str
    modified: datetime
    size_bytes: int
    is_latest: bool
    is_marker: bool


def parse_folder(text: str) -> Folder:
    """`photos/pub` is the folder `pub/`, and so does not include `pub-secret/`. Raises ConfigError."""
    bucket, prefix = parse_object_path(text)
    if prefix.startswith("/"):
        raise ConfigError(
            f"{text!r} has two slashes after the bucket. Write it like {bucket}/2026."
        )
    return Folder(bucket, prefix and prefix.removesuffix("/") + "/")


def is_known_empty(client: BucketClient, folder: Folder) -> bool:
    try:
        return next(iter_versions(client, folder, page_size=1), None) is None
    except RequestFailed:
        return False  # changing a setting must work without the listing


def reject_wildcard(client: BucketClient, folder: Folder) -> None:
    """Policies write `photos/*` for everything, but here it names a folder. Raises ConfigError if there is none."""
    if "*" in folder.prefix and is_known_empty(client, folder):
        raise ConfigError(
            f"there is no folder {folder}, and * is not a wildcard here. Nothing was changed. Name a folder, "
            f"or only {folder.bucket} for the whole bucket."
        )


def iter_versions(client: BucketClient, folder: Folder, page_size: int = 1000) -> Iterator[Version]:
    """Yields the versions and delete markers by key, and for each key the newest first."""
    first = {"versions": "", "encoding-type": "url", "max-keys": str(page_size)}
    query = first = first | ({"prefix": folder.prefix} if folder.prefix else {})
    while True:
        page = fromstring(client.request("GET", bucket_path(folder.bucket), tuple(query.items())))
        for entry in page:
            kind = entry.tag.rpartition("}")[2]
            if kind in ("Version", "DeleteMarker"):
                yield Version(
                    key=unquote_plus(entry.findtext("{*}Key", "")),
                    id=entry.findtext("{*}VersionId", ""),
                    modified=datetime.fromisoformat(entry.findtext("{*}LastModified", "")),
                    size_bytes=int(entry.findtext("{*}Size", "0")),
                    is_latest=entry.findtext("{*}IsLatest") == "true",
                    is_marker=kind == "DeleteMarker",
                )
        if page.findtext("{*}IsTruncated") != "true":
            return
        query = first | {"key-marker": unquote_plus(page.findtext("{*}NextKeyMarker", ""))}
        if version := page.findtext("{*}NextVersionIdMarker"):
            query["version-id-marker"] = version
