"""Chooses the node that runs a key range, and waits for its result.

A node publishes in its heartbeats how many ranges of a job it takes at once, and passes them to its workers if it has
any. A node that publishes nothing gets none. A range that fails elsewhere is repeated in the coordinating
process, whose error is the one that the job sees.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable, Collection

from node.base.errors import HoldfastError, TargetFailed
from node.cluster.quorum.cluster import Cluster
from node.cluster.rpc.methods import RpcMethod
from node.runtime.interfaces import Rng
from node.services.jobs import executor
from node.services.jobs.executor import (
    POLL_WAIT_S,
    RangeCall,
    RangeExecutor,
    RangeHandler,
    RangeState,
)

RANGE_SLOTS = "range_slots"  # heartbeat field: the ranges of one job that the node runs at once
SLOTS_PER_PROCESS = 2  # one range computes while the other waits for drives
AVOID_AFTER_FAILURE_S = 10.0
CALL_TIMEOUT_S = POLL_WAIT_S + 9.0

WorkerCall = Callable[[int, bytes], Awaitable[bytes]]  # takes the range id and an encoded RangeCall


class RangeDispatcher:
    """Runs ranges on the nodes of the cluster."""

    def __init__(self, cluster: Cluster, local: RangeExecutor, rng: Rng) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._local = local
        self._rng = rng
        self._next_ids: dict[str, int] = {}
        self._avoided_until: dict[tuple[str, str], float] = {}  # by job and node
        self._running: Counter[tuple[str, str]] = Counter()  # by job and node
        self._call_worker: WorkerCall | None = None
        self._local_slots = SLOTS_PER_PROCESS
        self._of_main_process: set[str] = set()  # the handlers that workers do not have

    def use_workers(self, count: int, call_worker: WorkerCall) -> None:
        """Passes this node's ranges to its workers, which leaves the main process free for its peers."""
        self._call_worker, self._local_slots = call_worker, count * SLOTS_PER_PROCESS

    def register_handler(self, job: str, handler: RangeHandler, *, in_workers: bool = True) -> None:
        self._local.handlers[job] = handler
        if not in_workers:
            self._of_main_process.add(job)

    def count_slots(self, job: str, nodes: Collection[str] | None) -> dict[str, int]:
        """Returns the slots of each of `nodes` (or any) that can run the job's ranges now, or else of this node."""
        cluster, now = self._cluster, self._clock.monotonic()
        slots = {cluster.me: self._local_slots}
        for peer in cluster.membership.online_peers():
            is_usable = (
                (nodes is None or peer in nodes)
                and self._avoided_until.get((job, peer), 0.0) <= now
                and not cluster.is_straggler(peer)
            )
            if is_usable and (count := cluster.membership.peer_heartbeat_value(peer, RANGE_SLOTS)):
                slots[peer] = count
        if len(slots) > 1 and nodes is not None and cluster.me not in nodes:
            del slots[cluster.me]
        return slots

    def publish_slots(self) -> None:
        self._cluster.membership.set_heartbeat_value(RANGE_SLOTS, self._local_slots)

    async def run_range(self, job: str, request: bytes, nodes: Collection[str] | None) -> bytes:
        """Runs a range on the least busy node and returns the handler's result."""
        slots = self.count_slots(job, nodes)
        node = min(slots, key=lambda each: self._running[job, each] / slots[each])
        self._running[job, node] += 1
        try:
            if node != self._cluster.me or self._call_worker is not None:
                with contextlib.suppress(HoldfastError):
                    return await self.run_on(node, job, request)
                self._avoided_until[job, node] = self._clock.monotonic() + AVOID_AFTER_FAILURE_S
            return await self._local.handlers[job](request)
        finally:
            self._running[job, node] -= 1

    async def handle_call(self, payload: bytes, deadline: float) -> bytes:
        """Passes a coordinator's call to the process of this node that runs the range."""
        if self._call_worker is None or executor.decode_call(payload).job in self._of_main_process:
            return await self._local.handle_call(payload)
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                return await self._call_worker(executor.decode_call(payload).range_id, payload)
        except TimeoutError as error:
            raise TargetFailed("the worker did not respond") from error

    async def run_on(self, node: str, job: str, request: bytes) -> bytes:
        """Runs a request on the given node, for as long as it takes. After an error, it may still run there."""
        call = RangeCall(job, self._take_range_id(node), request)
        while True:  # the handler's own waits are limited, and every poll has a timeout
            payload, deadline = executor.encode(call), self._clock.monotonic() + CALL_TIMEOUT_S
            if node == self._cluster.me:
                response = await self.handle_call(payload, deadline)
            else:
                peers = self._cluster.peers
                response = await peers.call(node, RpcMethod.JOB, payload, deadline=deadline)
            reply = executor.decode_reply(response)
            if reply.state is RangeState.DONE:
                return reply.result
            if reply.state is RangeState.FAILED:
                raise TargetFailed(reply.error)
            call = RangeCall(job, call.range_id)

    def _take_range_id(self, node: str) -> int:
        """Ids start at random, so that coordinators do not collide, and count up, so that workers take turns."""
        previous = self._next_ids.get(node) or int.from_bytes(self._rng.bytes(7))
        self._next_ids[node] = previous + 1
        return previous + 1
