"""Exchanges status reports between nodes.

Peers are polled in the background with a 2 s timeout, and their reports are cached with their age, so a page never
waits for an offline node. Polling is frequent while a user views the status, the layout needs a decision or repair is
in progress. Otherwise it slows down, because it is a sixth of an idle cluster's work.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable

import msgspec

from node.app.status.drive_facts import build_drive_facts, list_online_drives
from node.app.status.interfaces import NodeStatusSource
from node.app.status.local_report import LocalReporter
from node.app.status.reports import (
    DriveReport,
    NodeReport,
)
from node.base.limits import (
    RESOLVE_INTERVAL_S,
    STATUS_REPORT_IDLE_INTERVAL_S,
    STATUS_REPORT_INTERVAL_S,
)
from node.base.model.standby import StandbyStatus
from node.cluster.layout.assessment import Facts
from node.cluster.quorum.fan_out import FanOut
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.server import CallContext

_encode = msgspec.msgpack.encode
_report_decoder = msgspec.msgpack.Decoder(NodeReport)


class StatusExchange:
    """Serves this node's status report and caches those of its peers, with their monotonic arrival times."""

    def __init__(self, node: NodeStatusSource) -> None:
        self._node, self._core = node, node.core
        self.local = LocalReporter(node)
        self.cached: dict[str, tuple[float, NodeReport]] = {}
        self._last_online: dict[str, DriveReport] = {}
        self._repaired: list[tuple[float, int]] = []  # samples for the rate
        self._polled_at = self._viewed_at = -STATUS_REPORT_IDLE_INTERVAL_S
        # When a node or drive was last seen to be missing. For its peers, this node was missing until now.
        self.hardware_fault_at = node.core.clock.monotonic()

    # ---- polling and peer requests --------------------------------------------------------------
    async def poll_peers(self, deadline: float) -> None:
        """Background job: requests a status report from every online peer when one is due."""
        node = self._node
        if not self.is_poll_due():
            return
        self._polled_at = node.core.clock.monotonic()
        await self._collect_reports(RpcMethod.INFO, b"", deadline)
        now = node.core.clock.monotonic()
        reports = self.reports_of_online_nodes()
        self._last_online.update((d.drive_id, d) for d in list_online_drives(reports))
        self._repaired.append((now, sum(f.repaired for f in reports.values())))
        del self._repaired[:-30]

    async def refresh_stale_reports(
        self, deadline: float, max_age_s: float = STATUS_REPORT_INTERVAL_S
    ) -> None:
        """Polls now if polling had slowed down, so that a single command shows the present state."""
        self.record_status_viewed()
        membership = self._core.membership
        fresh_at = self._core.clock.monotonic() - max_age_s
        fresh = {peer for peer, (at, _) in self.cached.items() if at >= fresh_at}
        if not fresh.issuperset(membership.online_peers()):
            await self.collect_responsive_reports(RpcMethod.INFO, b"", deadline)

    def is_poll_due(self) -> bool:
        now = self._core.clock.monotonic()
        if (
            now - self._viewed_at < STATUS_REPORT_IDLE_INTERVAL_S
            or now - self._polled_at >= STATUS_REPORT_IDLE_INTERVAL_S
        ):
            return True
        if (maintenance := self._node.maintenance) and maintenance.layout.is_due():
            return True  # its next step waits for these reports
        reported = self.reports_of_online_nodes()
        # Under load, some writes are always in doubt for a moment.
        return len(reported) <= len(self._core.membership.online_peers()) or any(
            f.queue or f.list_runs("rebuild") or f.undecided_oldest_s > RESOLVE_INTERVAL_S
            for f in reported.values()
        )

    def handle_report_request(self, _context: CallContext, _payload: bytes) -> bytes:
        return _encode(self.local.build_report_for_peer())

    # ---- the reports of all nodes ----
    def is_any_drive_rebuilding(self) -> bool:
        if self._core.dispatcher.is_any_slot_rebuilding():
            return True
        alive = self._core.membership.online_peers()
        return any(r.list_runs("rebuild") for peer, (_, r) in self.cached.items() if peer in alive)

    def list_known_drives(self) -> list[DriveReport]:
        """Returns the last report of each drive that has been online since this node started."""
        return list(self._last_online.values())

    def collect_drive_facts(self) -> Facts:
        return build_drive_facts(self.reports_of_online_nodes())

    def collect_cleared_slots(self) -> set[str]:
        drives = (d for report in self.reports_of_online_nodes().values() for d in report.drives)
        return {slot for drive in drives for slot in drive.cleared_slots}

    async def collect_responsive_reports(
        self, method: RpcMethod, payload: bytes, deadline: float
    ) -> None:
        """Caches the reports with which the peers answer a call, without waiting for unresponsive peers."""
        silent = self._core.membership.has_no_recent_traffic
        await self._collect_reports(method, payload, deadline, silent)

    async def _collect_reports(
        self,
        method: RpcMethod,
        payload: bytes,
        deadline: float,
        silent: Callable[[str], bool] = lambda _peer: False,
    ) -> None:
        """Calls every online peer and caches the responses. Does not wait for peers that `silent` selects."""
        node = self._node
        fan_out: FanOut[str, bytes] = FanOut()
        for peer in node.core.membership.online_peers():
            fan_out.add(peer, node.core.peers.call(peer, method, payload, deadline=deadline))
        await fan_out.wait_for_responsive_nodes(silent)
        now = node.core.clock.monotonic()
        for peer, answer in fan_out.results.items():
            self.cached[peer] = (now, _report_decoder.decode(answer))

    def record_status_viewed(self) -> None:
        """Records that a user is viewing the status, which makes polling more frequent for a while."""
        self._viewed_at = self._core.clock.monotonic()
        self._core.guard.pacer.wake()

    def reports_of_online_nodes(self) -> dict[str, NodeReport]:
        alive = self._core.membership.online_peers()
        cached = {peer: reported for peer, (_, reported) in self.cached.items() if peer in alive}
        return {self._core.settings.node: self.local.build_report(), **cached}

    def get_standby_status(self) -> StandbyStatus | None:
        """Returns what the leader last reported of the link, or only the role if that report is outdated."""
        engine = self._node.engine
        link = engine.identity.standby_link.get_cached() if engine else None
        if link is None or not link.peer_id:
            return None
        reported = (report.standby for _, report in self.cached.values())
        matching = [
            each
            for each in (self.local.get_standby_status(), *reported)
            if each and (each.role, each.term, each.since_s) == (link.role, link.term, link.since_s)
        ]
        return max(matching, key=lambda each: each.now_s, default=None) or StandbyStatus(
            now_s=self._core.clock.now(),
            role=link.role,
            term=link.term,
            since_s=self._core.clock.now(),
            peer_urls=link.peer_urls,
        )

    def median_peer_wall_clock(self) -> float:
        """Returns the median wall-clock time of the peers, or this node's time if none has reported one."""
        clocks = self.list_peer_wall_clocks().values()
        return statistics.median(clocks) if clocks else self._core.clock.now()

    def list_peer_wall_clocks(self) -> dict[str, float]:
        now, alive = self._core.clock.monotonic(), self._core.membership.online_peers()
        return {
            peer: reported.clock_s + now - at
            for peer, (at, reported) in self.cached.items()
            if peer in alive and reported.clock_s
        }

    def repairs_per_second(self, repaired: int) -> float:
        if not self._repaired:
            return 0.0
        began, before = self._repaired[0]
        seconds = self._core.clock.monotonic() - began
        return max(repaired - before, 0) / seconds if seconds > 0 else 0.0
