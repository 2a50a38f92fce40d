"""Master keys in Vault, and the versions of them that objects use."""

from __future__ import annotations

from node.admin_api.models.base import Facts


class VaultKeys(Facts):
    """The ids of the transit keys. `problem` says why Vault did not list them; they may be usable nevertheless."""

    configured: bool = False
    keys: tuple[str, ...] = ()
    problem: str = ""


class KeyPosition(Facts):
    """A version or an open multipart upload, by its id."""

    bucket: str
    is_upload: bool
    key: str
    id: str


class KeyPass(Facts):
    """One step of a pass over all buckets. `after` is the `next` of the previous step."""

    name: str
    after: KeyPosition | None = None


class KeyFailure(KeyPosition):
    reason: str


class KeyStep(Facts):
    """`in_use` counts versions and uploads by the key version that they were found under.

    `older_nodes`: some node may still write under the previous version for minutes after a rotation.
    """

    newest_version: int
    in_use: dict[int, int]
    older_nodes: bool = False
    rewrapped: int = 0
    failures: tuple[KeyFailure, ...] = ()
    next: KeyPosition | None = None
