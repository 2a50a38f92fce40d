"""The verbs of a drive: what may be asked of a drive process, and what it answers.

One message is a MessagePack array whose first element is its tag. Verbs travel unchanged from a
coordinator over a peer to the drive process, so a peer forwards bytes it never decodes. Bulk bytes
do not travel here: they lie in the node's arena (shared memory), and verbs name offsets in it.

`sync`: the drive answers only after what the verb changed is durable (relaxed durability aside).
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

import msgspec
from xxhash import xxh3_128_digest

# A framed inline shard. It is decoded as a view of its message: each hand on its way would else copy it.
if TYPE_CHECKING:
    Shard = bytes | memoryview
else:
    Shard = memoryview


class DriveFault(enum.StrEnum):
    """Closed set of reasons why a drive could not do as asked."""

    WRONG_DRIVE = "wrong_drive"  # the drive behind this id is another one
    FOREIGN = "foreign"  # the directory holds something that is not ours
    UNFORMATTED = "unformatted"
    NO_SPACE = "no_space"
    IO = "io"  # EIO, EROFS, a failed sync: the drive is sick
    CORRUPT = "corrupt"  # the catalog or a record fails its checks
    ROLLED_BACK = "forgetful"  # it has lost what it had acknowledged, and says nothing any more
    NOT_FOUND = "not_found"  # no such staged or shard file
    CONDEMNED = "condemned"  # an earlier sync failed; nothing is acknowledged until it is checked
    BAD_REQUEST = "bad_request"
    OLD_VIEW = "old_view"  # the commit was sent before a drive of the set was replaced
    REBUILDING = (
        "filling"  # a replaced drive that has not got this key back yet: it may have had it
    )


# ---- the commit protocol ---------------------------------------------------------------------------
class Read(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """-> State. `inline`: send inline shards along."""

    key: bytes
    inline: bool = False


class Fence(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """sync -> State (without inline shards)."""

    key: bytes
    epoch: bytes


class Commit(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """sync -> Committed. `record` is encoded (node.protocol.record); data files it names are staged here.

    `view`: how often drives of the set were replaced, as the sender knows; OLD_VIEW below what was adopted.
    """

    key: bytes
    record: bytes
    shard: Shard = b""
    view: int = 0


class CommitCopy(msgspec.Struct, array_like=True, frozen=True, tag=45):
    """A Commit of a record over the data of another version, whose inline shard the drive takes from its own copy.

    `source`: that version's key and epoch. NOT_FOUND where its shard is needed and not here.
    """

    key: bytes
    record: bytes
    source: tuple[bytes, bytes]
    view: int = 0


class Mark(msgspec.Struct, array_like=True, frozen=True):
    """An epoch of a key is decided. `missed`: slots that lack the version, kept as repair entry."""

    key: bytes
    epoch: bytes
    missed: tuple[int, ...] = ()


class Decided(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """Not synced at once (within 1 s) -> Done. `also`: further marks; a failed one stops no other."""

    key: bytes
    epoch: bytes
    missed: tuple[int, ...] = ()
    also: tuple[Mark, ...] = ()

    @classmethod
    def of(cls, marks: Sequence[Mark]) -> Decided:
        """`marks`: at least one."""
        first = marks[0]
        return cls(first.key, first.epoch, first.missed, tuple(marks[1:]))


class Discard(msgspec.Struct, array_like=True, frozen=True, tag=5):
    """-> Done."""

    key: bytes
    epoch: bytes


class Repair(msgspec.Struct, array_like=True, frozen=True, tag=6):
    """sync -> RepairDone. A decided version for a drive that missed it; its data files are staged here.

    `highest` rebuilds a register that the drive has lost (a rotten row, or with `refill` that of a replaced drive):
    what it may have promised. Without them such a drive answers CORRUPT or FILLING. Others ignore both.
    `bare`: the record comes without its data, of which too little is left.
    """

    key: bytes
    record: bytes
    shard: bytes = b""
    highest: bytes = b""
    refill: bool = False
    bare: bool = False


class Collect(msgspec.Struct, array_like=True, frozen=True, tag=7):
    """sync -> Done. Lets a decided tombstone that stands alone go.

    `also`: further ones; a failed one stops no other.
    """

    key: bytes
    epoch: bytes
    also: tuple[tuple[bytes, bytes], ...] = ()


class Tombstones(msgspec.Struct, array_like=True, frozen=True, tag=9):
    """-> TombstonePage. Decided tombstones that stand alone here since before `before_s` (this drive's wall clock)."""

    after: bytes = b""
    limit: int = 256
    before_s: float = 0.0


class Standing(msgspec.Struct, array_like=True, frozen=True, tag=17):
    """sync -> Standings, by tombstone (key, epoch). FILLING from a replaced drive.

    Answered after a flush, so that no power-off takes back what it says: flags are not synced by themselves.
    """

    tombstones: tuple[tuple[bytes, bytes], ...]


class Scrub(msgspec.Struct, array_like=True, frozen=True, tag=18):
    """-> ScrubPage. Verifies rows and inline shards after `after`, and names the shard files to be verified.

    `slot` and `drives_per_node` of the drive's set say which shard of a record belongs here.
    """

    after: bytes
    slot: int
    drives_per_node: int
    keys: int = 100
    inline_bytes: int = 1 << 20


class ScrubState(msgspec.Struct, array_like=True, frozen=True):
    """How far the scrub of a drive is. Wall clock; `finished_s`: of the last full pass, or of the taking in."""

    after: bytes = b""
    started_s: float = 0.0  # of the pass under way; 0: none is
    finished_s: float = 0.0
    keys: int = 0  # of the pass under way, or of the last one
    size_bytes: int = 0
    faults: int = 0


class ScrubMark(msgspec.Struct, array_like=True, frozen=True, tag=19):
    """-> Done. Keeps the progress; not synced at once: what a power-off takes is verified again."""

    state: ScrubState


class BucketFence(msgspec.Struct, array_like=True, frozen=True, tag=8):
    """sync -> Done. Commits into `bucket` with a generation at or below `generation` are refused from now on."""

    bucket: str
    generation: int


class Adopt(msgspec.Struct, array_like=True, frozen=True, tag=15):
    """sync -> Promised. Commits that carry an older view of the set are refused from now on."""

    view: int


class Promise(msgspec.Struct, array_like=True, frozen=True, tag=16):
    """sync -> Done. Rebuilds the register of a key that nobody holds: what a lost drive may have promised."""

    key: bytes
    highest: bytes


# ---- scans -----------------------------------------------------------------------------------------
class Scan(msgspec.Struct, array_like=True, frozen=True, tag=10):
    """-> Page. Keys of `bucket` with `prefix`, after `after` (exclusive), ascending by bytes.

    With a `delimiter`, keys that share a common prefix are rolled up into one entry of kind 0, and the
    scan seeks over them. Tombstones are listed too (kind 2): a reader that merges drives needs them.
    """

    bucket: str
    prefix: bytes = b""
    after: bytes = b""
    delimiter: bytes = b""
    limit: int = 1000
    records: bool = False  # send the newest entry's whole record along
    known: bytes = (
        b""  # digest of another drive's page: -> Same where this drive's has that one, too
    )


class Entries(msgspec.Struct, array_like=True, frozen=True, tag=11):
    """-> RawPage. All catalog keys after `after`, with the newest epochs: the census and the full walk.

    `epochs`: keys that have a promise alone are listed as well, with kind 0 and an empty `newest`.
    """

    after: bytes = b""
    limit: int = 1000
    epochs: bool = False
    known: bytes = (
        b""  # digest of another drive's page: only `same` comes back where this one's is alike
    )


class Pending(msgspec.Struct, array_like=True, frozen=True, tag=12):
    """-> PendingPage. In-doubt writes and queued repairs on this drive, or one of both alone."""

    after: bytes = b""
    limit: int = 1000
    writes: bool = True
    repairs: bool = True


class Repaired(msgspec.Struct, array_like=True, frozen=True, tag=13):
    """-> Done. Takes `slots` (none named: all) out of a key's repair entry at this epoch or an older one.

    Drives may have queued different slots, so an entry goes only when none of its own are left.
    """

    key: bytes
    epoch: bytes
    slots: tuple[int, ...] = ()


class Enqueue(msgspec.Struct, array_like=True, frozen=True, tag=14):
    """-> Done. Adds a repair entry (rot met on a read, a drive that was replaced)."""

    key: bytes
    epoch: bytes
    missed: tuple[int, ...]


# ---- shard files -----------------------------------------------------------------------------------
class StageOpen(msgspec.Struct, array_like=True, frozen=True, tag=20):
    """-> Done. Creates the shard file of `data_id` and writes its header (erasure.frame)."""

    data_id: bytes
    header: bytes


class StageWrite(msgspec.Struct, array_like=True, frozen=True, tag=21):
    """-> Done. Copies `length` bytes at `arena_offset` of the node's arena to `offset` of the file."""

    data_id: bytes
    offset: int
    arena_offset: int
    length: int


class StageSync(msgspec.Struct, array_like=True, frozen=True, tag=22):
    """sync (file, directory entry, stage row) -> Done. `size` is the whole file's."""

    data_id: bytes
    size: int


class StageDrop(msgspec.Struct, array_like=True, frozen=True, tag=23):
    """-> Done. Removes a staged file that no record refers to; one that is referred to stays."""

    data_id: bytes


class ShardRead(msgspec.Struct, array_like=True, frozen=True, tag=24):
    """-> Count. Reads `length` bytes at `offset` of the shard file into the arena at `arena_offset`.

    `more`: (length, arena offset) for what follows in the file. The count is of all together.
    """

    data_id: bytes
    offset: int
    length: int
    arena_offset: int
    more: tuple[tuple[int, int], ...] = ()


class ShardCheck(msgspec.Struct, array_like=True, frozen=True, tag=25):
    """-> Count of bytes if the file is whole (size and, with `deep`, each block's checksum); CORRUPT or NOT_FOUND."""

    data_id: bytes
    size: int
    deep: bool = False


class ShardScan(msgspec.Struct, array_like=True, frozen=True, tag=26):
    """-> ShardScanned. Verifies a shard file from `block` on, `max_bytes` or one block of it; CORRUPT, NOT_FOUND."""

    data_id: bytes
    size: int
    block: int
    max_bytes: int


class ShardKeep(msgspec.Struct, array_like=True, frozen=True, tag=27):
    """-> Done. Somebody reads these: files that no record refers to any more stay for a while from now on."""

    data_ids: tuple[bytes, ...]


# ---- the drive itself ------------------------------------------------------------------------------
class Check(msgspec.Struct, array_like=True, frozen=True, tag=30):
    """-> Usage. The drive state check: writes, syncs and reads back a small file."""


class FormatRead(msgspec.Struct, array_like=True, frozen=True, tag=31):
    """-> Blob: format.json as it is on the drive, empty when the drive is empty; FOREIGN otherwise."""


class FormatWrite(msgspec.Struct, array_like=True, frozen=True, tag=32):
    """sync -> Done. Writes format.json on an empty drive and opens its catalog.

    On a formatted drive it replaces format.json if `cluster_id` and `drive_id` in it stay the same (the
    same bytes again are fine; forming and accepted drives update the rest); else FOREIGN.
    """

    data: bytes


class Filled(msgspec.Struct, array_like=True, frozen=True, tag=33):
    """sync -> Done. A replaced drive has everything that it missed: its silence about a key counts again.

    `floor`: the highest floor of those it was rebuilt from.
    """

    floor: bytes = b""


class IdentityRead(msgspec.Struct, array_like=True, frozen=True, tag=40):
    """-> Blob: this drive's copy of the node's identities as it was written, empty when there is none."""


class IdentityWrite(msgspec.Struct, array_like=True, frozen=True, tag=41):
    """sync -> Done. Replaces the copy as a whole; one that is overtaken by a higher `version` does nothing."""

    version: int
    data: bytes


class Tallies(msgspec.Struct, array_like=True, frozen=True, tag=37):
    """-> Tallied, in the order of `buckets`; one tally of all buckets where none is named."""

    buckets: tuple[str, ...]


class Recount(msgspec.Struct, array_like=True, frozen=True, tag=38):
    """-> Recounted. Goes on with counting all registers anew, `keys` of them; the first one begins."""

    keys: int


class Watermark(msgspec.Struct, array_like=True, frozen=True):
    """How far a drive had come: `number` of the last write that it acknowledged, and the `incarnation` it belongs to."""

    drive: bytes
    incarnation: int
    number: int


class Remember(msgspec.Struct, array_like=True, frozen=True, tag=42):
    """-> Remembered. Keeps the watermarks of other drives; FORGETFUL where this one had come further than it knows.

    `pass_rollback_check`: enough nodes were heard, so it may answer questions about keys. `include_others`: what it keeps, too.
    """

    watermarks: tuple[Watermark, ...] = ()
    pass_rollback_check: bool = False
    include_others: bool = False


class Believe(msgspec.Struct, array_like=True, frozen=True, tag=44):
    """sync -> Done. A drive that has forgotten serves all the same: what its own `watermarks` say counts as known.

    BAD_REQUEST from one that has forgotten nothing.
    """

    watermarks: tuple[Watermark, ...]


class Retire(msgspec.Struct, array_like=True, frozen=True, tag=36):
    """sync -> Done. Moves all that lies on a damaged drive aside; BAD_REQUEST on one that can be opened."""


class Several(msgspec.Struct, array_like=True, frozen=True, tag=43):
    """-> Answers. Encoded verbs of the commit protocol, in order. A node says it to its own drives, never to a peer."""

    ops: tuple[bytes, ...]


DriveOp = (
    Read | Fence | Commit | Decided | Discard | Repair | Collect | BucketFence | Adopt | Promise
    | Tombstones | Standing | Scan | Entries | Pending | Repaired | Enqueue
    | StageOpen | StageWrite | StageSync | StageDrop | ShardRead | ShardCheck
    | ShardScan | ShardKeep | Scrub | ScrubMark
    | Check | FormatRead | FormatWrite | Filled | IdentityRead | IdentityWrite | Retire
    | Tallies | Recount | Remember | Several | Believe | CommitCopy
)  # fmt: skip


# ---- answers ---------------------------------------------------------------------------------------
class Failed(msgspec.Struct, array_like=True, frozen=True, tag=100):
    fault: str  # DriveFault
    detail: str = ""


class Done(msgspec.Struct, array_like=True, frozen=True, tag=101):
    pass


class HeldEntry(msgspec.Struct, array_like=True, frozen=True):
    epoch: bytes
    base: bytes
    decided: bool
    record: bytes
    shard: Shard = b""
    bare: bool = False  # its inline shard was lost before it came here


class State(msgspec.Struct, array_like=True, frozen=True, tag=102):
    """A register: highest epoch (the floor where nothing is held), the drive's floor, entries ascending by epoch."""

    highest: bytes
    floor: bytes
    entries: tuple[HeldEntry, ...] = ()


class Committed(msgspec.Struct, array_like=True, frozen=True, tag=103):
    """`accepted`, or the highest epoch that was in the way; `bucket_gone`: refused by the bucket's generation.

    `recalls_ms`: refused by a drive that knows only for so long what it took (0: for as long as a commit can be under
    way). It may have had an older write, and forgotten: no proof that this one is dead.
    """

    accepted: bool
    highest: bytes
    bucket_gone: bool = False
    recalls_ms: int = 0


class RepairDone(msgspec.Struct, array_like=True, frozen=True, tag=104):
    verdict: int  # node.protocol.register.Repaired


class Listed(msgspec.Struct, array_like=True, frozen=True):
    """kind 0: a common prefix, with the epoch of its first living object; 1 object; 2 tombstone."""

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
    storage_class: str = ""  # of an object whose data lies elsewhere


class Page(msgspec.Struct, array_like=True, frozen=True, tag=105):
    entries: tuple[Listed, ...]
    more: bool


class Same(msgspec.Struct, array_like=True, frozen=True, tag=116):
    """This drive holds the same writes as the page that the question named, decided or not."""


class RawEntry(msgspec.Struct, array_like=True, frozen=True):
    key: bytes
    highest: bytes
    newest: bytes
    decided: bool
    kind: int
    alone: bool
    data: tuple[tuple[bytes, int], ...] = ()  # (data_id, shard file bytes) of the newest record


class RawPage(msgspec.Struct, array_like=True, frozen=True, tag=106):
    entries: tuple[RawEntry, ...]
    floor: bytes
    more: bool
    same: bool = False  # the entries are those of the page that the question named, and left out


class PendingEntry(msgspec.Struct, array_like=True, frozen=True):
    key: bytes
    epoch: bytes
    decided: bool  # False: an in-doubt write; True: a decided one that some slots missed
    since_s: float  # wall clock when it was queued
    missed: tuple[int, ...] = ()


class PendingPage(msgspec.Struct, array_like=True, frozen=True, tag=107):
    entries: tuple[PendingEntry, ...]
    more: bool
    depth_in_doubt: int
    depth_repair: int


class Count(msgspec.Struct, array_like=True, frozen=True, tag=108):
    count: int


class Usage(msgspec.Struct, array_like=True, frozen=True, tag=109):
    total_bytes: int
    free_bytes: int
    keys_estimate: int
    undecided: int
    repair_queue: int
    sync_seconds: float
    filling: bool = False  # a replaced drive that is not rebuilt yet
    scrub: ScrubState = ScrubState()
    reserve_bytes: int = 0  # new data is refused when it would leave less than this free
    full: bool = False  # that has happened lately
    counted_s: float = (
        0.0  # wall clock of the last full count of its registers; 0: its tallies are not known
    )
    rollback_checked: bool = (
        True  # whether it answers questions about keys: the other nodes were heard
    )
    formatted: bool = True


class Promised(msgspec.Struct, array_like=True, frozen=True, tag=111):
    """What a drive has promised beyond single keys: its floor, and (bucket, fenced generation) each."""

    floor: bytes
    generations: tuple[tuple[str, int], ...] = ()


class TombstoneState(enum.IntEnum):
    """What a drive has of a tombstone."""

    LACKING = 0  # it has an older version, or may still take one in: not to be collected anywhere
    ALONE = 1  # decided, and nothing beside it
    GONE = 2  # nothing is held, and the floor refuses whatever is not newer: as if it had been collected
    NEWER = 3  # only newer versions are held: the key was written again


class TombstoneStates(msgspec.Struct, array_like=True, frozen=True, tag=113):
    """One TombstoneState a byte, in the order of the question."""

    kinds: bytes


class TombstonePage(msgspec.Struct, array_like=True, frozen=True, tag=112):
    """(key, epoch, since when) by key. `next_after`: where to go on, b"" at the end; `depth`: young ones included."""

    entries: tuple[tuple[bytes, bytes, float], ...]
    next_after: bytes
    depth: int


class ScrubPage(msgspec.Struct, array_like=True, frozen=True, tag=114):
    """`faults`: (key, epoch, reason) of rows (epoch ZERO) and inline shards; `files`: (key, epoch, data id, size).

    `next_after`: where to go on, b"" at the end.
    """

    faults: tuple[tuple[bytes, bytes, str], ...]
    files: tuple[tuple[bytes, bytes, bytes, int], ...]
    next_after: bytes
    keys: int
    size_bytes: int


class ShardScanned(msgspec.Struct, array_like=True, frozen=True, tag=115):
    """`next_block` 0: that was the last."""

    next_block: int
    size_bytes: int


class UsageCounts(msgspec.Struct, array_like=True, frozen=True):
    """What a drive knows of a bucket: decided objects and their bytes, and the same of older versions."""

    objects: int = 0
    size_bytes: int = 0
    older: int = 0
    older_bytes: int = 0


class BucketUsages(msgspec.Struct, array_like=True, frozen=True, tag=117):
    """Empty where this drive has not counted yet."""

    tallies: tuple[UsageCounts, ...]


class Recounted(msgspec.Struct, array_like=True, frozen=True, tag=118):
    """`corrected`: buckets that had been tallied wrongly, once it is `done`."""

    done: bool
    keys: int
    corrected: int = 0


class Blob(msgspec.Struct, array_like=True, frozen=True, tag=110):
    data: bytes


class Remembered(msgspec.Struct, array_like=True, frozen=True, tag=119):
    """`rollback_checked`: it answers questions about keys. `mine`: its own watermark."""

    rollback_checked: bool
    mine: Watermark
    others: tuple[Watermark, ...] = ()


class BatchReply(msgspec.Struct, array_like=True, frozen=True, tag=120):
    """The encoded replies, in the order of the verbs."""

    replies: tuple[bytes, ...]


Reply = (
    Failed | Done | State | Committed | RepairDone | Page | RawPage | PendingPage
    | Count | Usage | Blob | Promised | TombstoneStates | TombstonePage
    | ScrubPage | ShardScanned | Same | BucketUsages | Recounted | Remembered | BatchReply
)  # fmt: skip

# The library's own methods, with no frame of ours around them: they run for every key at every drive.
# The decoders raise msgspec.MsgspecError for what is no such message.
encode: Callable[[DriveOp | Reply], bytes] = msgspec.msgpack.Encoder().encode
decode_op: Callable[[bytes | memoryview], DriveOp] = msgspec.msgpack.Decoder(DriveOp).decode
decode_reply: Callable[[bytes | memoryview], Reply] = msgspec.msgpack.Decoder(Reply).decode


def digest(page: Page) -> bytes:
    """What Scan.known names a page by: its keys and groups, and the newest write of each."""
    names = [
        entry.key + entry.epoch if entry.kind else entry.key + b"\xff" + entry.epoch
        for entry in page.entries
    ]
    return digest_of(names, more=page.more)


def raw_digest(page: RawPage) -> bytes:
    """What Entries.known names a page by."""
    return digest_of([entry.key + entry.newest for entry in page.entries], more=page.more)


def digest_of(names: Iterable[bytes], *, more: bool) -> bytes:
    """The digest of a page without groups. `names`: each key with the epoch of its newest write behind it."""
    return xxh3_128_digest(b"".join(names), seed=more)
