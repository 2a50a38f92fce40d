"""Response headers and XML elements that several handlers share."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping
from functools import lru_cache
from itertools import starmap
from urllib.parse import quote

from iam.model import canonical_id, owner_display_name
from node.api.http.asgi import Headers
from node.api.s3.messages import codec
from node.api.s3.messages.codec import encode_header
from node.api.s3.messages.encryption import encryption_headers
from node.api.s3.types import Request
from node.base.errors import CodedError
from node.base.model.encryption import ORIGINAL_ENCRYPTION
from node.base.model.replication import replication_status
from node.base.model.versions import (
    NULL,
    client_visible_id,
    is_foreign_version_id,
    is_holdfast_version_id,
)
from node.base.protocol.record import Record
from node.base.xml_writer import EMPTY, Xml, element, elements, join
from node.services.remote_s3.object_metadata import decode_stored_header

# The headers that a response-* query parameter overrides, in S3's capitalization. Others are sent as stored.
_SPELLED = {
    "cache-control": b"Cache-Control",
    "content-disposition": b"Content-Disposition",
    "content-encoding": b"Content-Encoding",
    "content-language": b"Content-Language",
    "content-type": b"Content-Type",
    "expires": b"Expires",
}


def metadata_header(name: str, value: str) -> tuple[bytes, bytes]:
    """Returns a user metadata header. Non-ASCII values are RFC 2047 encoded, because many clients reject them."""
    if not value.isascii():
        text = decode_stored_header(value)
        if 2 * sum(c.isascii() for c in text) >= len(text):
            readable = quote(text, safe="").replace("_", "%5F").replace("%", "=")
            value = f"=?UTF-8?Q?{readable}?="
        else:
            value = f"=?UTF-8?B?{b64encode(text.encode()).decode()}?="
    return encode_header(b"x-amz-meta-" + name.encode("latin-1", "replace"), value)


def etag_header(etag: str) -> tuple[bytes, bytes]:
    return b"ETag", f'"{etag}"'.encode("latin-1")


def last_modified_header(mtime_ns: int) -> tuple[bytes, bytes]:
    return b"Last-Modified", codec.format_http_date(mtime_ns // 1_000_000_000).encode("ascii")


def checksum_headers(checksums: Mapping[str, str], kind: str = "") -> Headers:
    """Returns the x-amz-checksum-* headers. For a part, `kind` is the checksum type of its object."""
    found: Headers = []
    for algorithm, value in checksums.items():
        found.append((f"x-amz-checksum-{algorithm.lower()}".encode(), value.encode("latin-1")))
    if checksums:
        found.append((b"x-amz-checksum-type", (kind or detect_checksum_type(checksums)).encode()))
    return found


def detect_checksum_type(checksums: Mapping[str, str]) -> str:
    return "COMPOSITE" if "-" in "".join(checksums.values()) else "FULL_OBJECT"


def render_checksum_algorithm_and_type(checksums: Mapping[str, str]) -> Xml:
    return (
        _render_algorithm_and_type_cached(detect_checksum_type(checksums), *checksums)
        if checksums
        else EMPTY
    )


@lru_cache(maxsize=64)
def _render_algorithm_and_type_cached(kind: str, *algorithms: str) -> Xml:
    names = [element("ChecksumAlgorithm", name) for name in algorithms]
    return join(names, element("ChecksumType", kind))


def render_checksum_values(checksums: Mapping[str, str], *, with_type: bool = True) -> Xml:
    if not checksums:
        return EMPTY
    values = {f"Checksum{name}": value for name, value in checksums.items()}
    return elements(**values, ChecksumType=detect_checksum_type(checksums) if with_type else None)


def build_object_headers(request: Request, record: Record) -> Headers:
    """Returns the GET and HEAD response headers of an object, except its length and checksums."""
    found: Headers = [
        last_modified_header(record.mtime_ns),
        etag_header(record.etag),
        (b"Accept-Ranges", b"bytes"),
    ]
    if record.system or record.version_id:
        found += version_and_encryption_headers(record)
    stored = record.headers
    if "response-" in "".join(request.query):
        stored = {**stored, **_parse_header_overrides(request)}
    for name, value in stored.items():
        found.append(encode_header(_SPELLED.get(name) or name.encode("latin-1"), value))
    if "content-type" not in stored:
        found.append((b"Content-Type", b"binary/octet-stream"))
    found += starmap(metadata_header, record.metadata.items())
    if record.system and (replicated := replication_status(record)):
        found.append((b"x-amz-replication-status", replicated.encode()))
    return found


def _parse_header_overrides(request: Request) -> dict[str, str]:
    assert request.caller is not None
    found = {
        name: request.query[f"response-{name}"]
        for name in _SPELLED
        if f"response-{name}" in request.query
    }
    if found and request.caller.anonymous and not request.services.minio_compatible:
        raise CodedError(
            "InvalidRequest",
            "Request specific response headers cannot be used for anonymous GET requests.",
        )
    return found


def object_url(request: Request) -> str:
    path = request.key if request.virtual_host else f"{request.bucket}/{request.key}"
    return f"{request.scheme}://{request.host}/{quote(path)}"


@lru_cache(maxsize=1024)
def render_owner(owner: str, tag: str = "Owner") -> Xml:
    return element(tag, elements(ID=canonical_id(owner), DisplayName=owner_display_name(owner)))


def parse_version_id(version_id: str | None) -> str:
    """Validates a versionId parameter and returns it, or "" for the current version. Raises InvalidArgument."""
    if version_id is None:
        return ""
    if (
        version_id == NULL
        or is_holdfast_version_id(version_id)
        or is_foreign_version_id(version_id)
    ):
        return version_id
    raise CodedError(
        "InvalidArgument",
        "Invalid version id specified" if version_id else "Version id cannot be the empty string",
        ArgumentName="versionId",
        ArgumentValue=version_id[:100],
    )


def version_and_encryption_headers(record: Record) -> Headers:
    found = [*encryption_headers(record.system), *version_header(record)]
    if ORIGINAL_ENCRYPTION in record.system:
        found.append((ORIGINAL_ENCRYPTION.encode(), record.system[ORIGINAL_ENCRYPTION].encode()))
    return found


def version_header(record: Record) -> Headers:
    return [(b"x-amz-version-id", client_visible_id(record).encode())] if record.version_id else []
