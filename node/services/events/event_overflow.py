"""Moves waiting notifications from the nodes' small outboxes into their target's pages, and loads them for delivery.

A target that has pages gets no event directly from an outbox, which keeps the order of each key. Only the first pages
of each target are in memory, so a queue of millions costs as much as one of thousands (decision 0087).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container

from node.base.config.feature_levels import EVENT_PAGES
from node.base.errors import HoldfastError
from node.base.limits import MIB
from node.cluster.quorum.cluster import Cluster
from node.services.events import event_pages
from node.services.events.event_backlog import EventBacklog, OutboxDocument
from node.services.events.event_outbox import count_node_documents
from node.services.events.event_pages import EventPages, measure_events, split_into_pages
from node.services.events.queue_levels import QueueMonitor

CROWDED_SHARE = 0.25  # of an outbox; the rest takes the events of a poll or a change of leader
LOADED_BYTES = 32 * MIB  # of all targets; events that a target rejects stay among them
LOADED_PAGES_PER_POLL = 16  # for each target
LOADED_EVENTS_WHILE_FAILING = 1000  # more than one, because a target may fail for just that event
# Writers learn of a full queue by heartbeat, so some more events arrive. Beyond these, the outboxes fill up.
OVERSHOOT_EVENTS = 100_000
MARKER_CHECK_S = 60.0  # while the outboxes are empty


class EventOverflow:
    """The paged part of the notification queue. `loaded` indexes the pages that are being delivered."""

    def __init__(self, cluster: Cluster, pages: EventPages, monitor: QueueMonitor) -> None:
        self._cluster = cluster
        self._pages = pages
        self.monitor = monitor
        self.reset()

    def reset(self) -> None:
        """Forgets everything, because this node is not the only leader, or none."""
        self.loaded = EventBacklog()
        self.failures: dict[str, str] = {}  # by target
        self._loaded_bytes: dict[str, dict[str, int]] = {}  # by target and page
        self._next_check_at = 0.0
        self._pages.reset()
        self.monitor.update({}, 0.0)

    def has_pages(self, target: str) -> bool:
        return target in self._loaded_bytes or self._pages.has_unread(target)

    def count_waiting(self) -> Counter[str]:
        return self.loaded.waiting + Counter(self._pages.count_unread())

    def update_levels(self, waiting: Counter[str], outboxes: EventBacklog) -> None:
        self.monitor.update(waiting, self._measure_fullest_outbox(outboxes))

    async def check_marker(self, *, has_outbox_events: bool) -> None:
        """Raises PagesChanged if an event may be missing from the outboxes because another leader has moved it."""
        now = self._cluster.clock.monotonic()
        if has_outbox_events or now >= self._next_check_at:
            await self._pages.refresh()
            self._next_check_at = now + MARKER_CHECK_S

    async def advance(self, outboxes: EventBacklog, failing: Container[str]) -> None:
        """Moves and loads events after a poll. An error affects only its target, and appears in `failures`."""
        is_crowded = self._measure_fullest_outbox(outboxes) >= CROWDED_SHARE
        may_start = is_crowded and self._cluster.supports_feature_level(EVENT_PAGES)
        failures = {}
        for target in sorted({*outboxes.waiting, *self._pages.count_unread()}):
            wanted = self._count_pages_to_load(target, target in failing)
            is_drained = wanted > 0 and not self._pages.has_unread(target)
            try:
                if (is_crowded or is_drained) if self.has_pages(target) else may_start:
                    await self._move_events(outboxes, target)
            except HoldfastError as error:
                failures[target] = f"cannot extend the queue of {target}: {error}"
            try:
                if wanted > 0 and self._pages.has_unread(target):
                    await self._load_pages(target, wanted)
            except HoldfastError as error:
                failures[target] = f"cannot read the queue of {target}: {error}"
        self.failures = failures
        self.loaded.begin_poll()  # its events were confirmed before they were moved
        self.loaded.complete_poll(self._cluster.clock.monotonic())

    def _measure_fullest_outbox(self, outboxes: EventBacklog) -> float:
        used = Counter(name.rpartition("/")[0] for name in outboxes.documents)
        return max(used.values(), default=0) / count_node_documents(self._cluster)

    async def _move_events(self, outboxes: EventBacklog, target: str) -> None:
        if self.count_waiting()[target] >= self.monitor.limit + OVERSHOOT_EVENTS:
            return
        # A lane that is being sent stays behind as a whole, until a later poll.
        lanes = outboxes.take_target_lanes(target)
        try:
            events = [event for lane in lanes for event in outboxes.list_confirmed_events(lane)]
            for page in split_into_pages(events):
                await self._pages.append(target, page)
                for event in page:
                    outboxes.finish_event(event)
        finally:
            for lane in lanes:
                outboxes.return_lane(lane)

    def _count_pages_to_load(self, target: str, is_failing: bool) -> int:
        if is_failing:
            return int(self.loaded.waiting[target] < LOADED_EVENTS_WHILE_FAILING)
        share_bytes = LOADED_BYTES // len({target, *self._loaded_bytes})
        room_bytes = share_bytes - sum(self._loaded_bytes.get(target, {}).values())
        return min(-(-room_bytes // event_pages.PAGE_BYTES), LOADED_PAGES_PER_POLL)

    async def _load_pages(self, target: str, limit: int) -> None:
        async for name, page in self._pages.read_next(target, limit):
            self._update_page(name, page)

    def _update_page(self, name: str, page: OutboxDocument | None) -> None:
        self.loaded.update_document(name, page)
        target, _ = event_pages.parse_page_name(name)
        sizes = self._loaded_bytes.setdefault(target, {})
        sizes.pop(name, None)
        if page is not None:
            sizes[name] = measure_events(page.events)
        elif not sizes:
            del self._loaded_bytes[target]

    async def store_progress(self) -> None:
        """Removes delivered events from the pages. Afterwards, moved events may be removed from the outboxes."""
        await self._pages.write_marker()
        for name, left in self.loaded.iter_outdated_documents():
            self._update_page(name, await self._pages.replace(name, left))
