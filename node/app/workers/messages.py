"""The messages that the main process and its workers exchange over node.app.workers.channel."""

from __future__ import annotations

import enum

import msgspec

from node.observe.ring_buffers import TracedRequest
from node.observe.worker_metrics import MetricsReport


class MessageType(enum.IntEnum):
    """Message types. Both ends run the same version, so the numbers may change."""

    # sent by workers
    LOCK = 1  # a request or one-way message for the node's lock server
    RELAY = 2  # RelayedRequest; the response is a RelayedResponse
    REPORT = 3
    WROTE = 4  # Written: epochs of keys
    AUDIT = 10  # a line of the audit log
    # sent by both
    BUCKET = 5  # invalidates a cached bucket
    # sent by the main process
    STATE = 6
    FORMAT = 7
    IDENTITY = 8  # announces a new version of the identities
    STOP = 9


class StartWorker(msgspec.Struct, array_like=True, frozen=True):
    """Starts a worker. `number` is never reused in this node; `index` is the worker's position, from 1."""

    number: int
    index: int
    incarnation: int
    arena_bytes: int
    listen_early: bool  # the node is still waiting for its cluster


Written = tuple[tuple[int, bytes, bytes, bool], ...]  # set, key, epoch, whether it is an object


class StateUpdate(msgspec.Struct, array_like=True, frozen=True):
    """Sent ten times a second. A heartbeat is (peer, data, rtt_s); the peer is "" unless it is a response."""

    heartbeats: tuple[tuple[str, bytes, float], ...]
    identity: int  # version of the node's identities
    written: Written
    audit_full: bool


class FormatUpdate(msgspec.Struct, array_like=True, frozen=True):
    """The encoded cluster format (node.drives.format), and the local drives that do not belong to it."""

    format: bytes
    left_out: tuple[int, ...]
    keks: tuple[bytes, ...]  # the identities' key encryption keys, which are slow to derive


class WorkerReport(msgspec.Struct, array_like=True, frozen=True):
    """A worker's activity since its last report, and the revisions that it uses."""

    pid: int
    serving: bool
    running: int  # client requests in flight; `begun` counts them since startup
    begun: int
    took: tuple[tuple[float, float], ...]  # sampled requests: (monotonic start, seconds)
    revision: int  # of the cluster's format
    view: int
    placement: int  # the oldest that one of its requests still uses
    share: MetricsReport
    lines: tuple[bytes, ...]
    requests: tuple[TracedRequest, ...]


class RelayedRequest(msgspec.Struct, array_like=True, frozen=True):
    """The ASGI scope and body of a relayed request. `ending` is the message type that truncated the body."""

    method: str
    path: str
    raw_path: bytes
    query: bytes
    headers: tuple[tuple[bytes, bytes], ...]
    client: tuple[str, int] | None
    server: tuple[str, int] | None
    scheme: str
    tls: str
    body: bytes
    ending: str


class RelayedResponse(msgspec.Struct, array_like=True, frozen=True):
    status: int
    headers: tuple[tuple[bytes, bytes], ...]
    body: bytes


encode = msgspec.msgpack.Encoder().encode
decode_start = msgspec.msgpack.Decoder(StartWorker).decode
decode_state_update = msgspec.msgpack.Decoder(StateUpdate).decode
decode_format_update = msgspec.msgpack.Decoder(FormatUpdate).decode
decode_report = msgspec.msgpack.Decoder(WorkerReport).decode
decode_relayed = msgspec.msgpack.Decoder(RelayedRequest).decode
decode_response = msgspec.msgpack.Decoder(RelayedResponse).decode
decode_written = msgspec.msgpack.Decoder(Written).decode
