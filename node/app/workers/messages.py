"""The messages that the main process and its workers exchange over node.app.workers.ipc_channel."""

from __future__ import annotations

import enum
from collections.abc import Callable

import msgspec

from node.cluster.drives.drive_load import DriveLoad
from node.cluster.drives.monitored_drive import DriveBinding
from node.cluster.state.peer_directory import PeerTable
from node.runtime.guard.targets import RequestCounts
from node.runtime.network.name_resolver import AddressTable
from node.runtime.observe.ring_buffers import TracedRequest
from node.runtime.observe.worker_metrics import MetricsReport
from node.runtime.trusted_clock import ClockSetting
from node.services.jobs.scheduler import SchedulerState

REPORT_INTERVAL_S = 0.5  # between a worker's reports to the main process


class MessageType(enum.IntEnum):
    """Message types. Both ends run the same version, so the numbers may change."""

    # sent by workers
    LOCK = 1  # a request or one-way message for the node's lock server
    RELAY = 2  # RelayedRequest; the response is a RelayedResponse
    RELAY_READ = 12  # the id of a streamed response; the response is its next RelayedResponse
    RELAY_CLOSE = 13  # the id of a streamed response whose client has disconnected
    REPORT = 3
    DRIVE_LOAD = 4  # a DriveLoad, or None when the delays have ended
    DRIVE_FAILED = 14  # the id of a drive that the main process should check
    WAKE = 15  # the worker is active, so the main process must not be idle
    AUDIT = 10  # a line of the audit log
    EVENT = 20  # a LiveEvent for the node's event feed
    EVENT_FEED = 21  # a listener's call to that feed
    # sent by both
    BUCKET = 5  # invalidates a cached bucket
    # sent by the main process
    STATE = 6
    PEERS = 30  # a PeerTable
    FORMAT = 7
    IDENTITY = 8  # announces a new version of the identities
    STOP = 9
    EVENT_FILTERS = 22  # the events that the cluster's listeners want
    RANGE = 11  # a RangeCall of a background job


class WorkerStartMessage(msgspec.Struct, array_like=True, frozen=True):
    """The start parameters of a worker. `number` identifies its process in this node; `index` is its slot, from 1."""

    node: str  # the id, which the node may have learned after the fork server started
    number: int
    index: int
    incarnation: int
    arena_bytes: int
    listen_early: bool  # the node is still waiting for its cluster


class NodeStateUpdate(msgspec.Struct, array_like=True, frozen=True):
    """The node's state, which the main process sends to each worker ten times a second."""

    as_of: float  # the changes that the node had received by then precede this update
    heartbeats: tuple[tuple[str, bytes, float], ...]  # (peer if a response, else "", data, rtt_s)
    identity: int  # version of the node's identities
    drive_load: DriveLoad | None
    audit_full: bool
    jobs: SchedulerState | None
    trace_details_until: float = 0.0  # on the monotonic clock, which the processes share
    heartbeat_values: dict[str, int] = {}  # those of capacity and of the event queues
    addresses: AddressTable = {}  # those that changed; a new worker gets all, in case DNS is down
    online_drives: int = 0  # a bit mask
    wants_workers: bool = True  # otherwise they retire
    trusted_clock: ClockSetting | None = None


class ClusterFormatUpdate(msgspec.Struct, array_like=True, frozen=True):
    """Tells a worker the cluster's format.json, and which local drives do not belong to the cluster."""

    format: bytes
    left_out: tuple[int, ...]
    keks: tuple[bytes, ...]  # the identities' key encryption keys, which are slow to derive
    bindings: tuple[DriveBinding, ...] = ()  # under a stored layout, instead of `left_out`
    is_copy: bool = False  # of another store, whose remote data it must not change


class WorkerReport(msgspec.Struct, array_like=True, frozen=True):
    """A worker's activity since its last report, and the topology revisions that it uses."""

    pid: int
    serving: bool  # it takes new work
    data_port: int  # 0 unless it serves peers
    traffic_at: dict[str, float]  # when peers last sent it something
    utilization: float
    connected_drives: int  # a bit mask
    counts: RequestCounts
    revision: int  # of the cluster's format
    view: int
    placement: int  # the oldest that one of its requests still uses
    share: MetricsReport
    lines: tuple[bytes, ...]
    requests: tuple[TracedRequest, ...]
    dropped_requests: int = 0  # finished since the last report, but beyond the worker's share
    addresses: AddressTable = {}  # those that changed since the last report
    loop_cpu_s: float = 0.0
    connections: int = 0  # and the peers' transfers; counted only by a worker on demand
    is_retired: bool = False  # its exit is expected
    failing_jobs: dict[str, str] = {}  # with their errors


class RelayedRequest(msgspec.Struct, array_like=True, frozen=True):
    """An HTTP request that a worker forwards. `ending` is the ASGI message type that truncated the body."""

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
    """The main process's HTTP response to a `RelayedRequest`. If `stream` is set, more of the body follows."""

    status: int
    headers: tuple[tuple[bytes, bytes], ...]
    body: bytes
    stream: bytes = b""


encode = msgspec.msgpack.Encoder().encode
decode_start = msgspec.msgpack.Decoder(WorkerStartMessage).decode
decode_state_update = msgspec.msgpack.Decoder(NodeStateUpdate).decode
decode_format_update = msgspec.msgpack.Decoder(ClusterFormatUpdate).decode
decode_peers = msgspec.msgpack.Decoder(PeerTable).decode
decode_report = msgspec.msgpack.Decoder(WorkerReport).decode
decode_relayed = msgspec.msgpack.Decoder(RelayedRequest).decode
decode_response = msgspec.msgpack.Decoder(RelayedResponse).decode
decode_drive_load: Callable[[bytes], DriveLoad | None] = msgspec.msgpack.Decoder(
    DriveLoad | None
).decode
