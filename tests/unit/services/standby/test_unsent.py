"""A former primary keeps and lists what it had not sent. In these tests it is `pair.standby`."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from node.base.errors import CodedError
from node.base.model.object_lock_rules import RetentionMode
from node.base.model.standby import UNSENT_BUCKET
from node.services.objects.store import ObjectStore
from node.services.standby.key_copier import KeyOutcome
from node.services.standby.key_messages import BucketDiffers
from node.services.standby.unsent import Rejoin
from tests.fakes.in_process_cluster import make_data
from tests.unit.services.standby.copying_stores import (
    CUSTOMER,
    LOCKED,
    ONE_DRIVE,
    VERSIONED,
    Pair,
    plain_keys_and_small_parts,  # noqa: F401
    run,
)
from tests.unit.services.standby.key_histories import BUCKETS, History

KINDS = pytest.mark.parametrize("settings", [{}, VERSIONED], ids=["unversioned", "versioned"])


async def fork(pair: Pair, settings: dict[str, str], *keys: str) -> float:
    """Gives both stores a bucket with these keys, and returns a time between that and what follows."""
    await pair.standby.make("bucket", settings)
    for key in keys:
        await pair.standby.write("bucket", key, b"sent")
    await pair.reversed().compare()
    await asyncio.sleep(2)
    return pair.now() - 1


async def discard(pair: Pair, *, deletes_kept: bool) -> None:
    while await pair.standby.world.on(
        1, lambda _, d: pair.unsent.discard_page(deletes_kept=deletes_kept, deadline=d)
    ):
        pass


@KINDS
def test_unsent_writes_are_kept_or_moved_and_other_changes_are_undone(settings) -> None:
    async def scenario(pair: Pair) -> None:
        old, new = pair.standby, pair.primary
        fork_s = await fork(pair, settings, "overwritten", "deleted", "tagged", "gone there")
        await old.write(
            "bucket", "overwritten", b"unsent", encryption=CUSTOMER, system={"acl": "-"}
        )
        await old.write("bucket", "only here", b"unsent")
        await old.delete("bucket", "deleted")
        await old.change("bucket", "tagged", tags={"a": "b"})
        await old.configure("bucket", tagging="unsent")
        (gone,) = await new.versions("bucket", "gone there")
        await new.delete("bucket", "gone there", version=gone.version_id)
        changed = frozenset(("bucket", key) for key in ("", "deleted", "tagged", "overwritten"))
        for rejoin in (Rejoin(fork_s, changed), Rejoin(fork_s, changed), None):
            await pair.compare(rejoin)
            assert await old.contents("bucket") == {
                **await new.contents("bucket"),
                "only here": [b"unsent"],
            }
            assert await old.contents(UNSENT_BUCKET) == {"bucket/overwritten": [b"unsent"]}
            assert await pair.list_unsent() == {
                ("kept", "bucket", "only here", 1),
                ("moved", "bucket", "overwritten", 1),
                *(("undone", "bucket", key, 0) for key in ("", "deleted", "tagged")),
            }
        moved = await old.head(UNSENT_BUCKET, "bucket/overwritten")
        assert (moved.owner, moved.system["sse"], "acl" in moved.system) == (
            "root",
            "customer",
            False,
        )
        assert await old.world.on(1, lambda _, d: pair.unsent.count(deadline=d)) == 5
        await discard(pair, deletes_kept=True)
        assert (await pair.list_unsent(), await old.list_bucket_names()) == (set(), ["bucket"])
        await pair.assert_equal()

    run(scenario)


@KINDS
def test_kept_key_is_moved_when_the_primary_writes_it(settings) -> None:
    async def scenario(pair: Pair) -> None:
        fork_s, key = await fork(pair, settings), "é" * 512
        written = [make_data(200_000, number) for number in range(4)]
        for data in written:
            await pair.standby.write("bucket", key, data)
        await pair.compare(Rejoin(fork_s))
        await pair.primary.write("bucket", key, b"new")
        assert await pair.sync("bucket", key) is KeyOutcome.UNSENT
        await pair.assert_equal()
        ((name, moved),) = (await pair.standby.contents(UNSENT_BUCKET)).items()
        assert moved == written[::-1][: 4 if settings else 1]
        assert name.startswith("bucket/éé") and len(name.encode()) <= 1024
        assert await pair.list_unsent() == {("moved", "bucket", key, len(moved))}

    run(scenario)


def test_after_an_overflow_what_may_be_unsent_is_moved() -> None:
    async def scenario(pair: Pair) -> None:
        fork_s = await fork(pair, {}, "k")
        await pair.primary.delete("bucket", "k")
        await pair.compare(Rejoin(fork_s, overflowed=frozenset({"bucket"})))
        await pair.assert_equal()
        assert await pair.standby.contents(UNSENT_BUCKET) == {"bucket/k": [b"sent"]}

    run(scenario)


@pytest.mark.parametrize("ending", ["taken", "discarded", "failback"])
def test_bucket_that_only_this_store_has_is_kept(ending) -> None:
    async def scenario(pair: Pair) -> None:
        old, new, fork_s = pair.standby, pair.primary, await fork(pair, {})
        await old.make("own")
        await old.write("own", "k", b"unsent")
        for rejoin in (Rejoin(fork_s), None):
            assert await pair.compare(rejoin) == {"own": "UNSENT", "own/k": "UNSENT"}
        assert await pair.list_unsent() == {("kept", "own", "", 0), ("kept", "own", "k", 1)}
        if ending == "taken":
            await new.make("own", VERSIONED)
        elif ending == "discarded":
            await discard(pair, deletes_kept=True)
            assert await old.list_bucket_names() == ["bucket"]
        else:
            await pair.reversed().compare()
        await pair.compare()
        await pair.assert_equal()
        expected = {("undone", "own", "", 0), ("moved", "own", "k", 1)}
        assert await pair.list_unsent() == (expected if ending == "taken" else set())

    run(scenario)


def test_cleanup_at_a_primary_leaves_kept_objects() -> None:
    async def scenario(pair: Pair) -> None:
        fork_s = await fork(pair, {})
        await pair.standby.write("bucket", "k", b"unsent")
        await pair.compare(Rejoin(fork_s))
        await discard(pair, deletes_kept=False)
        assert await pair.list_unsent() == set()
        assert await pair.standby.contents("bucket") == {"k": [b"unsent"]}

    run(scenario)


def test_versioning_that_was_not_sent_is_undone_after_its_versions_are_moved() -> None:
    async def scenario(pair: Pair) -> None:
        fork_s = await fork(pair, {}, "k")
        await pair.standby.configure("bucket", **VERSIONED)
        for key in ("k", "own", "own"):
            await pair.standby.write("bucket", key, b"unsent")
        await pair.compare(Rejoin(fork_s))
        await pair.assert_equal()
        moved = {"bucket/k": [b"unsent"], "bucket/own": [b"unsent"] * 2}
        assert await pair.standby.contents(UNSENT_BUCKET) == moved

    run(scenario)


@pytest.mark.parametrize("has_overflowed", [False, True])
def test_a_policy_that_comes_back_exposes_no_unsent_object(has_overflowed, monkeypatch) -> None:
    configure, exposed = ObjectStore.configure_bucket, []

    async def scenario(pair: Pair) -> None:
        async def note_contents(*arguments, **options):
            exposed.append(await pair.standby.contents("bucket"))
            return await configure(*arguments, **options)

        fork_s = await fork(pair, {"policy": "public"}, "sent")
        await pair.standby.configure("bucket", policy="private")
        await pair.standby.write("bucket", "secret", b"unsent")
        rejoin = Rejoin(fork_s, frozenset({("bucket", ""), ("bucket", "secret")}))
        if has_overflowed:
            rejoin = Rejoin(fork_s, overflowed=frozenset({"bucket"}))
        monkeypatch.setattr(ObjectStore, "configure_bucket", note_contents)
        await pair.compare(rejoin)
        await pair.assert_equal()
        assert [list(each) for each in exposed] == [["sent"]]
        assert await pair.standby.contents(UNSENT_BUCKET) == {"bucket/secret": [b"unsent"]}

    run(scenario)


def test_retained_unsent_version_outlives_its_retention() -> None:
    async def scenario(pair: Pair) -> None:
        fork_s = await fork(pair, LOCKED, "k")
        await pair.standby.write("bucket", "k", b"unsent")
        until_ns = int((pair.now() + 100) * 1e9)
        await pair.standby.protect("bucket", "k", mode=RetentionMode.COMPLIANCE, until_ns=until_ns)
        assert await pair.compare(Rejoin(fork_s)) == {"bucket/k": "RETAINED"}
        await asyncio.sleep(101)
        await pair.compare()
        await pair.assert_equal()
        assert await pair.standby.contents(UNSENT_BUCKET) == {"bucket/k": [b"unsent"]}

    run(scenario)


def test_nothing_is_moved_into_a_users_bucket() -> None:
    async def scenario(pair: Pair) -> None:
        fork_s = await fork(pair, {}, "k")
        await pair.standby.make(UNSENT_BUCKET, VERSIONED)
        await pair.standby.write(UNSENT_BUCKET, "alice's")
        await pair.standby.write("bucket", "k", b"unsent")
        with pytest.raises(CodedError):
            await pair.compare(Rejoin(fork_s))
        await discard(pair, deletes_kept=True)
        assert await pair.standby.contents("bucket") == {"k": [b"unsent"]}
        assert await pair.standby.contents(UNSENT_BUCKET) == {"alice's": [b"1"]}

    run(scenario)


async def list_data(store: Any) -> set[tuple[str, int, bytes]]:
    """Returns the path, time and data of every version, with moved ones under their former path."""
    found = set()
    for bucket in await store.list_bucket_names():
        for one in await store.versions(bucket):
            if not one.is_delete_marker:
                path = one.key if bucket == UNSENT_BUCKET else f"{bucket}/{one.key}"
                found.add((path, one.mtime_ns, await store.read(bucket, one.key, one.version_id)))
    return found


@pytest.mark.system
@pytest.mark.ci_cases("0", "1")
@pytest.mark.parametrize("seed", range(30))
def test_no_unsent_version_is_lost_despite_power_cuts(seed, monkeypatch) -> None:
    monkeypatch.setitem(BUCKETS, "locked", LOCKED)

    async def scenario(pair: Pair) -> None:
        old, new = History(pair.standby, f"old {seed}"), History(pair.primary, f"new {seed}")
        await old.begin()
        for _ in range(old.rng.randint(0, 30)):
            await old.step()
        await pair.reversed().compare()
        sent, fork_s = await list_data(pair.standby), pair.now()
        log = [change for _ in range(25) for change in await old.step()]
        for _ in range(15):
            await new.step()
        unsent = await list_data(pair.standby) - sent
        rejoin = Rejoin(fork_s, frozenset((change.bucket, change.key) for change in log))
        moments = [old.rng.randint(1, 250) for _ in range(12)]
        assert any([await pair.cut_power(moment, pair.compare(rejoin)) for moment in moments])
        for given in (rejoin, None):
            with suppress(BucketDiffers):  # a retained version keeps a replaced bucket
                outcomes = await pair.compare(given)
                assert given or set(outcomes.values()) <= {"UNSENT", "RETAINED"}
        assert unsent <= await list_data(pair.standby)
        listed = {f"{bucket}/{key}" for _, bucket, key, _ in await pair.list_unsent()}
        assert {path for path, _, _ in unsent} <= listed

    run(scenario, ONE_DRIVE, {"nodes": 1, "drives": 2})
