"""Configures inventories, runs their job and reads the reports."""

from __future__ import annotations

import asyncio
import csv
import gzip
import hashlib
import json
from typing import Any
from urllib.parse import unquote

from node.base.model.inventory_rules import write_inventory_documents
from tests.fakes.in_process_cluster import InProcessCluster

DAY_S = 1000.0


class ShortDays(InProcessCluster):
    """A cluster with short days."""

    day_s = DAY_S


def document(
    fields: str = "", versions: str = "Current", frequency: str = "Daily", prefix: str = ""
) -> str:
    optional = "".join(f"<Field>{name}</Field>" for name in fields.split())
    return (
        "<InventoryConfiguration><Destination><S3BucketDestination><Format>CSV</Format>"
        "<Bucket>arn:aws:s3:::reports</Bucket><Prefix>lists/</Prefix></S3BucketDestination></Destination>"
        f"<IsEnabled>true</IsEnabled><Filter><Prefix>{prefix}</Prefix></Filter><Id>daily</Id>"
        f"<IncludedObjectVersions>{versions}</IncludedObjectVersions>"
        f"<OptionalFields>{optional}</OptionalFields><Schedule><Frequency>{frequency}</Frequency></Schedule>"
        "</InventoryConfiguration>"
    )


async def configure(world: InProcessCluster, text: str, **settings: str) -> None:
    """Sets the inventory configuration, or deletes it if `text` is empty."""

    def change(there: dict[str, str]) -> None:
        there.update(settings)
        write_inventory_documents(there, {"daily": text} if text else {})

    await world.on(1, lambda o, d: o.configure_bucket("bucket", change, deadline=d))


async def buckets(world: InProcessCluster, text: str, **settings: str) -> None:
    await world.bucket("bucket")
    await world.bucket("reports")
    await configure(world, text, **settings)


async def work(world: InProcessCluster, turns: int = 1) -> None:
    """Runs the inventory job on every node and waits until it is due again."""
    for _ in range(turns):
        for node in world.up():
            await world.spawn(node.process, node.engine.inventories.run_once())
        await asyncio.sleep(DAY_S / 19)


async def reports(world: InProcessCluster, at: int = 2) -> list[dict[str, Any]]:
    """Returns the manifests of the complete reports with their `rows`, after checking each file's size and MD5."""
    found = []
    keys = await world.keys(at=at, bucket="reports")
    for key in keys:
        if not key.endswith("manifest.checksum"):
            continue
        text = await world.get(key.replace("checksum", "json"), at=at, bucket="reports")
        assert (await world.get(key, at=at, bucket="reports")).decode() == hashlib.md5(
            text
        ).hexdigest()
        manifest = json.loads(text)
        names = manifest["fileSchema"].split(", ")
        manifest["rows"] = []
        for file in manifest["files"]:
            data = await world.get(file["key"], at=at, bucket="reports")
            assert (len(data), hashlib.md5(data).hexdigest()) == (file["size"], file["MD5checksum"])
            lines = csv.reader(gzip.decompress(data).decode().splitlines())
            manifest["rows"] += [dict(zip(names, line, strict=True)) for line in lines]
        found.append(manifest)
    return found


def keys_of(report: dict[str, Any]) -> list[str]:
    return [unquote(row["Key"]) for row in report["rows"]]
