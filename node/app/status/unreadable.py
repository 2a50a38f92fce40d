"""Builds the admin API's list of unreadable objects."""

from __future__ import annotations

from node.api.admin import models
from node.app.lost_documents import describe_remedy
from node.base.errors import ClientError
from node.base.model.versions import NULL, VERSION_PREFIX, client_visible_id
from node.base.protocol.record import SYSTEM_BUCKET
from node.services.objects import version_names
from node.services.objects.upload_records import PART_PREFIX
from node.services.repair.unreadable import Reason, UnreadableKey, UnreadablePage


def parse_cursor(after: str) -> bytes:
    try:
        return bytes.fromhex(after)
    except ValueError:
        raise ClientError("`after` must be the `next_after` of the previous page") from None


def describe_page(
    page: UnreadablePage, scan: models.RedundancyScan | None
) -> models.UnreadableObjects:
    return models.UnreadableObjects(
        objects=tuple(map(_describe_key, page.keys)),
        next_after=page.next_after.hex() if page.next_after else None,
        gaps=tuple(sorted(page.gaps)),
        scanned_s=scan.finished_s if scan and scan.complete else None,
    )


def _describe_key(found: UnreadableKey) -> models.UnreadableObject:
    bucket, _, key = found.key.decode(errors="replace").partition("\0")
    version = ""
    if bucket == SYSTEM_BUCKET and key.startswith(VERSION_PREFIX):
        bucket, key, sort_key = version_names.parse_noncurrent_record_name(key)
        version = NULL if version_names.is_null_version_sort_key(sort_key) else sort_key
    if found.record is not None:
        version = client_visible_id(found.record)
    return models.UnreadableObject(
        bucket=bucket,
        key=key,
        version=version,
        reason=found.reason,
        remedy=_choose_remedy(bucket, key, found.reason),
    )


def _choose_remedy(bucket: str, key: str, reason: Reason) -> str:
    if reason == "drives offline" and bucket == SYSTEM_BUCKET:
        return "bring back the offline drives, which may have its data, or else replace them"
    if reason == "drives offline":
        return "do not delete it, because the offline drives may have its data"
    if bucket != SYSTEM_BUCKET:
        return ""
    if key.startswith(PART_PREFIX):
        return (
            "it is part of an incomplete upload (see `holdfast bucket uploads`); run "
            f"`holdfast bucket abort-upload {key.split('/')[1]}`, and start the upload again"
        )
    return describe_remedy(key)
