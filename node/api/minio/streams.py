"""Sends the responses of `mc admin trace` and `mc admin logs`, which follow the ring buffers of all nodes.

The node that has the client polls every node separately, so that an unresponsive node delays no other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec

from iam.errors import AuthError
from node.api.http.asgi import EVENT_STREAM, Receive, Send, wait_for_disconnect
from node.api.minio.types import MinioAdminRequest, invalid_argument_error
from node.base import limits
from node.base.errors import HoldfastError
from node.runtime.guard.shares import Share, SharedLimit
from node.runtime.interfaces import Clock
from node.runtime.observe.ring_buffers import RecordPage
from node.services.identity.revocation import refresh_caller, while_authorized
from node.services.identity.service import IdentityService

_POLL_TIMEOUT_S = 5.0
_HEADERS = (
    EVENT_STREAM,
    (b"X-Accel-Buffering", b"no"),  # otherwise nginx holds records back
)
_encode_lines = msgspec.json.Encoder().encode_lines


class RecordStream[T]:
    """Follows the records of `nodes` as JSON lines.

    `fetch(node, after, deadline)` reads a page. `render(node, record)` returns a record's JSON value, or None to skip
    it. `render_notice(node, text)` returns the JSON value that tells the client about a gap.
    """

    def __init__(
        self,
        nodes: Sequence[str],
        fetch: Callable[[str, int | None, float], Awaitable[RecordPage[T]]],
        render: Callable[[str, T], Any],
        render_notice: Callable[[str, str], Any],
        clock: Clock,
    ) -> None:
        self.first_lines: list[Any] = []  # sent before the new records
        self.sent_bytes = 0
        self._nodes = nodes
        self._fetch = fetch
        self._render = render
        self._render_notice = render_notice
        self._clock = clock
        self._cursors: dict[str, tuple[int, int]] = {}  # next_after and dropped of the last page
        self._unreachable: set[str] = set()
        self._chunks: asyncio.Queue[bytes] = asyncio.Queue(1)

    async def open(self) -> list[tuple[str, T]]:
        """Positions the stream after each node's newest record, and returns the recent records with their nodes."""
        found = await asyncio.gather(*(self._poll(node, self.first_lines) for node in self._nodes))
        return [
            (node, record)
            for node, records in zip(self._nodes, found, strict=True)
            for record in records
        ]

    async def send(
        self,
        headers: Sequence[tuple[bytes, bytes]],
        receive: Receive,
        send: Send,
        should_continue: Callable[[], Awaitable[bool]],
    ) -> None:
        """Sends records until the client disconnects or `should_continue` is false. The caller ends the body."""
        await send({"type": "http.response.start", "status": 200, "headers": [*headers, *_HEADERS]})
        tasks = [asyncio.ensure_future(wait_for_disconnect(receive))]
        tasks += [asyncio.ensure_future(self._follow(node)) for node in self._nodes]
        chunk = _encode_lines(self.first_lines)
        try:
            while not any(task.done() for task in tasks) and await should_continue():
                chunk = chunk or b" "  # a keep-alive, which JSON decoders skip
                await send({"type": "http.response.body", "body": chunk, "more_body": True})
                self.sent_bytes += len(chunk)
                chunk = b""
                with suppress(TimeoutError):
                    async with asyncio.timeout(limits.ADMIN_STREAM_KEEPALIVE_S):
                        chunk = await self._chunks.get()
            for task in tasks:
                if task.done():
                    task.result()  # raises the unexpected error of a follower
        finally:
            for task in tasks:
                task.cancel()

    async def _follow(self, node: str) -> None:
        while True:
            lines: list[Any] = []
            is_positioned = node in self._cursors
            records = await self._poll(node, lines)
            if is_positioned:
                lines += filter(None, (self._render(node, record) for record in records))
            if lines:
                await self._chunks.put(_encode_lines(lines))
            is_behind = len(records) >= limits.TRACE_DETAILS_PAGE
            await self._clock.sleep(0 if is_behind else limits.ADMIN_STREAM_INTERVAL_S)

    async def _poll(self, node: str, notices: list[Any]) -> tuple[T, ...]:
        """Returns the node's next records, and appends a notice to `notices` for every gap before them."""
        after, dropped = self._cursors.get(node, (None, 0))
        try:
            page = await self._fetch(node, after, self._clock.monotonic() + _POLL_TIMEOUT_S)
        except HoldfastError:
            if node not in self._unreachable:
                self._unreachable.add(node)
                text = "the node is not responding, so its records may be missing"
                notices.append(self._render_notice(node, text))
            return ()
        if node in self._unreachable:
            self._unreachable.remove(node)
            notices.append(self._render_notice(node, "the node is responding again"))
        self._cursors[node] = page.next_after, page.dropped
        # `dropped` starts again at zero when the node restarts.
        missed = page.overwritten + page.dropped - (dropped if page.dropped >= dropped else 0)
        if missed and after is not None:
            text = f"{missed} records were missed because they arrived faster than they were read"
            notices.append(self._render_notice(node, text))
        return page.records


@dataclass(frozen=True, slots=True)
class OpenStream:
    """A streamed response. It is sent outside the timeout and the concurrency limit of ordinary requests."""

    records: RecordStream[Any]
    call: MinioAdminRequest
    identity: IdentityService
    slots: SharedLimit

    @property
    def _share(self) -> Share | None:
        """Only the default account may open these streams, so it gets all but root's reserve."""
        caller = self.call.caller
        return None if caller.is_root else Share(caller.principal.account, fraction=1.0)

    def take_slot(self) -> None:
        if not self.slots.try_acquire(self._share):
            # Clients retry a 429 or 503 for minutes without showing its message.
            raise invalid_argument_error(
                f"this node sends at most {limits.ADMIN_STREAMS} traces and logs, the last ones only "
                "to root; end one, or use another node"
            )

    async def send(
        self, headers: Sequence[tuple[bytes, bytes]], receive: Receive, send: Send
    ) -> None:
        """Sends the response and releases the slot. A revoked client reconnects, and is then told the reason."""
        try:
            with suppress(AuthError):
                async with while_authorized(
                    self.call.services.clock, lambda _: self._may_continue()
                ):
                    await self.records.send(headers, receive, send, self._may_continue)
        finally:
            self.slots.release(self._share)
        await send({"type": "http.response.body", "body": b"", "more_body": False})

    async def _may_continue(self) -> bool:
        """Returns False once the node is stopping. Raises AuthError."""
        call = self.call
        call.caller = refresh_caller(self.identity, call.caller, call.services.clock.now())
        for action in call.cluster_permissions:
            call.require_cluster_permission(action)
        return not call.services.is_stopping()
