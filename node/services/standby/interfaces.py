"""What the parts of the standby need of each other."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

from node.base.errors import CodedError
from node.base.model.standby import StandbyLink

UNKNOWN_LINK = "does not know this link: it has removed the link, or is a new or emptied store"
IS_COPY = (
    "this is a copy of a store, which takes no part in the link. If it replaces the original for good, run "
    "`holdfast drive choose` and restart it"
)


class LinkRefused(CodedError):
    """The other store responded, but does not accept the link or the call. The message is for the operator."""

    def __init__(self, message: str) -> None:
        super().__init__("InvalidRequest", message)


# Answers a message of the other store, which has been authenticated with the link's secret.
CallHandler = Callable[[StandbyLink, bytes, float], Awaitable[bytes]]


class LinkStore(Protocol):
    """Stores this store's side of the link."""

    @property
    def is_copy(self) -> bool:
        """Whether this is a served copy of a store, which must not speak for its original."""

    def get_cached(self) -> StandbyLink | None:
        """Returns what this process knows, without waiting. It is cheap enough for every request."""

    @property
    def is_known(self) -> bool:
        """False until the identities have been loaded, when `get_cached` returns None regardless."""

    async def read(self, *, deadline: float) -> StandbyLink | None:
        """Returns the link as a read quorum confirms it now. Raises Unavailable."""

    async def update(
        self, change: Callable[[StandbyLink | None], StandbyLink | None], *, deadline: float
    ) -> StandbyLink | None:
        """Changes the link atomically and returns it. `change` may run more than once, and may raise."""


class Transport(Protocol):
    """Sends authenticated and encrypted messages to the other store."""

    async def call(self, link: StandbyLink, message: bytes, *, deadline: float) -> bytes:
        """Returns the response of its CallHandler, trying each of `link.peer_urls`.

        Raises LinkRefused if it does not know the secret, the handler's CodedError, or else Unavailable.
        """
