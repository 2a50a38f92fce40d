"""Reads the primary's state for the standby, and returns nothing that comes from a rolled-back primary.

After each read, and before the standby acts on it, the standby raises a counter at the primary (the mark). So a
snapshot of the primary that lacks something which the standby has applied also has a lower mark. Only the standby
raises it, so a restored primary cannot catch up by taking writes. A mark that is too high shows that the standby
itself was rolled back, and lacks changes that the primary has deleted from its log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from node.base.errors import HoldfastError, Unavailable
from node.base.limits import KIB
from node.base.model.standby import StandbyLink
from node.runtime.interfaces import Clock
from node.services.standby import key_messages, messages, roles
from node.services.standby.documents import FollowerState
from node.services.standby.peer import Peer, PrimaryRolledBack

CALL_TIMEOUT_S = 20.0
_TRANSFER_TIMEOUT_S = 120.0  # for a few MiB, beside other transfers on a slow link
_IDENTITIES_CHECK_S = 0.1
_BATCHES_AT_ONCE = 4
_BATCH_KEYS, _BATCH_REQUEST_BYTES = 64, 256 * KIB

_Waiting = tuple[key_messages.DescribeKey, "asyncio.Future[key_messages.KeyState]"]
_decode_state = msgspec.msgpack.Decoder(key_messages.KeyState | str).decode


class PrimaryClient:
    """Implements PrimaryData over the link. `run` must be running."""

    def __init__(
        self,
        peer: Peer,
        get_link: Callable[[], StandbyLink],
        clock: Clock,
        state: FollowerState,
        save: Callable[[], Awaitable[None]],
        on_own_rollback: Callable[[], None],
    ) -> None:
        self._peer = peer
        self._get_link = get_link
        self._clock = clock
        self._state = state
        self._save = save
        self._on_own_rollback = on_own_rollback
        self._waiting: asyncio.Queue[_Waiting] = asyncio.Queue()  # one for each running copy
        self.has_checked_own_mark = False  # once is enough, because a rollback ends the process
        self.copied_identity_version = -1
        self._identity_version = 0  # of the primary, when the mark was last raised
        self._mark_lock = asyncio.Lock()
        self._marks_begun = self._latest_mark_raised = 0
        self._mark_error: HoldfastError = Unavailable()

    async def call[T](
        self, request: messages.Request, kind: type[T], timeout_s: float = CALL_TIMEOUT_S
    ) -> T:
        deadline = self._clock.monotonic() + timeout_s
        answer, _ = await self._peer.call(self._get_link(), request, kind, deadline=deadline)
        return answer

    async def read[T](self, request: messages.Request, kind: type[T]) -> T:
        """Calls the primary for something that will be applied."""
        answer = await self.call(request, kind, _TRANSFER_TIMEOUT_S)
        await self.raise_mark()
        return answer

    async def _read_after_identities[T](self, request: messages.Request, kind: type[T]) -> T:
        """An object must not arrive before its master key, or before the policy that was to hide it."""
        answer = await self.read(request, kind)
        needed, deadline = self._identity_version, self._clock.monotonic() + CALL_TIMEOUT_S
        while self.copied_identity_version < needed:
            if self._clock.monotonic() >= deadline:
                raise Unavailable("the identities have not been copied yet")
            await self._clock.sleep(_IDENTITIES_CHECK_S)
        return answer

    # ---- the mark ----
    async def raise_mark(self) -> None:
        """Concurrent callers share an attempt, if it began after their call."""
        earlier = self._marks_begun
        async with self._mark_lock:
            if self._latest_mark_raised > earlier:
                return
            if self._marks_begun > earlier:
                raise self._mark_error
            self._marks_begun += 1
            try:
                await self._raise_mark_once()
            except HoldfastError as error:
                self._mark_error = error
                raise
            self._latest_mark_raised = self._marks_begun

    async def _raise_mark_once(self) -> None:
        state = self._state
        if not self.has_checked_own_mark:
            found = (await self.call(messages.RaiseMark(0, 0), messages.MarkReply)).mark
            if found > state.proposed_mark:
                self._on_own_rollback()
                state.proposed_mark = found
            self.has_checked_own_mark = True
        state.proposed_mark += 1
        await self._save()
        reply = await self.call(
            messages.RaiseMark(state.mark, state.proposed_mark), messages.MarkReply
        )
        if reply.mark < state.mark:
            raise PrimaryRolledBack()
        self._identity_version = reply.identity_version
        # Otherwise a copy might have found a client's write here, and would now undo it.
        link = await self._peer.links.read(deadline=self._clock.monotonic() + CALL_TIMEOUT_S)
        if not roles.follows_in_same_term(link, self._get_link()):
            raise Unavailable("this store has been promoted")
        state.mark = state.proposed_mark
        await self._save()

    # ---- PrimaryData ----
    async def describe_key(self, request: key_messages.DescribeKey) -> key_messages.KeyState:
        answer: asyncio.Future[key_messages.KeyState] = asyncio.get_running_loop().create_future()
        self._waiting.put_nowait((request, answer))
        return await answer

    async def read_data(self, request: key_messages.ReadData) -> bytes:
        return await self.call(request, bytes, _TRANSFER_TIMEOUT_S)

    async def list_keys(self, request: key_messages.ListKeys) -> key_messages.KeyPage:
        return await self.call(request, key_messages.KeyPage, _TRANSFER_TIMEOUT_S)

    async def describe_bucket(
        self, request: key_messages.DescribeBucket
    ) -> key_messages.BucketState:
        return await self._read_after_identities(request, key_messages.BucketState)

    async def list_buckets(self, request: key_messages.ListBuckets) -> key_messages.BucketPage:
        return await self.call(request, key_messages.BucketPage, _TRANSFER_TIMEOUT_S)

    async def run(self) -> None:
        """Sends the waiting `describe_key` requests in batches, until it is cancelled."""
        async with asyncio.TaskGroup() as group:
            for _ in range(_BATCHES_AT_ONCE):
                group.create_task(self._send_batches())

    async def _send_batches(self) -> None:
        while True:
            batch, size = [await self._waiting.get()], 0
            while (
                self._waiting.qsize() and len(batch) < _BATCH_KEYS and size < _BATCH_REQUEST_BYTES
            ):
                batch.append(self._waiting.get_nowait())
                size += len(messages.encode(batch[-1][0]))
            results: list[key_messages.KeyState | HoldfastError]
            try:
                request = messages.DescribeKeys([each for each, _ in batch])
                states = map(
                    _decode_state, await self._read_after_identities(request, list[msgspec.Raw])
                )
                results = [Unavailable(one) if isinstance(one, str) else one for one in states]
            except HoldfastError as error:
                results = [error] * len(batch)
            for (_, answer), result in zip(batch, results, strict=False):
                if answer.done():
                    continue
                if isinstance(result, HoldfastError):
                    answer.set_exception(result)
                else:
                    answer.set_result(result)
            for unanswered in batch[len(results) :]:
                self._waiting.put_nowait(unanswered)
