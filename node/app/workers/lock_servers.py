"""Divides a node's lock server between its workers and its main process (docs/decisions/0027).

Workers grant and release the locks of uncontended writes in shared memory (node.app.workers.lock_slots). The main
process has the lock table, and with it queues, leases, revocation and recovery. It moves a grant into the table when
another request wants its slot, when the locks are listed, or when it is older than a write should take.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Iterable

from locks.messages import (
    Acquire,
    Granted,
    Refresh,
    RefusalReason,
    Refused,
    Release,
    Reply,
    Request,
    decode,
    encode,
)
from locks.table import LockTable
from node.app.core import ProcessCore
from node.app.workers.ipc_channel import MessageChannel
from node.app.workers.lock_slots import LockSlots, SlotBusy
from node.app.workers.messages import MessageType
from node.base.errors import TargetFailed
from node.base.limits import LOCK_LEASE_S
from node.cluster.state.lock_server import LockServer, decode_lock_request
from node.cluster.state.topology import Topology
from node.runtime.system.scheduling import align_delay_to_tick

SWEEP_INTERVAL_S = 0.5
ADOPT_AFTER_S = 1.0  # an older grant moves to the table, where its lease starts
_GRANTED = Granted(LOCK_LEASE_S)


class _SharedLockServer(LockServer):
    def __init__(self, core: ProcessCore, topology: Topology, slots: LockSlots) -> None:
        super().__init__(topology, core.incarnation, core.clock, core.membership, core.peers)
        self._slots = slots


class WorkerLockServer(_SharedLockServer):
    """Serves what the slots can, and sends other requests to the main process. Its own table stays empty."""

    def __init__(
        self, core: ProcessCore, topology: Topology, slots: LockSlots, main: MessageChannel
    ) -> None:
        super().__init__(core, topology, slots)
        self._main = main

    def handle_encoded_request(self, data: bytes) -> Reply | asyncio.Future[Reply]:
        request = decode_lock_request(data)
        if (
            type(request) is Acquire
            and len(request.resources) == 1
            and request.deadline_s > 0
            and request.revision >= self._slots.oldest_revision
            and self._slots.try_grant(request.resources[0], request.owner, self._clock.monotonic())
        ):
            return _GRANTED
        return self._handle(request)

    def handle_one_way_request(self, data: bytes) -> None:
        request = decode_lock_request(data)
        if not (type(request) is Release and self._slots.try_release(request.resources[0], data)):
            self._main.notify(MessageType.LOCK, data)

    def _handle(self, request: Request) -> asyncio.Future[Reply]:
        reply: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        response = self._main.request(MessageType.LOCK, encode(request))
        response.add_done_callback(lambda done: _decode_reply_into(reply, done))
        return reply


def _decode_reply_into(reply: asyncio.Future[Reply], response: asyncio.Future[bytes]) -> None:
    if reply.done():
        return
    if (error := response.exception()) is not None:
        reply.set_exception(error)
    elif isinstance(message := decode(response.result()), Request):
        reply.set_exception(TargetFailed("the lock server responded with a request"))
    else:
        reply.set_result(message)


class MainLockServer(_SharedLockServer):
    """Runs the lock table, and keeps the slots of its resources reserved."""

    def __init__(self, core: ProcessCore, topology: Topology, slots: LockSlots) -> None:
        super().__init__(core, topology, slots)
        self._reserved: dict[int, set[str]] = {}  # by slot: the resources that may be in the table

    def start(self) -> None:
        super().start()
        self._tasks.append(asyncio.get_running_loop().create_task(self._sweep_periodically()))

    def refuse_revisions_before(self, revision: int) -> None:
        super().refuse_revisions_before(revision)
        self._slots.set_oldest_revision(self._driver.server.oldest_revision)

    def collect_table(self) -> LockTable:
        self._adopt_grants(math.inf)
        return self.table

    def count_locks(self) -> int:
        return self.table.size + self._slots.count_granted()

    def _handle(self, request: Request) -> Reply | asyncio.Future[Reply]:
        if not isinstance(request, Acquire | Release | Refresh):
            self.collect_table()
            return super()._handle(request)
        try:
            self._reserve_resources(request.resources)
        except SlotBusy:
            # A Release can continue: the table remembers it, and will not adopt its grant.
            if type(request) is Acquire:
                return Refused(RefusalReason.HELD)
        reply = super()._handle(request)
        self._free_unused_slots(map(self._slots.find_slot, request.resources))
        return reply

    async def _sweep_periodically(self) -> None:
        while True:
            if not self._slots.is_open and not self.table.recovering:
                self._reserve_resources(list(self.table.claims.entries))  # adopted from peers
                self._slots.open()
            now = self._clock.monotonic()
            self._adopt_grants(now - ADOPT_AFTER_S)
            self._free_unused_slots(list(self._reserved))
            await self._clock.sleep(align_delay_to_tick(now, SWEEP_INTERVAL_S))

    def _adopt_grants(self, before_s: float) -> None:
        for slot, granted_s in self._slots.list_granted():
            if granted_s < before_s:
                with contextlib.suppress(SlotBusy):  # the next sweep tries again
                    self._reserve_slot(slot)

    def _reserve_resources(self, resources: Iterable[str]) -> None:
        for resource in resources:
            self._reserve_slot(self._slots.find_slot(resource)).add(resource)

    def _reserve_slot(self, slot: int) -> set[str]:
        if slot not in self._reserved:
            grant = self._slots.reserve(slot)
            self._reserved[slot] = set(grant.resources if grant else ())
            if grant is not None:
                self._driver.adopt_grant(*grant)
        return self._reserved[slot]

    def _free_unused_slots(self, slots: Iterable[int]) -> None:
        entries = self.table.claims.entries
        for slot in slots:
            if (resources := self._reserved.pop(slot, None)) is None:
                continue
            if used := {resource for resource in resources if resource in entries}:
                self._reserved[slot] = used
            else:
                self._slots.free(slot)
