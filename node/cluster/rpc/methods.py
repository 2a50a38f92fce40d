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


class RpcMethod(enum.IntEnum):
    """An RPC method. The numbers are sent on the wire and must never be changed or reused."""

    HELLO = 1  # on any lane: see PeerClient.reconnect_and_probe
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
    JOB = 13
    EVENTS = 14
    LAYOUT = 20


LANES: dict[RpcMethod, Lane] = {
    RpcMethod.HELLO: Lane.CONTROL,
    RpcMethod.HEARTBEAT: Lane.HEARTBEAT,
    RpcMethod.PREPARE: Lane.FAST,
    RpcMethod.COMMIT: Lane.FAST,
    RpcMethod.FINISH: Lane.FAST,
    RpcMethod.DRIVE_OPS: Lane.FAST,
    RpcMethod.LOCK: Lane.LOCK,
    RpcMethod.IDENTITY: Lane.CONTROL,
    RpcMethod.INFO: Lane.CONTROL,
    RpcMethod.FORMING: Lane.CONTROL,
    RpcMethod.LAYOUT: Lane.CONTROL,
    RpcMethod.ADMIN: Lane.CONTROL,
    RpcMethod.BUCKET: Lane.CONTROL,
    RpcMethod.JOB: Lane.CONTROL,
    RpcMethod.EVENTS: Lane.CONTROL,
}
assert LANES.keys() == set(RpcMethod)

# Lanes with a persistent link. Heartbeats use the HeartbeatSender instead.
LINK_LANES: tuple[Lane, ...] = (Lane.FAST, Lane.LOCK, Lane.BULK, Lane.CONTROL)
# Lanes that prefer a data port of the peer (node.cluster.rpc.data_link).
DATA_LANES: tuple[Lane, ...] = (Lane.FAST, Lane.BULK)
# Idle nodes call these too, so they do not wake the callee. Their handlers do, if a call changes something.
POLLS = frozenset(
    {RpcMethod.HELLO, RpcMethod.DRIVE_OPS, RpcMethod.INFO, RpcMethod.FORMING, RpcMethod.ADMIN}
)
