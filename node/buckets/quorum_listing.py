"""Fetches one listing page from a read quorum of an erasure set's drives."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import msgspec

from node.protocol import drive_ops
from node.quorum.erasure_sets import Cluster, SetMember, SetView, unpack_replies
from node.quorum.fan_out import FanOut
from node.quorum.latency_tracker import RequestKind

SCAN_KEY_S = 1e-4  # extra timeout per key of a page, for busy drives
_FEW_IN_DOUBT = 16
_TIMES_AGAIN = 3  # retries of drives that lagged behind the others of their node


class QuorumPageFetcher:
    """Collects the same listing page from a read quorum (R) of the drives of one erasure set.

    The drives differ only by writes in flight, so one sends its page and the others send theirs only if it differs.
    """

    def __init__(
        self,
        cluster: Cluster,
        view: SetView,
        scan: drive_ops.Scan,
        drives: frozenset[int],
        deadline: float,
    ) -> None:
        self.pages: dict[int, drive_ops.ListingPage] = {}
        self._cluster = cluster
        self._view = view
        self._scan = scan
        self._drives = drives  # slots that may respond
        self._deadline = deadline
        self._first: drive_ops.ListingPage | None = None
        self._queue = cluster.members_by_preference(view)
        self._queried: dict[str, tuple[int, ...]] = {}
        self._fan_out: FanOut[str, tuple[bytes, ...] | bytes] = FanOut()

    async def fetch_page_from_one_drive(self) -> None:
        """Fetches the reference page from a nearby drive. If it is slow, the others send full pages."""
        if not self._queue:
            return
        cluster, view, member = self._cluster, self._view, self._queue[0]
        able = self._drives & cluster.online_slots(view) - cluster.rebuilding_slots(view)
        slots = [slot for slot in member.slots if slot in able][:1]
        if not slots:
            return
        one: FanOut[str, tuple[bytes, ...] | bytes] = FanOut()
        one.add(member.node, self._send_scan(member, slots))
        timeout_s = self._hedge_timeout_s((member.node,))
        await one.wait_until(lambda: False, min(timeout_s, self._seconds_to_deadline()))
        for response in one.results.values():
            page = drive_ops.decode_reply(unpack_replies(response)[0])
            if isinstance(page, drive_ops.ListingPage):
                self._first = self.pages[slots[0]] = page
                self._scan = self._build_page_digest_request(page)

    def _build_page_digest_request(self, page: drive_ops.ListingPage) -> drive_ops.Scan:
        """Returns the scan that asks a drive whether it has the same page.

        The comparison ignores commit flags, and the caller looks up in-doubt entries. If there are many, full pages
        are cheaper, because one drive's commit flag saves a lookup.
        """
        if sum(entry.kind != 0 and not entry.decided for entry in page.entries) > _FEW_IN_DOUBT:
            return self._scan
        # The page may be shorter than requested: pages with records also have a byte limit.
        limit = len(page.entries) if page.more else self._scan.limit
        return msgspec.structs.replace(
            self._scan, known=drive_ops.listing_page_digest(page), limit=limit
        )

    async def fetch_until_quorum(self) -> None:
        """Queries more drives until R have responded or none is left."""
        fan_out, queue, quorum = self._fan_out, self._queue, self._view.read_quorum
        times_again = _TIMES_AGAIN
        while not self._collect_and_check_quorum():
            in_flight = sum(len(s) for n, s in self._queried.items() if n in fan_out.pending)
            while queue and len(self.pages) + in_flight < quorum:
                in_flight += self._query_member_drives(queue.pop(0))
            left = self._seconds_to_deadline()
            if not fan_out.pending and not queue:
                if not times_again or left <= 0:
                    break
                times_again -= 1
                queue += self._cluster.members_by_preference(self._view)
            if not fan_out.pending:
                continue
            late_s = self._hedge_timeout_s(fan_out.pending)
            timeout_s = min(left, late_s) if queue else left
            if await fan_out.wait_until(self._collect_and_check_quorum, timeout_s):
                break
            if queue:
                self._query_member_drives(queue.pop(0))
            elif fan_out.pending:
                break  # deadline reached

    def distinct_pages(self) -> list[drive_ops.ListingPage]:
        return list({id(page): page for page in self.pages.values()}.values())

    def _collect_and_check_quorum(self) -> bool:
        results = self._fan_out.results
        while results:
            node = next(iter(results))
            response = unpack_replies(results.pop(node))
            for slot, data in zip(self._queried[node], response, strict=False):
                reply = drive_ops.decode_reply(data)
                page = self._first if isinstance(reply, drive_ops.DigestMatch) else reply
                if isinstance(page, drive_ops.ListingPage):
                    self.pages[slot] = page
        return len(self.pages) >= self._view.read_quorum

    def _query_member_drives(self, member: SetMember) -> int:
        """Sends the scan to a member and returns the number of drives queried."""
        slots = tuple(s for s in member.slots if s in self._drives and s not in self.pages)
        if slots:
            self._queried[member.node] = slots
            self._fan_out.add(member.node, self._send_scan(member, slots))
        return len(slots)

    def _send_scan(
        self, member: SetMember, slots: Iterable[int]
    ) -> asyncio.Future[tuple[bytes, ...] | bytes]:
        op = drive_ops.encode(self._scan)
        items = tuple((self._view.drive_of[slot], op) for slot in slots)
        return self._cluster.run_drive_ops(member, items, deadline=self._deadline)

    def _hedge_timeout_s(self, nodes: Iterable[str]) -> float:
        """Returns the hedging timeout. It grows with the page, which costs a drive far more than one record."""
        record_s = self._cluster.latencies.adaptive_timeout_s(RequestKind.READ, nodes)
        return record_s + self._scan.limit * SCAN_KEY_S

    def _seconds_to_deadline(self) -> float:
        return self._deadline - self._cluster.clock.monotonic()
