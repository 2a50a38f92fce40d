"""Publishes bucket event notifications to a message broker, over one connection that is opened on demand.

Any failure closes the connection, and the next one opens only after that. A message that a library still holds can
therefore not overtake a newer event, and only `DeliveryJob` retries.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field

from node.base.model.notifications import NotificationEvent
from node.runtime.brokers.connection import (
    CLOSE_S,
    CONNECT_S,
    PUBLISH_S,
    BrokerConnection,
    BrokerError,
    EventRejected,
)
from node.runtime.network.http_client import describe_connection_failure
from node.services.events.event_delivery import DeliveryFailure

IDLE_S = 60.0  # then the connection closes, before a firewall forgets it

CreateConnection = Callable[[], Awaitable[BrokerConnection]]
Spawn = Callable[[Coroutine[object, None, None]], asyncio.Future[None]]


@dataclass(slots=True)
class _Session:
    """The life of one connection. `failure` is the first one, because the others only follow from it."""

    connection: BrokerConnection | None = None
    has_opened_or_failed: asyncio.Event = field(default_factory=asyncio.Event)
    has_ended: asyncio.Event = field(default_factory=asyncio.Event)
    failure: str = ""
    was_used: bool = True  # since the last check

    def end(self, failure: str) -> None:
        self.failure = self.failure or failure
        self.has_opened_or_failed.set()
        self.has_ended.set()


class Broker:
    """Implements `NotificationTarget`."""

    def __init__(self, create_connection: CreateConnection, spawn: Spawn) -> None:
        self._create_connection = create_connection
        self._spawn = spawn
        self._session: _Session | None = None
        self._task: asyncio.Future[None] | None = None

    async def deliver(self, event: NotificationEvent) -> DeliveryFailure | None:
        session = self._session
        if session is None or session.has_ended.is_set():
            session = self._session = _Session()
            self._task = self._spawn(self._run_session(session, self._task))
        session.was_used = True
        try:
            # The session has its own timeout, but a library may ignore its cancellation.
            async with asyncio.timeout(CONNECT_S + CLOSE_S):
                await session.has_opened_or_failed.wait()
            if session.connection is not None and not session.has_ended.is_set():
                async with asyncio.timeout(PUBLISH_S):
                    await session.connection.publish(event)
                return None
        except EventRejected as error:
            return DeliveryFailure(f"the broker {event.target} {error}", affects_target=False)
        except TimeoutError:
            session.end(f"did not acknowledge an event within {PUBLISH_S:g} s")
        except Exception as error:  # each library has exceptions of its own
            session.end(_describe(error))
        except asyncio.CancelledError:
            session.end("lost its connection")
            task = asyncio.current_task()
            if task is None or task.cancelling():  # otherwise a library cancelled its own future
                raise
        return DeliveryFailure(f"the broker {event.target} {session.failure}", affects_target=True)

    async def _run_session(self, session: _Session, previous: asyncio.Future[None] | None) -> None:
        try:
            async with asyncio.timeout(CONNECT_S):
                if previous is not None:
                    await asyncio.wait([previous], timeout=2 * CLOSE_S)
                session.connection = await self._create_connection()
                await session.connection.open()
            session.has_opened_or_failed.set()
            while session.was_used and not session.has_ended.is_set():
                session.was_used = False
                with suppress(TimeoutError):
                    async with asyncio.timeout(IDLE_S):
                        await session.has_ended.wait()
        except TimeoutError:
            session.end(f"did not accept a connection within {CONNECT_S:g} s")
        except Exception as error:
            session.end(_describe(error))
        finally:
            session.end("lost its connection")
            if session.connection is not None:
                with suppress(Exception):  # the deliveries have reported the first failure
                    async with asyncio.timeout(CLOSE_S):
                        await session.connection.close()


def _describe(error: Exception) -> str:
    if isinstance(error, BrokerError):
        return str(error)
    reason = describe_connection_failure(error, "its ca_file or, without one, HOLDFAST_TRUSTED_CAS")
    return f"cannot be reached ({reason})"
