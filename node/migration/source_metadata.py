"""Converts an object's headers at the migration source to a metadata record, and lists unsupported attributes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from node.api.s3.messages import headers as wire
from node.base.errors import CodedError
from node.base.model.checksums import ALGORITHMS, COMPOSITE
from node.base.model.cold_storage import STANDARD
from node.base.model.encryption import (
    KEY_ID,
    METHOD,
    ORIGINAL_ENCRYPTION,
    EncryptionSettings,
    SseMethod,
    master_key_name,
)
from node.base.model.object_lock_rules import (
    UNPROTECTED,
    ObjectLockState,
    RetentionMode,
    lock_state_to_metadata,
)
from node.base.protocol import epoch as ep
from node.base.protocol.record import CLASS_HEADER, Record, RecordKind
from node.migration.listing_parser import parse_time_ns
from node.migration.source_parts import part_count_from_etag
from node.migration.source_versions import SourceVersion

_SSE = "x-amz-server-side-encryption"
REDUCED = "REDUCED_REDUNDANCY"
_KEPT_CLASSES = (STANDARD, REDUCED)


def record_from_headers(
    version: SourceVersion, headers: Mapping[str, str], tags: dict[str, str]
) -> Record:
    """Returns the version as the source describes it. Raises CodedError if its metadata exceeds a limit here."""
    stored = wire.select_headers_to_store(headers)
    if (storage_class := headers.get(CLASS_HEADER) or STANDARD) != STANDARD:
        stored[CLASS_HEADER] = storage_class
    return Record(
        epoch=ep.ZERO,
        base=ep.ZERO,
        kind=RecordKind.OBJECT,
        mtime_ns=version.mtime_ns,
        version_id="" if version.is_null_version else version.sort_key,
        size=version.size,
        etag=version.etag,
        headers=stored,
        metadata=wire.parse_user_metadata(headers),
        checksums=_parse_checksums(headers, part_count_from_etag(version.etag)),
        tags=tags,
        system=lock_state_to_metadata(parse_object_lock_headers(headers))
        | _parse_encryption(headers),
    )


def parse_object_lock_headers(headers: Mapping[str, str]) -> ObjectLockState:
    mode = headers.get("x-amz-object-lock-mode")
    until = headers.get("x-amz-object-lock-retain-until-date")
    hold = headers.get("x-amz-object-lock-legal-hold")
    found = UNPROTECTED
    if mode and until:
        if mode.upper() not in (*RetentionMode,):
            raise CodedError("InvalidRequest", f"its retention mode {mode[:40]!r} is unknown")
        found = replace(found, mode=RetentionMode(mode.upper()), until_ns=parse_time_ns(until))
    return replace(found, legal_hold=hold.upper() == "ON") if hold else found


def with_original_encryption(headers: Mapping[str, str]) -> Mapping[str, str]:
    """Returns the headers of a replica as if it were encrypted like its original."""
    method, _, key_id = headers.get(ORIGINAL_ENCRYPTION, "").partition(" ")
    return {**headers, _SSE: method, f"{_SSE}-aws-kms-key-id": key_id} if method else headers


def _parse_encryption(headers: Mapping[str, str]) -> dict[str, str]:
    """Any method that the source names keeps the object encrypted, including one that is unknown here."""
    method = headers.get(_SSE)
    if not method:
        return {}
    if not method.startswith(SseMethod.KMS):
        return {METHOD: SseMethod.S3.value}
    key_id = master_key_name(headers.get(f"{_SSE}-aws-kms-key-id", ""))
    return {METHOD: SseMethod.KMS.value, KEY_ID: key_id}


def _parse_checksums(headers: Mapping[str, str], parts: int) -> dict[str, str]:
    for header, algorithm in wire.CHECKSUM_HEADERS.items():
        if value := headers.get(header):
            # Garage sends a composite checksum without its type and without the number of parts.
            kind = headers.get("x-amz-checksum-type") or ALGORITHMS[algorithm].kinds[0]
            if parts and kind == COMPOSITE and "-" not in value:
                value += f"-{parts}"
            return {algorithm: value}
    return {}


def encryption_for_copy(original: Record) -> EncryptionSettings | None:
    """Returns how the copy of a version must be encrypted, or None if the bucket decides."""
    if METHOD not in original.system:
        return None
    return EncryptionSettings(
        method=original.system[METHOD], key_id=original.system.get(KEY_ID, "")
    )


def headers_for_copy(original: Record) -> dict[str, str]:
    """Returns the headers of the copy. A class such as GLACIER would mean to clients that the data is unavailable."""
    if original.headers.get(CLASS_HEADER, STANDARD) in _KEPT_CLASSES:
        return original.headers
    return {name: text for name, text in original.headers.items() if name != CLASS_HEADER}


def unsupported_attributes(headers: Mapping[str, str]) -> tuple[str, ...]:
    lost = []
    if (storage_class := headers.get(CLASS_HEADER) or STANDARD) not in _KEPT_CLASSES:
        lost.append(f"the storage class {storage_class[:40]} became {STANDARD}")
    if (missing := headers.get("x-amz-missing-meta", "0")) != "0":
        lost.append(f"the source withheld {missing[:10]} metadata entries")
    return tuple(lost)
