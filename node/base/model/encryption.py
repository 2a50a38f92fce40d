"""Server-side encryption settings of objects and buckets. node.services.encryption does the encrypting."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

# Keys in a record's `system` annotations.
METHOD = "sse"
WRAPPED = "sse-wrapped"
KEY_ID = "sse-key-id"
CONTEXT = "sse-context"
KEY_MD5 = "sse-key-md5"
SEALS = "sse-parts"

DEFAULT_ENCRYPTION = "encryption-default"  # the bucket's setting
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


@dataclass(frozen=True, slots=True, kw_only=True)
class EncryptionSettings:
    """How to encrypt an object: with a master key, or with `customer_key` (SSE-C; 32 bytes, never stored)."""

    method: str  # a value of SseMethod
    key_id: str = ""  # the master key; "" for the cluster's default key
    context: str = ""
    customer_key: bytes = field(default=b"", repr=False)
