"""Writes events to a Redis list (format=access) or hash (format=namespace), in MinIO's formats.

All commands are pipelined on one connection. Redis replies in order, after it has executed each.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections import deque
from collections.abc import Mapping
from typing import Any

import msgspec
from redis import exceptions
from redis.asyncio import Connection

from node.base.config.brokers import BrokerConfig
from node.base.model.event_names import to_minio_name
from node.base.model.notifications import NotificationEvent
from node.runtime.brokers.connection import CONNECT_S, BrokerError
from node.runtime.brokers.sockets import reset

HANDSHAKE_S = 0.9 * CONNECT_S  # before the caller's timeout, which cannot name the likely cause
PING_EVERY_S = 30.0  # Redis and proxies may close an idle connection
SEQUENCER_LIFETIME_S = 86_400

# Sets a field, or removes it if the value is empty, unless a newer event was applied. Sequencers start again in a
# promoted standby or a restored store, so the times decide between stores. Lua's `<` on strings follows the locale.
_UPDATE_ROW = """
local field, value, store, time, new = ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]
local last_store, last_time, last = (redis.call('GET', KEYS[2]) or ''):match('^(%S*) (%S+) (%S*)$')
if last_store == store then
  for i = 1, #last do
    local difference = (new:byte(i) or -1) - last:byte(i)
    if difference < 0 then return 0 elseif difference > 0 then break end
  end
elseif last_store and tonumber(time) < tonumber(last_time) then
  return 0
end
if value == '' then redis.call('HDEL', KEYS[1], field) else redis.call('HSET', KEYS[1], field, value) end
redis.call('SET', KEYS[2], store .. ' ' .. time .. ' ' .. new, 'EX', ARGV[6])
return 1
"""
_REFUSALS = {
    exceptions.AuthenticationError: "refuses the login: check the user and password in its URL",
    exceptions.NoPermissionError: "denies a command or key: check the user's ACL",
    exceptions.OutOfMemoryError: "is out of memory: raise maxmemory, or remove data",
    exceptions.ReadOnlyError: "is a read-only replica: name the primary in its URL",
    exceptions.BusyLoadingError: "is still loading its data",
    exceptions.AskError: "is a Redis Cluster, which is not supported",
    exceptions.ClusterCrossSlotError: "is a Redis Cluster, which is not supported",
}


class _Link(Connection):
    """The library's connection, with a given SSLContext, and without reconnecting when it sends."""

    tls: ssl.SSLContext | None = None
    transport: asyncio.WriteTransport | None = None

    def _connection_arguments(self) -> Mapping[str, Any]:
        return {"host": self.host, "port": self.port, "ssl": self.tls}

    async def _connect(self) -> None:
        await super()._connect()  # type: ignore[no-untyped-call]
        assert self._writer
        self.transport = self._writer.transport


class RedisConnection:
    def __init__(self, config: BrokerConfig, tls: ssl.SSLContext | None) -> None:
        self._config = config
        host, port = config.servers[0]
        self._link = _Link(
            host=host,
            port=port,
            db=int(config.path or 0),
            username=config.user or None,
            password=config.secret.value or None,
            protocol=2,
            driver_info=None,
            socket_timeout=None,
            socket_connect_timeout=None,
        )
        self._link.tls = tls
        self._replies: deque[asyncio.Future[Exception | None]] = deque()
        self._tasks: list[asyncio.Task[None]] = []
        self._failure: Exception | None = None

    async def open(self) -> None:
        try:
            async with asyncio.timeout(HANDSHAKE_S if self._link.tls else None):
                await self._link.connect()  # type: ignore[no-untyped-call]
            # Without a password, nothing has been sent yet that would show a wrong setting.
            await self._link.send_command("PING")
            with contextlib.suppress(exceptions.NoPermissionError):
                await self._link.read_response()
        except TimeoutError:  # Redis takes a TLS handshake for an incomplete command
            raise BrokerError(
                "does not respond; if it is running, check that this port uses TLS"
            ) from None
        except exceptions.RedisError as error:
            cause = error.__cause__
            if isinstance(cause, OSError) and (
                isinstance(cause, ssl.SSLError) or not self._link.transport
            ):
                raise cause from None
            if type(error) is exceptions.ConnectionError:
                hint = "a client certificate" if self._link.tls else "TLS (rediss://)"
                raise BrokerError(f"closed the connection; it may require {hint}") from cause
            raise _explain(error) from cause
        self._tasks = [asyncio.create_task(self._receive()), asyncio.create_task(self._ping())]

    async def publish(self, event: NotificationEvent) -> None:
        key, record = self._config.options["key"], msgspec.json.decode(event.record)
        if self._config.options["format"] == "access":
            item = [{"Event": [record], "EventTime": record["eventTime"]}]
            error = await self._send("RPUSH", key, msgspec.json.encode(item))
        else:
            # Like MinIO, keep a row for a delete marker, and remove the row when any version is deleted.
            name = to_minio_name(record["eventName"].removeprefix("s3:"))
            row = (
                b""
                if name == "ObjectRemoved:Delete"
                else msgspec.json.encode({"Records": [record]})
            )
            keys = key, f"{key}:sequencer:{event.path}"
            age = self._config.store_id, str(event.time_s), record["s3"]["object"]["sequencer"]
            values = event.path, row, *age, SEQUENCER_LIFETIME_S
            error = await self._send("EVAL", _UPDATE_ROW, len(keys), *keys, *values)
        if error:
            raise _explain(error) from error.__cause__

    async def close(self) -> None:
        self._fail(exceptions.ConnectionError())
        for task in self._tasks:
            task.cancel()
        await self._link.disconnect(nowait=True)
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _send(self, *command: str | bytes | int) -> Exception | None:
        """Sends a command, and returns its error, if any."""
        transport = self._link.transport
        if self._failure or not transport or transport.is_closing():
            return self._failure or exceptions.ConnectionError()
        transport.writelines(self._link.pack_command(*command))
        reply: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self._replies.append(reply)
        return await reply

    async def _receive(self) -> None:
        while True:
            refusal = None
            try:
                await self._link.read_response(disconnect_on_error=False)
            except exceptions.ResponseError as error:
                refusal = error
            except Exception as error:
                return self._fail(error)
            if not self._replies:
                return self._fail(refusal or exceptions.ConnectionError())
            if not (reply := self._replies.popleft()).done():
                reply.set_result(refusal)

    async def _ping(self) -> None:
        while not self._failure:
            await asyncio.sleep(PING_EVERY_S)
            await self._send("PING")

    def _fail(self, error: Exception) -> None:
        if not self._failure and self._link.transport:
            reset(self._link.transport)
        self._failure = self._failure or error
        while self._replies:
            if not (reply := self._replies.popleft()).done():
                reply.set_result(self._failure)


def _explain(error: Exception) -> BrokerError:
    for kind, text in _REFUSALS.items():
        if isinstance(error, kind):
            return BrokerError(text)
    if type(error) is exceptions.ConnectionError:
        return BrokerError("closed the connection")
    if isinstance(error, exceptions.InvalidResponse):
        return BrokerError("does not respond like Redis: check the port")
    # An unknown command is quoted with its arguments, which may be the password.
    text = str(error).partition(", with args")[0][:200]
    if "WRONGTYPE" in text:
        return BrokerError(
            "has another type of value under the key: format=access needs a list, and format=namespace a hash"
        )
    if "executing the script" in text or "ACL failure" in text:
        return BrokerError(_REFUSALS[exceptions.NoPermissionError])
    return BrokerError(f"refuses the command: {text}")
