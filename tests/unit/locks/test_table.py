"""Tests the lock table's limits, bookkeeping and cost per step, which the transcripts do not cover."""

from __future__ import annotations

import msgspec
import pytest

from locks.entries import Queued
from locks.messages import (
    Acquire,
    ForceRelease,
    Granted,
    LockEntry,
    LockMode,
    Owner,
    Refresh,
    RefusalReason,
    Refused,
    Release,
    normalize_resources,
)
from locks.server import LockServer
from locks.table import LockTable
from tests.fakes.retained_items import count_retained

_W = LockMode.WRITE
_R = LockMode.READ


def _open(**bounds: int) -> LockTable:
    table = LockTable(0.0, 1, **bounds)
    table.skip_recovery()
    return table


def _owner(attempt: int, node: str = "n1") -> Owner:
    return Owner(node, 1, attempt)


def _ask(
    attempt: int, *names: str, mode: LockMode = _W, wait_s: float = 0.0, node: str = "n1"
) -> Acquire:
    return Acquire(
        normalize_resources(names), mode, _owner(attempt, node), wait_s or 1.0, wait_s > 0
    )


def test_a_step_does_not_touch_the_other_locks() -> None:
    """Counts the entries accessed while one lock among many expires."""
    table = _open()
    for number in range(5000):
        assert isinstance(table.acquire(_ask(number, f"object:b/{number}"), 0.0), Granted)
    for number in range(1, 5000):
        assert table.refresh(Refresh((f"object:b/{number}",), _owner(number)), 5.0).ok

    class Counting(dict):  # type: ignore[type-arg]
        looked = 0

        def get(self, *key: object) -> object:
            self.looked += 1
            return super().get(*key)

    entries = table.claims.entries = Counting(table.claims.entries)
    table.tick(9.0)
    assert table.size == 4999
    assert entries.looked < 10


def test_leases_of_one_node_end_in_order_of_their_refresh() -> None:
    table = _open()
    for number in range(4):
        table.acquire(_ask(number, f"object:b/{number}"), float(number))
    table.refresh(Refresh(("object:b/0",), _owner(0)), 4.0)
    assert table.next_tick_s() == 10.0
    table.tick(10.0)
    assert [e.resource for e in table.snapshot(10.0)] == ["object:b/0", "object:b/2", "object:b/3"]
    table.tick(12.0)
    assert [e.resource for e in table.snapshot(12.0)] == ["object:b/0"]
    table.tick(13.0)
    assert table.size == 0
    assert table.next_tick_s() is None


def test_by_name_no_page_is_short_before_the_last_one() -> None:
    table = _open()
    for number in (3, 1, 2):
        table.acquire(_ask(number, f"object:b/{number}"), 0.0)
    # This request also waits for resource 0, which is not held.
    waits = msgspec.structs.replace(_ask(4, "object:b/0", "object:b/1"), wait=True)
    assert isinstance(table.acquire(waits, 0.0), Queued)
    first = table.list_by_name(1.0, "", limit=2)
    assert [(e.resource, e.waiters) for e in first] == [("object:b/1", 1), ("object:b/2", 0)]
    assert [e.resource for e in table.list_by_name(1.0, "object:b/2\0", limit=2)] == ["object:b/3"]


def test_nothing_is_left_behind() -> None:
    """Memory use is proportional to the locks held and awaited."""
    table = _open()
    for number in range(300):
        table.acquire(_ask(number, "object:b/a", "object:b/b"), 1.0)
        table.acquire(_ask(number, "object:b/b", wait_s=5.0, node="n2"), 1.0)
        table.release(Release(("object:b/a", "object:b/b"), _owner(number)), 1.0)
        table.release(Release(("object:b/b",), _owner(number, "n2")), 1.0)
    table.tick(1.0)
    assert table.size == table.waiters == 0
    claims = table.claims
    assert not claims.entries
    assert not claims.grants_of("n1") and not claims.grants_of("n2")
    assert count_retained(claims) < 100
    assert count_retained(claims.graph) == 0


def test_memory_of_early_releases_is_limited() -> None:
    table = _open()
    empty = count_retained(table)
    for number in range(12_000):
        table.release(Release(("object:b/a",), _owner(number)), 1.0)
    assert count_retained(table) == empty + 10_000
    table.tick(10.0)
    assert count_retained(table) == empty


def test_entry_and_waiter_limits() -> None:
    table = _open(max_entries=3, max_waiters=1)
    full = Refused(RefusalReason.FULL)
    assert isinstance(table.acquire(_ask(1, "object:b/a"), 0.0), Granted)
    assert isinstance(table.acquire(_ask(2, "object:b/a", wait_s=1.0), 0.0), Queued)
    assert table.acquire(_ask(3, "object:b/a", wait_s=1.0), 0.0) == full
    assert table.acquire(_ask(4, "object:b/b", "object:b/c"), 0.0) == full
    assert isinstance(table.acquire(_ask(5, "object:b/b"), 0.0), Granted)
    assert table.acquire(_ask(6, "object:b/c"), 0.0) == full
    assert table.acquire(_ask(7), 0.0) == full
    big = _open()
    assert big.acquire(_ask(1, *(f"object:b/{n}" for n in range(1025))), 0.0) == full


def test_a_mode_is_not_upgraded_past_other_readers() -> None:
    table = _open()
    assert isinstance(table.acquire(_ask(1, "object:b/a", mode=_R), 0.0), Granted)
    assert isinstance(table.acquire(_ask(2, "object:b/a", mode=_R), 0.0), Granted)
    assert isinstance(table.acquire(_ask(1, "object:b/a", mode=_W), 0.0), Refused)
    assert table.size == 1  # requesting another mode gives up the first


def test_recovered_locks_can_be_refreshed_and_released_individually() -> None:
    table = LockTable(0.0, 1, peers=("n2", "n3"))
    owner = _owner(7, "n4")
    entries = [LockEntry(f"object:b/{k}", _W, owner, 1.0) for k in "ab"]
    table.adopt_table("n2", entries, 3.0)
    table.adopt_table("n3", entries, 3.0)
    assert not table.recovering
    assert table.refresh(Refresh(("object:b/a",), owner), 4.0).ok
    table.release(Release(("object:b/a",), owner), 5.0)
    assert [e.resource for e in table.snapshot(5.0)] == ["object:b/b"]
    table.release(Release(("object:b/b",), owner), 5.0)
    assert table.size == 0


def test_tables_requested_too_early_do_not_end_recovery() -> None:
    table = LockTable(0.0, 1, peers=("n2", "n3"), settle_s=2.0)
    for peer in ("n2", "n3"):
        table.adopt_table(peer, (), 2.5, asked_s=1.5)
    assert table.recovering
    for peer in ("n2", "n3", "stranger"):
        table.adopt_table(peer, (), 3.5, asked_s=2.5)
    assert not table.recovering


def test_without_read_locks_two_peers_of_three_are_enough() -> None:
    peers = ("n2", "n3", "n4")
    for writes_only in (False, True):
        table = LockTable(0.0, 1, peers=peers, writes_only=writes_only)
        table.adopt_table("n2", (), 3.0)
        assert table.recovering  # n3 and n4 may have granted with the old table
        table.adopt_table("n3", (), 3.0)
        assert table.recovering is not writes_only
        table.adopt_table("n4", (), 3.0)
        assert not table.recovering


def test_truncated_table_is_not_complete() -> None:
    table = _open()
    for number in range(5):
        table.acquire(_ask(number, f"object:b/{number}"), 0.0)
    assert table.export_table(0.0).complete
    cut = table.export_table(0.0, max_entries=4)
    assert len(cut.entries) == 4
    assert not cut.complete
    assert not LockTable(0.0, 1).export_table(0.0).complete


def test_three_party_deadlock_is_detected() -> None:
    table = _open()
    for number, name in enumerate("abc"):
        table.acquire(_ask(number, f"object:b/{name}"), 0.0)
    assert isinstance(table.acquire(_ask(0, "object:b/b", wait_s=5.0), 0.0), Queued)
    assert isinstance(table.acquire(_ask(1, "object:b/c", wait_s=5.0), 0.0), Queued)
    closing = table.acquire(_ask(2, "object:b/a", wait_s=5.0), 0.0)
    assert closing == Refused(RefusalReason.DEADLOCK)
    assert isinstance(table.acquire(_ask(9, "object:b/a", wait_s=5.0), 0.0), Queued)


@pytest.mark.parametrize("end", ["close", "release", "tick"])
def test_every_waiter_gets_exactly_one_response(end: str) -> None:
    server = LockServer(_open())
    answers: list[object] = []
    server.handle(_ask(1, "object:b/a"), answers.append, 0.0)
    waiting = _ask(2, "object:b/a", wait_s=2.0)
    server.handle(waiting, answers.append, 0.0)
    server.handle(waiting, answers.append, 0.0)
    assert answers == [
        Granted(9.0),
        Refused(RefusalReason.HELD),
    ]  # a repeated request completes the earlier one
    if end == "close":
        server.close()
    elif end == "release":
        server.handle(Release(waiting.resources, waiting.owner), lambda reply: None, 1.0)
    else:
        server.tick(2.0)
    assert len(answers) == 3
    server.tick(20.0)
    assert len(answers) == 3


def test_repeated_request_keeps_its_position_and_extends_its_deadline() -> None:
    table = _open()
    table.acquire(_ask(1, "object:b/a"), 0.0)
    first, second = (_ask(number, "object:b/a", wait_s=1.0) for number in (2, 3))
    place = table.acquire(first, 0.0)
    assert isinstance(table.acquire(second, 0.1), Queued)
    assert table.acquire(first, 0.5) == place
    assert [late.owner for late in table.tick(1.2)] == [second.owner]
    assert isinstance(table.acquire(second, 1.2), Queued)
    assert table.acquire(first, 1.4) == place
    given = table.release(Release(first.resources, _owner(1)), 2.0)
    assert [(late.owner, type(late.reply)) for late in given] == [(first.owner, Granted)]


def test_tables_received_right_after_a_restart_are_ignored() -> None:
    """Holders release only at servers that they consider online, and this one is not yet among them."""
    table = LockTable(0.0, 2, peers=("n2", "n3", "n4"), writes_only=True)
    held = LockEntry("object:b/a", _W, _owner(1, "n2"), 0.1)
    table.adopt_table("n2", [held], 1.0)
    assert table.size == 0
    table.adopt_table("n2", [held], 2.1)
    assert table.size == 1


def test_lock_released_during_recovery_is_not_restored() -> None:
    table = LockTable(0.0, 2, peers=("n2", "n3", "n4"), writes_only=True)
    held = LockEntry("object:b/a", _W, _owner(1, "n2"), 0.1)
    table.adopt_table("n2", [held], 2.1)
    table.release(Release((held.resource,), held.owner), 2.2)
    assert not table.refresh(Refresh((held.resource,), held.owner), 2.3).ok
    table.adopt_table("n3", [held], 2.4, asked_s=2.1)
    assert isinstance(table.acquire(_ask(2, held.resource), 2.5), Granted)


def test_broken_locks_are_counted() -> None:
    table = _open()
    for number, node in enumerate(("n1", "n2", "n3", "n4", "n5")):
        table.acquire(_ask(number, f"object:b/{number}", node=node), 0.0)
    table.release(Release(("object:b/0",), _owner(0, "n1")), 1.0)
    assert table.broken == 0
    table.force_release(ForceRelease("object:b/1"), 1.0)
    table.set_suspected("n3", True, 1.0)  # its lock is not contended
    assert table.broken == 1
    assert isinstance(table.acquire(_ask(9, "object:b/2"), 1.0), Granted)
    table.set_incarnation("n4", 2, 1.0)
    table.tick(9.5)  # n5's lease expires
    assert table.broken == 4
