"""Buffers server access log lines on each node and delivers them as objects to the target bucket.

A target's lines are written as one object when they are ACCESS_LOG_AGE_S old or reach ACCESS_LOG_OBJECT_BYTES.
Delivery is best effort, as in AWS: a power failure loses the buffer, and while the target is unavailable, lines
beyond the account's share of ACCESS_LOG_WAITING_BYTES are dropped and counted. No request waits for its line.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from enum import StrEnum

import msgspec

from node.base.errors import HoldfastError, NoSuchBucket, Unavailable
from node.base.limits import ACCESS_LOG_AGE_S, ACCESS_LOG_OBJECT_BYTES, ACCESS_LOG_WAITING_BYTES
from node.base.model.buckets import BucketInfo
from node.runtime.guard.shares import Share, SharedLimit
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.buckets import BucketMetrics

ACCESS_LOG_WRITE_S = 10.0
ACCESS_LOG_CONCURRENCY = 8  # thousands of buckets may each have their own destination
TARGET = "logging-target"  # bucket setting: a LogDestination, or "" if logging is off


class PartitionDateSource(StrEnum):
    """Selects whether partitioned log names use the date of the requests or that of the delivery."""

    EVENT = "EventTime"
    DELIVERY = "DeliveryTime"


class LogDestination(msgspec.Struct, frozen=True, omit_defaults=True):
    """The destination of a bucket's access log. `dates` is None if names are not partitioned.

    `bucket_id` is the destination's `incarnation` if it was chosen in the console. Otherwise its name decides.
    """

    bucket: str
    prefix: str
    dates: PartitionDateSource | None = None
    bucket_id: str = ""


_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(LogDestination)


def encode_log_destination(target: LogDestination | None) -> str:
    return "" if target is None else _encoder.encode(target).decode()


# Takes the owner, destination, key, data and deadline.
Put = Callable[[str, LogDestination, str, bytes, float], Awaitable[object]]
# The owner (a bucket's may change), the target, and the day of the requests if names include it.
_Destination = tuple[str, LogDestination, str]


@dataclass(slots=True)
class _LineBuffer:
    since: float
    share: Share | None
    lines: list[bytes] = field(default_factory=list)
    size_bytes: int = 0


class AccessLog:
    """Buffers and delivers the access log lines of one node."""

    def __init__(
        self,
        put: Put,
        clock: Clock,
        rng: Rng,
        observer: BucketMetrics,
        log: Log,
        get_share: Callable[[str], Share | None] = lambda owner: None,
    ) -> None:
        self._get_share = get_share
        self._put = put
        self._clock = clock
        self._rng = rng
        self._observer = observer
        self._log = log
        self._buffers: dict[_Destination, _LineBuffer] = {}
        self._failure = ""  # of the last flush
        self._missing_bucket, self._dropped_at = "", 0.0
        self._memory = SharedLimit("access log buffers", ACCESS_LOG_WAITING_BYTES)
        # A standby logs nothing, because the target bucket is a copy of the primary's. Earlier lines wait.
        self.is_standby: Callable[[], bool] = lambda: False

    def record_request(self, info: BucketInfo, format_line: Callable[[BucketInfo], str]) -> None:
        """Buffers a line. `format_line` is called only if the bucket has logging enabled."""
        setting = info.settings.get(TARGET)
        if not setting or self.is_standby():
            return
        data = format_line(info).encode() + b"\n"
        target = _decoder.decode(setting)
        day = ""
        if target.dates is PartitionDateSource.EVENT:
            day = self._format_current_time("%Y/%m/%d")
        destination = info.owner, target, day
        buffer = self._buffers.get(destination)
        if buffer is None:
            buffer = _LineBuffer(self._clock.monotonic(), self._get_share(info.owner))
        if not self._memory.try_acquire(buffer.share, len(data)):
            self._observer.count_dropped_log_lines(1)
            return
        self._buffers[destination] = buffer
        buffer.lines.append(data)
        buffer.size_bytes += len(data)

    async def run_once(self) -> None:
        """Flushes as a job, which fails while a buffer cannot be written."""
        await self.flush()
        if self._failure:
            raise Unavailable(self._failure)
        # Nothing is retried for a missing bucket, so its failure lasts until the next write is overdue.
        if (
            self._missing_bucket
            and self._clock.monotonic() - self._dropped_at < 2 * ACCESS_LOG_AGE_S
        ):
            raise Unavailable(
                f"lines are dropped, because the bucket {self._missing_bucket} does not exist or was replaced. "
                "In the buckets that log to it, turn access logs off, and then on again with an existing destination"
            )

    async def flush(self, *, everything: bool = False) -> None:
        """Writes the buffers that are due. Those that cannot be written are kept."""
        self._failure = ""
        if self.is_standby():
            return
        now = self._clock.monotonic()
        due = [
            (destination, buffer)
            for destination, buffer in self._buffers.items()
            if everything
            or now - buffer.since >= ACCESS_LOG_AGE_S
            or buffer.size_bytes >= ACCESS_LOG_OBJECT_BYTES
        ]
        for begin in range(0, len(due), ACCESS_LOG_CONCURRENCY):
            batch = due[begin : begin + ACCESS_LOG_CONCURRENCY]
            await asyncio.gather(*(self._write_buffer(*each) for each in batch))

    async def _write_buffer(self, destination: _Destination, buffer: _LineBuffer) -> None:
        owner, target, day = destination
        lines = tuple(buffer.lines)  # more may arrive during the write
        key = target.prefix + self._new_object_name(target, day)
        deadline = self._clock.monotonic() + ACCESS_LOG_WRITE_S
        try:
            await self._put(owner, target, key, b"".join(lines), deadline)
        except NoSuchBucket:
            self._observer.count_dropped_log_lines(len(lines))
            self._missing_bucket, self._dropped_at = target.bucket, self._clock.monotonic()
        except HoldfastError as error:
            self._log.warning("access log delivery failed", bucket=target.bucket, error=str(error))
            self._failure = f"cannot write to the bucket {target.bucket}: {error}"
            return
        del buffer.lines[: len(lines)]
        size_bytes = sum(map(len, lines))
        buffer.size_bytes -= size_bytes
        self._memory.release(buffer.share, size_bytes)
        buffer.since = self._clock.monotonic()
        if not buffer.lines:
            del self._buffers[destination]

    def _new_object_name(self, target: LogDestination, day: str) -> str:
        """Returns an object name in the AWS format: a timestamp and a unique suffix."""
        moment = self._format_current_time("%Y-%m-%d-%H-%M-%S")
        if target.dates is PartitionDateSource.EVENT:
            moment = f"{day}/{day.replace('/', '-')}-00-00-00"
        elif target.dates is PartitionDateSource.DELIVERY:
            moment = self._format_current_time("%Y/%m/%d/") + moment
        return f"{moment}-{self._rng.bytes(8).hex().upper()}"

    def _format_current_time(self, time_format: str) -> str:
        return time.strftime(time_format, time.gmtime(self._clock.now()))
