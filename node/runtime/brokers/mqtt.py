"""Publishes events to an MQTT topic, with version 5 if the broker has it, because 3.1.1 cannot report a refusal.

The event loop drives paho-mqtt directly. Its wrapper aiomqtt ignores the reason code of an acknowledgement, and
connects in a thread that nothing can interrupt. paho's TLS and WebSocket handshakes still need a thread, but on a
socket that `close` can shut down.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import socket
import ssl
import threading
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode, MQTTProtocolVersion
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode

from node.base.config.brokers import BrokerConfig
from node.base.model.notifications import NotificationEvent
from node.runtime.brokers.connection import CONNECT_S, BrokerError, EventRejected
from node.runtime.brokers.sockets import discard_unsent_on_close
from node.runtime.system.shielding import shield

KEEPALIVE_S = 60
_TICK_S = 1.0
_IN_FLIGHT = {paho.MQTTv5: 65_535, paho.MQTTv311: 20}  # unless the broker states its limit
# Reason codes. Lower ones than _REFUSED mean success, such as "no matching subscribers".
_REFUSED, _WRONG_VERSION, _WRONG_LOGIN, _NOT_AUTHORIZED = 0x80, 0x84, 0x86, 0x87
_TOO_LARGE, _OVER_QUOTA = 0x95, 0x97


class _Client(paho.Client):
    """Uses a connected socket, and reports the refusals and socket errors that the library drops."""

    stream: socket.socket
    on_refusal: Callable[[int, int], None]
    error: OSError | None = None

    def _create_socket_connection(self) -> socket.socket:
        return self.stream

    def _ssl_wrap_socket(self, tcp_sock: socket.socket) -> ssl.SSLSocket:
        assert isinstance(tcp_sock, ssl.SSLSocket)
        tcp_sock.do_handshake()
        return tcp_sock

    def _sock_recv(self, bufsize: int) -> bytes:
        try:
            return super()._sock_recv(bufsize)
        except BlockingIOError:
            raise
        except OSError as error:
            self.error = error
            raise

    def _packet_handle(self) -> MQTTErrorCode:
        """The library would continue a refused QoS 2 exchange, and then report success."""
        kind, packet = self._in_packet["command"] & 0xF0, self._in_packet["packet"]
        if kind in (paho.PUBACK, paho.PUBREC) and len(packet) > 2 and packet[2] >= _REFUSED:
            number = int.from_bytes(packet[:2])
            self._out_messages.pop(number, None)
            self.on_refusal(number, packet[2])
            return paho.MQTT_ERR_SUCCESS
        return super()._packet_handle()


class MqttConnection:
    def __init__(self, config: BrokerConfig, tls: ssl.SSLContext | None) -> None:
        self._config, self._tls = config, tls
        self._session: _Session | None = None

    async def open(self) -> None:
        # Some old brokers refuse version 5 by closing the connection, as a proxy does while a new broker starts. So
        # version 5 gets another attempt once 3.1.1 has shown that the broker is running.
        for _ in range(2):
            if await self._connect(paho.MQTTv5):
                return
            if not await self._connect(paho.MQTTv311):
                assert self._session
                hint = "a client certificate" if self._tls else "TLS (mqtts://)"
                raise BrokerError(
                    f"closed the connection; it may require {hint}, or another protocol on this port"
                ) from self._session.client.error

    async def publish(self, event: NotificationEvent) -> None:
        assert self._session
        await self._session.publish(event.body)

    async def close(self) -> None:
        if self._session:
            await self._session.close()

    async def _connect(self, version: MQTTProtocolVersion) -> bool:
        await self.close()
        self._session = _Session(self._config, self._tls, version)
        return await self._session.open()


class _Session:
    """One socket, with one version of the protocol."""

    def __init__(
        self, config: BrokerConfig, tls: ssl.SSLContext | None, version: MQTTProtocolVersion
    ) -> None:
        self._config, self._tls = config, tls
        self._topic, self._qos = config.options["topic"], int(config.options["qos"])
        self._loop = asyncio.get_running_loop()
        self.client = _Client(
            CallbackAPIVersion.VERSION2,
            f"holdfast{secrets.token_hex(7)}",  # every broker must accept 23 letters and digits
            protocol=version,
            transport="websockets" if "+ws" in config.scheme else "tcp",
            reconnect_on_failure=False,
        )
        self.client.max_inflight_messages = 0  # so that the library queues nothing
        self.client.ws_set_options(quote(f"/{config.path}"))
        if tls:
            self.client.tls_set_context(tls)
        if config.user or config.secret.value:
            self.client.username_pw_set(config.user, config.secret.value or None)
        # The library gets a duplicate, so that this one remains valid for the event loop when it closes its own.
        self._socket: socket.socket | None = None
        self._handshake: asyncio.Future[Exception | None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._slots = asyncio.Semaphore(0)
        self._limits: Properties | None = None
        # The reason code for each packet number, or None after a failure. CONNECT has the number 0.
        self._replies: dict[int, asyncio.Future[int | None]] = {}
        self._failure = ""

    async def open(self) -> bool:
        """Returns False if the broker may lack this version."""
        host, port = self._config.servers[0]
        link, client = await self._connect_socket(host, port), self.client
        client.stream = link.dup()
        if self._tls:
            client.stream = self._tls.wrap_socket(
                client.stream, server_hostname=host, do_handshake_on_connect=False
            )
        client.stream.settimeout(CONNECT_S)
        self._handshake = self._loop.create_future()
        threading.Thread(target=self._shake_hands, name="mqtt-handshake", daemon=True).start()
        if error := await shield(self._handshake):
            if isinstance(error, paho.WebsocketConnectionError):
                raise BrokerError("refuses the WebSocket: check the scheme, port and path")
            if self._tls and isinstance(error, ConnectionError | ssl.SSLEOFError):
                raise BrokerError("closed the connection; check that this port uses TLS") from error
            raise error

        client.on_connect, client.on_disconnect = self._on_connect, self._on_disconnect
        client.on_publish = lambda _, __, number, reason, ___: self._on_reply(number, reason.value)
        client.on_refusal = self._on_reply
        self._replies[0] = reply = self._loop.create_future()
        self._loop.add_reader(link.fileno(), self._read)
        self._tick()
        code = await reply
        if code is None and isinstance(client.error, ssl.SSLError):
            raise client.error
        if code is None or code == _WRONG_VERSION:
            return False
        if code in (_WRONG_LOGIN, _NOT_AUTHORIZED):
            raise BrokerError("refuses the login: check the user and password in its URL")
        if code:
            reason = ReasonCode(paho.CONNACK >> 4, identifier=code)
            raise BrokerError(f"refuses the connection: {reason}")
        if (highest := getattr(self._limits, "MaximumQoS", 2)) < self._qos:
            raise BrokerError(f"allows at most QoS {highest}, but its URL needs qos={self._qos}")
        limit = getattr(self._limits, "ReceiveMaximum", _IN_FLIGHT[client.protocol])
        self._slots = asyncio.Semaphore(limit)
        return True

    async def publish(self, body: bytes) -> None:
        # The topic's length, the packet number and the empty properties take five bytes.
        length = len(self._topic.encode()) + 5 + len(body)
        size = 1 + (length.bit_length() + 6) // 7 + length
        if size > (limit := getattr(self._limits, "MaximumPacketSize", size)):
            raise EventRejected(f"takes at most {limit} bytes in a packet: raise that limit")
        await self._slots.acquire()  # until the broker replies, even if this call is cancelled
        code = None
        if self._failure:
            self._slots.release()  # wakes the next caller
        else:
            sent = self.client.publish(self._topic, body, self._qos)
            self._replies[sent.mid] = reply = self._loop.create_future()
            self._drive(lambda: sent.rc)
            code = await reply
        if code is None:
            raise BrokerError(self._failure) from self.client.error
        if code == _TOO_LARGE:
            raise EventRejected("refuses a message of this size: raise its limit")
        if code == _NOT_AUTHORIZED:
            raise BrokerError("denies publishing to the topic: check the user's ACL")
        if code == _OVER_QUOTA:
            raise BrokerError("refuses the event, because a quota is exceeded")
        if code >= _REFUSED:
            raise BrokerError(f"refuses the event with the reason code {code:#x}")

    async def close(self) -> None:
        self._fail("closed the connection")
        if self._handshake:
            await shield(self._handshake)
            self.client.stream.close()

    async def _connect_socket(self, host: str, port: int) -> socket.socket:
        addresses = await self._loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        while True:
            family, *_, address = addresses.pop(0)
            try:
                self._socket = link = socket.socket(family)
                link.setblocking(False)
                link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                discard_unsent_on_close(link)
                await self._loop.sock_connect(link, address)
                return link
            except OSError:
                if not addresses:
                    raise
                if self._socket:
                    self._socket.close()

    def _shake_hands(self) -> None:
        assert self._handshake
        failure = None
        try:
            self.client.connect(*self._config.servers[0], keepalive=KEEPALIVE_S)
        except Exception as error:
            failure = error
        with contextlib.suppress(RuntimeError):  # the event loop has ended
            self._loop.call_soon_threadsafe(self._handshake.set_result, failure)

    def _read(self) -> None:
        self._drive(self.client.loop_read)
        stream = self.client.stream
        # Decrypted bytes do not make the socket readable.
        while not self._failure and isinstance(stream, ssl.SSLSocket) and stream.pending():
            self._drive(self.client.loop_read)

    def _tick(self) -> None:
        self._timer = self._loop.call_later(_TICK_S, self._tick)
        self._drive(self.client.loop_misc)

    def _drive(self, step: Callable[[], MQTTErrorCode]) -> None:
        """Runs a step of the library, and arranges to send what the step has left unsent."""
        try:
            is_lost = bool(step()) or self.client.socket() is None
        except Exception:
            self._fail("sent a malformed packet: check the port")
            return
        if is_lost or not self._socket:
            self._fail("closed the connection")
        elif self.client.want_write():
            self._loop.add_writer(self._socket.fileno(), self._drive, self.client.loop_write)
        else:
            self._loop.remove_writer(self._socket.fileno())

    def _on_connect(
        self, _: Any, __: Any, ___: Any, reason: ReasonCode, limits: Properties | None
    ) -> None:
        self._limits = limits
        self._on_reply(0, reason.value)

    def _on_disconnect(
        self, _: Any, __: Any, flags: paho.DisconnectFlags, reason: ReasonCode, ___: Any
    ) -> None:
        if flags.is_disconnect_packet_from_server:
            self._fail(f"closed the connection: {reason}")

    def _on_reply(self, number: int, code: int) -> None:
        if reply := self._replies.pop(number, None):
            self._slots.release()
            if not reply.done():
                reply.set_result(code)

    def _fail(self, text: str) -> None:
        self._failure = self._failure or text
        if self._timer:
            self._timer.cancel()
        link, self._socket = self._socket, None
        if link and link.fileno() >= 0:
            self._loop.remove_reader(link.fileno())
            self._loop.remove_writer(link.fileno())
            with contextlib.suppress(OSError):
                link.shutdown(socket.SHUT_RDWR)  # ends the handshake's thread
            link.close()
        while self._replies:
            if not (reply := self._replies.popitem()[1]).done():
                reply.set_result(None)
        self._slots.release()
