"""Rebuilds one key range on replacement drives. Any process of the cluster may run it for their node."""

from __future__ import annotations

from bisect import bisect_left

import msgspec

from node.base.errors import HoldfastError, PlacementChanged, Shed
from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives
from node.services.jobs.job import JobHandle
from node.services.repair.key_repair import KeyRepairer, RepairResult, RepairTask
from node.services.repair.page_repair import PAGE_KEYS, PageResult
from node.services.repair.rebuild.fences import check_rebuild_quorum

RANGE_RUN_S = 10.0  # after this, the rest of a range is returned to the coordinator
RANGE_CONCURRENCY = 2  # for the keys that a page cannot repair
_REFUSED = "the drive did not accept it"


class RangeRequest(msgspec.Struct, array_like=True, frozen=True):
    """The keys after `after` up to and including `end` (empty: all), for the drives at the slots `targets`."""

    drives: tuple[bytes, ...]  # of the whole set, in the view that the slots `adopted` have adopted
    adopted: tuple[int, ...]
    targets: tuple[int, ...]
    after: bytes
    end: bytes


class RangeResult(msgspec.Struct, array_like=True):
    """What a range did. If `resume_after` is set, the keys after it are left."""

    keys: int = 0
    size_bytes: int = 0
    floor: bytes = (
        b""  # the highest floor of the sources, which stands for the keys that they collected
    )
    failures: list[tuple[bytes, int, str]] = []  # key, slot and reason
    resume_after: bytes | None = None


encode = msgspec.msgpack.Encoder().encode
decode_request = msgspec.msgpack.Decoder(RangeRequest).decode
decode_result = msgspec.msgpack.Decoder(RangeResult).decode


class RangeRebuilder:
    """Handles the ranges of the rebuild job."""

    def __init__(self, cluster: Cluster, repairer: KeyRepairer, job: JobHandle) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._repairer = repairer
        self._job = job

    async def rebuild_range(self, encoded: bytes) -> bytes:
        """Returns an encoded RangeResult. Raises Unavailable if the range's keys cannot be listed."""
        request, result = decode_request(encoded), RangeResult()
        if not request.targets:
            return encode(result)
        view = self._cluster.set_for_slot(request.drives[0])
        if view is None or view.slot_ids != request.drives:
            # A drive that took over one of the `adopted` slots has adopted nothing.
            raise PlacementChanged("another drive of the erasure set was replaced")
        if self._job.paused:  # the coordinator would send the remainder again at once
            raise Shed("the rebuild is paused")
        until = self._clock.monotonic() + RANGE_RUN_S
        after: bytes | None = request.after
        while after is not None:
            after = await self._rebuild_page(view, request, after, result)
            if self._clock.monotonic() >= until or self._job.paused:
                break
        result.resume_after = after
        return encode(result)

    async def _rebuild_page(
        self, view: SetView, request: RangeRequest, after: bytes, result: RangeResult
    ) -> bytes | None:
        """Adds one page to `result`. Returns the key after which to continue, or None at the end of the range."""
        selection = drive_ops.ReadRepairPage(after, request.end, limit=PAGE_KEYS)
        async with self._job.step():
            page = await self._repairer.pages.repair_page(
                view, selection, request.targets, request.adopted
            ) or await self._list_keys(view, request, after)
        targets = frozenset(request.targets)
        left = [key for key in page.keys if key not in page.refusals]
        outcomes = await self._repairer.repair_without_pages(
            [RepairTask(view, key, targets) for key in left],
            self._job,
            with_shard_files=page.with_shard_files,
            adopted=request.adopted,
            concurrency=RANGE_CONCURRENCY,
            until=self._clock.monotonic() + RANGE_RUN_S,
        )
        untried = next((key for key in left if key not in outcomes), None)
        tried = page.keys if untried is None else page.keys[: bisect_left(page.keys, untried)]
        for key in tried:
            if (outcome := outcomes.get(key)) is None:
                result.size_bytes += page.sizes[key]
                result.failures += [(key, slot, _REFUSED) for slot in page.refusals[key]]
                continue
            reasons = ((slot, describe_failure(outcome, slot)) for slot in request.targets)
            result.failures += [(key, slot, reason) for slot, reason in reasons if reason]
            result.size_bytes += outcome.size_bytes if isinstance(outcome, RepairResult) else 0
        result.keys += len(tried)
        result.floor = max(result.floor, page.floor)
        if untried is None:
            return page.last_key
        return tried[-1] if tried else after

    async def _list_keys(self, view: SetView, request: RangeRequest, after: bytes) -> PageResult:
        """Lists the keys of a page for which too few sources responded, and repairs nothing. Raises QuorumLost."""
        op = drive_ops.ListEntries(after, PAGE_KEYS, epochs=True)
        ops = dict.fromkeys(request.adopted, (op,))
        deadline = self._clock.monotonic() + REPAIR_DEADLINE_S
        replies = await run_ops_awaiting_slow_drives(self._cluster, view, ops, deadline=deadline)
        pages = {s: p for s, (p,) in replies.items() if isinstance(p, drive_ops.CatalogPage)}
        check_rebuild_quorum(self._cluster, view, pages.keys(), request.targets)
        last_key = min((p.entries[-1].key for p in pages.values() if p.more), default=None)
        if last_key is not None and request.end and last_key >= request.end:
            last_key = None
        end = last_key or request.end
        entries = [e for page in pages.values() for e in page.entries if not end or e.key <= end]
        return PageResult(
            sorted({entry.key for entry in entries}),
            last_key,
            max(page.floor for page in pages.values()),
            with_shard_files={entry.key for entry in entries if entry.data},
        )


def describe_failure(outcome: RepairResult | HoldfastError, slot: int) -> str:
    """Returns why a key was not rebuilt at a slot, or "" if it was."""
    if isinstance(outcome, HoldfastError):
        return f"{type(outcome).__name__}: {outcome}"
    return _REFUSED if slot in outcome.missing else ""
