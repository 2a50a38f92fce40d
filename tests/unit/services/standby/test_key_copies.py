"""A standby's keys and buckets become exact copies of the primary's."""

from __future__ import annotations

import asyncio
import itertools
from typing import Any

import pytest
from msgspec.structs import replace

from node.base.errors import CodedError, HoldfastError, TargetDown
from node.base.limits import MIB
from node.base.model.encryption import WRAPPED, EncryptionSettings, SseMethod
from node.base.model.standby import ALL_VERSIONS, UNSENT_BUCKET, Change
from node.base.protocol.record import SYSTEM_BUCKET
from node.services.buckets.listing import KeyLister
from node.services.standby import key_source, key_windows, version_transfer
from node.services.standby.bucket_copier import BucketOutcome
from node.services.standby.key_copier import KeyOutcome
from node.services.standby.key_messages import (
    BucketDiffers,
    BucketState,
    DescribeBucket,
    DescribeKey,
    KeyPage,
    KeyState,
    ListKeys,
    ReadData,
)
from tests.fakes.in_process_cluster import make_data
from tests.unit.services.object_jobs.cold_cluster import ARCHIVE, LARGE, ColdCluster
from tests.unit.services.standby.copying_stores import (
    CUSTOMER,
    FOUR_DRIVES,
    ONE_DRIVE,
    VERSIONED,
    Pair,
    plain_keys_and_small_parts,  # noqa: F401
    run,
)
from tests.unit.services.standby.key_histories import BUCKETS, History

GEOMETRIES = [(FOUR_DRIVES, ONE_DRIVE), (ONE_DRIVE, {"nodes": 3, "drives": 1})]


async def apply(pair: Pair, changes: list[Change]) -> list[Change]:
    """Applies log entries with a retry after the key's bucket, and returns those that still wait for it."""
    waiting = list(changes)
    for _ in range(3):
        failed = []
        for change in waiting:
            try:
                if change.key:
                    await pair.sync(change.bucket, change.key, change.version)
                else:
                    await pair.sync_bucket(change.bucket)
            except BucketDiffers:
                failed.append(change)
        waiting = [*map(Change, {change.bucket for change in failed}), *failed]
        waiting = waiting or [change for change in changes if not change.key]
    return failed


@pytest.mark.system
@pytest.mark.ci_cases("0", "1")
@pytest.mark.parametrize("seed", range(30))
def test_logged_changes_in_any_order_give_an_exact_copy(seed, monkeypatch) -> None:
    if seed % 2:
        monkeypatch.setattr(key_source, "_STATE_BYTES", 300)
        monkeypatch.setattr(key_windows, "PAGE_VERSIONS", 2)

    async def scenario(pair: Pair) -> None:
        history = History(pair.primary, seed)
        log = await history.begin()
        for _ in range(6):
            for _ in range(history.rng.randint(1, 50)):
                log += await history.step()
                if history.rng.random() < 0.2:  # some are applied early, and again later
                    await apply(pair, history.rng.sample(log, min(len(log), 2)))
            history.rng.shuffle(log)
            assert not await apply(pair, log)
            log = []
            await pair.assert_equal()
            assert await pair.compare() == {}

    run(scenario, *GEOMETRIES[seed % 2])


@pytest.mark.system
@pytest.mark.ci_cases("0")
@pytest.mark.parametrize("seed", range(12))
def test_copies_during_writes_converge(seed) -> None:
    async def scenario(pair: Pair) -> None:
        history = History(pair.primary, f"racing {seed}")
        log = await history.begin()

        async def write() -> None:
            for _ in range(120):
                log.extend(await history.step())
                await asyncio.sleep(history.rng.random() / 50)

        async def delay(_request: Any, response: Any) -> Any:
            await asyncio.sleep(history.rng.random() / 100)
            return response

        pair.remote.intercept, writing = delay, asyncio.ensure_future(write())
        while not writing.done():
            await asyncio.sleep(0.001)
            if log:
                change = log.pop(0)
                try:
                    log += await apply(pair, [change])
                except HoldfastError:
                    log.append(change)
        await writing
        assert not await apply(pair, log)
        await pair.assert_equal()

    run(scenario, {"nodes": 3, "drives": 1}, ONE_DRIVE)


@pytest.mark.system
@pytest.mark.ci_cases("0")
@pytest.mark.parametrize("seed", range(12))
def test_comparison_alone_gives_an_exact_copy(seed, monkeypatch) -> None:
    monkeypatch.setitem(BUCKETS, "locked", VERSIONED)
    monkeypatch.setattr("tests.unit.services.standby.copying_stores.Store.protect", _do_nothing)

    async def scenario(pair: Pair) -> None:
        history = History(pair.primary, f"compared {seed}")
        await history.begin()
        for _ in range(4):
            for _ in range(40):
                await history.step()
            assert await pair.compare()
            await pair.assert_equal()
            assert await pair.compare() == {}

    run(scenario, *GEOMETRIES[seed % 2])


async def _do_nothing(*_: Any, **__: Any) -> None:
    return None


def test_small_object_needs_one_request_and_a_metadata_change_no_data() -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket", VERSIONED)
        await pair.sync_bucket("bucket")
        encryption = EncryptionSettings(method=SseMethod.S3)
        record = await pair.primary.write("bucket", "k", make_data(60_000), encryption=encryption)
        pair.remote.requests.clear()
        assert await pair.sync("bucket", "k") is KeyOutcome.CHANGED
        assert len(pair.remote.requests) == 1
        await pair.primary.change("bucket", "k", system=record.system | {WRAPPED: "bmV3"})
        pair.remote.received_bytes = 0
        assert await pair.sync("bucket", "k") is KeyOutcome.CHANGED
        assert await pair.sync("bucket", "k") is KeyOutcome.EQUAL
        assert (await pair.standby.head("bucket", "k")).system[WRAPPED] == "bmV3"
        assert pair.remote.received_bytes < 3000

    run(scenario)


@pytest.mark.system
def test_cost_of_a_change_does_not_grow_with_the_versions_of_its_key() -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket", VERSIONED)
        costs, ids = [], []
        for total in (20, 1100):  # more than a page of a listing
            while len(ids) < total:
                ids.append((await pair.primary.write("bucket", "k")).version_id)
            await pair.primary.write("bucket", f"z{total}")
            await pair.compare()
            await pair.primary.write("bucket", "k", b"2")
            await pair.primary.delete("bucket", "k", version=ids[total // 2])
            pair.remote.received_bytes, entries[:] = 0, []
            for version in ("", ids[-1], ids[total // 2]):
                await pair.sync("bucket", "k", version)
            costs.append((pair.remote.received_bytes, len(entries)))
            assert await pair.differences("bucket") == []
        assert costs[0] == costs[1]
        await pair.primary.change("bucket", "k", ids[0], tags={"the": "oldest"})
        assert await pair.differences("bucket") == ["k"]

    entries: list[Any] = []
    original = KeyLister.list_entries

    async def counting(*given: Any, **named: Any) -> Any:
        found, cursor = await original(*given, **named)
        entries.extend(found)
        return found, cursor

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(KeyLister, "list_entries", counting)
        run(scenario, ONE_DRIVE)


@pytest.mark.parametrize("encryption", [None, CUSTOMER], ids=["plain", "encrypted"])
def test_failed_or_damaged_range_is_fetched_again_alone(encryption, monkeypatch) -> None:
    monkeypatch.setattr(version_transfer, "MAX_RANGE_BYTES", MIB // 8)

    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket")
        await pair.sync_bucket("bucket")
        parts = [make_data(MIB // 2 + 5, 1), b"", make_data(MIB // 2, 2)]
        await pair.primary.write_parts("bucket", "k", parts, encryption=encryption)
        faults, waiting, most = {MIB // 4: "lost", MIB: "damaged"}, set(), 0

        async def disturb(request: Any, response: Any) -> Any:
            nonlocal most
            if not isinstance(request, ReadData):
                return response
            waiting.add(request.start)
            await asyncio.sleep(0.05)
            most = max(most, len(waiting))
            waiting.discard(request.start)
            fault = faults.pop(request.start, "")
            if fault == "lost":
                raise TargetDown("no response")
            return bytes([response[0] ^ 1]) + response[1:] if fault else response

        pair.remote.intercept = disturb
        await pair.sync("bucket", "k")
        ranges = [one for one in pair.remote.requests if isinstance(one, ReadData) and one.end]
        assert (len(ranges), most) == (9 + 2, 4)
        await pair.assert_equal()

    run(scenario)


def test_data_that_does_not_match_its_md5_is_not_stored() -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket")
        await pair.sync_bucket("bucket")
        (part,) = (await pair.primary.write("bucket", "k", b"data")).parts
        await pair.primary.change("bucket", "k", parts=(replace(part, etag="0" * 32),))
        with pytest.raises(HoldfastError):
            await pair.sync("bucket", "k")
        assert await pair.standby.contents("bucket") == {}

    run(scenario)


def test_corrupt_version_holds_up_no_other_and_nothing_is_deleted() -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket", VERSIONED)
        old = await pair.primary.write("bucket", "k", b"old")
        await pair.compare()
        await pair.primary.write("bucket", "k", make_data(70_000))
        await pair.primary.write("bucket", "k", b"new")
        await pair.primary.delete("bucket", "k", version=old.version_id)

        async def fail_reads(request: Any, response: Any) -> Any:
            if isinstance(request, ReadData):
                raise CodedError("DataCorrupt")
            return response

        pair.remote.intercept = fail_reads
        with pytest.raises(CodedError):
            await pair.sync("bucket", "k")
        assert await pair.standby.contents("bucket") == {"k": [b"new", b"old"]}

    run(scenario)


@pytest.mark.parametrize("settings", [{}, VERSIONED], ids=["unversioned", "versioned"])
@pytest.mark.parametrize("before", ["write", "tag", "delete"])
@pytest.mark.parametrize("during", ["write", "tag", "delete"])
def test_frozen_leader_puts_back_no_older_state(settings, before, during) -> None:
    async def scenario(pair: Pair) -> None:
        async def act(action: str, mark: str) -> None:
            versions = await pair.primary.versions("bucket")
            if action == "write" or not versions:
                await pair.primary.write("bucket", "k", mark.encode())
            elif action == "tag":
                await pair.primary.change("bucket", "k", tags={"t": mark})
            else:
                await pair.primary.delete("bucket", "k", version=versions[0].version_id)

        async def freeze(_request: Any, response: Any) -> Any:
            pair.remote.intercept = None
            await asyncio.sleep(5)
            await act(during, "during")
            await pair.sync("bucket", "k")
            return response

        await pair.primary.make("bucket", settings)
        await act("write", "first")
        await pair.compare()
        await act(before, "before")
        pair.remote.intercept = freeze
        await asyncio.gather(pair.sync("bucket", "k"), return_exceptions=True)
        await pair.assert_equal()

    run(scenario, ONE_DRIVE)


def test_version_that_is_promoted_during_the_listing_is_not_deleted(monkeypatch) -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket", VERSIONED)
        await pair.primary.write("bucket", "k", b"old")
        new = await pair.primary.write("bucket", "k", b"new")
        await pair.compare()
        lister = pair.primary.world.node(1).objects.lister

        async def promote_first(*given: Any, **named: Any) -> Any:
            monkeypatch.delattr(lister, "list_entries")
            await pair.primary.delete("bucket", "k", version=new.version_id)
            return await lister.list_entries(*given, **named)

        lister.list_entries = promote_first
        await pair.sync("bucket", "k", ALL_VERSIONS)
        assert await pair.primary.contents("bucket") == {"k": [b"old"]}
        assert b"old" in (await pair.standby.contents("bucket"))["k"]

    run(scenario)


@pytest.mark.system
def test_cold_version_becomes_ordinary_data_and_a_transition_is_no_difference() -> None:
    async def scenario(pair: Pair) -> None:
        world: Any = pair.primary.world
        await world.begin()
        await pair.primary.write("bucket", "early", LARGE)
        await pair.compare()
        await pair.primary.write("bucket", "late", LARGE)
        await world.midnight()
        await world.work()
        assert len(await pair.primary.versions(ARCHIVE)) == 2
        assert await pair.differences("bucket") == ["late"]
        await pair.sync("bucket", "late")
        record = await pair.standby.head("bucket", "late")
        assert (record.headers, record.system) == ({}, {})
        assert await pair.standby.read("bucket", "late") == LARGE
        await pair.standby.change("bucket", "late", tags={"after": "the switch"})
        assert await pair.reversed().sync("bucket", "late") is KeyOutcome.CHANGED
        record = await pair.primary.head("bucket", "late")
        assert record.tags and record.headers == {"x-amz-storage-class": "COLD"}
        assert await pair.primary.read("bucket", "late") == LARGE

    run(scenario, kind=ColdCluster)


def test_migration_and_internal_buckets_are_not_copied() -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make(UNSENT_BUCKET)
        await pair.primary.write(UNSENT_BUCKET, "k")
        await pair.primary.make("bucket", {"migration": "minio/bucket", "tagging": "x"})
        await pair.primary.write("bucket", "placeholder", system={"at-source": ""})
        assert await pair.compare() == {"bucket": "NEEDS_COMPARISON"}
        assert await pair.sync("bucket", "placeholder") is KeyOutcome.EQUAL
        assert await pair.standby.list_bucket_names() == ["bucket"]
        assert (await pair.standby.head_bucket("bucket")).settings == {"tagging": "x"}
        for name, key in ((UNSENT_BUCKET, "k"), (SYSTEM_BUCKET, "buckets/bucket")):
            assert await pair.remote.describe_key(DescribeKey(bucket=name, key=key)) == KeyState()
            assert await pair.remote.list_keys(ListKeys(bucket=name)) == KeyPage()
            assert await pair.remote.describe_bucket(DescribeBucket(name)) == BucketState()

    run(scenario)


def test_version_whose_data_was_replaced_is_copied_again() -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket", VERSIONED)
        await pair.sync_bucket("bucket")
        for store, data in ((pair.primary, b"repaired"), (pair.standby, b"damaged")):
            for digit in "21":
                origin = f"{digit * 48} {digit} exact"
                await store.write("bucket", "k", data, system={"replica": origin})
        assert await pair.compare() == {"bucket/k": "CHANGED"}
        await pair.assert_equal()

    run(scenario)


def test_quota_does_not_apply_and_a_deleted_bucket_goes_with_its_keys() -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket")
        for key in "ab":
            await pair.primary.write("bucket", key, b"too large")
        await pair.primary.configure("bucket", quota="1 1")
        with pytest.raises(BucketDiffers):
            await pair.sync("bucket", "a")
        await pair.compare()
        await pair.assert_equal()
        for key in "ab":
            await pair.primary.delete("bucket", key)
        await pair.primary.delete_bucket("bucket")
        assert await pair.sync_bucket("bucket") is BucketOutcome.CHANGED
        assert await pair.standby.list_bucket_names() == []

    run(scenario)


def test_deletion_from_before_versioning_is_applied_below_newer_versions() -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket")
        await pair.primary.write("bucket", "k", b"deleted")
        await pair.compare()
        await pair.primary.delete("bucket", "k")
        await pair.primary.configure("bucket", **VERSIONED)
        ids = [(await pair.primary.write("bucket", "k")).version_id for _ in range(4)]
        await pair.sync_bucket("bucket")
        for version in (*ids[:-1], ""):
            await pair.sync("bucket", "k", version)
        await pair.assert_equal()

    run(scenario)


@pytest.mark.parametrize("settings", [{}, {"versioning": "Suspended"}], ids=["never", "suspended"])
def test_overwritten_key_is_never_absent_after_a_power_cut(settings) -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket", settings)
        await pair.primary.write("bucket", "k", b"old")
        await pair.compare()
        await pair.primary.write("bucket", "k", b"new")
        for moment in itertools.count(1):
            if not await pair.cut_power(moment, pair.sync("bucket", "k")):
                break
            assert await pair.standby.read("bucket", "k") in (b"old", b"new")
        assert moment > 3
        await pair.assert_equal()

    run(scenario)


def test_many_large_copies_share_a_limited_number_of_ranges(monkeypatch) -> None:
    monkeypatch.setattr(version_transfer, "MAX_RANGE_BYTES", 50_000)

    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket")
        await pair.sync_bucket("bucket")
        changes = [Change("bucket", str(number)) for number in range(80)]
        for number, change in enumerate(changes):
            await pair.primary.write("bucket", change.key, make_data(140_000, number))
        waiting = most = 0

        async def count(request: Any, response: Any) -> Any:
            nonlocal waiting, most
            if isinstance(request, ReadData) and request.end:
                most = max(most, waiting := waiting + 1)
                await asyncio.sleep(0.05)
                waiting -= 1
            return response

        pair.remote.intercept, keys = count, pair.keys
        await pair.standby.world.on(
            1,
            lambda *_: asyncio.gather(
                *(keys.sync(one, is_logged=True, rejoin=None) for one in changes)
            ),
        )
        assert most == version_transfer.SHARED_RANGES
        await pair.assert_equal()

    run(scenario, ONE_DRIVE)


@pytest.mark.system
def test_keys_are_copied_while_both_stores_move_them() -> None:
    async def scenario(pair: Pair) -> None:
        history = History(pair.primary, "moving")
        log = await history.begin()
        for is_moving in (False, True):
            if is_moving:
                for store in (pair.primary, pair.standby):
                    store.world.set_weights(0, 1)
                await asyncio.sleep(5)
            for _ in range(40):
                log += await history.step()
            assert not await apply(pair, log)
            log = []
            await pair.assert_equal()
            assert await pair.compare() == {}

    pools = {"nodes": 2, "drives": 2, "pools": (1, 1), "has_layout": True}
    run(scenario, pools, pools)
