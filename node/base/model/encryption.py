"""Server-side encryption settings of objects and buckets. node.services.encryption does the encrypting."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

# Keys in a record's `system` annotations.
METHOD = "sse"
WRAPPED = "sse-wrapped"
KEY_ID = "sse-key-id"
CONTEXT = "sse-context"
KEY_MD5 = "sse-key-md5"
SEALS = "sse-parts"
# How a replica's original was encrypted: the method and, for SSE-KMS, the master key. It is also a header.
ORIGINAL_ENCRYPTION = "x-holdfast-original-encryption"

DEFAULT_ENCRYPTION = "encryption-default"  # the bucket's setting
CUSTOMER_KEYS_BLOCKED = "encryption-sse-c-blocked"  # present if the bucket refuses new SSE-C data
VAULT_PREFIX = "vault/"  # prefix of the ids of master keys in Vault


def master_key_name(key_id: str) -> str:
    """Returns the master key that a key id names: `NAME`, AWS's `arn:…:key/NAME` or MinIO's `arn:aws:kms:NAME`."""
    if ":" not in (name := key_id.removeprefix("arn:aws:kms:")):
        return name
    return key_id.rpartition(":key/")[2] if key_id.startswith("arn:") else key_id


class SseMethod(StrEnum):
    S3 = "AES256"
    KMS = "aws:kms"
    CUSTOMER = "customer"


def describe_original_encryption(system: Mapping[str, str]) -> dict[str, str]:
    """Returns the header that lets a target, and later a restore, encrypt a replica as its original was."""
    if ORIGINAL_ENCRYPTION in system:  # a replica that is sent back, and may have another key here
        return {ORIGINAL_ENCRYPTION: system[ORIGINAL_ENCRYPTION]}
    method = system.get(METHOD)
    if method == SseMethod.KMS:
        return {ORIGINAL_ENCRYPTION: f"{method} {system[KEY_ID]}"}
    return {ORIGINAL_ENCRYPTION: method} if method else {}


def is_valid_original_encryption(text: str) -> bool:
    return re.fullmatch(r"AES256|aws:kms [!-~]{1,2048}", text) is not None


@dataclass(frozen=True, slots=True, kw_only=True)
class EncryptionSettings:
    """How to encrypt an object: with a master key, or with `customer_key` (SSE-C; 32 bytes, never stored)."""

    method: str  # a value of SseMethod
    key_id: str = ""  # the master key; "" for the cluster's default key
    context: str = ""
    customer_key: bytes = field(default=b"", repr=False)
