"""What a node's own process and its workers say to each other (node.app.workers.channel)."""

from __future__ import annotations

import enum

import msgspec

from node.observe.recent import TracedRequest
from node.observe.worker_metrics import MetricsReport


class Subject(enum.IntEnum):
    """Both ends are of one program: numbers may change."""

    # asked or told by workers
    LOCK = 1  # a request to the node's lock server; -> granted (u8), its answer. Told: nobody waits
    RELAY = 2  # Relayed -> Answered
    REPORT = 3
    WROTE = 4  # Written: epochs of keys
    AUDIT = 10  # a line of the audit log
    # by both
    BUCKET = 5  # what is remembered of a bucket is old
    # asked or told by the node
    STATE = 6
    FORMAT = 7
    IDENTITY = 8  # a version of the identities is there: apply it
    STOP = 9


class Start(msgspec.Struct, array_like=True, frozen=True):
    """To the nursery. `number` is no other process's of this node, ever; `index`: whose place it takes, from 1."""

    number: int
    index: int
    incarnation: int
    arena_bytes: int
    listen_early: bool  # it listens before it knows the cluster: the node does not know it either
    keks: tuple[bytes, ...] = ()  # of the identities, which take long to find


Written = tuple[tuple[int, bytes, bytes, bool], ...]  # set, key, epoch, whether it is an object


class StateUpdate(msgspec.Struct, array_like=True, frozen=True):
    """Ten times a second. `heartbeats`: heartbeats of peers: who answered with it, if one did; it; the round trip."""

    heartbeats: tuple[tuple[str, bytes, float], ...]
    identity: int  # the version that the node has
    written: Written
    audit_full: bool  # the audit log takes no more lines


class FormatUpdate(msgspec.Struct, array_like=True, frozen=True):
    """`format`: of the cluster (node.drives.format); `left_out`: drives of this node that are none of it."""

    format: bytes
    left_out: tuple[int, ...]


class Report(msgspec.Struct, array_like=True, frozen=True):
    """What a worker did since its last one, and what it goes by now."""

    pid: int
    serving: bool
    running: int  # client requests under way, and how many there were since its start
    begun: int
    took: tuple[
        tuple[float, float], ...
    ]  # when some of them began (monotonic), and how long they took
    revision: int  # of the cluster's format
    view: int
    placement: int  # the oldest that a request of it still goes by
    share: MetricsReport
    lines: tuple[bytes, ...]
    requests: tuple[TracedRequest, ...]


class RelayedRequest(msgspec.Struct, array_like=True, frozen=True):
    """A client's request for the node's own process, by its ASGI scope. `ending`: why the body is cut short."""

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
decode_start = msgspec.msgpack.Decoder(Start).decode
decode_state_update = msgspec.msgpack.Decoder(StateUpdate).decode
decode_format_update = msgspec.msgpack.Decoder(FormatUpdate).decode
decode_report = msgspec.msgpack.Decoder(Report).decode
decode_relayed = msgspec.msgpack.Decoder(RelayedRequest).decode
decode_response = msgspec.msgpack.Decoder(RelayedResponse).decode
decode_written = msgspec.msgpack.Decoder(Written).decode
