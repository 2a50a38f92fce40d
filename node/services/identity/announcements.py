"""Tells the other nodes that the IAM directory has a new version."""

from __future__ import annotations

import msgspec

from node.base import limits
from node.base.errors import HoldfastError, OutcomeUnknown
from node.runtime.interfaces import Clock
from node.services.identity.interfaces import VersionBroadcaster


async def announce_to_quorum(
    broadcaster: VersionBroadcaster, clock: Clock, nodes: int, version: int, deadline: float
) -> None:
    others_needed = nodes // 2
    until = min(deadline, clock.monotonic() + limits.IDENTITY_CATCH_UP_TIMEOUT_S)
    applied = await broadcaster.broadcast(version, needed=others_needed, deadline=until)
    if applied < others_needed:
        raise OutcomeUnknown(
            f"the change is stored, but only {applied + 1} nodes have applied it so far; "
            "the others will when they are reachable"
        )


def encode_version_announcement(version: int) -> bytes:
    return msgspec.msgpack.encode(version)


def confirms_version(response: bytes, version: int) -> bool:
    return decode_version_announcement(response) >= version


def decode_version_announcement(payload: bytes) -> int:
    try:
        return msgspec.msgpack.decode(payload, type=int)
    except msgspec.DecodeError as error:
        raise HoldfastError(f"invalid IAM directory version: {error}") from None
