"""The interface of the adapters, and what they share."""

from __future__ import annotations

import ssl
from typing import Protocol

from node.base.config.brokers import BrokerConfig
from node.base.model.notifications import NotificationEvent

# The caller enforces these. An adapter uses them for work that cancellation cannot reach, such as a thread.
CONNECT_S = PUBLISH_S = 10.0
CLOSE_S = 2.0


class BrokerError(Exception):
    """A failure of the broker or the connection. The text follows "the broker NAME", and has no secret."""


class EventRejected(BrokerError):
    """The broker refuses this event, for example because of its size, and the connection remains usable."""


class BrokerConnection(Protocol):
    """One connection, which is never reopened: after an error, the caller closes it and creates another.

    It neither retries nor buffers, because a message that a library sends later could overtake a newer event. Its
    methods may raise any exception, and may be cancelled at any point.
    """

    def __init__(self, config: BrokerConfig, tls: ssl.SSLContext | None) -> None: ...

    async def open(self) -> None:
        """Connects and authenticates. It is called once."""
        ...

    async def publish(self, event: NotificationEvent) -> None:
        """Returns once the broker has acknowledged the event. Hundreds of calls may run at once."""
        ...

    async def close(self) -> None:
        """Releases every socket, task and thread without waiting for the broker, even if `open` did not finish."""
        ...
