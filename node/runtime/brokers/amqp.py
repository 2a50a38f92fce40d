"""Publishes persistent messages to an AMQP 0-9-1 broker, and waits for its confirmations.

It uses aiormq, the layer below aio-pika, which lets it own the socket and has no reconnection.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Iterator
from typing import Any, cast
from urllib.parse import quote

import aiormq
import msgspec
from aiormq import exceptions

from node.base.config.brokers import BrokerConfig
from node.base.model.notifications import NotificationEvent
from node.runtime.brokers.connection import PUBLISH_S, BrokerError
from node.runtime.brokers.sockets import reset

logging.getLogger("aiormq").setLevel(logging.CRITICAL + 1)  # the caller reports each failure

_CONFIRM_S = 0.9 * PUBLISH_S  # before the caller's timeout, so that the error can name an alarm
_PERSISTENT = 2
_CLOSED = "closed the connection"


class _Transport(aiormq.TransportFactory):
    """Keeps the socket, because the library closes it only after an exchange with the broker."""

    def __init__(self, config: BrokerConfig, tls: ssl.SSLContext | None) -> None:
        self._server, self._tls = config.servers[0], tls
        self._writer: asyncio.StreamWriter | None = None

    async def connect(self) -> None:
        self._reader, self._writer = await asyncio.open_connection(*self._server, ssl=self._tls)

    async def create(
        self, url: object, **kwargs: Any
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        assert self._writer is not None
        return self._reader, self._writer

    def abort(self) -> None:
        """Discards unsent data, also in the kernel."""
        if self._writer is not None:
            reset(self._writer.transport)


class AmqpConnection:
    _channel: aiormq.Channel

    def __init__(self, config: BrokerConfig, tls: ssl.SSLContext | None) -> None:
        self._config = config
        self._transport = _Transport(config, tls)
        self._connection: aiormq.Connection | None = None
        self._opening: asyncio.Task[None] | None = None

    async def open(self) -> None:
        try:
            await self._transport.connect()
        except (ConnectionResetError, ssl.SSLError) as error:
            if isinstance(error, ssl.SSLError) and error.reason != "WRONG_VERSION_NUMBER":
                raise
            raise BrokerError(f"{_CLOSED}; check whether its port has TLS") from error
        # A cancelled library would wait for the broker, so `close` ends this task by aborting the socket.
        self._opening = asyncio.create_task(self._open_channel())
        await asyncio.wait([self._opening])
        self._opening.result()

    async def _open_channel(self) -> None:
        config = self._config
        await self._log_in()
        assert self._connection is not None
        with self._explain_errors():
            channel = await self._connection.channel(on_return_raises=True)
            self._channel = cast(aiormq.Channel, channel)
            if config.options["exchange"] and config.options["exchange_type"]:
                await self._channel.exchange_declare(
                    config.options["exchange"],
                    exchange_type=config.options["exchange_type"],
                    durable=config.is_on("durable"),
                    auto_delete=config.is_on("auto_delete"),
                )

    async def _log_in(self) -> None:
        config = self._config
        login = f"{quote(config.user, safe='')}:{quote(config.secret.value, safe='')}"
        method = "external" if config.options["cert_file"] and not config.user else "plain"
        self._connection = connection = aiormq.Connection(
            f"amqp://{login}@unused/?auth={method}&name=holdfast", transport_factory=self._transport
        )
        connection.vhost = config.path or "/"
        try:
            await connection.connect()
        except exceptions.ProbableAuthenticationError:
            raise BrokerError("refused the login; check the user and the password") from None
        except exceptions.AuthenticationError:
            raise BrokerError(
                f"does not offer the login mechanism {method.upper()}; check the user in the URL"
            ) from None
        except (exceptions.AMQPError, OSError) as error:
            if "Connection.OpenOk" in str(error):  # the library drops the broker's reason
                raise BrokerError(
                    f"refused the virtual host {connection.vhost}; "
                    "check that it exists and that this user has permissions in it"
                ) from None
            needs = "needs a client certificate" if config.uses_tls else "needs amqps://"
            raise BrokerError(f"{_CLOSED}; check whether its port {needs}") from error

    async def publish(self, event: NotificationEvent) -> None:
        config, name = self._config, msgspec.json.decode(event.record).get("eventName", "")
        # The library adds a random message id, by which it matches a returned message.
        properties = aiormq.spec.Basic.Properties(
            content_type="application/json",
            delivery_mode=_PERSISTENT,
            headers={"minio-bucket": event.bucket, "minio-event": f"s3:{name.removeprefix('s3:')}"},
        )
        try:
            with self._explain_errors():
                await self._channel.basic_publish(
                    event.body,
                    exchange=config.options["exchange"],
                    routing_key=config.options["routing_key"],
                    properties=properties,
                    mandatory=config.is_on("mandatory"),
                    timeout=_CONFIRM_S,
                    wait=False,
                )
        except TimeoutError:
            if await self._is_blocked():
                raise BrokerError("blocks publishers; clear its memory or disk alarm") from None
            raise

    async def _is_blocked(self) -> bool:
        assert self._connection is not None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0):
                await self._connection.ready()
                return False
        return True

    @contextlib.contextmanager
    def _explain_errors(self) -> Iterator[None]:
        try:
            yield
        except exceptions.PublishError:
            raise BrokerError(
                "has no queue for this exchange and routing key; create and bind one"
            ) from None
        except exceptions.DeliveryError:
            raise BrokerError("refused an event; check whether a queue is full") from None
        except (exceptions.ChannelClosed, exceptions.ConnectionClosed) as error:
            raise BrokerError(f"reported: {error.args[-1]}") from None
        except (exceptions.AMQPError, exceptions.ChannelInvalidStateError) as error:
            raise BrokerError(_CLOSED) from error
        except asyncio.CancelledError:
            # This is also how the library ends the calls on a connection that it has given up.
            if (task := asyncio.current_task()) is not None and task.cancelling():
                raise
            raise BrokerError(_CLOSED) from None

    async def close(self) -> None:
        self._transport.abort()
        if self._opening is not None:
            await asyncio.gather(self._opening, return_exceptions=True)
        if self._connection is not None:
            await self._connection.close(exceptions.AMQPConnectionError())
