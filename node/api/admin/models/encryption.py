"""JSON models for Vault master keys and for scans that count or rewrap the objects encrypted with them."""

from __future__ import annotations

from node.api.admin.models.base import ApiModel


class VaultKeys(ApiModel):
    """The IDs of Vault's transit keys. `problem` explains why they could not be listed; they may still be usable."""

    configured: bool = False
    keys: tuple[str, ...] = ()
    problem: str = ""


class KeyScanCursor(ApiModel):
    """The object version or incomplete multipart upload at which a master key scan stopped."""

    bucket: str
    is_upload: bool
    key: str
    id: str


class KeyScanRequest(ApiModel):
    """Requests the next batch of a scan for objects that use a master key. `after` is the last `next`."""

    name: str
    after: KeyScanCursor | None = None


class KeyScanFailure(KeyScanCursor):
    reason: str


class KeyScanResult(ApiModel):
    """The result of one batch of a master key scan. `in_use` counts object versions and uploads by key version."""

    newest_version: int
    in_use: dict[int, int]
    older_nodes: bool = False  # a released field; it meant nodes of 0.1.0
    rewrapped: int = 0
    failures: tuple[KeyScanFailure, ...] = ()
    next: KeyScanCursor | None = None
