"""Sends an object's metadata, tags, ACL and Object Lock state to a remote target, as headers or subresources."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from urllib.parse import urlencode

from node.base.errors import CodedError
from node.base.model.cold_storage import headers_without_class_and_restore
from node.base.model.grants import ACL
from node.base.model.object_lock_rules import ObjectLockState
from node.base.model.objects import Subresource
from node.base.model.replication_conflicts import CHANGE_TIME_HEADER, RETURNED_HEADER
from node.base.protocol.record import Record
from node.base.xml_writer import EMPTY, Xml, element, elements
from node.services.remote_s3.client import Pairs, RemoteBucket

Canned = Callable[[str], str]  # maps a stored ACL to the closest canned ACL

# The target has ACLs disabled.
_NO_ACLS = frozenset({"AccessControlListNotSupported", "NotImplemented"})
# How MinIO, AWS and Holdfast say that a retention, not a missing permission, forbids a request.
_LOCKED = re.compile(r"WORM protected|protected by object lock|is retained in")


class RetentionKept(CodedError):
    """The target keeps a retention that the request would weaken."""

    def __init__(self, refusal: CodedError, *, is_compliance: bool) -> None:
        super().__init__(refusal.code, str(refusal))
        self.is_compliance = is_compliance


def without_expired_retention(protection: ObjectLockState, now_s: float) -> ObjectLockState:
    """Returns the protection without a retention that has ended: S3 servers refuse a date in the past."""
    if protection.is_retained(int(now_s * 1e9)):
        return protection
    return replace(protection, mode=None, until_ns=0)


def build_put_headers(record: Record, protection: ObjectLockState) -> dict[str, str]:
    """Returns the headers for a PUT of the object. The ACL is omitted, because a target without ACLs rejects it."""
    metadata = {f"x-amz-meta-{name}": value for name, value in record.metadata.items()}
    stored = {**headers_without_class_and_restore(record), **metadata}
    found = {name: decode_stored_header(value) for name, value in stored.items()}
    if record.tags:
        found["x-amz-tagging"] = urlencode(record.tags)
    if protection.mode is not None:
        found["x-amz-object-lock-mode"] = protection.mode
        found["x-amz-object-lock-retain-until-date"] = _format_date(protection.until_ns)
    if protection.legal_hold:
        found["x-amz-object-lock-legal-hold"] = "ON"
    return found


def build_checksum_headers(etag: str, checksums: Mapping[str, str]) -> dict[str, str]:
    """Returns the headers with which the target verifies the data: its MD5 and, if present, a checksum."""
    found = {"content-md5": base64.b64encode(bytes.fromhex(etag)).decode()}
    for algorithm, value in list(checksums.items())[:1]:
        found[f"x-amz-checksum-{algorithm.lower()}"] = value
    return found


class RemoteMetadataWriter:
    """Updates the subresources of one remote object version. `version` is the query that selects it.

    `change_times` are for a Holdfast that the version is replicated to. `is_returned` means that it came from there.
    """

    def __init__(
        self,
        bucket: RemoteBucket,
        key: str,
        version: Pairs,
        change_times: Mapping[str, int] | None = None,
        *,
        is_returned: bool = False,
    ) -> None:
        self._bucket = bucket
        self._key = key
        self._version = version
        self._change_times = change_times
        self._is_returned = is_returned

    async def put_subresources(
        self,
        record: Record,
        protection: ObjectLockState,
        subresources: Collection[str],
        canned: Canned,
    ) -> None:
        """Writes the given subresources. Idempotent. Raises CodedError if the target rejects one."""
        if Subresource.TAGS in subresources:
            await self._put_tags(record.tags)
        if Subresource.ACL in subresources:
            headers = {"x-amz-acl": canned(record.system.get(ACL, ""))}
            try:
                await self._put_subresource(Subresource.ACL, EMPTY, headers)
            except CodedError as error:
                if error.code not in _NO_ACLS:
                    raise
        await self.put_protection(protection, subresources)

    async def put_protection(
        self, protection: ObjectLockState, subresources: Collection[str]
    ) -> None:
        """The retention goes last, so that everything else has arrived if this raises RetentionKept."""
        if Subresource.LEGAL_HOLD in subresources and protection.legal_hold is not None:
            status = "ON" if protection.legal_hold else "OFF"
            document = elements(LegalHold=elements(Status=status))
            await self._put_subresource(Subresource.LEGAL_HOLD, document)
        if Subresource.RETENTION in subresources:
            await self._put_retention(protection)

    async def _put_tags(self, tags: Mapping[str, str]) -> None:
        """An empty set removes the tags without the permission that DeleteObjectTagging needs."""
        listed = [element("Tag", elements(Key=name, Value=value)) for name, value in tags.items()]
        await self._put_subresource(Subresource.TAGS, elements(Tagging=elements(TagSet=listed)))

    async def _put_retention(self, protection: ObjectLockState) -> None:
        until = None
        if protection.mode is not None:
            until = elements(
                Mode=protection.mode, RetainUntilDate=_format_date(protection.until_ns)
            )
        document = element("Retention", until)
        try:
            await self._put_subresource(Subresource.RETENTION, document)
        except CodedError as error:
            if error.code not in ("AccessDenied", "InvalidRequest"):  # the codes of AWS and MinIO
                raise
            await self._put_retention_with_bypass(document, error)

    async def _put_retention_with_bypass(self, document: Xml, refusal: CodedError) -> None:
        """An authorized user may have weakened a GOVERNANCE retention locally. Only COMPLIANCE resists a bypass."""
        try:
            bypass = {"x-amz-bypass-governance-retention": "true"}
            await self._put_subresource(Subresource.RETENTION, document, bypass)
        except CodedError as error:
            is_compliance = bool(_LOCKED.search(str(error))) or "in COMPLIANCE mode" in str(refusal)
            if is_compliance or (error.code == "AccessDenied" and _LOCKED.search(str(refusal))):
                raise RetentionKept(error, is_compliance=is_compliance) from None
            raise

    async def _put_subresource(
        self, subresource: Subresource, document: Xml, headers: Mapping[str, str] | None = None
    ) -> None:
        data = document.encode("")
        digest = base64.b64encode(hashlib.md5(data, usedforsecurity=False).digest()).decode()
        query = ((subresource, ""), *self._version)
        headers = {"content-md5": digest, **(headers or {})}
        if self._change_times is not None and subresource is not Subresource.ACL:
            headers[CHANGE_TIME_HEADER] = str(self._change_times.get(subresource, 0))
            headers |= {RETURNED_HEADER: "true"} if self._is_returned else {}
        await self._bucket.send_or_raise("PUT", self._key, query, headers, data, len(data))


def _format_date(time_ns: int) -> str:
    seconds, rest_ns = divmod(time_ns, 1_000_000_000)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{rest_ns // 1_000_000:03}Z"


def decode_stored_header(value: str) -> str:
    """Returns the text that the client sent. Headers are stored decoded as Latin-1, and form fields as UTF-8."""
    try:
        return value.encode("latin-1").decode("utf-8")
    except UnicodeError:
        return value
