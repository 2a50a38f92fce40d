"""Defines the RPC methods between nodes and the traffic class (lane) of each."""

from __future__ import annotations

import enum


class Lane(enum.StrEnum):
    """A traffic class. Each has its own connection to each peer, so that none can starve another."""

    HEARTBEAT = "heartbeat"
    FAST = "fast"
    LOCK = "lock"
    BULK = "bulk"
    CONTROL = "control"


class Method(enum.IntEnum):
    """An RPC method. The numbers are sent on the wire and must never be changed or reused."""

    HELLO = 1  # on any lane: see PeerClient.retry_now
    HEARTBEAT = 2
    PREPARE = 3
    COMMIT = 4
    FINISH = 5
    DRIVE_OPS = 6
    LOCK = 7
    IDENTITY = 8
    INFO = 9
    FORMING = 10
    ADMIN = 11
    BUCKET = 12


LANES: dict[Method, Lane] = {
    Method.HELLO: Lane.CONTROL,
    Method.HEARTBEAT: Lane.HEARTBEAT,
    Method.PREPARE: Lane.FAST,
    Method.COMMIT: Lane.FAST,
    Method.FINISH: Lane.FAST,
    Method.DRIVE_OPS: Lane.FAST,
    Method.LOCK: Lane.LOCK,
    Method.IDENTITY: Lane.CONTROL,
    Method.INFO: Lane.CONTROL,
    Method.FORMING: Lane.CONTROL,
    Method.ADMIN: Lane.CONTROL,
    Method.BUCKET: Lane.CONTROL,
}
assert LANES.keys() == set(Method)

# Lanes with a persistent link. Heartbeats use the HeartbeatSender instead.
LINK_LANES: tuple[Lane, ...] = (Lane.FAST, Lane.LOCK, Lane.BULK, Lane.CONTROL)
