"""Tests the name resolver with lookups that return only when the test answers them."""

from __future__ import annotations

import asyncio
import collections
import queue
import socket
import threading
from collections.abc import Iterator

import pytest

from node.runtime.network import name_resolver
from node.runtime.network.name_resolver import LOOKUPS_PER_PEER, Addresses, NameChange, NameResolver

OLD, NEW = ("192.0.2.1",), ("192.0.2.2", "2001:db8::2")
DOWN = socket.gaierror(socket.EAI_AGAIN, "down")
DELETED = socket.gaierror(socket.EAI_NONAME, "deleted")


class Dns:
    def __init__(self) -> None:
        self.now = 0.0
        self.changes: list[NameChange] = []
        self.resolver = NameResolver(self.query, lambda: self.now)
        self.resolver.on_change = self.changes.append
        self.answers: dict[threading.Thread, queue.SimpleQueue] = collections.defaultdict(
            queue.SimpleQueue
        )
        self.earlier = set(threading.enumerate())

    def query(self, _host: str) -> Addresses:
        answer = self.answers[threading.current_thread()].get(timeout=100)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def lookups(self, host: str = "") -> list[threading.Thread]:
        new = [each for each in threading.enumerate() if each not in self.earlier]
        return [each for each in new if each.name.startswith(f"lookup {host}")]

    def answer(self, host: str, answer: Addresses | Exception) -> None:
        """Finishes the host's latest lookup."""
        thread = self.lookups(host)[-1]
        self.answers[thread].put(answer)
        thread.join()

    def refresh_peer(self, answer: Addresses | Exception | None) -> Addresses:
        self.now += 10
        self.resolver.resolve_peer_nowait("peer")
        if answer is not None:
            self.answer("peer", answer)
        return self.resolver.resolve_peer_nowait("peer")

    async def resolve(self, host: str, answer: Addresses | Exception) -> Addresses:
        self.now += 10
        task = asyncio.create_task(self.resolver.resolve(host))
        await asyncio.sleep(0)
        self.answer(host, answer)
        return await task


@pytest.fixture
def dns() -> Iterator[Dns]:
    made = Dns()
    yield made
    while made.lookups():
        made.answer("", DOWN)


async def test_callers_of_a_hung_name_share_one_lookup_and_delay_no_other(dns: Dns) -> None:
    callers = [asyncio.create_task(dns.resolver.resolve("hung")) for _ in range(100)]
    assert await dns.resolve("healthy", NEW) == NEW
    assert len(dns.lookups("hung")) == 1
    callers.pop().cancel()
    dns.answer("hung", OLD)
    assert set(await asyncio.gather(*callers)) == {OLD}


async def test_answer_after_the_timeout_serves_the_next_caller(dns: Dns) -> None:
    with pytest.raises(socket.gaierror, match=r"peer.*timed out"):
        await dns.resolver.resolve_peer("peer", 0.01)
    dns.answer("peer", OLD)
    assert await dns.resolver.resolve_peer("peer") == OLD
    assert dns.lookups() == []


def test_peer_keeps_its_address_and_each_change_is_reported_once(dns: Dns) -> None:
    for answer in (OLD, OLD, DOWN, DELETED, DOWN, OLD, OLD):
        assert dns.refresh_peer(answer) == OLD
    for answer in (NEW, NEW[::-1]):
        assert dns.refresh_peer(answer) == answer
    assert [(c.addresses, c.error) for c in dns.changes] == [(OLD, "down"), (OLD, ""), (NEW, "")]


def test_hung_lookups_are_limited_and_cannot_hide_or_undo_a_new_address(dns: Dns) -> None:
    dns.refresh_peer(OLD)
    assert {dns.refresh_peer(None) for _ in range(20)} == {OLD}
    assert len(dns.lookups()) == LOOKUPS_PER_PEER
    for answer in (NEW, OLD, DOWN):
        dns.answer("peer", answer)
        assert dns.resolver.resolve_peer_nowait("peer") == NEW
    assert len(dns.changes) == 1


async def test_other_servers_fall_back_unless_their_name_was_deleted(dns: Dns) -> None:
    assert await dns.resolve("vault", OLD) == OLD
    assert await dns.resolve("vault", NEW) == NEW
    dns.now += 10
    assert await dns.resolver.resolve("vault") == NEW  # unanswered
    dns.answer("vault", DOWN)
    assert await dns.resolver.resolve("vault") == NEW
    await dns.resolve("vault", NEW)
    for answer in (DELETED, DOWN):
        with pytest.raises(socket.gaierror):
            await dns.resolve("vault", answer)
    assert await dns.resolve("vault", OLD) == OLD


async def test_hung_names_are_limited_and_displace_no_working_name(
    dns: Dns, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(name_resolver, "MAX_NAMES", 3)
    monkeypatch.setattr(name_resolver, "LOOKUP_TIMEOUT_S", 0.01)
    await dns.resolve("vault", OLD)
    for number in range(10):
        with pytest.raises(socket.gaierror):
            await dns.resolver.resolve(f"hung{number}")
    assert len(dns.lookups()) == 3
    assert await dns.resolve("vault", DOWN) == OLD
    assert dns.refresh_peer(NEW) == NEW


def test_callers_address_is_used_only_until_dns_answers(dns: Dns) -> None:
    dns.resolver.record_caller("peer", f"::ffff:{OLD[0]}")
    assert dns.refresh_peer(DOWN) == OLD
    assert dns.refresh_peer(NEW) == NEW
    dns.resolver.record_caller("peer", OLD[0])
    assert dns.refresh_peer(DOWN) == NEW


def test_processes_exchange_only_changes_and_the_later_lookup_wins(dns: Dns) -> None:
    dns.refresh_peer(OLD)
    old, version = dns.resolver.export()
    dns.refresh_peer(OLD)
    assert dns.resolver.export(version) == ({}, version)
    dns.refresh_peer(NEW)
    worker = NameResolver(dns.query)
    worker.merge(dns.resolver.export(version)[0])
    worker.merge(old)
    assert worker.resolve_peer_nowait("peer") == NEW


async def test_invalid_name_is_an_ordinary_lookup_error() -> None:
    with pytest.raises(socket.gaierror, match="not a valid host name"):
        await NameResolver().resolve("a" * 64 + "..test")
