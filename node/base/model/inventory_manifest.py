"""Builds the object keys and manifests of an S3 Inventory report, in AWS's layout.

<directory>/<source bucket>/<id>/data/<name>.csv.gz
<directory>/<source bucket>/<id>/<time>/manifest.json, manifest.checksum
<directory>/<source bucket>/<id>/hive/dt=<time>/symlink.txt
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterator

import msgspec

from node.base.model.inventory_columns import format_schema
from node.base.model.inventory_rules import InventoryConfig

_VERSION = "2016-11-30"  # of the format


class DataFile(msgspec.Struct, frozen=True):
    """A manifest's entry for a data file. `md5` is the hex digest of the compressed file."""

    key: str
    size: int
    md5: str = msgspec.field(name="MD5checksum")


def data_file_key(source: str, inventory: InventoryConfig, name: str) -> str:
    return f"{_report_prefix(source, inventory)}/data/{name}.csv.gz"


def _report_prefix(source: str, inventory: InventoryConfig) -> str:
    # AWS doubles a trailing slash of the prefix, which makes the keys in its manifest wrong.
    directory = inventory.directory.rstrip("/")
    return "/".join((*([directory] if directory else ()), source, inventory.inventory_id))


def build_manifests(
    source: str, inventory: InventoryConfig, begun_s: float, files: tuple[DataFile, ...]
) -> Iterator[tuple[str, str, bytes]]:
    """Yields (key, content type, data) in write order. The checksum comes last and marks the report complete."""
    root, moment = _report_prefix(source, inventory), time.gmtime(begun_s)
    links = "\n".join(f"s3://{inventory.bucket}/{file.key}" for file in files)
    yield (
        f"{root}/hive/dt={time.strftime('%Y-%m-%d-%H-%M', moment)}/symlink.txt",
        "text/plain",
        links.encode(),
    )
    document = {
        "sourceBucket": source,
        "destinationBucket": f"arn:aws:s3:::{inventory.bucket}",
        "version": _VERSION,
        "creationTimestamp": str(int(begun_s * 1000)),
        "fileFormat": "CSV",
        "fileSchema": format_schema(inventory.fields, all_versions=inventory.all_versions),
        "files": files,
    }
    manifest = msgspec.json.format(msgspec.json.encode(document), indent=2)
    directory = f"{root}/{time.strftime('%Y-%m-%dT%H-%MZ', moment)}"
    yield f"{directory}/manifest.json", "application/json", manifest
    checksum = hashlib.md5(manifest, usedforsecurity=False).hexdigest()
    yield f"{directory}/manifest.checksum", "text/plain", checksum.encode()
