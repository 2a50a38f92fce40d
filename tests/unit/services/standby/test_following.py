"""The guarantees of a standby, in generated histories with faults."""

import asyncio
from contextlib import suppress

import pytest

from node.base.errors import CodedError, HoldfastError, Unavailable
from node.base.model.standby import UNSENT_BUCKET, Role, UnsentKind
from node.services.events import event_outbox
from node.services.standby.follower import VERIFY_INTERVAL_S
from node.services.standby.identities import IdentityCopier
from node.services.standby.key_copier import KeyCopier
from node.services.standby.watch import INVITATION_S, MAX_PAUSE_S
from tests.fakes.in_process_cluster import NodePoweredOff
from tests.unit.services.standby.linked_stores import CLUSTER, ONE_DRIVE, Ledger, run_pair

pytestmark = pytest.mark.system
GEOMETRIES = [(ONE_DRIVE, ONE_DRIVE), (CLUSTER, ONE_DRIVE), (ONE_DRIVE, CLUSTER)]


@pytest.fixture
def small_log(monkeypatch):
    monkeypatch.setattr(event_outbox, "EVENTS_DOCUMENTS", 1)
    monkeypatch.setattr(event_outbox, "EVENTS_TRIES", 2)
    monkeypatch.setattr(event_outbox, "EVENTS_DOCUMENT_BYTES", 300)


async def assert_equal(pair, ledger):
    for name in ledger.history:
        assert await pair.a.read(*name) == await pair.b.read(*name), name


async def inject_fault(pair):
    rng = pair.rng
    kind, store = rng.choice(["cut", "lossy", "node", "none"]), rng.choice([pair.a, pair.b])
    pair.is_cut, pair.lost_responses = kind == "cut", 0.3 * (kind == "lossy")
    if kind == "node":
        store.power_off(store.any_node())
    await asyncio.sleep(rng.uniform(1, 10))
    await store.power_on_all()
    pair.is_cut, pair.lost_responses = False, 0
    await asyncio.sleep(rng.uniform(0, 6))


@pytest.mark.ci_cases("0", "1", "2")
@pytest.mark.parametrize("seed", range(24))
def test_every_write_older_than_the_lag_is_at_the_standby(seed, request):
    if seed % 2:
        request.getfixturevalue("small_log")

    async def scenario(pair):
        ledger, seen = Ledger(pair), set()
        ledger.start(pair.a)
        for _ in range(6):
            fault = asyncio.ensure_future(inject_fault(pair))
            while not fault.done():
                with suppress(Unavailable, NodePoweredOff):
                    until_s = (await pair.b.status()).progress.complete_until_s
                    await ledger.check(pair.b, until_s)
                    seen.add(until_s)
                await asyncio.sleep(0.4)
            await fault
        await ledger.stop()
        await pair.catch_up(pair.b)
        await ledger.check(pair.b)
        assert len(seen) > 2

    a, b = GEOMETRIES[seed % 3]
    run_pair(scenario, seed=seed, a=a, b=b)


@pytest.mark.ci_cases("0", "1", "2")
@pytest.mark.parametrize("seed", range(18))
def test_a_planned_switch_loses_no_acknowledged_write_whatever_fails(seed):
    async def scenario(pair):
        ledger, old, new, switches = Ledger(pair), pair.a, pair.b, 0
        for attempt in range(4):
            ledger.start(old)
            await asyncio.sleep(3)
            cut_at = pair.calls + pair.rng.randrange(1, 40) if attempt % 2 else 0
            pair.on_call = lambda at=cut_at: setattr(
                pair, "is_cut", pair.is_cut or pair.calls == at
            )
            with suppress(HoldfastError):
                await new.promote()
            pair.on_call, pair.is_cut = lambda: None, False
            await asyncio.sleep(3)
            await ledger.stop()
            if (await pair.wait_for(old, lambda s: s.role is not Role.PAUSED)).role is Role.STANDBY:
                await pair.wait_for(new, lambda s: s.role is Role.PRIMARY)
                old, new, switches = new, old, switches + 1
            await ledger.check(old)
            await pair.catch_up(new)
            await ledger.adopt(old)
        assert switches >= 2

    a, b = GEOMETRIES[seed % 3]
    run_pair(scenario, seed=seed, a=a, b=b)


@pytest.mark.ci_cases("0", "1")
@pytest.mark.parametrize("seed", range(12))
def test_a_former_primary_keeps_and_lists_what_it_had_not_sent(seed, request):
    if seed % 2:
        request.getfixturevalue("small_log")

    async def scenario(pair):
        a, b, ledger = pair.a, pair.b, Ledger(pair)
        ledger.start(a)
        await asyncio.sleep(6)
        pair.is_cut = True
        await asyncio.sleep(3)
        await a.write("plain", "only-at-a", b"new")
        await b.promote(failover=True)
        await asyncio.sleep(3)  # both take writes
        await ledger.stop()
        at_a = {name: await a.read(*name) for name in ledger.history}
        unsent = {name: it for name, it in at_a.items() if it not in (None, await b.read(*name))}
        await ledger.adopt(b)
        ledger.start(b)
        pair.is_cut = False
        await pair.catch_up(a)
        await ledger.stop()
        await pair.catch_up(a)

        with pytest.raises(CodedError, match="http://b-1"):
            await a.write("plain", "late", b"refused")
        await ledger.check(b)
        entries, _ = await a.control(lambda c, d: c.list_unsent("", 1000, deadline=d))
        listed = {(each.kind, each.bucket, each.key) for each in entries}
        assert unsent and (UnsentKind.KEPT, "plain", "only-at-a") in listed
        for (bucket, key), value in unsent.items():
            if (UnsentKind.MOVED, bucket, key) in listed:
                assert await a.read(UNSENT_BUCKET, f"{bucket}/{key}") == value
            else:
                assert (UnsentKind.KEPT, bucket, key) in listed
                assert await a.read(bucket, key) == value

        await a.promote()
        await pair.catch_up(b)
        await assert_equal(pair, ledger)
        assert await b.read("plain", "only-at-a") == b"new"

    a, b = GEOMETRIES[seed % 3]
    run_pair(scenario, seed=seed, a=a, b=b)


def test_a_rolled_back_primary_erases_nothing_however_much_it_writes():
    async def scenario(pair):
        a, b = pair.a, pair.b
        snapshot = await a.take_snapshot()
        await a.write("plain", "newer", b"1")
        await pair.catch_up(b)
        await a.restore(snapshot)
        for number in range(50):
            await a.write("plain", "newer", None if number % 2 else b"2")
        for store in (a, b):
            await pair.wait_for(store, lambda s: s.progress.is_stopped)
        await a.control(lambda c, d: c.verify(deadline=d))
        await asyncio.sleep(30)
        assert await b.read("plain", "newer") == b"1"

        plan = await b.control(lambda c, d: c.plan_promotion(deadline=d))
        assert not plan.is_planned and "earlier state" in plan.reason
        with pytest.raises(CodedError, match="earlier state"):
            await b.promote()
        await b.promote(failover=True)
        await pair.catch_up(a)
        assert await a.read("plain", "newer") == b"1"

    run_pair(scenario)


def test_a_primary_from_before_a_failback_is_not_followed():
    async def scenario(pair):
        a, b = pair.a, pair.b
        snapshot = await a.take_snapshot()
        await b.promote()
        await b.write("plain", "newer", b"1")
        await pair.catch_up(a)
        await a.promote()
        await a.restore(snapshot)
        await pair.wait_for(b, lambda s: s.progress.is_stopped)
        assert await b.read("plain", "newer") == b"1"

    run_pair(scenario)


def test_a_rolled_back_standby_gets_what_the_log_no_longer_has():
    async def scenario(pair):
        snapshot = await pair.b.take_snapshot()
        await pair.a.write("plain", "key", b"1")
        await pair.catch_up(pair.b)
        await asyncio.sleep(5)
        await pair.b.restore(snapshot)
        await pair.catch_up(pair.b)
        assert await pair.b.read("plain", "key") == b"1"

    run_pair(scenario)


def test_the_primary_resumes_if_the_standby_dies_during_a_switch():
    async def scenario(pair):
        switch = asyncio.ensure_future(pair.b.promote())
        await pair.wait_for(pair.a, lambda s: s.role is Role.PAUSED)
        pair.b.power_off_all()
        with pytest.raises(NodePoweredOff):
            await switch
        await pair.wait_for(pair.a, lambda s: s.role is Role.PRIMARY, int(MAX_PAUSE_S) + 10)
        await pair.a.write("plain", "key", b"1")
        await pair.b.power_on_all()
        await pair.catch_up(pair.b)
        assert await pair.b.read("plain", "key") == b"1"

    run_pair(scenario)


def test_a_key_that_cannot_be_copied_shows_in_the_lag_and_stops_no_other(monkeypatch):
    sync, broken = KeyCopier.sync, {"damaged"}

    async def sync_unless_broken(self, change, **options):
        if change.key in broken:
            raise Unavailable("too few shards")
        return await sync(self, change, **options)

    async def scenario(pair):
        a, b = pair.a, pair.b
        await a.write("plain", "damaged", b"1")
        await a.write("plain", "intact", b"2")
        await pair.link()
        await pair.wait_for(b, lambda s: "plain/damaged: too few shards" in s.progress.error)
        b.power_off_all()
        await b.power_on_all()
        await a.write("plain", "later", b"3")
        await asyncio.sleep(20)
        assert (await a.status()).lag_s is None
        assert [await b.read("plain", key) for key in ("intact", "later")] == [b"2", b"3"]
        with pytest.raises(CodedError, match=r"nothing was switched.*plain/damaged"):
            await b.promote()
        await a.write("plain", "after", b"4")
        broken.clear()
        assert not (await pair.catch_up(b)).progress.error
        assert await b.read("plain", "damaged") == b"1"

    monkeypatch.setattr(KeyCopier, "sync", sync_unless_broken)
    run_pair(scenario, is_linked=False)


@pytest.mark.parametrize("is_requested", [True, False])
def test_a_comparison_copies_what_is_missing_and_deletes_nothing(is_requested, monkeypatch):
    async def scenario(pair):
        first = (await pair.b.status()).progress.verification
        await pair.a.write("plain", "missed", b"1")
        await pair.catch_up(pair.b)
        await asyncio.sleep(3)
        # A standby's own writes are not logged, so this looks like a loss on each side.
        await pair.b.delete("missed", bucket="plain")
        await pair.b.put("lost", b"2", bucket="plain")
        await pair.b.bucket("lost-bucket")
        if is_requested:
            await pair.b.control(lambda c, d: c.verify(deadline=d))
        status = await pair.wait_for(
            pair.a, lambda s: (it := s.progress.verification) and it.started_s > first.finished_s
        )
        assert status.progress.verification.corrected == 1
        assert set(status.progress.retained_names) == {"plain/lost", "lost-bucket/"}
        assert [await pair.b.read("plain", key) for key in ("missed", "lost")] == [b"1", b"2"]

        await pair.a.write("plain", "lost", None)
        assert (await pair.catch_up(pair.b)).progress.retained == 1
        assert await pair.b.read("plain", "lost") is None

    interval_s = VERIFY_INTERVAL_S if is_requested else 30
    monkeypatch.setattr("node.services.standby.follower.VERIFY_INTERVAL_S", interval_s)
    run_pair(scenario)


def test_a_token_admits_one_empty_store_for_an_hour():
    async def scenario(pair):
        a, b = pair.a, pair.b

        async def follow(store, token):
            await store.control(lambda c, d: c.follow(token, store.urls, deadline=d))

        token, _ = await a.control(lambda c, d: c.invite(a.urls, deadline=d))
        with pytest.raises(CodedError, match="made the token"):
            await follow(a, token)
        b.power_off_all()
        a.power_off_all()
        await asyncio.sleep(INVITATION_S + 1)
        await asyncio.gather(a.power_on_all(), b.power_on_all())
        with pytest.raises(CodedError, match="expired"):
            await follow(b, token)
        assert (await b.status()).role is None

        empty = await b.take_snapshot()
        await b.create("own", {})
        with pytest.raises(CodedError, match="the bucket own"):
            await pair.link()
        await b.restore(empty)
        token = await pair.link()
        await follow(b, token)
        await b.restore(empty)
        with pytest.raises(CodedError, match="has been used"):
            await follow(b, token)

    run_pair(scenario, is_linked=False)


def test_an_object_arrives_after_the_identities_and_settings_that_it_was_written_under(monkeypatch):
    sync, is_stuck = IdentityCopier.sync, False

    async def sync_unless_stuck(self, *arguments, **options):
        if is_stuck:
            raise Unavailable("stuck")
        await sync(self, *arguments, **options)

    async def scenario(pair):
        nonlocal is_stuck
        a, b, is_stuck = pair.a, pair.b, True
        writer = a.node(1).engine.identity.directory_writer
        await a.on(1, lambda _, d: writer.create_master_key("new", deadline=d))
        with (
            monkeypatch.context() as unlogged
        ):  # as if the standby had yet to read that part of the log
            unlogged.setattr(a.node(1).engine.change_log, "note", lambda change: None)
            await a.on(
                1,
                lambda o, d: o.configure_bucket("plain", lambda s: s.update(tags="x"), deadline=d),
            )
        await a.write("plain", "key", b"1")
        await asyncio.sleep(30)
        assert await b.read("plain", "key") is None
        is_stuck = False
        await pair.catch_up(b)
        assert await b.read("plain", "key") == b"1"
        assert (await b.on(1, lambda o, d: o.head_bucket("plain", deadline=d))).settings == {
            "tags": "x"
        }

    monkeypatch.setattr(IdentityCopier, "sync", sync_unless_stuck)
    run_pair(scenario)


def test_of_two_standbys_the_one_with_the_newer_data_is_named():
    async def scenario(pair):
        a, b = pair.a, pair.b
        snapshot = await b.take_snapshot()
        await b.promote()
        await b.write("plain", "newer", b"1")
        await pair.catch_up(a)
        await b.restore(snapshot)
        plans = [await each.control(lambda c, d: c.plan_promotion(deadline=d)) for each in (a, b)]
        assert [each.is_outdated for each in plans] == [False, True]
        assert "Promote this store" in plans[0].reason
        await a.promote(failover=True)
        await pair.catch_up(b)
        assert await b.read("plain", "newer") == b"1"

    run_pair(scenario)


def test_a_removed_link_or_a_served_copy_is_named_before_a_promotion():
    async def scenario(pair):
        await pair.a.control(lambda c, d: c.remove(deadline=d))
        plan = await pair.b.control(lambda c, d: c.plan_promotion(deadline=d))
        assert plan.is_unlinked and "has removed the link" in plan.reason
        pair.b.node(1).engine.identity.standby_link.is_copy = True
        assert "drive choose" in (await pair.b.status()).contact_error

    run_pair(scenario)


def test_a_copy_at_the_primarys_address_is_not_followed_but_steps_down():
    async def scenario(pair):
        pair.a.node(1).engine.identity.standby_link.is_copy = True
        await pair.wait_for(pair.b, lambda s: "`holdfast drive choose` there" in s.contact_error)
        await pair.b.promote(failover=True)
        await pair.wait_for(pair.a, lambda s: s.role is Role.STANDBY)

    run_pair(scenario)
