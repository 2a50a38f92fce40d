"""The requests that a drive process accepts (drive operations) and its replies.

A message is a MessagePack array whose first element is its tag. Peers forward a coordinator's operations to the
drive process without decoding them. Bulk data stays in the node's shared-memory arena and is referred to by offset.

"Synced" means that the drive replies only after the change is durable, except with relaxed durability. A "staged"
shard file is one that no record refers to yet. See node.base.protocol.register for "register", "promise" and "floor".
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

import msgspec
from xxhash import xxh3_128_digest

from node.base.protocol.unverified_slots import DeleteVerified, ListUnverified, UnverifiedPage

# A framed inline shard. It is decoded as a view of its message, to avoid a copy at every hop.
if TYPE_CHECKING:
    Shard = bytes | memoryview
else:
    Shard = memoryview


class DriveFault(enum.StrEnum):
    """The reasons why a drive operation can fail."""

    WRONG_DRIVE = "wrong_drive"  # the operation was addressed to another drive id
    FOREIGN = "foreign"  # the directory contains other data
    UNFORMATTED = "unformatted"
    NO_SPACE = "no_space"
    IO = "io"  # EIO, EROFS or a failed sync
    CORRUPT = "corrupt"  # the catalog or a record fails its checks
    ROLLED_BACK = "forgetful"  # lost acknowledged writes and no longer serves
    NOT_FOUND = "not_found"  # no such staged or shard file
    CONDEMNED = "condemned"  # a sync failed; nothing is acknowledged until a recheck
    BAD_REQUEST = "bad_request"
    OLD_VIEW = "old_view"  # the commit was sent before a drive of the set was replaced
    OLD_PLACEMENT = "old_placement"  # see Placed
    REBUILDING = "filling"  # a replacement drive has not recovered this key yet


# ---- the commit protocol ---------------------------------------------------------------------------
class Read(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """Reads a key's stored versions and highest epoch, with inline shards if `inline` is set. Returns KeyState.

    The last two fields only allow a shorter reply, and 0.3.0 ignores them.
    """

    key: bytes
    inline: bool = False
    known: bytes = b""  # the id of a record that the sender has (record.identify)
    max_shard_bytes: int = 0  # larger inline shards are not wanted; 0: no limit


class Fence(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """Makes the drive refuse writes to a key based on an older epoch. Synced. Returns KeyState.

    It has no shards, except with `embedded` those that are stored in the key's row.
    """

    key: bytes
    epoch: bytes
    embedded: bool = False


class Commit(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """Stores an encoded record whose shard files are already staged. Synced. Returns CommitVote.

    `view` is the sender's count of drive replacements in the set. A view below the adopted one fails with OLD_VIEW.
    """

    key: bytes
    record: bytes
    shard: Shard = b""
    view: int = 0


class CommitCopy(msgspec.Struct, array_like=True, frozen=True, tag=45):
    """A Commit that reuses the inline shard of another version on the same drive.

    `source` is that version's key and epoch. Fails with NOT_FOUND if the shard is needed but missing, or with
    `if_newest`, if that key was written or fenced since. Release 0.3.0 ignores `if_newest`, so it is for local drives.
    """

    key: bytes
    record: bytes
    source: tuple[bytes, bytes]
    view: int = 0
    if_newest: bool = False


class CommitNotice(msgspec.Struct, array_like=True, frozen=True):
    """A commit notification for one key. The slots in `missed` lack the version and are queued for repair."""

    key: bytes
    epoch: bytes
    missed: tuple[int, ...] = ()


class MarkCommitted(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """Marks epochs as committed; durable within 1 s. Returns Done. A failed mark does not stop those in `also`."""

    key: bytes
    epoch: bytes
    missed: tuple[int, ...] = ()
    also: tuple[CommitNotice, ...] = ()

    @classmethod
    def from_notices(cls, marks: Sequence[CommitNotice]) -> MarkCommitted:
        first = marks[0]
        return cls(first.key, first.epoch, first.missed, tuple(marks[1:]))


class Discard(msgspec.Struct, array_like=True, frozen=True, tag=5):
    """Drops an in-doubt write that can never commit. Returns Done."""

    key: bytes
    epoch: bytes


class Repair(msgspec.Struct, array_like=True, frozen=True, tag=6):
    """Stores a committed version that the drive missed; its files are already staged. Synced. Returns RepairDone.

    `highest` restores the promise of a lost register: a corrupt row or, with `refill`, a key on a replacement
    drive. Without them such a drive fails with CORRUPT or REBUILDING; other drives ignore both. `bare` stores the
    record without data, when too few shards remain.
    """

    key: bytes
    record: bytes
    shard: bytes = b""
    highest: bytes = b""
    refill: bool = False
    bare: bool = False


class ListTombstones(msgspec.Struct, array_like=True, frozen=True, tag=9):
    """Lists collectable tombstones older than `before_s` on this drive's wall clock. Returns TombstonePage."""

    after: bytes = b""
    limit: int = 256
    before_s: float = 0.0


class CheckTombstoneAges(msgspec.Struct, array_like=True, frozen=True, tag=60):
    """Reports the state of each (key, epoch) tombstone. Returns TombstoneStates, or REBUILDING.

    A tombstone is YOUNG instead of ALONE until the drive has held it for the grace period. The reply follows a flush,
    because commit flags are not synced on their own and a power failure could undo them.
    """

    tombstones: tuple[tuple[bytes, bytes], ...]


class PurgeTombstones(msgspec.Struct, array_like=True, frozen=True, tag=61):
    """Removes committed tombstones that are their key's only entry, and rounds the floor up. Synced. Returns Done.

    They must be past their grace period. A failure does not stop the others.
    """

    tombstones: tuple[tuple[bytes, bytes], ...]


class Scrub(msgspec.Struct, array_like=True, frozen=True, tag=18):
    """Verifies rows and inline shards after `after`, and lists shard files to verify. Returns ScrubPage.

    `slot` and `drives_per_node` determine which shard of a record belongs on this drive.
    """

    after: bytes
    slot: int
    drives_per_node: int
    keys: int = 100
    inline_bytes: int = 1 << 20


class ScrubState(msgspec.Struct, array_like=True, frozen=True):
    """A drive's scrub progress. `finished_s` is the wall-clock time of the last full pass, or of joining."""

    after: bytes = b""
    started_s: float = 0.0  # start of the current pass, or 0
    finished_s: float = 0.0
    keys: int = 0  # in the current or last pass
    size_bytes: int = 0
    faults: int = 0


class SaveScrubState(msgspec.Struct, array_like=True, frozen=True, tag=19):
    """Saves scrub progress without a sync; lost progress is verified again. Returns Done."""

    state: ScrubState


class BucketFence(msgspec.Struct, array_like=True, frozen=True, tag=8):
    """Rejects future commits to `bucket` at or below `generation`. Synced. Returns Done."""

    bucket: str
    generation: int


class AdoptView(msgspec.Struct, array_like=True, frozen=True, tag=15):
    """Rejects future commits sent before the set's latest drive replacement (`view`). Synced. Returns FenceState.

    The reply lists up to `limit` bucket fences after the bucket `after`.
    """

    view: int
    after: str = ""
    limit: int = 1000


class RestoreFence(msgspec.Struct, array_like=True, frozen=True, tag=16):
    """Restores on a replacement drive the fence of a key that has no versions. Synced. Returns Done."""

    key: bytes
    highest: bytes


# ---- scans -----------------------------------------------------------------------------------------
class RowDigest(msgspec.Struct, array_like=True, frozen=True):
    """The epochs of the `count` rows that a listing page covers, including the hidden ones."""

    last_key: bytes  # empty: the page reaches the end of the prefix
    count: int
    digest: bytes


class Scan(msgspec.Struct, array_like=True, frozen=True, tag=10):
    """Lists the keys of `bucket` with `prefix` after `after`, in byte order. Returns ListingPage.

    With a `delimiter`, keys with a common prefix become one entry of kind 0. Tombstones (kind 2) are included,
    unless they are hidden.
    """

    bucket: str
    prefix: bytes = b""
    after: bytes = b""
    delimiter: bytes = b""
    limit: int = 1000
    records: bool = False  # include the newest entry's full record
    known: bytes = b""  # another drive's page digest; if it matches, the reply is DigestMatch
    max_skipped: int = 0  # the page ends after this many rows that it does not list; 0: never
    hide_below: bytes = b""  # committed tombstones and delete markers below this epoch are hidden
    markers: bool = False  # delete markers are not hidden
    # Common prefixes that another set proves. Any row under one lists it, without an epoch.
    proven: tuple[bytes, ...] = ()
    wants_writes: bool = False  # of a page with scattered tombstones, for `listing_row_digest`
    known_rows: RowDigest | None = None  # like `known`, and tried first; released drives ignore it
    may_be_cut: bool = False  # by the sender, which then wants the writes even without tombstones


class ListEntries(msgspec.Struct, array_like=True, frozen=True, tag=11):
    """Lists all catalog keys after `after` with their newest epochs, for scans and rebuilds. Returns CatalogPage.

    With `epochs`, keys that have only a promise are included, with kind 0 and an empty `newest`.
    """

    after: bytes = b""
    limit: int = 1000
    epochs: bool = False
    known: bytes = b""  # another drive's page digest; if it matches, the reply has only `same`


class ScanBuckets(msgspec.Struct, array_like=True, frozen=True, tag=70):
    """Lists the buckets that may have `label` (node.base.protocol.bucket_labels), by name.

    Returns BucketIndexPage or BucketIndexIncomplete.
    """

    label: str = ""
    prefix: str = ""
    after: str = ""
    limit: int = 0


class ReadRepairPage(msgspec.Struct, array_like=True, frozen=True, tag=50):
    """Reads the sorted `keys`, or else the keys after `after` up to and including `end`. Returns RepairPage.

    An empty `end` is the end of the catalog. A replacement drive fails with REBUILDING.
    """

    after: bytes = b""
    end: bytes = b""
    keys: tuple[bytes, ...] = ()
    limit: int = 256
    records: bool = False
    shards: bool = False


class ListPending(msgspec.Struct, array_like=True, frozen=True, tag=12):
    """Lists in-doubt writes. Returns PendingPage."""

    after: bytes = b""
    limit: int = 1000
    # Unused, but 0.3.0 sends values at these positions.
    writes: bool = True
    repairs: bool = False


class MarkRepaired(msgspec.Struct, array_like=True, frozen=True, tag=13):
    """Removes `slots` (all if empty) from a key's repair entry at this or an older epoch. Returns Done.

    Drives may have queued different slots, so an entry is deleted only when it has none left.
    """

    key: bytes
    epoch: bytes
    slots: tuple[int, ...] = ()


class MarkAllRepaired(msgspec.Struct, array_like=True, frozen=True, tag=57):
    """A MarkRepaired for each (key, epoch) in `versions`. Returns Done."""

    versions: tuple[tuple[bytes, bytes], ...]
    slots: tuple[int, ...]


class ReadBacklog(msgspec.Struct, array_like=True, frozen=True, tag=55):
    """Reads the counters of the repair queue and of in-doubt writes. Returns BacklogSummary.

    With `continue_count`, a drive that has not counted its backlog yet counts another page first.
    """

    continue_count: bool = False
    is_unchecked: bool = False  # also answer before the rollback check has passed


class ListRepairs(msgspec.Struct, array_like=True, frozen=True, tag=56):
    """Lists the entries of one RepairGroup from position `start` up to `end` (exclusive). Returns RepairEntryPage."""

    missed: tuple[int, ...]
    start: int
    end: int
    limit: int


class SweepRepairs(msgspec.Struct, array_like=True, frozen=True, tag=62):
    """A ListRepairs in key order, from `from_key` on, which may miss entries. Returns RepairSweepPage."""

    missed: tuple[int, ...]
    start: int
    end: int
    limit: int
    from_key: bytes


class ReadEntries(msgspec.Struct, array_like=True, frozen=True, tag=58):
    """A ListEntries for the given keys. Returns CatalogPage, without the keys that the drive does not have."""

    keys: tuple[bytes, ...]
    known: bytes = b""


class ScanCheckpoint(msgspec.Struct, array_like=True, frozen=True, tag=59):
    """Reads the checkpoint of the node's redundancy scan, after replacing it with `data` if that is given.

    Returns FileContents. It is not synced, because lost progress is only scanned again.
    """

    data: bytes | None = None


class EnqueueRepair(msgspec.Struct, array_like=True, frozen=True, tag=14):
    """Queues a repair, for example after a read found corruption. Returns Done."""

    key: bytes
    epoch: bytes
    missed: tuple[int, ...]


# ---- shard files -----------------------------------------------------------------------------------
class StageOpen(msgspec.Struct, array_like=True, frozen=True, tag=20, omit_defaults=True):
    """Creates the shard file for `data_id` and writes its header (erasure.frame). Returns Done."""

    data_id: bytes
    header: bytes
    is_move: bool = False  # the file may use a part of the reserve


class StageWrite(msgspec.Struct, array_like=True, frozen=True, tag=21):
    """Copies `length` bytes from `arena_offset` in the arena to `offset` in the file. Returns Done."""

    data_id: bytes
    offset: int
    arena_offset: int
    length: int


class StageSync(msgspec.Struct, array_like=True, frozen=True, tag=22):
    """Syncs the file of `size` bytes, its directory entry and its staged row. Returns Done."""

    data_id: bytes
    size: int


class StageFile(msgspec.Struct, array_like=True, frozen=True, tag=34):
    """Runs `open`, `write` and a StageSync, for a file that `write` completes. It is never sent to a peer.

    The staged row is not synced. Nothing relies on it before the commit, whose sync covers it, and a drive that has
    lost it refuses the commit.
    """

    open: StageOpen
    write: StageWrite

    @property
    def sync(self) -> StageSync:
        return StageSync(self.open.data_id, self.write.offset + self.write.length)


class StageDrop(msgspec.Struct, array_like=True, frozen=True, tag=23):
    """Removes a staged file unless a record refers to it. Returns Done."""

    data_id: bytes


class ShardRead(msgspec.Struct, array_like=True, frozen=True, tag=24):
    """Reads `length` bytes at `offset` of a shard file into the arena. Returns the total as ByteCount.

    `more` lists (offset, length, arena offset) of further extents. The read stops at the first incomplete one.
    """

    data_id: bytes
    offset: int
    length: int
    arena_offset: int
    more: tuple[tuple[int, int, int], ...] = ()


class ShardCheck(msgspec.Struct, array_like=True, frozen=True, tag=25):
    """Verifies a shard file's size and, with `deep`, its checksums. Returns ByteCount, CORRUPT or NOT_FOUND."""

    data_id: bytes
    size: int
    deep: bool = False


class ShardScan(msgspec.Struct, array_like=True, frozen=True, tag=26):
    """Verifies `max_bytes` (at least one block) from `block`. Returns ShardScanProgress, CORRUPT or NOT_FOUND."""

    data_id: bytes
    size: int
    block: int
    max_bytes: int


class ShardPin(msgspec.Struct, array_like=True, frozen=True, tag=27):
    """Postpones the deletion of unreferenced shard files that are still being read, or staged. Returns Done."""

    data_ids: tuple[bytes, ...]


class StageLink(msgspec.Struct, array_like=True, frozen=True, tag=28):
    """Stages the file `source_id` of another slot of this drive as `data_id`, by a hard link. Synced. Returns Done.

    Fails unless the file has this `size` and `shard` number, or if `key` awaits repair in that slot.
    """

    data_id: bytes
    size: int
    shard: int
    key: bytes
    source_id: bytes
    source_slot: bytes
    source_position: int  # of that slot in its set


class LinkCheck(msgspec.Struct, array_like=True, frozen=True, tag=29):
    """Returns Done if both names of a link still refer to one file, which awaits no repair. Otherwise NOT_FOUND."""

    link: StageLink


# ---- the drive itself ------------------------------------------------------------------------------
class HealthCheck(msgspec.Struct, array_like=True, frozen=True, tag=30):
    """The drive health check: writes, syncs and reads back a small file. Returns DriveHealthReport."""

    may_rest: bool = False  # an unused drive may skip that (node.storage_engine.rest)


class FormatRead(msgspec.Struct, array_like=True, frozen=True, tag=31):
    """Reads format.json. Returns FileContents (empty for an empty drive), or FOREIGN if it holds other data."""


class FormatWrite(msgspec.Struct, array_like=True, frozen=True, tag=32):
    """Writes format.json to an empty drive and opens its catalog. Synced. Returns Done.

    On a formatted drive it replaces the file, provided that `drive_id` is unchanged.
    """

    data: bytes


class FinishRebuild(msgspec.Struct, array_like=True, frozen=True, tag=33):
    """Ends a rebuild, so that the drive's "key absent" responses count again. Synced. Returns Done.

    `floor` is the highest floor of the drives that it was rebuilt from. With `checkpointed`, it fails under the same
    condition as SaveRebuildCheckpoint.
    """

    floor: bytes = b""
    checkpointed: bool = False


class RebuildCheckpoint(msgspec.Struct, array_like=True, frozen=True, tag=131):
    """The progress of a rebuild: the drive has every key up to `after`, or all if `ended`, except `failed_keys`."""

    after: bytes = b""
    ended: bool = False
    failed_keys: tuple[bytes, ...] = ()
    floor: bytes = b""  # the highest floor that a source reported with those keys
    keys: int = 0


class LoadRebuildCheckpoint(msgspec.Struct, array_like=True, frozen=True, tag=51):
    """Returns the stored RebuildCheckpoint. Sent only to local drives."""


class SaveRebuildCheckpoint(msgspec.Struct, array_like=True, frozen=True, tag=52):
    """Stores a checkpoint. Synced. Returns Done. Sent only to local drives.

    Fails with NOT_FOUND unless the checkpoint was loaded since the catalog was opened: a drive that was reopened may
    have lost keys that the sender counts as rebuilt.
    """

    checkpoint: RebuildCheckpoint


class VotesRead(msgspec.Struct, array_like=True, frozen=True, tag=85):
    """Reads the node's votes on the layout. Returns FileContents, which is empty if there are none."""

    drive_id: str  # in hex; it is sent by index, because the drive may not be in the layout yet


class VotesWrite(msgspec.Struct, array_like=True, frozen=True, tag=86):
    """Replaces the node's votes on the layout, even on a full drive. Synced. Returns Done."""

    drive_id: str
    data: bytes


class IdentityRead(msgspec.Struct, array_like=True, frozen=True, tag=40):
    """Reads this drive's copy of the IAM data. Returns FileContents, which is empty if there is none."""


class IdentityWrite(msgspec.Struct, array_like=True, frozen=True, tag=41):
    """Replaces the copy of the IAM data, unless a higher `version` was written. Synced. Returns Done."""

    version: int
    data: bytes


class IdentityLogList(msgspec.Struct, array_like=True, frozen=True, tag=75):
    """Lists this drive's copies of the segments of the IAM log. Returns FileNames. Sent only to local drives."""


class IdentityLogRead(msgspec.Struct, array_like=True, frozen=True, tag=76):
    """Reads a copy of a segment of the IAM log. Returns FileContents, which is empty if there is none."""

    name: str


class IdentityLogWrite(msgspec.Struct, array_like=True, frozen=True, tag=77):
    """Stores a copy of a segment of the IAM log. Synced. Returns Done."""

    name: str
    data: bytes


class IdentityLogDelete(msgspec.Struct, array_like=True, frozen=True, tag=78):
    """Deletes copies of segments of the IAM log. Returns Done."""

    names: tuple[str, ...]


class ReadUsage(msgspec.Struct, array_like=True, frozen=True, tag=37):
    """Reads the usage counters of `buckets`, or one total if it is empty. Returns BucketUsages."""

    buckets: tuple[str, ...]


class ReadKeyChecksum(msgspec.Struct, array_like=True, frozen=True, tag=65):
    """Reads the checksum of a bucket's current versions, or of its multipart uploads. Returns KeyChecksum."""

    bucket: str
    uploads: bool = False


class Recount(msgspec.Struct, array_like=True, frozen=True, tag=38):
    """Starts or continues a usage recount, for up to `keys` keys. Returns RecountProgress."""

    keys: int


class Watermark(msgspec.Struct, array_like=True, frozen=True):
    """The sequence `number` of a drive's last acknowledged write, within one `incarnation` (start) of the drive."""

    drive: bytes
    incarnation: int
    number: int


class StoreWatermarks(msgspec.Struct, array_like=True, frozen=True, tag=42):
    """Stores other drives' watermarks and checks this drive's own. Returns RollbackStatus, or ROLLED_BACK.

    `pass_rollback_check` lets the drive serve keys, once enough nodes have responded.
    """

    watermarks: tuple[Watermark, ...] = ()
    pass_rollback_check: bool = False
    include_others: bool = False


class AcceptRollback(msgspec.Struct, array_like=True, frozen=True, tag=44):
    """Returns a rolled-back drive to service, accepting the loss up to `watermarks`. Synced. Returns Done.

    If other slots of the drive serve, address it to the slot. Fails with BAD_REQUEST if nothing has rolled back.
    """

    watermarks: tuple[Watermark, ...]


class ResetContents(msgspec.Struct, array_like=True, frozen=True, tag=83):
    """Empties the drive `old_id`, which must hold no slot, and gives it a new format.json. Synced. Returns Done."""

    old_id: bytes
    data: bytes


class RetireContents(msgspec.Struct, array_like=True, frozen=True, tag=36):
    """Moves a damaged drive's contents aside. Synced. Returns Done, or BAD_REQUEST if the drive can be opened."""


class EnableSegments(msgspec.Struct, array_like=True, frozen=True, tag=46):
    """Switches the drive to segment files, after which older releases cannot open it. Synced. Returns Done."""


class Batch(msgspec.Struct, array_like=True, frozen=True, tag=43):
    """Runs encoded catalog operations in order. Returns BatchReply. Sent only to local drives, never to peers."""

    ops: tuple[bytes, ...]


class Placed(msgspec.Struct, array_like=True, frozen=True, tag=90):
    """Runs an encoded operation under its coordinator's placement revision. Sent only to local drives.

    The drive first adopts `placement` and `sealed` if they are newer. Synced. An operation without this wrapper has
    placement 0. The kinds below fail with OLD_PLACEMENT.
    """

    placement: int
    sealed: int
    op: Shard
    is_move: bool = False  # it may use a part of the reserve

    @classmethod
    def wrap(cls, stamp: tuple[int, ...], op: Shard) -> Placed:
        return cls(stamp[0], stamp[1], op, len(stamp) > 2)


# These span keys, so the fence of a key that has moved cannot stop them.
NEED_NEWEST_PLACEMENT = frozenset(
    {Scan, ScanBuckets, ReadKeyChecksum, BucketFence, PurgeTombstones}
)
NEED_UNSEALED_PLACEMENT = frozenset(
    {Read, Fence, Commit, CommitCopy, Repair, ListEntries, AdoptView}
)

# Tags 7 and 17 belonged to operations of 0.1.0 and must not be reused.
DriveOp = (
    Read | Fence | Commit | MarkCommitted | Discard | Repair | BucketFence
    | ScanBuckets | Placed
    | ReadKeyChecksum | ListUnverified | DeleteVerified
    | AdoptView | RestoreFence | ListTombstones | Scan | ListEntries | ListPending
    | CheckTombstoneAges | PurgeTombstones | ResetContents
    | MarkRepaired | EnqueueRepair | StageOpen | StageWrite | StageSync | StageDrop | ShardRead
    | ShardCheck | ShardScan | ShardPin | Scrub | SaveScrubState | HealthCheck | FormatRead
    | VotesRead | VotesWrite | StageLink | LinkCheck | StageFile
    | IdentityLogList | IdentityLogRead | IdentityLogWrite | IdentityLogDelete
    | FormatWrite | FinishRebuild | IdentityRead | IdentityWrite | RetireContents | ReadUsage
    | Recount | StoreWatermarks | Batch | AcceptRollback | CommitCopy | EnableSegments
    | MarkAllRepaired | ReadBacklog | ListRepairs | SweepRepairs | ReadEntries | ScanCheckpoint
    | ReadRepairPage | LoadRebuildCheckpoint | SaveRebuildCheckpoint
)  # fmt: skip

# Metric labels and policy rows use the names under which these operations were released.
_LABELS = {
    "MarkCommitted": "Decided", "ListTombstones": "Tombstones",
    "AdoptView": "Adopt", "RestoreFence": "Promise",
    "ListEntries": "Entries", "ListPending": "Pending", "MarkRepaired": "Repaired",
    "EnqueueRepair": "Enqueue", "ShardPin": "ShardKeep", "HealthCheck": "Check",
    "FinishRebuild": "Filled", "ReadUsage": "Tallies", "StoreWatermarks": "Remember",
    "AcceptRollback": "Believe", "RetireContents": "Retire", "Batch": "Several",
    "SaveScrubState": "ScrubMark", "Placed": "Several", "StageFile": "StageSync",
}  # fmt: skip


def metric_label(kind: type) -> str:
    """Returns the name of a drive operation in metrics and in node.runtime.guard.policy."""
    return _LABELS.get(kind.__name__, kind.__name__)


# ---- replies ----
class Failed(msgspec.Struct, array_like=True, frozen=True, tag=100):
    fault: str  # DriveFault
    detail: str = ""


class Done(msgspec.Struct, array_like=True, frozen=True, tag=101):
    pass


class StoredEntry(msgspec.Struct, array_like=True, frozen=True):
    epoch: bytes
    base: bytes
    decided: bool
    record: bytes  # empty if it is the one of Read.known
    shard: Shard = b""
    bare: bool = False  # stored by a repair without its inline shard
    read_failed: bool = False  # the inline shard was not sent, but may be intact


class KeyState(msgspec.Struct, array_like=True, frozen=True, tag=102):
    """A key's versions on one drive, by epoch, and its highest epoch (at least the drive's `floor`, if it has none)."""

    highest: bytes
    floor: bytes
    entries: tuple[StoredEntry, ...] = ()


class CommitVote(msgspec.Struct, array_like=True, frozen=True, tag=103):
    """A drive's vote on a commit. If rejected, `highest` is the blocking epoch or `bucket_gone` is set.

    A non-zero `recalls_ms` means that the drive remembers superseded epochs only that far back. It may have
    accepted an older commit and forgotten it, so its rejection does not prove that the write failed.
    """

    accepted: bool
    highest: bytes
    bucket_gone: bool = False
    recalls_ms: int = 0


class RepairDone(msgspec.Struct, array_like=True, frozen=True, tag=104):
    verdict: int  # node.base.protocol.register.RepairOutcome


class ListingEntry(msgspec.Struct, array_like=True, frozen=True):
    """A listing entry. `kind` is 0 (common prefix, with its first object's epoch), 1 (object) or 2 (tombstone)."""

    key: bytes
    kind: int
    epoch: bytes = b""
    decided: bool = False
    size: int = 0
    mtime_ns: int = 0
    etag: str = ""
    owner: str = ""
    record: bytes = b""
    checksums: dict[str, str] = {}
    storage_class: str = ""  # set for objects in cold storage


class ListingPage(msgspec.Struct, array_like=True, frozen=True, tag=105):
    """A page that stopped among skipped rows is complete up to the key `end`. `hidden` is 0 if it hides no key."""

    entries: tuple[ListingEntry, ...]
    more: bool
    end: bytes = b""
    hidden: int = 0
    writes: tuple[bytes, ...] = ()  # one for each row, hidden or not; it ends with the row's epoch


class DigestMatch(msgspec.Struct, array_like=True, frozen=True, tag=116):
    """The drive's page has the same writes, committed or not, as the digest in the request."""


class CatalogEntry(msgspec.Struct, array_like=True, frozen=True):
    key: bytes
    highest: bytes
    newest: bytes
    decided: bool
    kind: int
    alone: bool
    data: tuple[tuple[bytes, int], ...] = ()  # (data_id, shard file bytes) of the newest record


class CatalogPage(msgspec.Struct, array_like=True, frozen=True, tag=106):
    entries: tuple[CatalogEntry, ...]
    floor: bytes
    more: bool
    same: bool = False  # the entries match the request's digest and are omitted
    is_rebuilding: bool = False  # only for ListEntries: the drive may lack keys


class PendingEntry(msgspec.Struct, array_like=True, frozen=True):
    key: bytes
    epoch: bytes
    decided: bool  # always False; 0.3.0 expects the field
    since_s: float  # wall clock when it was accepted


class PendingPage(msgspec.Struct, array_like=True, frozen=True, tag=107):
    entries: tuple[PendingEntry, ...]
    more: bool
    depth_in_doubt: int
    depth_repair: int


class RepairGroup(msgspec.Struct, array_like=True, frozen=True):
    """A drive's repair entries that name the slots `missed`, in order of arrival.

    Their positions are from `head` up to `tail` (exclusive), and mean nothing on another drive.
    """

    missed: tuple[int, ...]
    count: int
    head: int
    tail: int
    oldest_s: float  # wall clock


class BacklogSummary(msgspec.Struct, array_like=True, frozen=True, tag=135):
    groups: tuple[RepairGroup, ...]
    is_counted: bool  # otherwise the groups are incomplete
    in_doubt_keys: int
    oldest_in_doubt_s: float  # wall clock


class RepairEntry(msgspec.Struct, array_like=True, frozen=True, gc=False):
    key: bytes
    epoch: bytes
    since_s: float


class RepairEntryPage(msgspec.Struct, array_like=True, frozen=True, tag=136):
    """A page of a RepairGroup, which may be empty although more entries follow from `next_position` on."""

    entries: tuple[RepairEntry, ...]
    next_position: int


class RepairSweepPage(msgspec.Struct, array_like=True, frozen=True, tag=137):
    """A page of a sweep, which may be empty. `next_key` is None once the sweep has ended."""

    entries: tuple[RepairEntry, ...]
    next_key: bytes | None


class ByteCount(msgspec.Struct, array_like=True, frozen=True, tag=108):
    count: int


class DriveHealthReport(msgspec.Struct, array_like=True, frozen=True, tag=109):
    total_bytes: int
    free_bytes: int
    keys_estimate: int
    undecided: int
    repair_queue: int
    sync_seconds: float
    rebuilding: bool = False  # a replacement drive that is still being rebuilt
    scrub: ScrubState = ScrubState()
    reserve_bytes: int = 0  # new data is refused when it would leave less than this free
    full: bool = False  # data was refused recently
    counted_s: float = 0.0  # wall-clock time of the last recount; 0 if the counters are unknown
    rollback_checked: bool = True  # whether it may serve keys
    formatted: bool = True
    live_bytes: int = 0  # space that current data and metadata take
    reclaimable_bytes: int = 0  # space of deleted data that the drive has not freed yet
    uses_segments: bool = False  # see EnableSegments
    unconverted_bytes: int = 0  # small shards that have yet to move from the catalog to segments
    needs_recount: bool = False  # the usage counters lack their checksums
    journal_problem: str = ""  # why a drive without parity cannot copy its catalog
    lacks_data: bool = False  # its rebuild stored a record without its data
    # The report of each open slot by id, unless the drive holds exactly its top slot. The other fields are totals.
    slots: tuple[tuple[bytes, DriveHealthReport], ...] = ()
    resting: bool = False  # the disk was not tested, and may have spun down
    damaged: tuple[tuple[bytes, Failed], ...] = ()  # by slot id; these are not in `slots`
    shortage: str = ""  # why it is full, unless it lacks bytes
    unverified_slots: tuple[str, ...] = ()  # the folders that await the check before a deletion
    cleared_slots: tuple[str, ...] = ()  # the ids of the latest slots that have passed it


class FenceState(msgspec.Struct, array_like=True, frozen=True, tag=111):
    """A drive's fences that span keys: the minimum epoch of absent keys (`floor`) and fenced bucket generations."""

    floor: bytes
    generations: tuple[tuple[str, int], ...] = ()
    more: bool = False  # further bucket fences follow
    keys_estimate: int = 0  # set if the request had a limit
    view: int = 0  # the newest that the drive has adopted


class RepairPage(msgspec.Struct, array_like=True, frozen=True, tag=130):
    """The keys that a drive holds or has promised, in order. If `more`, the page ends with its last key.

    A key has an epoch only if it is plain: its only entry is committed, and nothing newer was promised. `records` and
    `shards` are parallel to `keys` if they were requested. A record that refers to shard files is left empty.
    """

    keys: tuple[bytes, ...]
    epochs: tuple[bytes, ...]
    records: tuple[bytes, ...]
    shards: tuple[Shard, ...]
    floor: bytes
    more: bool


class TombstoneState(enum.IntEnum):
    """The state of a tombstone on one drive."""

    LACKING = 0  # has or could accept an older version; no drive may collect it
    ALONE = 1  # committed, and the only entry
    GONE = 2  # no entries, and the floor rejects older versions, as after collection
    NEWER = 3  # only newer versions are held: the key was written again
    YOUNG = 4  # ALONE, but still in its grace period; only for CheckTombstoneAges


class TombstoneStates(msgspec.Struct, array_like=True, frozen=True, tag=113):
    """One TombstoneState per byte, in request order."""

    kinds: bytes


class TombstonePage(msgspec.Struct, array_like=True, frozen=True, tag=112):
    """A page of (key, epoch, time). `next_after` is the cursor, b"" at the end; `depth` counts all tombstones."""

    entries: tuple[tuple[bytes, bytes, float], ...]
    next_after: bytes
    depth: int


class ScrubPage(msgspec.Struct, array_like=True, frozen=True, tag=114):
    """A scrub result. `faults` lists (key, epoch, reason); the epoch of a corrupt row is ZERO.

    `files` lists (key, epoch, data id, size) to verify. `next_after` is the cursor, b"" at the end.
    """

    faults: tuple[tuple[bytes, bytes, str], ...]
    files: tuple[tuple[bytes, bytes, bytes, int], ...]
    next_after: bytes
    keys: int
    size_bytes: int
    shards: int = 0  # verified apart from their keys


class ShardScanProgress(msgspec.Struct, array_like=True, frozen=True, tag=115):
    """The progress of a ShardScan. `next_block` is 0 at the end of the file."""

    next_block: int
    size_bytes: int


class UsageCounts(msgspec.Struct, array_like=True, frozen=True):
    """A bucket's usage on one drive: the number and size of committed current and noncurrent versions."""

    objects: int = 0
    size_bytes: int = 0
    older: int = 0
    older_bytes: int = 0


class BucketUsages(msgspec.Struct, array_like=True, frozen=True, tag=117):
    """Usage per requested bucket. Empty if the drive's counters are unknown."""

    tallies: tuple[UsageCounts, ...]


class IndexedBucket(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A bucket in a drive's index. `epoch` is empty unless its only version there is committed and labeled."""

    name: str
    epoch: bytes
    created_s: float
    owner: str


class BucketIndexPage(msgspec.Struct, array_like=True, frozen=True, tag=150):
    """A page of a drive's bucket index. `total` counts all buckets on the drive."""

    buckets: tuple[IndexedBucket, ...]
    more: bool
    total: int


class BucketIndexIncomplete(msgspec.Struct, array_like=True, frozen=True, tag=151):
    """The drive is still building its bucket index. Each request advances the build."""


class KeyChecksum(msgspec.Struct, array_like=True, frozen=True, tag=145):
    """A checksum of committed versions: 0 if there are none, None if unknown. `in_doubt` is an uncommitted key."""

    checksum: int | None
    in_doubt: bytes | None = None


class RecountProgress(msgspec.Struct, array_like=True, frozen=True, tag=118):
    """The progress of a recount. When `done`, `corrected` is the number of buckets whose counters were wrong."""

    done: bool
    keys: int
    corrected: int = 0


class FileNames(msgspec.Struct, array_like=True, frozen=True, tag=155):
    names: tuple[str, ...]


class FileContents(msgspec.Struct, array_like=True, frozen=True, tag=110):
    data: bytes


class RollbackStatus(msgspec.Struct, array_like=True, frozen=True, tag=119):
    """Whether the drive has passed the rollback check, its own watermark, and optionally the others it stores."""

    rollback_checked: bool
    mine: Watermark
    others: tuple[Watermark, ...] = ()


class BatchReply(msgspec.Struct, array_like=True, frozen=True, tag=120):
    """The encoded replies to Batch, in order."""

    replies: tuple[bytes, ...]


Reply = (
    Failed | Done | KeyState | CommitVote | RepairDone | ListingPage | CatalogPage | PendingPage
    | BucketIndexPage | BucketIndexIncomplete
    | ByteCount | DriveHealthReport | FileNames | FileContents | FenceState | TombstoneStates | TombstonePage
    | KeyChecksum | UnverifiedPage
    | ScrubPage | ShardScanProgress | DigestMatch | BucketUsages | RecountProgress | RollbackStatus | BatchReply
    | BacklogSummary | RepairEntryPage | RepairSweepPage
    | RepairPage | RebuildCheckpoint
)  # fmt: skip

# Bound methods, not wrappers, because they run for every key on every drive. Decoders raise msgspec.MsgspecError.
encode: Callable[[DriveOp | Reply], bytes] = msgspec.msgpack.Encoder().encode
decode_op: Callable[[bytes | memoryview], DriveOp] = msgspec.msgpack.Decoder(DriveOp).decode
decode_reply: Callable[[bytes | memoryview], Reply] = msgspec.msgpack.Decoder(Reply).decode


def is_placement_refusal(reply: Reply) -> bool:
    return isinstance(reply, Failed) and reply.fault == DriveFault.OLD_PLACEMENT


def listing_page_digest(page: ListingPage) -> bytes:
    """Returns the digest for Scan.known, over each key or common prefix and its newest epoch."""
    names = [
        entry.key + entry.epoch if entry.kind else entry.key + b"\xff" + entry.epoch
        for entry in page.entries
    ]
    return hash_listing(names, more=page.more, end=page.end, hidden=page.hidden)


def listing_row_digest(page: ListingPage) -> RowDigest | None:
    """Returns the digest for Scan.known_rows. The page's `writes` may continue beyond its last entry.

    A digest that ends with the write of its last key cannot match on a drive whose iterator has failed.
    """
    count, last_key = len(page.writes), b""
    if count and page.more:
        last_key = page.entries[-1].key
        while count and not page.writes[count - 1].endswith(page.entries[-1].epoch):
            count -= 1
    return hash_rows(page.writes[:count], last_key) if count else None


def hash_rows(writes: Sequence[bytes], last_key: bytes) -> RowDigest:
    return RowDigest(last_key, len(writes), hash_page_keys(writes, more=bool(last_key)))


def hash_listing(names: list[bytes], *, more: bool, end: bytes, hidden: int) -> bytes:
    """Returns the digest of a listing page."""
    skipped = [b"\xff%d\xff%b" % (hidden > 0, end)] if end or hidden else []
    return hash_page_keys(names + skipped, more=more)


def catalog_page_digest(page: CatalogPage) -> bytes:
    return hash_page_keys([entry.key + entry.newest for entry in page.entries], more=page.more)


def hash_page_keys(names: Iterable[bytes], *, more: bool) -> bytes:
    """Returns the digest of a page whose `names` are each key followed by its newest epoch."""
    return xxh3_128_digest(b"".join(names), seed=more)
