"""A client's delete by version id reaches the target, and nothing else deletes a copy."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from node.base.errors import Shed, TargetFailed, Unavailable
from node.base.model.notifications import NotificationEvent
from node.base.model.object_lock_rules import ObjectLocked
from node.base.model.replication import REPLICATION
from node.base.model.replication_changes import mark_for_resending
from node.services.replication import deletion_sweep
from node.services.replication.deletion_store import PREFIX
from node.services.replication.outbox import ReplicationOutbox
from tests.fakes.in_process_cluster import simulate_with
from tests.unit.services.replication.replicating_cluster import ReplicatingCluster, run
from tests.unit.services.replication.two_way import (
    DELETES,
    Bucket,
    configuration,
    count_failures,
    outage,
    settle,
    sweep,
)


async def pair(world, options=DELETES):
    """Returns two buckets that replicate to each other, and a version that the first has sent."""
    here = await Bucket(world, "here").create("there", options=options)
    there = await Bucket(world, "there").create("here", options=options)
    version = await here.write()
    await settle(world)
    world.requests.clear()
    return here, there, version


def run_on_one_drive(scenario, kind=ReplicatingCluster):
    """Hours of virtual time cost little on a single node."""
    simulate_with(kind, scenario, nodes=1, drives=1)


async def count_records(world):
    lister = world.up()[0].engine.data_path.lister
    entries = lister.scan_system_bucket(PREFIX, lambda: world.clock.monotonic() + 10)
    return len([entry async for entry in entries])


async def count_pending(world):
    backlog = world.up()[0].maintenance.replication_backlog
    queued = await backlog.count_queued("here", deadline=world.clock.monotonic() + 10)
    return sum(len(one.versions) for one in queued.values())


def deletes_sent(world):
    return [path for method, path in world.requests if method == "DELETE"]


def test_deletions_arrive_once_and_their_records_go_away() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await pair(world)
        newer, marker = await here.write(body=b"2"), await here.write(body=None)
        await settle(world)
        world.requests.clear()
        await here.delete([newer, marker])
        assert await count_pending(world) == 2
        await settle(world)
        assert await there.list_versions() == [version] and await count_pending(world) == 0
        assert deletes_sent(world) == [f"/there/k?versionId={one.id}" for one in (newer, marker)]
        await sweep(world, deletion_sweep.KEEP_S + 600)
        await settle(world)
        assert await count_records(world) == 0 and len(deletes_sent(world)) == 2

    run_on_one_drive(scenario)


def test_no_deletion_is_sent_by_default_or_for_a_lifecycle_rule_or_after_unlinking() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, expired = await pair(world)
        unlinked, later = await here.write(body=b"2"), await here.write(body=b"3")
        await settle(world)
        await world.on(
            1, lambda o, d: o.expire_version("here", "k", expired.id, lambda *_: True, deadline=d)
        )
        await settle(world)
        await here.delete([unlinked])
        await here.configure(**{REPLICATION: configuration(["there"], "")})
        await here.delete([later])
        await sweep(world)
        await settle(world)
        assert await there.list_versions() == [later, unlinked, expired]

    run_on_one_drive(scenario)


def test_delete_that_fails_destroys_no_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await pair(world)
        await here.hold(version, True)
        with pytest.raises(ObjectLocked):
            await here.delete([version])
        assert await count_records(world) == 0
        await here.hold(version, False)

        async def lost(*_: Any, **__: Any) -> None:
            raise Unavailable("the drive is gone")

        with monkeypatch.context() as patched, pytest.raises(Unavailable):
            patched.setattr(
                "node.services.objects.version_records.VersionRecords.delete_current", lost
            )
            await here.delete([version])
        assert await count_records(world) == 1
        await sweep(world)
        await settle(world)
        await sweep(world, deletion_sweep.SETTLE_S + 600)
        assert await there.has(version) and await count_records(world) == 0

    run_on_one_drive(scenario)


def test_deletion_survives_a_full_outbox_and_a_long_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await pair(world)

        async def full(*_: Any) -> None:
            raise Shed("too many events are waiting for delivery")

        with monkeypatch.context() as patched:
            patched.setattr(ReplicationOutbox, "add", full)
            await here.delete([version])
            await sweep(world)
        assert await count_pending(world) == 0
        world.fault = outage
        await sweep(world)
        with monkeypatch.context() as patched:
            patched.setattr("node.services.events.event_delivery.EVENTS_KEEP_S", 10.0)
            await world.run_delivery()
            assert await count_pending(world) == 1
            await asyncio.sleep(600)
            await world.run_delivery()
        assert await count_pending(world) == 0 and await there.has(version)
        await sweep(world)
        await settle(world)
        assert not await there.has(version) and count_failures(world) == 0

    run_on_one_drive(scenario)


@pytest.mark.system
@pytest.mark.ci_cases("25", "70")
@pytest.mark.parametrize("moment", range(1, 150, 3))
def test_both_sides_agree_after_a_power_off(moment: int) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await pair(world)
        newer = await here.write(body=b"2")
        await settle(world)
        acknowledged = []

        async def delete() -> None:
            for one in (newer, version):
                await here.delete([one])
                acknowledged.append(one)

        await world.lose_power_at(moment, delete)
        here.at = there.at = 2
        await sweep(world, 30)
        await settle(world)
        left = await here.list_versions()
        assert await there.list_versions() == left
        assert not any(one in left for one in acknowledged)

    run(scenario)


def test_locked_copy_stays_and_blocks_nothing() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await pair(world)
        await there.hold(version, True)
        await here.delete([version])
        newer = await here.write(body=b"2")
        await settle(world)
        assert [one.id for one in await there.list_versions()] == [newer.id, version.id]
        assert count_failures(world) == 1 and await count_pending(world) == 0

    run_on_one_drive(scenario)


def test_hold_that_was_lifted_just_before_the_delete_is_lifted_at_the_target() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await pair(world)
        await here.hold(version, True)
        await settle(world)
        await here.hold(version, False)
        await here.delete([version])
        await settle(world)
        assert not await there.has(version) and count_failures(world) == 0

    run_on_one_drive(scenario)


def test_other_side_cannot_resend_a_version_whose_deletion_is_on_its_way() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await pair(world)
        world.fault = lambda method, url: outage(method, url) if ":9000/there" in url else None
        await here.delete([version])

        async def resend(objects: Any, deadline: float) -> None:
            await objects.update_replication_metadata(
                "there",
                "k",
                version.id,
                lambda now: mark_for_resending(now, "default/here", None),
                deadline=deadline,
            )
            await objects.replication.add("there", "k", await there.find(version))

        await world.on(1, resend)
        await world.run_delivery(4)
        assert ("PUT", "/here/k") in world.requests and not await here.has(version)
        await settle(world)
        assert not await there.has(version)

    run_on_one_drive(scenario)


class SlowUploads(ReplicatingCluster):
    """Lets `overtake` happen between reading an upload's data and its arrival."""

    overtake = None

    async def request(self, method, url, headers, body, **options):
        if method != "PUT" or self.overtake is None:
            return await super().request(method, url, headers, body, **options)
        data = body if isinstance(body, bytes) else b"".join([bytes(c) async for c in body])
        overtake, self.overtake = self.overtake, None
        return await overtake(lambda: self.request(method, url, headers, data, **options))


def test_upload_of_a_frozen_sender_is_deleted_again() -> None:
    async def scenario(world: SlowUploads) -> None:
        here, there, old = await pair(world)
        version = await here.write(body=b"2")

        async def overtake(arrive):
            await here.delete([version])
            await settle(world)
            return await arrive()

        world.overtake, node = overtake, world.node(2)
        event = NotificationEvent("default/there", "here", "k", "", 0, version.id)
        await world.spawn(node.process, node.maintenance.replicator.deliver(event))
        assert await there.has(version)
        await settle(world)
        assert await there.list_versions() == [old]

    simulate_with(SlowUploads, scenario)


def test_upload_that_arrives_after_its_timeout_is_deleted_again() -> None:
    async def scenario(world: SlowUploads) -> None:
        here, there, old = await pair(world)
        version, delayed = await here.write(body=b"2"), []

        async def time_out(arrive):
            delayed.append(arrive)
            raise TargetFailed("did not respond")

        world.overtake = time_out
        while not delayed:
            await world.run_delivery(1)
        world.fault = outage
        await here.delete([version])
        await settle(world)
        await delayed[0]()
        assert await there.has(version)
        await sweep(world, deletion_sweep.SETTLE_S + 600)
        await settle(world)
        assert await there.list_versions() == [old]

    run_on_one_drive(scenario, SlowUploads)
