"""Publishes events to a Kafka topic, and waits for all in-sync replicas.

It uses aiokafka's connections and codecs without its producer, which retries on its own, flushes when it stops, hides
why a connection failed, and refuses a whole batch because of one large record.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import ssl
from collections import defaultdict
from typing import Any, NamedTuple

from aiokafka import errors
from aiokafka.conn import AIOKafkaConnection
from aiokafka.protocol.metadata import MetadataRequest
from aiokafka.protocol.produce import ProduceRequest
from aiokafka.record.default_records import DefaultRecordBatchBuilder

from node.base.config.brokers import BrokerConfig
from node.base.model.notifications import NotificationEvent
from node.runtime.brokers.connection import CONNECT_S, PUBLISH_S, BrokerError, EventRejected
from node.runtime.brokers.sockets import reset

logging.getLogger("aiokafka").setLevel(logging.CRITICAL + 1)  # the caller reports each failure

# Reconnecting finds added partitions, and comes before load balancers drop an idle connection.
_REFRESH_S = 180.0
_TOPIC_DELAYS_S = (0.0, 0.1, 0.3, 0.6)  # a broker that creates topics on demand needs a moment
_ALL_REPLICAS = -1
_TOO_LARGE = (errors.MessageSizeTooLargeError.errno, errors.RecordListTooLargeError.errno)
_NO_TOPIC = (errors.UnknownTopicOrPartitionError.errno, errors.LeaderNotAvailableError.errno)
_TOO_FEW_REPLICAS = "has fewer in-sync replicas of the topic {} than min.insync.replicas"
_REFUSALS = {
    errors.UnknownTopicOrPartitionError.errno: "has no topic {}; create it",
    errors.TopicAuthorizationFailedError.errno: "denies access to the topic {}; allow this user to write to it",
    errors.NotEnoughReplicasError.errno: _TOO_FEW_REPLICAS,
    errors.NotEnoughReplicasAfterAppendError.errno: _TOO_FEW_REPLICAS,
}

_Address = tuple[str, int]


class _Record(NamedTuple):
    key: bytes
    body: bytes
    outcome: asyncio.Future[Exception | None]

    def finish(self, error: Exception | None) -> None:
        if not self.outcome.done():
            self.outcome.set_result(error)


class _Socket(AIOKafkaConnection):
    def close(self, reason: Any = None, exc: Any = None) -> Any:
        """Discards unsent data, also in the kernel. The library would wait until the broker has taken it."""
        if self._writer is not None:
            reset(self._writer.transport)
        return super().close(reason, exc)  # type: ignore[no-untyped-call]


class KafkaConnection:
    """Sends in rounds: the events that arrive during one round form the batches of the next."""

    def __init__(self, config: BrokerConfig, tls: ssl.SSLContext | None) -> None:
        self._config, self._tls, self._topic = config, tls, config.options["topic"]
        self._sockets: dict[_Address, _Socket] = {}
        self._leaders: list[_Address | None] = []  # by partition
        self._refresh_at = 0.0
        self._waiting: list[_Record] = []
        self._sender: asyncio.Task[None] | None = None
        self._failure: Exception | None = None

    async def open(self) -> None:
        await self._find_leaders()

    async def publish(self, event: NotificationEvent) -> None:
        if self._failure is not None:
            raise self._failure
        outcome = asyncio.get_running_loop().create_future()
        self._waiting.append(_Record(event.path.encode(), event.body, outcome))
        if self._sender is None or self._sender.done():
            self._sender = asyncio.create_task(self._send_waiting())
        if (error := await outcome) is not None:
            raise error

    async def close(self) -> None:
        self._fail(BrokerError("did not acknowledge the event before the connection was closed"))
        self._disconnect()
        if self._sender is not None:
            self._sender.cancel()
            await asyncio.wait([self._sender])

    def _fail(self, error: Exception) -> None:
        self._failure = self._failure or error
        for record in self._waiting:
            record.finish(self._failure)
        self._waiting.clear()

    def _disconnect(self) -> None:
        while self._sockets:
            self._sockets.popitem()[1].close()

    async def _connect(self, address: _Address) -> _Socket:
        """Replaces a socket that the broker closed between two requests, which loses nothing."""
        if self._failure is not None:
            raise self._failure
        if (known := self._sockets.get(address)) is not None:
            if known.connected():  # type: ignore[no-untyped-call]
                return known
            known.close()
        config = self._config
        protocol = "SSL" if self._tls else "PLAINTEXT"
        self._sockets[address] = opened = _Socket(  # type: ignore[no-untyped-call]
            *address,
            client_id="holdfast",
            ssl_context=self._tls,
            security_protocol=f"SASL_{protocol}" if config.user else protocol,
            sasl_mechanism=config.options["sasl"].upper(),
            sasl_plain_username=config.user,
            sasl_plain_password=config.secret.value,
        )
        try:
            await opened.connect()  # type: ignore[no-untyped-call]
        except errors.SaslAuthenticationFailed:
            raise BrokerError(
                "refused the login; check the user, the password and ?sasl="
            ) from None
        except errors.UnsupportedSaslMechanismError:
            raise BrokerError("does not offer this SASL mechanism; set ?sasl=") from None
        except errors.IllegalSaslStateError:
            raise BrokerError("has no SASL on this port; remove the user from the URL") from None
        except (errors.KafkaConnectionError, ConnectionResetError) as error:
            needs = "has TLS, or needs a client certificate" if self._tls else "needs kafka+tls://"
            raise BrokerError(f"closed the connection; check whether its port {needs}") from error
        return opened

    async def _find_leaders(self) -> None:
        self._disconnect()
        *others, last = random.sample(self._config.servers, len(self._config.servers))
        for address in others:
            with contextlib.suppress(OSError, BrokerError, errors.KafkaError):
                async with asyncio.timeout(CONNECT_S / 3):
                    return await self._read_metadata(address)
        return await self._read_metadata(last)

    async def _read_metadata(self, address: _Address) -> None:
        server = await self._connect(address)
        for delay_s in _TOPIC_DELAYS_S:
            await asyncio.sleep(delay_s)
            hint = "" if self._config.user else "; check whether it needs a user and a password"
            metadata = await _request(server, MetadataRequest([self._topic]), hint)
            code, *_, partitions = metadata.topics[0]
            if code not in _NO_TOPIC:
                break
        if code:
            raise self._refusal(code)
        brokers = {node: (host, port) for node, host, port, *_ in metadata.brokers}
        leaders = {number: brokers.get(leader) for _, number, leader, *_ in partitions}
        self._leaders = [leaders[number] for number in range(len(leaders))]
        self._refresh_at = asyncio.get_running_loop().time() + _REFRESH_S

    async def _send_waiting(self) -> None:
        try:
            while self._waiting:
                if asyncio.get_running_loop().time() > self._refresh_at:
                    await self._find_leaders()
                records = list(self._waiting)
                await self._send_round(records)
                del self._waiting[: len(records)]
        except Exception as error:
            self._fail(error)

    async def _send_round(self, records: list[_Record]) -> None:
        batches: dict[_Address, dict[int, list[_Record]]] = defaultdict(lambda: defaultdict(list))
        for record in records:
            number = _choose_partition(record.key, len(self._leaders))
            if (leader := self._leaders[number]) is None:
                record.finish(BrokerError(f"has no leader for a partition of {self._topic}"))
            elif not record.outcome.cancelled():
                batches[leader][number].append(record)
        try:
            async with asyncio.TaskGroup() as group:
                for leader, partitions in batches.items():
                    group.create_task(self._produce(leader, partitions))
        except ExceptionGroup as failed:
            self._fail(failed.exceptions[0])

    async def _produce(self, leader: _Address, batches: dict[int, list[_Record]]) -> None:
        try:
            server = await self._connect(leader)
        except OSError as error:
            if leader in self._config.servers:
                raise
            raise BrokerError(
                f"advertises the address {leader[0]}:{leader[1]}, to which a connection failed; "
                "check that server and its advertised.listeners"
            ) from error
        encoded = [(number, _encode(records)) for number, records in batches.items()]
        request = ProduceRequest(
            None, _ALL_REPLICAS, int(PUBLISH_S * 1000), [(self._topic, encoded)]
        )
        response = await _request(server, request)
        codes = {number: code for number, code, *_ in response.topics[0][1]}
        for number, records in batches.items():
            code = codes[number]
            if code in _TOO_LARGE and len(records) > 1:
                # The limit applies to a batch, and the broker has stored none of this one.
                await self._produce(leader, {number: records[: len(records) // 2]})
                await self._produce(leader, {number: records[len(records) // 2 :]})
            else:
                for record in records:
                    record.finish(self._refusal(code) if code else None)

    def _refusal(self, code: int) -> BrokerError:
        if code in _TOO_LARGE:
            return EventRejected(
                f"refused an event as too large; raise max.message.bytes of the topic {self._topic}"
            )
        name = getattr(errors.for_code(code), "message", code)
        text = _REFUSALS.get(code, f"returned the error {name} for the topic {{}}")
        return BrokerError(text.format(self._topic))


async def _request(server: _Socket, request: object, hint: str = "") -> Any:
    try:
        return await server.send(request)  # type: ignore[no-untyped-call]
    except errors.KafkaConnectionError as error:
        raise BrokerError(f"closed the connection{hint}") from error


def _choose_partition(key: bytes, count: int) -> int:
    """Uses the signed FNV-1a hash, with which a key stays in the partition that MinIO chose."""
    value = 0x811C9DC5
    for byte in key:
        value = (value ^ byte) * 0x01000193 & 0xFFFFFFFF
    return min(value, 2**32 - value) % count


def _encode(records: list[_Record]) -> bytes:
    builder = DefaultRecordBatchBuilder(
        magic=2,
        compression_type=0,
        is_transactional=0,
        producer_id=-1,
        producer_epoch=-1,
        base_sequence=-1,
        batch_size=2**31 - 1,  # the builder would omit the records beyond it
    )
    for offset, record in enumerate(records):
        builder.append(offset, None, record.key, record.body, [])
    return bytes(builder.build())
