"""What objects and buckets say of server-side encryption. Doing it: node.buckets.encryption."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    pass

# Names in a record's `system`.
METHOD, WRAPPED, KEY_ID, CONTEXT, KEY_MD5, SEALS = (
    "sse",
    "sse-wrapped",
    "sse-key-id",
    "sse-context",
    "sse-key-md5",
    "sse-parts",
)

DEFAULT_ENCRYPTION = "encryption-default"  # the bucket's setting
VAULT_PREFIX = "vault/"  # begins the ids of master keys that are in Vault


def key_name(key_id: str) -> str:
    """Returns the master key that a key id names: `NAME`, AWS's `arn:…:key/NAME` or MinIO's `arn:aws:kms:NAME`."""
    if ":" not in (name := key_id.removeprefix("arn:aws:kms:")):
        return name
    return key_id.rpartition(":key/")[2] if key_id.startswith("arn:") else key_id


class Method(StrEnum):
    S3 = "AES256"
    KMS = "aws:kms"
    CUSTOMER = "customer"


@dataclass(frozen=True, slots=True, kw_only=True)
class Encryption:
    """How an object is to be encrypted. `customer_key`: 32 bytes that are not kept (SSE-C); else by a master key."""

    method: str  # of node.buckets.encryption
    key_id: str = ""  # of a master key; "": the cluster's own
    context: str = ""
    customer_key: bytes = field(default=b"", repr=False)
