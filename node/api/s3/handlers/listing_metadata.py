"""Renders MinIO's `metadata=true` extension of listings, which `mc find --tags` and `--metadata` use."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from urllib.parse import quote, urlencode

from node.api.s3.authorization import disclosure
from node.api.s3.messages.encryption import encryption_headers
from node.api.s3.types import Request
from node.base.model.minio_events import collect_user_metadata
from node.base.protocol.record import Record
from node.base.xml_writer import EMPTY, Xml, element, join, replace_illegal_characters

MAX_KEYS = 250  # per page, because each entry costs its whole record and two policy evaluations
_ELEMENT_NAME = re.compile("[A-Za-z][A-Za-z0-9._-]*")  # header names may have other characters
_ENCRYPTION = b"x-amz-server-side-encryption"
_YIELD_EVERY = 50  # entries


def is_requested(request: Request) -> bool:
    return request.query.get("metadata") == "true"


async def render_details(
    request: Request, entries: Sequence[tuple[str, str, Record | None]]
) -> list[Xml]:
    """Returns the elements of each (key, version, record) that the caller may read."""
    found = []
    for number, (key, version, record) in enumerate(entries, start=1):
        metadata = tags = EMPTY
        if record is not None:
            target = request, request.bucket, key, version, record
            if await disclosure.may_read_metadata(*target):
                metadata = _render_metadata(record)
            if record.tags and await disclosure.may_read_tags(*target):
                tags = element("UserTags", urlencode(record.tags, quote_via=quote))
        found.append(join(metadata, tags))
        if number % _YIELD_EVERY == 0:
            await asyncio.sleep(0)
    return found


def _render_metadata(record: Record) -> Xml:
    values = collect_user_metadata(record)
    if method := dict(encryption_headers(record.system)).get(_ENCRYPTION):
        values["X-Amz-Server-Side-Encryption"] = method.decode()
    children = [
        element(name, replace_illegal_characters(value))
        for name, value in values.items()
        if _ELEMENT_NAME.fullmatch(name)
    ]
    return element("UserMetadata", children)
