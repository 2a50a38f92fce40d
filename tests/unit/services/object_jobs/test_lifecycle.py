"""Tests that lifecycle rules expire exactly what is due, also during writes and failures."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from node.base.errors import NoSuchKey, Undecided
from node.base.model.lifecycle_rules import action_due_ns, parse_stored_rules
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.objects import NewObjectMetadata, Subresource
from node.base.model.replication import ReplicaOrigin, replica_origin_to_metadata
from node.cluster.shards.upload_bodies import BytesBody
from node.services.objects.store import ObjectStore
from tests.fakes.in_process_cluster import InProcessCluster, simulate_with
from tests.unit.services.object_jobs.lifecycle_rules import ShortDays, bucket, midnight, rule, work
from tests.unit.services.objects.versioning import delete, put, versioned, versions


def run(scenario) -> None:
    simulate_with(ShortDays, scenario)


def test_days_end_at_midnight() -> None:
    assert [action_due_ns(since, 1, 10) for since in (0, 1, 9, 10, 11)] == [10, 20, 20, 20, 30]


def test_objects_expire_by_age_size_and_tags() -> None:
    async def scenario(world: InProcessCluster) -> None:
        where = (
            "<Filter><And><Prefix>tmp/</Prefix><Tag><Key>a</Key><Value>b</Value></Tag>"
            "<ObjectSizeGreaterThan>2</ObjectSizeGreaterThan></And></Filter>"
        )
        await bucket(world, rule("<Expiration><Days>1</Days></Expiration>", where))
        tagged = NewObjectMetadata(tags={"a": "b", "c": "d"})
        for key, size, new in (
            ("tmp/due", 3, tagged),
            ("tmp/small", 2, tagged),
            ("tmp/untagged", 3, NewObjectMetadata()),
            ("other", 3, tagged),
        ):
            await world.on(
                1,
                lambda o, d, k=key, s=size, n=new: o.put(
                    "bucket", k, BytesBody(bytes(s)), n, deadline=d
                ),
            )
        assert await work(world) == 0
        await midnight(world)
        await midnight(world)
        assert await work(world) == 1
        assert await world.keys() == ["other", "tmp/small", "tmp/untagged"]

    run(scenario)


def test_spaces_around_a_prefix_or_tag_select_other_objects() -> None:
    async def scenario(world: InProcessCluster) -> None:
        where = "<Filter><And><Prefix>log </Prefix><Tag><Key>a</Key><Value> b</Value></Tag></And></Filter>"
        await bucket(world, rule("<Expiration><Days>1</Days></Expiration>", where))
        for key, value in (("log 1", " b"), ("log 2", "b"), ("logbook", " b"), ("logs", "b")):
            new = NewObjectMetadata(tags={"a": value})
            await world.on(
                1, lambda o, d, k=key, n=new: o.put("bucket", k, BytesBody(b""), n, deadline=d)
            )
        await midnight(world)
        await midnight(world)
        assert await work(world) == 1
        assert await world.keys() == ["log 2", "logbook", "logs"]

    run(scenario)


def test_a_rule_without_days_keeps_only_the_newest_noncurrent_versions() -> None:
    async def scenario(world: InProcessCluster) -> None:
        keep = "<NewerNoncurrentVersions>2</NewerNoncurrentVersions>"
        action = f"<NoncurrentVersionExpiration>{keep}</NoncurrentVersionExpiration>"
        await bucket(world, rule(action), versioning="Enabled")
        await midnight(world)
        ids = [await put(world, "k", b"%d" % n) for n in range(5)]
        await work(world)  # on the same day
        assert [v.version_id for v in await versions(world)] == ids[:1:-1]

    run(scenario)


def test_noncurrent_versions_markers_and_uploads_expire() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await bucket(
            world,
            rule(
                "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>"
                "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>"
                "<NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>"
                "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation>"
                "</AbortIncompleteMultipartUpload>"
            ),
            versioning="Enabled",
        )
        ids = [await put(world, "k", b"%d" % n) for n in range(5)]
        await put(world, "gone", b"")
        await delete(world, "gone")
        await world.on(
            2, lambda o, d: o.create_upload("bucket", "u", NewObjectMetadata(), deadline=d)
        )
        await midnight(world)
        await midnight(world)
        young = await put(world, "k", b"young")
        assert await work(world) == 4  # three versions and the upload
        assert [v.version_id for v in await versions(world, prefix="k")] == [young, *ids[:2:-1]]
        only = (await versions(world, prefix="gone"))[1]
        await delete(world, "gone", only.version_id)
        await midnight(world)
        assert await work(world) == 5
        assert [v.key for v in await versions(world)] == ["k"] * 3
        uploads = await world.on(1, lambda o, d: o.list_uploads("bucket", deadline=d))
        assert uploads.uploads == ()

    run(scenario)


def test_protected_version_does_not_expire() -> None:
    async def scenario(world: InProcessCluster) -> None:
        noncurrent = "<NoncurrentDays>1</NoncurrentDays>"
        await bucket(
            world,
            rule(f"<NoncurrentVersionExpiration>{noncurrent}</NoncurrentVersionExpiration>"),
            **{"versioning": "Enabled", OBJECT_LOCK: ""},
        )
        held, free = await put(world, "k", b"held"), await put(world, "k", b"free")
        await put(world, "k", b"current")
        await world.on(
            2,
            lambda o, d: o.update_object_lock_state(
                "bucket",
                "k",
                lambda p: replace(p, legal_hold=True),
                aspect=Subresource.LEGAL_HOLD,
                version=held,
                deadline=d,
            ),
        )
        await midnight(world)
        await midnight(world)
        assert await work(world) == 1
        left = [v.version_id for v in await versions(world)]
        assert held in left and free not in left and len(left) == 2
        assert sum(node.engine.lifecycle.status.protected for node in world.up()) == 1

    run(scenario)


def test_object_overwritten_after_listing_does_not_expire() -> None:
    """The overwrite races with the job at varying offsets, and must always survive."""
    stayed = 0
    for moment in range(0, 16, 2):

        async def scenario(world: InProcessCluster, moment: int = moment) -> None:
            nonlocal stayed
            await bucket(world, rule("<Expiration><Days>1</Days></Expiration>"))
            await world.put("k", b"old")
            await midnight(world)
            await midnight(world)

            async def overwrite() -> None:
                await asyncio.sleep(moment * 0.001)
                await world.put("k", b"new", at=3)

            await asyncio.gather(work(world, 1), overwrite())
            assert await world.get("k") == b"new"
            stayed += 1

        run(scenario)
    assert stayed == 8


@pytest.mark.parametrize("versioning", ["Enabled", "Suspended"])
def test_marker_that_covers_a_version_after_listing_does_not_expire(
    versioning: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A late replica is stored below a marker, and a null marker is replaced by another with the same id."""

    async def scenario(world: InProcessCluster) -> None:
        expired = "<ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker>"
        await bucket(world, rule(f"<Expiration>{expired}</Expiration>"), versioning=versioning)
        marker = await delete(world, "k")
        await delete(world, "lone")
        expire_batch, covered = ObjectStore.expire_batch, []

        async def store_version_below_marker() -> str:
            if versioning == "Suspended":
                await versioned(world, "Enabled")
                version = await put(world, "k", b"old")
                await versioned(world, "Suspended")
                await delete(world, "k")
                return version
            origin = ReplicaOrigin("f" * 48, 1)
            new = NewObjectMetadata(system=replica_origin_to_metadata(origin))
            await world.on(2, lambda o, d: o.put("bucket", "k", BytesBody(b"old"), new, deadline=d))
            return origin.version_id

        async def expire_late(objects: ObjectStore, *arguments, deadline: float):
            if not covered:
                covered.append(await store_version_below_marker())
            return await expire_batch(objects, *arguments, deadline=deadline)

        monkeypatch.setattr(ObjectStore, "expire_batch", expire_late)
        await midnight(world)
        assert await work(world) == 1
        assert [one.version_id for one in await versions(world)] == [marker, *covered]
        with pytest.raises(NoSuchKey):
            await world.get("k")
        assert [node.engine.lifecycle.status.problem for node in world.up()] == [""] * 4

    run(scenario)


def test_expiration_continues_while_a_node_is_offline(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("node.services.object_jobs.lifecycle_actions.EXPIRATION_BATCH", 3)

    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rule("<Expiration><Days>1</Days></Expiration>"))
        for number in range(12):
            await world.put(f"k{number}", b"1")
        await midnight(world)
        await midnight(world)
        await world.crash_during(1, 60, world.node(1).engine.lifecycle.run_once())
        there = await world.keys(at=2)
        assert there, "the job finished before the crash point"
        assert await work(world) == len(there)
        assert world.node(2).engine.lifecycle.status.problem == ""
        assert await world.keys(at=2) == []
        await world.power_on(1)
        await world.repair()
        world.power_off(2)
        await world.detect_failures()
        assert await world.keys(at=1) == []
        with pytest.raises(NoSuchKey):
            await world.get("k11", at=1)

    run(scenario)


def test_expiration_waits_for_a_write_quorum() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await bucket(world, rule("<Expiration><Days>1</Days></Expiration>"))
        await world.put("k", b"1")
        await midnight(world)
        await midnight(world)
        for number in (3, 4):
            world.power_off(number)
        await world.detect_failures()
        assert await work(world) == 0
        assert "8 drives are offline" in world.node(1).engine.lifecycle.status.problem
        (report,) = world.node(1).engine.scheduler.build_reports()
        assert "8 drives are offline" in report.blocked
        assert not any(world.pending()), "no write was attempted"
        for number in (3, 4):
            await world.power_on(number)
        assert await work(world) == 1

    run(scenario)


def test_disabled_rules_are_ignored() -> None:
    on = rule("<Expiration><Days>1</Days></Expiration>")
    assert len(parse_stored_rules(on)) == 1
    assert parse_stored_rules(on.replace("Enabled", "Disabled")) == ()


def test_failing_abort_blocks_no_other_expiration(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await bucket(
            world,
            rule(
                "<Expiration><Days>1</Days></Expiration>"
                "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation>"
                "</AbortIncompleteMultipartUpload>"
            ),
        )
        await world.put("k", b"due")
        for key in ("a", "b"):
            await world.on(
                1,
                lambda o, d, key=key: o.create_upload(
                    "bucket", key, NewObjectMetadata(), deadline=d
                ),
            )
        for node in world.up():
            abort = node.objects.abort_upload

            async def refusing(
                name: str, key: str, *rest: str, abort=abort, deadline: float
            ) -> None:
                if key == "a":
                    raise Undecided("in doubt")
                await abort(name, key, *rest, deadline=deadline)

            monkeypatch.setattr(node.objects, "abort_upload", refusing)
        await midnight(world)
        await midnight(world)
        assert await work(world) == 2
        assert await world.keys() == []
        page = await world.on(2, lambda o, d: o.list_uploads("bucket", deadline=d))
        assert [upload.key for upload in page.uploads] == ["a"]

    run(scenario)


def test_delayed_expiration_spares_a_version_that_was_current_again(monkeypatch) -> None:
    async def scenario(world: InProcessCluster) -> None:
        days = "<NoncurrentDays>1</NoncurrentDays>"
        action = f"<NoncurrentVersionExpiration>{days}</NoncurrentVersionExpiration>"
        await bucket(world, rule(action), versioning="Enabled")
        old, new = await put(world, "k", b"old"), await put(world, "k", b"new")
        expire_batch, newest = ObjectStore.expire_batch, []

        async def expire_late(*arguments, **options):
            await delete(world, "k", new)
            newest.append(await put(world, "k", b"newest"))
            return await expire_batch(*arguments, **options)

        monkeypatch.setattr(ObjectStore, "expire_batch", expire_late)
        await midnight(world)
        await midnight(world)
        assert await work(world) == 0
        assert [v.version_id for v in await versions(world)] == [newest[0], old]

    run(scenario)
