"""Publishes events to a NATS subject.

With JetStream, the stream acknowledges each message. Otherwise a PING follows it: the server handles a connection's
commands in order, so its PONG comes after any refusal.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import itertools
import logging
import random
import re
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import nkeys
from nats import errors
from nats.aio.client import Client
from nats.aio.msg import Msg

from node.base.config.brokers import BrokerConfig
from node.base.model.notifications import NotificationEvent
from node.runtime.brokers.connection import CONNECT_S, PUBLISH_S, BrokerError, EventRejected
from node.runtime.brokers.sockets import reset

logging.getLogger("nats").setLevel(logging.CRITICAL + 1)

# Shorter than the caller's timeouts, which cannot name the likely cause.
GREETING_S, STREAM_ACK_S = 0.9 * CONNECT_S, 0.9 * PUBLISH_S
PING_EVERY_S = 30
_HEADER_BYTES = len("NATS/1.0\r\nNats-Msg-Id: \r\n\r\n") + 64  # they count towards max_payload
_TOO_LARGE_FOR_STREAM = 10054
_NO_STREAM = "create a JetStream stream for the subject, or set jetstream=off"
_CREDENTIALS = re.compile(
    rb"BEGIN NATS USER JWT-+\s+([\w.=-]+)\s.*BEGIN USER NKEY SEED-+\s+(SU[A-Z2-7]{56})\s", re.DOTALL
)


class _Client(Client):
    """Corrects the library where it would confirm a message too early, or wait for a hung server."""

    def __init__(self, on_close: Callable[[Exception], None]) -> None:
        super().__init__()
        self._on_close = on_close

    @property
    def ssl_context(self) -> ssl.SSLContext:
        """The library would switch to TLS with a context of its own."""
        if "tls" not in self.options:
            raise BrokerError("requires TLS: use the scheme nats+tls")
        return super().ssl_context

    async def _send_ping(self, future: asyncio.Future[Any] | None = None) -> None:
        """The library's PING overtakes the messages in its buffer."""
        self._pongs.append(future or asyncio.Future())
        await self._send_command(b"PING\r\n")
        await self._flush_pending()

    async def _close(self, status: int, do_cbs: bool = True) -> None:
        """The library would send its buffer first."""
        self._on_close(self.last_error or errors.ConnectionClosedError())
        self._pending, self._pending_data_size = [], 0
        if writer := getattr(self._transport, "_bare_io_writer", None):
            reset(writer.transport)
        await super()._close(status, do_cbs)


class NatsConnection:
    def __init__(self, config: BrokerConfig, tls: ssl.SSLContext | None) -> None:
        self._config, self._tls = config, tls
        self._client: _Client | None = None
        self._failure: Exception | None = None
        self._inbox = ""
        self._numbers = itertools.count()
        # By reply subject. The result is the stream's reply, True for a PONG, or None after a failure.
        self._waiting: dict[str, asyncio.Future[Any]] = {}

    async def open(self) -> None:
        login = await self._read_login()
        # In random order, so that the nodes do not all wait for the same hung server.
        *others, last = random.sample(self._config.servers, len(self._config.servers))
        for server in others:
            try:
                await self._connect(*server, login)
                return
            except OSError, BrokerError:
                await self.close()
        await self._connect(*last, login)

    async def publish(self, event: NotificationEvent) -> None:
        assert self._client
        body, uses_stream = event.body, self._config.is_on("jetstream")
        if len(body) + uses_stream * _HEADER_BYTES > self._client.max_payload:
            raise EventRejected(
                f"takes at most {self._client.max_payload} bytes in a message: raise max_payload"
            )
        if not uses_stream:
            await self._call(body)
            return
        digest = hashlib.sha256(f"{event.target}\n{event.record}".encode()).hexdigest()
        try:
            async with asyncio.timeout(STREAM_ACK_S):
                reply = await self._call(body, {"Nats-Msg-Id": digest})
        except TimeoutError:
            # The server reports a missing stream only if the subject has no subscribers either.
            raise BrokerError(f"sent no acknowledgement; if it is running, {_NO_STREAM}") from None
        _check_stream_reply(reply)

    async def close(self) -> None:
        if self._client:
            await self._client.close()

    async def _read_login(self) -> dict[str, Any]:
        user, secret = self._config.user, self._config.secret.value
        login: dict[str, Any] = {"token": secret or None}
        if user:
            login = {"user": user, "password": secret}
        if path := self._config.options["credentials_file"]:
            # The library would read the file in the event loop, and never return from a malformed one.
            try:
                found = _CREDENTIALS.search(await asyncio.to_thread(Path(path).read_bytes))
            except OSError as error:
                raise BrokerError(f"has an unreadable credentials_file: {error.strerror}") from None
            if not found:
                raise BrokerError("has a credentials_file without a user's JWT and seed")
            jwt, key = found[1], nkeys.from_seed(found[2])  # type: ignore[no-untyped-call]
            login["user_jwt_cb"] = lambda: jwt
            login["signature_cb"] = lambda nonce: base64.b64encode(key.sign(nonce.encode()))
        return login

    async def _connect(self, host: str, port: int, login: dict[str, Any]) -> None:
        async def on_error(error: Exception) -> None:
            if not is_connected and not client.is_closed:
                raise error  # ends the library's attempts
            self._fail(error)

        is_connected, self._failure = False, None
        self._client = client = _Client(self._fail)
        try:
            async with asyncio.timeout(GREETING_S / len(self._config.servers)):
                await client.connect(
                    f"nats://[{host}]:{port}" if ":" in host else f"nats://{host}:{port}",
                    name="holdfast",
                    error_cb=on_error,
                    allow_reconnect=False,
                    # The timeout above covers the whole greeting.
                    connect_timeout=None,  # type: ignore[arg-type]
                    ping_interval=PING_EVERY_S,
                    # Without these limits, sending never waits. The library ignores a cancellation while it does.
                    pending_size=0,
                    flusher_queue_size=0,
                    tls=self._tls,
                    tls_handshake_first=self._config.is_on("tls_first"),
                    **login,
                )
        except TimeoutError:
            raise BrokerError(
                "does not respond; if it is running, check the port, and whether it needs tls_first=on"
            ) from None
        except errors.Error as error:
            raise _explain(error) from None
        is_connected, self._inbox = True, client.new_inbox()
        if self._config.is_on("jetstream"):
            await client.subscribe(f"{self._inbox}.*", cb=self._on_reply)
        await self._call()

    async def _call(self, body: bytes = b"", headers: dict[str, str] | None = None) -> Any:
        """Publishes the body, if any. Returns the reply to a message with headers, and otherwise waits for a PONG."""
        assert self._client
        if not self._failure:
            subject, inbox = self._config.options["subject"], f"{self._inbox}.{next(self._numbers)}"
            self._waiting[inbox] = reply = asyncio.get_running_loop().create_future()
            try:
                if body:
                    await self._client.publish(subject, body, inbox if headers else "", headers)
                if not headers:
                    await self._client._send_ping(reply)
                if result := await reply:
                    return result
            finally:
                del self._waiting[inbox]
        assert self._failure
        cause = self._failure if isinstance(self._failure, OSError) else None
        raise _explain(self._failure) from cause

    async def _on_reply(self, message: Msg) -> None:
        if (reply := self._waiting.get(message.subject)) and not reply.done():
            reply.set_result(message)

    def _fail(self, error: Exception) -> None:
        """Fails every waiting call, because the server's errors do not name a message."""
        self._failure = self._failure or error
        for reply in self._waiting.values():
            if not reply.done():
                reply.set_result(None)


class _StreamError(msgspec.Struct):
    err_code: int = 0
    description: str = ""


class _StreamReply(msgspec.Struct):
    stream: str = ""
    seq: int = 0
    error: _StreamError | None = None


def _check_stream_reply(message: Msg) -> None:
    try:
        reply = msgspec.json.decode(message.data, type=_StreamReply)
    except msgspec.DecodeError:  # "no responders", or a reply from an ordinary subscriber
        reply = _StreamReply()
    if reply.error:
        kind = EventRejected if reply.error.err_code == _TOO_LARGE_FOR_STREAM else BrokerError
        raise kind(f"has a stream that refuses the event: {reply.error.description[:200]}")
    if not (reply.stream and reply.seq):
        raise BrokerError(f"has no stream that takes the event: {_NO_STREAM}")


def _explain(error: Exception) -> BrokerError:
    text = str(error).lower().removeprefix("nats: ")
    if isinstance(error, errors.SecureConnWantedError):
        return BrokerError("does not offer TLS: enable it there, or use the scheme nats")
    if isinstance(error, OSError | errors.StaleConnectionError | errors.ConnectionClosedError):
        return BrokerError("closed the connection")
    if "authorization" in text or "authentication" in text:
        return BrokerError("refuses the login: check the password, token or credentials_file")
    if "violation for publish" in text:
        return BrokerError("denies publishing to the subject: check the user's permissions")
    if "violation for subscription" in text:
        return BrokerError(
            "denies subscribing to _INBOX.>, where JetStream's acknowledgements arrive"
        )
    return BrokerError(f"reports an error: {text[:200]}")
