"""Validates bucket names and object keys for all APIs."""

from __future__ import annotations

import ipaddress
import re
from sys import getsizeof
from urllib.parse import quote

from iam.sized_cache import sized_cache
from node.base import limits
from node.base.errors import CodedError

_BUCKET_NAME = re.compile(r"[a-z0-9](?:[a-z0-9.-]{1,61})[a-z0-9]")
_FORBIDDEN_PREFIXES = ("xn--", "sthree-", "amzn-s3-demo-")
_FORBIDDEN_SUFFIXES = ("-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3")


@sized_cache(4096, getsizeof, max_bytes=2**20)
def is_valid_bucket_name(name: str) -> bool:
    """Returns whether the name follows S3's naming rules. Names of internal buckets never do."""
    if not _BUCKET_NAME.fullmatch(name):
        return False
    if ".." in name or name.startswith(_FORBIDDEN_PREFIXES) or name.endswith(_FORBIDDEN_SUFFIXES):
        return False
    try:
        ipaddress.IPv4Address(name)
    except ValueError:
        return True
    return False


def check_bucket_name(name: str) -> None:
    if not is_valid_bucket_name(name):
        raise _invalid_name_error(name)


def check_dns_labels(name: str) -> None:
    """Checks that each label of a new bucket's name is valid in a host name. Existing buckets are exempt."""
    if ".-" in name or "-." in name:
        raise _invalid_name_error(name)


def _invalid_name_error(name: str) -> CodedError:
    return CodedError(
        "InvalidBucketName", "The specified bucket is not valid.", BucketName=name[:100]
    )


def check_object_key(key: str) -> None:
    """Rejects keys that contain NUL (the catalog's separator) or exceed 1,024 bytes."""
    if "\0" in key:
        raise CodedError("InvalidURI", "A key cannot contain a NUL character.")
    size = len(key) if key.isascii() else len(key.encode())
    if size > limits.MAX_KEY_BYTES:
        raise CodedError(
            "KeyTooLongError",
            "Your key is too long",
            Size=str(size),
            MaxSizeAllowed=str(limits.MAX_KEY_BYTES),
        )


def quote_key_for_link(key: str) -> str:
    """Browsers resolve the segments "." and ".." of a path, unless the slashes around them are encoded."""
    return quote(key, safe="/" if {".", ".."}.isdisjoint(key.split("/")) else "")
