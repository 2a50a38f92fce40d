"""Deletes all object versions and delete markers of a bucket through S3, for `holdfast bucket delete --force`."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from xml.etree.ElementTree import tostring

from defusedxml.ElementTree import fromstring

from node.cli.admin_requests import quote_path_segment
from node.cli.bucket_folders import Folder, Version, iter_versions
from node.cli.client import RequestFailed
from node.cli.declare.bucket_settings import BucketClient, bucket_path, table_to_xml

# Far below S3's limit of 1,000, so that a busy cluster deletes a batch within the client's timeout.
BATCH_VERSIONS = 100


@dataclass(slots=True)
class EmptyingResult:
    """The versions that were deleted and refused. `first_refusal` names the first refused key and the reason."""

    deleted: int = 0
    refused: int = 0
    first_refusal: str = ""


def empty_bucket(client: BucketClient, bucket: str) -> EmptyingResult:
    """Makes one pass over the bucket, so it ends even if versions are locked. It never bypasses object lock."""
    result = EmptyingResult()
    versions = iter_versions(client, Folder(bucket), BATCH_VERSIONS)
    while page := list(islice(versions, BATCH_VERSIONS)):
        refusals = list(_delete_versions(client, bucket, page))
        result.deleted += len(page) - len(refusals)
        result.refused += len(refusals)
        if refusals and not result.first_refusal:
            result.first_refusal = refusals[0]
    return result


def _delete_versions(client: BucketClient, bucket: str, versions: list[Version]) -> Iterator[str]:
    """Deletes the versions, and yields a description of each one that the cluster refused to delete."""
    batch = []
    for version in versions:
        if version.key.isprintable():
            batch.append({"Key": version.key, "VersionId": version.id})
            continue
        # XML cannot carry most control characters, but a URL can.
        path = f"{bucket_path(bucket)}/{quote_path_segment(version.key)}"
        try:
            client.request("DELETE", path, (("versionId", version.id),))
        except RequestFailed as error:
            if error.status != 403:
                raise
            yield f"{version.key!r}: {error}"
    if not batch:
        return
    data = tostring(table_to_xml("Delete", {"Quiet": True, "Object": batch}), encoding="utf-8")
    digest = base64.b64encode(hashlib.md5(data, usedforsecurity=False).digest()).decode()
    response = client.request(
        "POST", bucket_path(bucket), (("delete", ""),), data, {"content-md5": digest}
    )
    for entry in fromstring(response).iterfind("{*}Error"):
        key, code, message = (entry.findtext(f"{{*}}{name}") for name in ("Key", "Code", "Message"))
        yield f"{key!r}: {code}: {message}"
