"""Value types of the link between a primary and its standby (decision 0080)."""

from __future__ import annotations

import enum

import msgspec

# A process acknowledges a change only if a quorum has confirmed its role within this time.
ROLE_LEASE_S = 2.0
UNSENT_BUCKET = "holdfast-unsent"  # at a former primary; the link never copies or removes it


class Role(enum.StrEnum):
    PRIMARY = "primary"
    PAUSED = "paused"  # a primary that takes no changes during a planned switch
    STANDBY = "standby"


class StandbyLink(msgspec.Struct, frozen=True, kw_only=True):
    """This store's side of the link. It is stored with the identities, so it is encrypted and every process has it."""

    secret: bytes
    role: Role
    term: int = 1  # each promotion raises it
    peer_id: str = ""  # the other cluster's id; "" while the invitation is open
    peer_urls: tuple[str, ...] = ()
    own_urls: tuple[str, ...] = ()  # how the other store reaches this one
    since_s: float = 0.0  # when the role began, or the invitation was made
    switch_id: str = ""  # of the planned switch that is in progress, or that began this term
    # The store that began this term had every write that the former primary acknowledged before this time of its clock.
    fork_s: float = 0.0
    # It became the standby by a planned switch, so it has sent everything.
    has_handed_over: bool = False
    was_equal: bool = False  # and the other store had nothing else

    @property
    def may_have_unsent(self) -> bool:
        """Whether a failover has made this store the standby."""
        return self.role is Role.STANDBY and self.term > 1 and not self.has_handed_over

    @property
    def records_changes(self) -> bool:
        return self.role is not Role.STANDBY and bool(self.peer_id)


class Change(msgspec.Struct, frozen=True, array_like=True):
    """Names what was written, but not its value. An empty `key` means the bucket itself.

    `version` is the sort key of a noncurrent version, "" for the key's current record, or ALL_VERSIONS.
    """

    bucket: str
    key: str = ""
    version: str = ""


ALL_VERSIONS = "*"


class Verification(msgspec.Struct, frozen=True, kw_only=True):
    """A finished comparison of both stores' listings."""

    started_s: float
    finished_s: float
    keys: int
    corrected: int  # keys that differed, including those that clients were changing


class StandbyProgress(msgspec.Struct, frozen=True, kw_only=True):
    """What a standby knows of its copy. Times are those of the store that holds this value."""

    # It has every write that the primary acknowledged before this time. 0 until the first copy is complete.
    complete_until_s: float = 0.0
    waiting_changes: int = 0
    comparisons: int = 0  # that are running or waiting, of one bucket or of all
    compared_keys: int = 0  # by the running comparison
    verification: Verification | None = None
    error: str = ""  # why it cannot follow, or cannot copy something, at the moment
    is_stopped: bool = False  # the primary was rolled back; `error` has the details
    not_covered: tuple[str, ...] = ()  # sentences: what a promotion would lack, with the remedy
    # Keys with versions that the primary lacks: they are locked, or no logged deletion explains their absence.
    retained: int = 0
    retained_names: tuple[str, ...] = ()  # the first few, as BUCKET/KEY
    unsent: int = 0  # entries in the standby's list of what it had not sent as the primary


class StandbyStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of the link, as one of its two stores sees it."""

    now_s: float
    role: Role | None = None  # None without a link
    term: int = 0
    since_s: float = 0.0
    peer_urls: tuple[str, ...] = ()
    invitation_expires_s: float = 0.0  # set while no standby has accepted it
    contact_s: float = 0.0  # when the other store last responded in this term; 0 for never
    contact_error: str = ""  # why the latest attempt failed; "" while the link is up
    progress: StandbyProgress = StandbyProgress()
    own_unsent: int = 0  # entries in this store's list, which remains after a failback

    @property
    def lag_s(self) -> float | None:
        """Every acknowledged write that is older is at the standby. None until the first copy is complete."""
        until_s = self.progress.complete_until_s
        return max(self.now_s - until_s, 0.0) if until_s else None


class UnsentKind(enum.StrEnum):
    KEPT = "kept"  # an object that is still in its bucket, at this store only
    MOVED = "moved"  # an object that is now UNSENT_BUCKET/BUCKET/KEY
    UNDONE = (
        "undone"  # a deletion, or a change of metadata or of a bucket, that the new primary lacks
    )
    IDENTITY = "identity"  # a user, key or policy that differed from the new primary's


class UnsentEntry(msgspec.Struct, frozen=True, kw_only=True):
    """Something that a former primary had not sent. For an identity, `bucket` is empty and `key` describes it."""

    kind: UnsentKind
    bucket: str
    key: str
    versions: int = 0
    size_bytes: int = 0
    modified_s: float = 0.0


class PromotionPlan(msgspec.Struct, frozen=True, kw_only=True):
    """How a standby can become the primary now. Unless `is_planned`, `reason` says why only by a failover."""

    is_planned: bool
    reason: str = ""
    is_outdated: bool = False  # the other store is a standby too, and has newer data
    is_unlinked: bool = False  # the other store refuses the link, so a promotion would not stop it
    status: StandbyStatus
