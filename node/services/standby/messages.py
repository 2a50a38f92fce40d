"""The calls between two linked stores. Each may be repeated. The transport authenticates and encrypts them."""

from __future__ import annotations

import msgspec

from node.base.model.standby import StandbyProgress
from node.services.standby.change_log import LogPage
from node.services.standby.coverage import StoreFacts
from node.services.standby.interfaces import LinkRefused
from node.services.standby.key_messages import (
    DescribeBucket,
    DescribeKey,
    ListBuckets,
    ListKeys,
    ReadData,
)
from node.services.standby.roles import Side


class _Request(msgspec.Struct, frozen=True, tag=True):
    pass


class Hello(_Request, frozen=True):
    """Either store sends it, in any term. Both it and its response carry the progress of a standby, or None."""

    progress: StandbyProgress | None = None


class Join(_Request, frozen=True):
    """Accepts an invitation, and replaces its secret, so that a used token opens nothing."""

    secret: bytes
    urls: tuple[str, ...]


class Poll(_Request, frozen=True):
    """Deletes the log documents that are `applied`, and asks for those that are not `known` (both by version)."""

    known: dict[str, int]
    applied: dict[str, int]
    has_room: bool  # otherwise the page has no contents


class PollReply(msgspec.Struct, frozen=True):
    began_s: float  # the page covers every write that was acknowledged before this time
    log: LogPage
    mark: int
    verify_request: int  # changes with each request for a comparison


class TakeOverflows(_Request, frozen=True):
    """Deletes the markers of buckets whose changes did not fit into the log."""

    versions: dict[str, int]


class RaiseMark(_Request, frozen=True):
    """Raises the mark to `new` unless it is below `old`. The response is a MarkReply."""

    old: int
    new: int


class MarkReply(msgspec.Struct, frozen=True):
    mark: int  # as it was
    identity_version: int


class RequestVerify(_Request, frozen=True):
    pass


class ReadIdentityVersion(_Request, frozen=True):
    pass


class ReadIdentities(_Request, frozen=True):
    request: bytes


class DescribeKeys(_Request, frozen=True):
    """The response has a KeyState, or the text of an error, for as many of the first requests as fit."""

    requests: list[DescribeKey]


class DescribePrimary(_Request, frozen=True):
    pass


class PrimaryFacts(msgspec.Struct, frozen=True):
    store: StoreFacts
    migrating_buckets: tuple[str, ...]  # the first few
    has_unsent_bucket: bool
    standby_error: str  # why the primary cannot call the standby


class Pause(_Request, frozen=True):
    switch_id: str
    seen_since_s: float


class Resume(_Request, frozen=True):
    switch_id: str


class HandOver(_Request, frozen=True):
    switch_id: str
    is_equal: bool  # the standby keeps nothing that the primary lacks


Request = (
    Hello | Join | Poll | TakeOverflows | RaiseMark | RequestVerify | ReadIdentityVersion | ReadIdentities
    | DescribeKeys | DescribePrimary | Pause | Resume | HandOver
    | ReadData | ListKeys | DescribeBucket | ListBuckets
)  # fmt: skip


class Call(msgspec.Struct, frozen=True):
    sender: Side
    request: Request


class Reply(msgspec.Struct, frozen=True):
    """Without `is_answered`, the sender is not the primary of the caller's term."""

    sender: Side
    is_answered: bool
    body: msgspec.Raw


encode = msgspec.msgpack.Encoder().encode


def decode[T](data: bytes | msgspec.Raw, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except msgspec.DecodeError as error:
        raise LinkRefused(
            f"The two stores do not understand each other ({error}). Run the same release on both."
        ) from None
