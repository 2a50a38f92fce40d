from __future__ import annotations

import msgspec
import pytest

from locks.errors import LockMessageError
from locks.messages import (
    Acquire,
    ForceRelease,
    GetTable,
    Granted,
    ListLocks,
    LockEntry,
    LockMode,
    Locks,
    Message,
    Owner,
    Refresh,
    Refreshed,
    RefusalReason,
    Refused,
    Release,
    Released,
    decode,
    encode,
    normalize_resources,
    resource_class,
)

_OWNER = Owner("node1:9002", 3, 77)
_ALL: list[Message] = [
    Acquire(("object:b/k",), LockMode.WRITE, _OWNER, 0.75, True),
    Release(("object:b/k", "object:b/l"), _OWNER),
    Refresh(("iam:directory",), _OWNER, LockMode.READ),
    ListLocks(7),
    ForceRelease("config:x"),
    GetTable("node1:9002", 3),
    Granted(9.0),
    Refused(RefusalReason.HELD, _OWNER, 1.5),
    Refused(RefusalReason.FULL),
    Released(),
    Refreshed(False, ("object:b/k",)),
    Locks((LockEntry("object:b/k", LockMode.WRITE, _OWNER, 0.5, 2),), False),
]


@pytest.mark.parametrize("message", _ALL, ids=lambda m: type(m).__name__)
def test_round_trip(message: Message) -> None:
    decoded = decode(encode(message))
    assert decoded == message
    assert type(decoded) is type(message)


def test_wire_form_is_fixed() -> None:
    """Nodes of other versions depend on the tags and the field order."""
    acquire = Acquire(("object:b/k",), LockMode.WRITE, Owner("n", 3, 77), 0.75, True)
    assert msgspec.msgpack.decode(encode(acquire)) == [
        1, ["object:b/k"], 2, ["n", 3, 77], 0.75, True,
    ]  # fmt: skip
    tags = [msgspec.msgpack.decode(encode(message))[0] for message in _ALL]
    assert tags == [1, 2, 3, 4, 5, 6, 16, 17, 17, 18, 19, 20]


@pytest.mark.parametrize("message", [_ALL[0], _ALL[2]], ids=["Acquire", "Refresh"])
def test_the_revision_is_appended_once_the_servers_have_changed(message: Message) -> None:
    changed = msgspec.structs.replace(message, revision=300)
    fields = msgspec.msgpack.decode(encode(message))
    assert msgspec.msgpack.decode(encode(changed)) == [*fields, 300]
    assert decode(encode(changed)) == changed


def test_older_peer_may_leave_out_fields_with_defaults() -> None:
    short = msgspec.msgpack.encode([1, ["object:b/k"], 2, ["n", 3, 77], 0.75])
    assert decode(short) == Acquire(("object:b/k",), LockMode.WRITE, Owner("n", 3, 77), 0.75, False)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xc1",
        encode(Granted(9.0))[:-1],
        encode(Granted(9.0)) + b"\x00",
        msgspec.msgpack.encode([99]),
        msgspec.msgpack.encode([1, "object:b/k", 2, ["n", 3, 77], 0.75]),
        msgspec.msgpack.encode([1, ["object:b/k"], 3, ["n", 3, 77], 0.75]),
        msgspec.msgpack.encode({"tag": 1}),
        msgspec.msgpack.encode([2, [b"\xff"], ["n", 3, 77]]),
    ],
)
def test_invalid_messages_are_refused(data: bytes) -> None:
    with pytest.raises(LockMessageError):
        decode(data)


def test_resources_are_normalized_and_have_a_class() -> None:
    assert normalize_resources(["object:b/z", "object:b/a", "object:b/z"]) == (
        "object:b/a",
        "object:b/z",
    )
    assert resource_class("object:b/with:colon") == "object"
