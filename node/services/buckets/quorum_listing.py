"""Fetches one listing page from a read quorum of each erasure set's drives, with one message for each node."""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import islice

import msgspec

from node.base.errors import QuorumLost, TargetFailed
from node.base.protocol import drive_ops
from node.cluster.quorum.cluster import Cluster, SetMember, SetView, unpack_replies
from node.cluster.quorum.fan_out import FanOut
from node.cluster.quorum.latency_tracker import RequestKind
from node.cluster.quorum.placement import check_not_refused

SCAN_KEY_S = 1e-4  # extra timeout per key of a page, for busy drives
_SKIPPED_ROW_S = 5e-6  # extra timeout per row that a drive may skip
_FEW_IN_DOUBT = 16
_MESSAGE_KEYS = 8192  # entries without records that fit into a response
_RECORD_PAGE_KEYS = 2048  # a page with records can be as large as this many entries
_TIMES_AGAIN = 3  # retries of drives that lagged behind the others of their node


DriveCalls = tuple[tuple[bytes, bytes], ...]  # (drive id, encoded operation)
Response = tuple[bytes, ...] | bytes
_Query = tuple[str, tuple[int, ...]]  # a node, and the slots that it is asked for


@dataclass(slots=True)
class _Message:
    """The scans that will be sent to one node. Each part is a future and its number of calls."""

    member: SetMember
    calls: DriveCalls = ()
    parts: list[tuple[asyncio.Future[Response], int]] = field(default_factory=list)
    keys: int = 0

    def distribute_response(self, sent: asyncio.Future[Response]) -> None:
        error = TargetFailed("the scan was cancelled") if sent.cancelled() else sent.exception()
        replies = iter(() if error else unpack_replies(sent.result()))
        for future, count in self.parts:
            if error is None:
                future.set_result(tuple(islice(replies, count)))
            else:
                future.set_exception(error)


class ScanSender:
    """Combines the scans that several erasure sets send to a node in one iteration of the event loop."""

    def __init__(self, cluster: Cluster, page_keys: int, deadline: float) -> None:
        self.page_keys = page_keys  # requested from all sets together
        self.deadline = deadline
        self._cluster = cluster
        self._unsent: dict[str, _Message] = {}

    def send(
        self, member: SetMember, drives: Sequence[bytes], scan: drive_ops.Scan
    ) -> asyncio.Future[Response]:
        op = drive_ops.encode(scan)
        calls = tuple([(drive, op) for drive in drives])
        if len(self._cluster.views) == 1:
            return self._cluster.run_drive_ops(member, calls, deadline=self.deadline)
        loop = asyncio.get_running_loop()
        keys = len(calls) * (_RECORD_PAGE_KEYS if scan.records else scan.limit)
        message = self._unsent.get(member.node)
        if message is None or message.keys + keys > _MESSAGE_KEYS:
            message = self._unsent[member.node] = _Message(member)
            loop.call_soon(self._send_message, message)
        future: asyncio.Future[Response] = loop.create_future()
        message.calls += calls
        message.parts.append((future, len(calls)))
        message.keys += keys
        return future

    def _send_message(self, message: _Message) -> None:
        if self._unsent.get(message.member.node) is message:
            del self._unsent[message.member.node]
        sent = self._cluster.run_drive_ops(message.member, message.calls, deadline=self.deadline)
        sent.add_done_callback(message.distribute_response)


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
        sender: ScanSender,
    ) -> None:
        self.pages: dict[int, drive_ops.ListingPage] = {}
        self.size = scan.limit  # of a full page
        self.set_index = view.index
        self._cluster = cluster
        self._view = view
        self._scan = scan
        self._drives = drives  # slots that may respond
        self._sender = sender
        self._decoded: dict[bytes, drive_ops.Reply] = {}  # drives mostly reply identically
        # A response waits for the scans of all sets on its node.
        keys = max(scan.limit, sender.page_keys)
        self._page_s = keys * SCAN_KEY_S + scan.max_skipped * _SKIPPED_ROW_S
        self._first: drive_ops.ListingPage | None = None
        self._queue = cluster.members_by_preference(view)
        self._may_defer = view.stamp is not None
        self._fan_out: FanOut[_Query, Response] = FanOut()

    @property
    def share(self) -> float:
        return self._cluster.topology.shares.get(self._view.index, 0.0)

    @property
    def reference_entries(self) -> Sequence[drive_ops.ListingEntry]:
        return self._first.entries if self._first else ()

    @cached_property
    def _voting_slots(self) -> frozenset[int]:
        return self._cluster.voting_slots(self._view)

    def skip_proofs(self, prefixes: Sequence[bytes]) -> None:
        """Lets every drive seek past these sorted common prefixes. Call it before the first request."""
        start = bisect_right(prefixes, self._scan.after)
        proven = tuple(prefixes[start : start + self._scan.limit])
        self._scan = msgspec.structs.replace(self._scan, proven=proven)

    async def fetch_page_from_one_drive(self, *, may_be_cut: bool = False) -> None:
        """Fetches the reference page from a nearby drive. If it is slow, the others send full pages."""
        if not self._queue:
            return
        member, able = self._queue[0], self._drives & self._voting_slots
        slots = [slot for slot in member.slots if slot in able][:1]
        if not slots:
            return
        one: FanOut[str, Response] = FanOut()
        scan = msgspec.structs.replace(
            self._scan, wants_writes=self._view.read_quorum > 1, may_be_cut=may_be_cut
        )
        one.add(member.node, self._sender.send(member, [self._view.slot_ids[slots[0]]], scan))
        timeout_s = self._hedge_timeout_s((member.node,))
        await one.wait_until(lambda: False, min(timeout_s, self._seconds_to_deadline()))
        for response in one.results.values():
            page = drive_ops.decode_reply(unpack_replies(response)[0])
            if isinstance(page, drive_ops.ListingPage):
                self._first = self.pages[slots[0]] = page

    def end_reference_page(self, last_key: bytes) -> None:
        """Ends the page with its first entry from `last_key` on, as if no more had been requested."""
        first = self._first
        # Only the row digest is right whether or not the shorter page hides a key.
        if first is None or (first.hidden and not first.writes):
            return
        size = bisect_left(first.entries, last_key, key=lambda entry: entry.key) + 1
        if size < len(first.entries):
            self.size, entries = size, first.entries[:size]
            self._first = drive_ops.ListingPage(entries, True, b"", first.hidden, first.writes)
            self.pages = dict.fromkeys(self.pages, self._first)

    def leave_proofs_to_others(self, taken: set[bytes]) -> None:
        """Lets the other drives seek past the common prefixes in `taken`, and adds those that this set will prove."""
        first = self._first
        if first is None:
            return
        prefixes = {entry.key for entry in first.entries if entry.epoch and not entry.kind}
        shared = prefixes & taken
        taken |= prefixes
        if shared:
            entries = [
                drive_ops.ListingEntry(e.key, 0) if not e.kind and e.key in shared else e
                for e in first.entries
            ]
            page = self._first = msgspec.structs.replace(first, entries=tuple(entries))
            self.pages = dict.fromkeys(self.pages, page)
            proven = (*self._scan.proven, *sorted(shared))
            self._scan = msgspec.structs.replace(self._scan, proven=proven)

    def _build_page_digest_request(self, page: drive_ops.ListingPage) -> drive_ops.Scan:
        """Returns the scan that asks a drive whether it has the same page.

        The comparison ignores commit flags, and the caller looks up in-doubt entries. If there are many, full pages
        are cheaper, because one drive's commit flag saves a lookup.
        """
        if sum(entry.kind != 0 and not entry.decided for entry in page.entries) > _FEW_IN_DOUBT:
            return self._scan
        # The page may be shorter than requested: pages with records also have a byte limit.
        limit = len(page.entries) if page.more and not page.end else self._scan.limit
        return msgspec.structs.replace(
            self._scan,
            known=drive_ops.listing_page_digest(page),
            known_rows=drive_ops.listing_row_digest(page),
            limit=limit,
        )

    async def fetch_until_quorum(self) -> list[drive_ops.ListingPage]:
        """Queries more drives until R have responded, and returns their distinct pages. Raises QuorumLost."""
        fan_out, queue, quorum = self._fan_out, self._queue, self._view.read_quorum
        times_again = _TIMES_AGAIN
        if self._first is not None:
            self._scan = self._build_page_digest_request(self._first)
        while not self._collect_and_check_quorum():
            in_flight = sum(len(slots) for _, slots in fan_out.pending)
            while queue and (missing := quorum - len(self.pages) - in_flight) > 0:
                in_flight += self._query_member_drives(queue.pop(0), missing)
            left = self._seconds_to_deadline()
            if not fan_out.pending and not queue:
                if not times_again or not self.pages or left <= 0:
                    break  # without any page, no drive was left out for lagging
                times_again -= 1
                queue += self._cluster.members_by_preference(self._view)
            if not fan_out.pending:
                continue
            late_s = self._hedge_timeout_s([node for node, _ in fan_out.pending])
            timeout_s = min(left, late_s) if queue else left
            if await fan_out.wait_until(self._collect_and_check_quorum, timeout_s):
                break
            if queue:
                self._query_member_drives(queue.pop(0))
            elif fan_out.pending:
                break  # deadline reached
        if len(self.pages) < quorum:
            check_not_refused(self._decoded.values())
            raise QuorumLost(
                f"no read quorum for the listing: {len(self.pages)} of {self._view.n} drives "
                f"responded, {quorum} needed"
            )
        return list({id(page): page for page in self.pages.values()}.values())

    def _collect_and_check_quorum(self) -> bool:
        results = self._fan_out.results
        while results:
            _, slots = query = next(iter(results))
            response = unpack_replies(results.pop(query))
            for slot, data in zip(slots, response, strict=False):
                reply = self._decoded.get(data)
                if reply is None:
                    reply = self._decoded[data] = drive_ops.decode_reply(data)
                page = self._first if isinstance(reply, drive_ops.DigestMatch) else reply
                if isinstance(page, drive_ops.ListingPage):
                    self.pages[slot] = page
        return len(self.pages) >= self._view.read_quorum

    def _query_member_drives(self, member: SetMember, missing: int = 0) -> int:
        """Sends the scan to a member and returns the number of drives queried.

        Where sets share drives, a node's slots rarely add up to R. Those beyond `missing` then wait for a later turn.
        """
        asked = {slot for _, slots in self._fan_out.pending for slot in slots}.union(self.pages)
        slots = tuple(s for s in member.slots if s in self._drives and s not in asked)
        if self._may_defer and 0 < missing < len(slots) and self._voting_slots >= self._drives:
            slots, self._may_defer = slots[:missing], False
            self._queue.append(member)
        if slots:
            self._fan_out.add((member.node, slots), self._send_scan(member, slots))
        return len(slots)

    def _send_scan(self, member: SetMember, slots: Iterable[int]) -> asyncio.Future[Response]:
        return self._sender.send(member, [self._view.slot_ids[slot] for slot in slots], self._scan)

    def _hedge_timeout_s(self, nodes: Iterable[str]) -> float:
        """Returns the hedging timeout. It grows with the page, which costs a drive far more than one record."""
        record_s = self._cluster.latencies.adaptive_timeout_s(RequestKind.READ, nodes)
        return record_s + self._page_s

    def _seconds_to_deadline(self) -> float:
        return self._sender.deadline - self._cluster.clock.monotonic()


def drop_surplus(fetchers: Sequence[QuorumPageFetcher], limit: int, kinds: Collection[int]) -> None:
    """Cuts the reference pages to the first `limit` keys of all, so that only one drive reads each set's margin."""
    keys = [e.key for f in fetchers for e in f.reference_entries if e.decided and e.kind in kinds]
    if len(keys) > limit:
        keys.sort()
        for each in fetchers:
            each.end_reference_page(keys[limit - 1])


async def divide_proofs(fetchers: Sequence[QuorumPageFetcher], taken: set[bytes]) -> None:
    """Fetches the reference pages so that one set proves each common prefix that is not yet `taken`.

    A large set goes first, because it probably has most of them. The newest has the fewest tombstones of moved keys.
    """
    large = 0.75 * max(each.share for each in fetchers)
    ordered = sorted(fetchers, key=lambda each: (-min(each.share, large), -each.set_index))
    for group in (ordered[:1], ordered[1:]):
        prefixes = sorted(taken)
        for each in group:
            each.skip_proofs(prefixes)
        await asyncio.gather(*(each.fetch_page_from_one_drive() for each in group))
        for each in group:
            each.leave_proofs_to_others(taken)
