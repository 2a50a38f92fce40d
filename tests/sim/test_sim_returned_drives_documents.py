"""Internal documents that were written while a drive was away lose too many shards when another drive dies."""

from __future__ import annotations

import asyncio
from functools import partial

import msgspec
import pytest

from node.base.errors import QuorumLost
from node.base.limits import SESSION_S
from node.cluster.layout import changes
from node.services.documents.store import DocumentCorrupt
from node.services.events import event_outbox
from node.services.rebalance import source_drain
from node.services.repair.tombstones import passes
from node.services.replication import resync_progress
from tests.sim import timed_data as clock
from tests.sim.drive_changes import node, run
from tests.sim.drive_loss import fail_drive
from tests.sim.returned_drives import SHAPES, Owner, on_each_shape
from tests.sim.sample_requests import call_iam
from tests.sim.world import SimulatedCluster

pytestmark = pytest.mark.system
EMPTY_MAP = b"\x80"  # in MessagePack
AUTOMATIC = {
    "cold/sweep": b"{}",
    "inventory/bucket/report": b"{}",
    "config/iam/uses": EMPTY_MAP,
    "lifecycle/progress": b"{}",
    passes.CURSOR_PREFIX + "9": b"null",
    "config/repair.json": b'{"paused": false}',
    "replication/resync-requests": b"{}",
    "config/console/ended": EMPTY_MAP,
    source_drain.CURSOR_PREFIX + "9": b"{}",
    "jobs/upload-cleanup": b"{}",
}
ON_COMMAND = {
    "config/jobs.json": b"{}",
    event_outbox.EVENTS + "0001": event_outbox.encode_events(()),
    resync_progress.PREFIX + "bucket": b"{}",
}
HOLD = "<LegalHold><Status>OFF</Status></LegalHold>"


async def give_up(world: SimulatedCluster) -> int:
    path, query = "/admin/v1/heal/give-up", [("records", "true")]
    return (await world.client.request(1, "POST", path, query=query, port=9001)).status


async def read(world: SimulatedCluster, name: str) -> bytes:
    documents = world.engine(1).data_path.documents
    found = await world.on(1, documents.read(name, deadline=world.now + 9))
    assert found is not None
    return found.data


async def wait_for_automatic_remedies(owner: Owner) -> None:
    for _ in range(14):  # the log of the identities is checked every five minutes
        await asyncio.sleep(30)
        listed = (await owner.call("heal/unreadable"))["objects"]
        left = {each["key"] for each in listed if "give-up --records" in each["remedy"]}
        if len(left) == len(listed) and {"buckets/worm", "config/jobs.json"} <= left:
            return
    pytest.fail(f"unreadable: {[(each['key'], each['reason']) for each in listed]}")


@pytest.mark.ci_cases("1x3-offline")
@pytest.mark.parametrize("away", ["offline", "lost"])
@on_each_shape
def test_the_remedies_lead_back_to_a_working_store(shape: str, away: str) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        owner, client = Owner(world), clock.Owner(world)
        await client.write()
        retention = (await client.send("GET", "/worm/a", retention="")).body
        await owner.take_out(leaves_blank=False)
        if away == "lost":
            await world.change_layout(
                partial(changes.remove_drive, facts={}, drive_id=owner.id, lost=True)
            )
        await client.send("PUT", "/worm", clock.RULES, lifecycle="")
        assert (await call_iam(world, "CreateUser")).status == 200
        write = world.engine(1).data_path.documents.write
        # A request would also rewrite the version, which survives only if it is in another erasure set.
        lock = {f"lock/worm/a\0{client.version}": b"- 0 OFF"}
        for name, data in (AUTOMATIC | ON_COMMAND | lock).items():
            await world.on(1, write(name, data, expected=None, deadline=world.now + 9))
        session_end_s = world.boxes[1].wall_s() + SESSION_S
        await asyncio.sleep(5)  # until the commit marks are durable

        if away == "offline":
            fail_drive(owner.dead, hangs=False)
            await owner.put_back()
            assert await give_up(world) == 400
            for name in ("config/repair.json", "buckets/worm"):
                with pytest.raises(QuorumLost) as raised:
                    await read(world, name)
                assert not isinstance(raised.value, DocumentCorrupt)
            owner.replace_dead_drive()
        else:
            owner.replace_dead_drive()
            await owner.put_back()
            if await owner.list_remedies():
                await owner.follow_status()
        await wait_for_automatic_remedies(owner)
        assert "ObjectsUnreadable" in await client.list_problems()
        assert [await give_up(world) for _ in range(2)] == [200, 400]

        assert (await client.send("GET", "/worm/a")).headers["x-amz-object-lock-legal-hold"] == "ON"
        assert (await client.send("GET", "/worm/a", retention="")).body == retention
        await client.send("PUT", "/worm/a", HOLD, **{"legal-hold": ""})
        await client.send("DELETE", "/worm/a", status=403, versionId=client.version)
        await client.send("PUT", "/worm", clock.LOCK, **{"object-lock": ""})
        assert (await call_iam(world, "GetUser")).status == 200
        assert (await call_iam(world, "DeleteUser")).status == 200
        ended = msgspec.msgpack.decode(await read(world, "config/console/ended"))
        assert ended[b""] >= session_end_s
        await asyncio.sleep(60)
        assert await client.list_problems() == set()
        if shape == "3x1":  # nodes without a copy report this until the third has restored its own
            world.anomalies[:] = [each for each in world.anomalies if "open no copy" not in each]

    run(scenario, console=True, **SHAPES[shape])


def test_the_trusted_time_survives_on_one_drive() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        owner, client = Owner(world), clock.Owner(world)
        await owner.take_out(leaves_blank=False)
        client.set_clocks(clock.YEAR)
        assert await client.confirm() == 200
        confirmed_s = world.boxes[1].wall_s()
        client.set_clocks(10 * clock.YEAR)
        await asyncio.sleep(15)
        fail_drive(owner.dead, hangs=False)
        await owner.put_back()
        state = node(world).clock_keeper.advance()
        assert state is not None and 0 <= state.time_s - confirmed_s < 100
        owner.replace_dead_drive()

    run(scenario, console=True, **SHAPES["1x3"])
