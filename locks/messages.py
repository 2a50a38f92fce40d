"""The wire messages between lock clients and lock servers.

A message is a MessagePack array whose first element is an integer tag. Tags and field order are part of the wire
format: append fields with defaults, and never reorder them.

A resource is `class:name`, for example `object:bucket/key` or `iam:directory`. Only the class, the text before the
first colon, may appear in metrics.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum

import msgspec

from locks.errors import LockMessageError


class LockMode(IntEnum):
    READ = 1
    WRITE = 2


class RefusalReason(IntEnum):
    """Why a server refused a request. All reasons but HELD are returned immediately, even if the caller would wait."""

    HELD = 1  # held by others; for a waiter, still held at its deadline
    RECOVERING = 2  # the server restarted and has not yet recovered its earlier grants
    FULL = 3  # the table or the queue is at its limit
    STALE_INCARNATION = 4  # the caller's process was replaced by a newer one
    EXPIRED = 5  # the caller no longer waits
    RELEASED = 6  # this attempt's release arrived before the request
    DEADLOCK = 7  # waiting would create a cycle of waiters
    OUTDATED = 8  # the caller's list of servers has been replaced


class Owner(msgspec.Struct, array_like=True, frozen=True, order=True):
    """Identifies one attempt to acquire a set of resources. It is never reused for another attempt.

    An owner may hold several sets of resources (nested locks), in which case the servers detect deadlocks.
    """

    node: str
    incarnation: int
    attempt: int


class Acquire(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """Requests all of `resources` (see `normalize_resources`) or none.

    `deadline_s` is how many more seconds the caller waits; nothing is granted after that.
    With `wait`, a request for a held lock is queued instead of refused.
    `revision` numbers the list of servers among which the caller counts its quorum.
    """

    resources: tuple[str, ...]
    mode: LockMode
    owner: Owner
    deadline_s: float
    wait: bool = False
    revision: int = 0


class Release(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """Releases the lock, or cancels the queued request, with the same resources and owner."""

    resources: tuple[str, ...]
    owner: Owner


class Refresh(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """Renews a lease. A recovering server adopts the lock from this message."""

    resources: tuple[str, ...]
    owner: Owner
    mode: LockMode = LockMode.WRITE
    revision: int = 0


class ListLocks(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """Requests up to `limit` held locks, for display."""

    limit: int = 1000


class ForceRelease(msgspec.Struct, array_like=True, frozen=True, tag=5):
    """Takes a resource from all its holders, which find out at their next refresh."""

    resource: str


class GetTable(msgspec.Struct, array_like=True, frozen=True, tag=6):
    """Requests all of a peer's grants. A restarted server sends this to recover."""

    node: str
    incarnation: int


class Granted(msgspec.Struct, array_like=True, frozen=True, tag=16):
    lease_s: float


class Refused(msgspec.Struct, array_like=True, frozen=True, tag=17):
    """A refused lock request. `holder` is one holder (None if there are only waiters), `age_s` its lock's age."""

    reason: RefusalReason
    holder: Owner | None = None
    age_s: float = 0.0


class Released(msgspec.Struct, array_like=True, frozen=True, tag=18):
    pass


class Refreshed(msgspec.Struct, array_like=True, frozen=True, tag=19):
    """The response to a Refresh. `lost` lists the resources that the owner no longer holds at this server."""

    ok: bool
    lost: tuple[str, ...] = ()


class LockEntry(msgspec.Struct, array_like=True, frozen=True):
    """One holder of one resource at one server. `waiters` is the length of the resource's queue."""

    resource: str
    mode: LockMode
    owner: Owner
    age_s: float
    waiters: int = 0


class Locks(msgspec.Struct, array_like=True, frozen=True, tag=20):
    """A server's granted locks. `complete` is false if the server is recovering or truncated the list."""

    entries: tuple[LockEntry, ...]
    complete: bool = True


Request = Acquire | Release | Refresh | ListLocks | ForceRelease | GetTable
Reply = Granted | Refused | Released | Refreshed | Locks
Message = Request | Reply

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


def encode(message: Message) -> bytes:
    data = _encoder.encode(message)
    if (type(message) is Acquire or type(message) is Refresh) and not message.revision:
        # Revision 0 is left out, as in releases without it: the array is one element, and one byte, shorter.
        return b"%c%b" % (data[0] - 1, data[1:-1])
    return data


def decode(data: bytes) -> Message:
    """Decodes exactly one message. Raises LockMessageError otherwise."""
    try:
        return _decoder.decode(data)
    except msgspec.DecodeError as error:
        raise LockMessageError(str(error)) from error


def normalize_resources(names: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(set(names)))


def resource_class(resource: str) -> str:
    return resource.partition(":")[0]


# Former names, kept for code that imports them.
TellTable = GetTable
resource_set = normalize_resources
