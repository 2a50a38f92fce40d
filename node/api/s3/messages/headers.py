"""Parses S3 request headers: conditions, ranges, metadata, tags, checksums and copy sources."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from urllib.parse import unquote_plus

from node.api.s3.messages import codec
from node.base import limits
from node.base.errors import CodedError
from node.base.model.checksums import ALGORITHMS, COMPOSITE, FULL_OBJECT
from node.base.model.objects import NO_CONDITIONS, ByteRange, Conditions

CHECKSUM_HEADERS = {f"x-amz-checksum-{name.lower()}": name for name in ALGORITHMS}

REDIRECT_LOCATION = "x-amz-website-redirect-location"
# In a response that may lack the tag count and the Object Lock headers, so that no copy is made without them.
INCOMPLETE_METADATA = "x-holdfast-incomplete-metadata"
STORED_HEADERS = (
    "content-type",
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "expires",
    REDIRECT_LOCATION,
)
_META = "x-amz-meta-"
_MAX_DIGITS = 40  # in a range position; some clients send their largest integer
_CONDITION_NAMES = {
    prefix: tuple(
        f"{prefix}if-{name}"
        for name in ("match", "none-match", "modified-since", "unmodified-since")
    )
    for prefix in ("", "x-amz-copy-source-")
}


def parse_conditional_headers(headers: Mapping[str, str], prefix: str = "") -> Conditions:
    """Parses the four If-* headers. `prefix` is "x-amz-copy-source-" for conditions on a copy source."""
    match, none_match, modified, unmodified = _CONDITION_NAMES[prefix]
    since, until = headers.get(modified), headers.get(unmodified)
    if since is None and until is None and match not in headers and none_match not in headers:
        return NO_CONDITIONS
    return Conditions(
        if_match=_parse_etags(headers.get(match, "")),
        if_none_match=_parse_etags(headers.get(none_match, "")),
        if_modified_since_s=None if since is None else codec.parse_http_date(since),
        if_unmodified_since_s=None if until is None else codec.parse_http_date(until),
    )


def _parse_etags(text: str) -> tuple[str, ...]:
    if not text:
        return ()
    return tuple(tag for item in text.split(",") if (tag := codec.unquote_etag(item)))


def parse_write_conditions(headers: Mapping[str, str]) -> Conditions:
    if "if-match" not in headers and "if-none-match" not in headers:
        return NO_CONDITIONS
    found = parse_conditional_headers(headers)
    if len(found.if_match) > 1:
        message = "If-Match must contain a single ETag on a write"
        raise CodedError("NotImplemented", message, Header="If-Match")
    return Conditions(if_match=found.if_match, if_none_match=found.if_none_match)


def parse_range(text: str) -> ByteRange | None:
    """Parses a Range header. Returns None if it must be ignored because it is malformed or has several ranges."""
    unit, equals, spec = text.partition("=")
    if not equals or unit.strip().lower() != "bytes" or "," in spec:
        return None
    first, dash, last = spec.strip().partition("-")
    first, last = first.strip(), last.strip()
    if not dash or not (first or last):
        return None
    if not _is_valid_range_offset(first) or not _is_valid_range_offset(last):
        return None
    if not first:
        return ByteRange(first=None, last=int(last))
    if last and int(last) < int(first):
        return None
    return ByteRange(first=int(first), last=int(last) if last else None)


def _is_valid_range_offset(text: str) -> bool:
    return not text or (text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS)


def parse_copy_range(text: str) -> ByteRange:
    """Parses x-amz-copy-source-range, which must have the form bytes=first-last."""
    found = parse_range(text)
    if found is None or found.first is None or found.last is None:
        raise CodedError(
            "InvalidArgument",
            "The x-amz-copy-source-range value must be of the form bytes=first-last where first and "
            "last are the zero-based offsets of the first and last bytes to copy",
            ArgumentName="x-amz-copy-source-range",
            ArgumentValue=text[:100],
        )
    return found


def resolve_range(byte_range: ByteRange, size: int) -> tuple[int, int]:
    """Returns the start and exclusive end of a range in an object of `size` bytes. Raises InvalidRange."""
    if byte_range.first is None:
        start = max(0, size - (byte_range.last or 0))
        end = size
        satisfiable = bool(byte_range.last)  # even for an empty object
    else:
        start = byte_range.first
        end = size if byte_range.last is None else min(size, byte_range.last + 1)
        satisfiable = start < size
    if not satisfiable:
        raise CodedError(
            "InvalidRange", "The requested range is not satisfiable", ActualObjectSize=str(size)
        )
    return start, end


def select_headers_to_store(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the headers that are stored with an object. The aws-chunked encoding is never stored."""
    found = {name: headers[name] for name in STORED_HEADERS if headers.get(name)}
    if not found.get(REDIRECT_LOCATION, "/").startswith(("/", "http://", "https://")):
        raise CodedError(
            "InvalidRedirectLocation",
            "The website redirect location must have a prefix of 'http://' or 'https://' or '/'.",
        )
    if "aws-chunked" in found.get("content-encoding", ""):
        listed = [part.strip() for part in found.pop("content-encoding").split(",")]
        if kept := [one for one in listed if one not in ("", "aws-chunked")]:
            found["content-encoding"] = ", ".join(kept)
    found.setdefault("content-type", "binary/octet-stream")
    return found


def parse_user_metadata(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the user metadata without its prefix. Non-ASCII bytes round-trip as Latin-1."""
    found = {name[len(_META) :]: value for name, value in headers.items() if name.startswith(_META)}
    size = sum(len(name) + len(value) for name, value in found.items())
    if size > limits.MAX_METADATA_BYTES:
        raise CodedError(
            "MetadataTooLarge",
            "Your metadata headers exceed the maximum allowed metadata size",
            Size=str(size),
            MaxSizeAllowed=str(limits.MAX_METADATA_BYTES),
        )
    return found


def check_tags(tags: Mapping[str, str], max_tags: int = limits.MAX_TAGS) -> None:
    if len(tags) > max_tags:
        raise CodedError("BadRequest", f"Tags cannot be more than {max_tags}")
    for name, value in tags.items():
        if not 1 <= len(name) <= 128 or name.startswith("aws:"):
            raise CodedError("InvalidTag", "The TagKey you have provided is invalid")
        if len(value) > 256:
            raise CodedError("InvalidTag", "The TagValue you have provided is invalid")


def parse_tagging_header(text: str) -> dict[str, str]:
    """Parses the URL-encoded x-amz-tagging header, and returns the tags sorted by key."""
    found: dict[str, str] = {}
    for pair in text.split("&"):
        if not pair:
            continue
        raw_name, _, raw_value = pair.partition("=")
        name = unquote_plus(raw_name)
        if name in found:
            raise CodedError("InvalidTag", "Cannot provide multiple Tags with the same key")
        found[name] = unquote_plus(raw_value)
    check_tags(found)
    return dict(sorted(found.items()))


def parse_checksums(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the base64 value of the x-amz-checksum-* header by algorithm, after validating its syntax."""
    found: dict[str, str] = {}
    if CHECKSUM_HEADERS.keys().isdisjoint(headers):
        return found
    for header, algorithm in CHECKSUM_HEADERS.items():
        value = headers.get(header)
        if value is None:
            continue
        if not is_valid_checksum(algorithm, value):
            raise CodedError("InvalidRequest", f"Value for {header} header is invalid.")
        found[algorithm] = value
    if len(found) > 1:
        raise CodedError(
            "InvalidRequest", "Expecting a single x-amz-checksum- header. Multiple were provided."
        )
    return found


def is_valid_checksum(algorithm: str, value: str) -> bool:
    try:
        return len(base64.b64decode(value, validate=True)) == ALGORITHMS[algorithm].digest_bytes
    except binascii.Error, ValueError:
        return False


def parse_checksum_algorithm(headers: Mapping[str, str], header: str) -> str:
    """Returns the canonical name of the algorithm in `header`, or "" for none."""
    name = headers.get(header, "").upper()
    if name and name not in ALGORITHMS:
        raise CodedError(
            "InvalidRequest",
            f"Checksum algorithm provided is unsupported ({header}). Please try again with any of the "
            f"valid types: [{', '.join(ALGORITHMS)}]",
        )
    return name


def parse_checksum_type(headers: Mapping[str, str]) -> str:
    kind = headers.get("x-amz-checksum-type", "").upper()
    if kind not in ("", COMPOSITE, FULL_OBJECT):
        raise CodedError("InvalidRequest", "Value for x-amz-checksum-type header is invalid.")
    return kind


def parse_multipart_checksum(headers: Mapping[str, str]) -> tuple[str, str]:
    """Returns the checksum algorithm and type of a multipart upload, or ("", "") for none."""
    algorithm = parse_checksum_algorithm(headers, "x-amz-checksum-algorithm")
    kind = parse_checksum_type(headers)
    if not algorithm:
        if kind:
            raise CodedError(
                "InvalidRequest",
                "The x-amz-checksum-type header can only be used with x-amz-checksum-algorithm.",
            )
        return "", ""
    kinds = ALGORITHMS[algorithm].kinds
    if not kind:
        return algorithm, kinds[0]
    if kind not in kinds:
        raise CodedError(
            "InvalidRequest",
            f"The {kind} checksum type cannot be used with the {algorithm.lower()} checksum algorithm.",
        )
    return algorithm, kind


def parse_copy_source(text: str) -> tuple[str, str, str]:
    """Returns the bucket, key and version id (or "") in x-amz-copy-source. See key_spellings for '+'."""
    path, question, query = text.partition("?")
    version = ""
    if question:
        name, _, version = query.partition("=")
        if name != "versionId":
            path, version = text, ""
    if path.startswith("arn:"):
        message = "Access points are not implemented"
        raise CodedError("NotImplemented", message, Header="x-amz-copy-source")
    decoded = codec.percent_decode(path.encode("latin-1", "replace"))
    bucket, _, key = decoded.removeprefix("/").partition("/")
    if not bucket or not key:
        raise CodedError(
            "InvalidArgument",
            "Copy Source must mention the source bucket and key: sourcebucket/sourcekey",
            ArgumentName="x-amz-copy-source",
        )
    return bucket, key, version
