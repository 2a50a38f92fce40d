"""How another endpoint is told what an object has beside its data: with the object, or later in its sub-resources."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from urllib.parse import urlencode
from xml.sax.saxutils import escape

from node.errors import CodedError
from node.model.cold import own_headers
from node.model.grants import ACL
from node.model.objects import Subresource
from node.model.protection import Protection
from node.protocol.record import Record
from node.remote_s3.client import Pairs, RemoteBucket

Canned = Callable[
    [str], str
]  # the canned list that is nearest to one as it is kept (node.s3.authorization.acl)

_NO_ACLS = frozenset({"AccessControlListNotSupported", "NotImplemented"})  # only policies apply


def unexpired(protection: Protection, now_s: float) -> Protection:
    """Returns the protection without a retention that has ended: S3 servers refuse a date in the past."""
    if protection.retains(int(now_s * 1e9)):
        return protection
    return replace(protection, mode=None, until_ns=0)


def headers_of(record: Record, protection: Protection) -> dict[str, str]:
    """All but its list of grants: an endpoint without such lists would refuse the object."""
    found = {name: text_of(value) for name, value in own_headers(record).items()}
    found |= {f"x-amz-meta-{name}": text_of(value) for name, value in record.metadata.items()}
    if record.tags:
        found["x-amz-tagging"] = urlencode(record.tags)
    if protection.mode is not None:
        found["x-amz-object-lock-mode"] = protection.mode
        found["x-amz-object-lock-retain-until-date"] = _date(protection.until_ns)
    if protection.legal_hold:
        found["x-amz-object-lock-legal-hold"] = "ON"
    return found


def digests(etag: str, checksums: Mapping[str, str]) -> dict[str, str]:
    """What the other side holds the data against: its MD5, and a checksum where it has one."""
    found = {"content-md5": base64.b64encode(bytes.fromhex(etag)).decode()}
    for algorithm, value in list(checksums.items())[:1]:
        found[f"x-amz-checksum-{algorithm.lower()}"] = value
    return found


class RemoteMetadata:
    """One version there, which is told what it is to have. `version`: the query that names it."""

    def __init__(self, there: RemoteBucket, key: str, version: Pairs) -> None:
        self._bucket = there
        self._key = key
        self._version = version

    async def tell(
        self, record: Record, protection: Protection, aspects: Collection[str], canned: Canned
    ) -> None:
        """Again is harmless. CodedError where it is refused."""
        if Subresource.TAGS in aspects:
            await self._tags(record.tags)
        if Subresource.RETENTION in aspects:
            await self._retention(protection)
        if Subresource.LEGAL_HOLD in aspects and protection.legal_hold is not None:
            status = "ON" if protection.legal_hold else "OFF"
            await self._put(
                Subresource.LEGAL_HOLD, f"<LegalHold><Status>{status}</Status></LegalHold>"
            )
        if Subresource.ACL in aspects:
            try:
                await self._put(
                    Subresource.ACL, "", {"x-amz-acl": canned(record.system.get(ACL, ""))}
                )
            except CodedError as error:
                if error.code not in _NO_ACLS:
                    raise

    async def _tags(self, tags: Mapping[str, str]) -> None:
        """An empty set removes the tags without the permission that DeleteObjectTagging needs."""
        listed = "".join(
            f"<Tag><Key>{escape(name)}</Key><Value>{escape(value)}</Value></Tag>"
            for name, value in tags.items()
        )
        await self._put(Subresource.TAGS, f"<Tagging><TagSet>{listed}</TagSet></Tagging>")

    async def _retention(self, protection: Protection) -> None:
        until = ""
        if protection.mode is not None:
            date = _date(protection.until_ns)
            until = f"<Mode>{protection.mode}</Mode><RetainUntilDate>{date}</RetainUntilDate>"
        document = f"<Retention>{until}</Retention>"
        try:
            await self._put(Subresource.RETENTION, document)
        except CodedError as error:
            if error.code not in ("AccessDenied", "InvalidRequest"):  # AWS's, MinIO's
                raise
            # One in GOVERNANCE mode was made weaker here, by somebody who might.
            await self._put(
                Subresource.RETENTION, document, {"x-amz-bypass-governance-retention": "true"}
            )

    async def _put(
        self, aspect: Subresource, document: str, headers: Mapping[str, str] | None = None
    ) -> None:
        data = document.encode()
        digest = base64.b64encode(hashlib.md5(data, usedforsecurity=False).digest()).decode()
        await self._bucket.call(
            "PUT",
            self._key,
            ((aspect, ""), *self._version),
            {"content-md5": digest, **(headers or {})},
            data,
            len(data),
        )


def _date(time_ns: int) -> str:
    seconds, rest_ns = divmod(time_ns, 1_000_000_000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{rest_ns // 1_000_000:03}Z"


def text_of(value: str) -> str:
    """What a client meant: headers are read as Latin-1, whatever they are, and forms as UTF-8."""
    try:
        return value.encode("latin-1").decode("utf-8")
    except UnicodeError:
        return value
