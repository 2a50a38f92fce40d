"""What the command asks of a recovery, and what it gets back."""

from __future__ import annotations

import enum

import msgspec

OWN_FOLDER = "_holdfast"  # in the target; no bucket can have this name
MANIFEST, BUCKETS = "manifest.jsonl", "buckets.jsonl"


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """Paths are absolute. A listing also has a `target`, which gets only the manifest."""

    drives: tuple[str, ...]
    target: str
    bucket: str = ""
    prefix: str = ""
    all_versions: bool = False
    is_listing: bool = False
    cluster_id: str = ""  # for drives that have lost theirs
    secrets: tuple[str, ...] = ()
    customer_keys: tuple[bytes, ...] = ()
    vault: str = ""
    vault_token_file: str = ""
    authorities: tuple[bytes, ...] = ()  # private CAs, for Vault
    skipped: tuple[str, ...] = ()  # files and folders that have hung


class Status(enum.StrEnum):
    RECOVERED = "recovered"
    UNCERTAIN = "uncertain"  # intact, but it may have been replaced or deleted
    OTHER = "other"  # intact, but another content or a deletion takes precedence
    MISSING = "missing"
    DELETE_MARKER = "delete-marker"


class Entry(msgspec.Struct, kw_only=True, omit_defaults=True, gc=False):
    """One line of the manifest. docs/operate/recover.md describes the fields."""

    bucket: str
    key: str
    status: Status
    size: int
    path: str = ""
    reason: str = ""
    version_id: str = ""
    noncurrent: bool = False
    last_modified: str = ""
    etag: str = ""
    cluster_id: str = ""
    owner: str = ""
    encryption: str = ""
    headers: dict[str, str] = {}
    metadata: dict[str, str] = {}
    tags: dict[str, str] = {}
    checksums: dict[str, str] = {}
    part_sizes: list[int] = []
    object_lock: dict[str, str] = {}


class Summary(msgspec.Struct, kw_only=True, tag=True):
    counts: dict[Status, int] = {}
    size_bytes: int = 0
    resumed: int = 0
    renamed: int = 0
    examples: list[Entry] = []  # the first few of each status that needs attention
    warnings: list[str] = []
    gaps: list[str] = []  # reasons why objects may be missing that cannot be named

    @property
    def is_complete(self) -> bool:
        return not (self.gaps or {Status.MISSING, Status.UNCERTAIN} & self.counts.keys())


class Progress(msgspec.Struct, tag=True):
    text: str


class Failure(msgspec.Struct, tag=True):
    text: str


class Unrecoverable(Exception):
    """One content cannot be recovered. The message is the reason in the manifest."""


class TooFewShards(Unrecoverable):
    """A stripe has fewer intact shards than its code needs."""
