"""A step ends although its target is lost for good, or clients try to fill it."""

import asyncio
import json

import pytest

from erasure.key_ranges import POINTS
from erasure.planning.model import PlannedSet
from node.base.errors import QuorumLost
from node.base.limits import GIB, MIB
from node.cluster.drives.set_edits import set_plan
from node.cluster.layout.changes import cancel, remove_drive, remove_nodes, set_code
from node.services.rebalance.page_mover import PageMover
from node.services.repair.relocate import KeyRelocator
from tests.sim.growth import Operator
from tests.sim.world import simulate

pytestmark = pytest.mark.system
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


@pytest.fixture
def stuck(monkeypatch):
    """Objects whose names begin with an element of this list cannot be copied."""
    prefixes, copy_page = ["stuck"], PageMover.copy_page

    def is_stuck(name):
        return name[1].startswith(tuple(prefixes))

    async def relocate(self, name, *arguments, **options):
        if is_stuck(name):
            raise QuorumLost("stuck, for the test")
        return await original(self, name, *arguments, **options)

    def copy_others(self, source, target, page, final_epochs):
        others = {key: name for key, name in page.items() if not is_stuck(name)}
        return copy_page(self, source, target, others, final_epochs)

    original = KeyRelocator.relocate
    monkeypatch.setattr(KeyRelocator, "relocate", relocate)
    monkeypatch.setattr(PageMover, "copy_page", copy_others)
    return prefixes


async def send(world, method, path, body=b"", **options):
    response = await world.client.request(1, method, path, body=body, **options)
    assert 200 <= response.status < 300, f"{method} {path}: {response.error or response.body}"
    return response.body


async def call_admin(world, method, path, **body):
    data = json.dumps(body).encode() if body else b""
    headers = {"content-type": "application/json"}
    found = await send(world, method, f"/admin/v1/{path}", data, port=9001, headers=headers)
    return json.loads(found)


@pytest.mark.ci_cases("1-1-1")
@pytest.mark.parametrize(
    ("targets", "nodes", "seed"),
    [
        (1, 1, 1),
        (2, 3, 2),
        *(
            pytest.param(1 + n % 2, 1 + 2 * (n % 3 > 0), n, marks=pytest.mark.full)
            for n in range(3, 12)
        ),
    ],
)
def test_a_forced_removal_loses_only_what_the_lost_target_had(targets, nodes, seed, stuck):
    async def scenario(world):
        await world.start()
        operator, buckets = Operator(world), [f"bucket{n}" for n in range(4)]
        keys = [f"{kind}{n}" for kind in ("moved", "stuck", "stuck-deleted") for n in range(8)]
        for bucket in ("data", *buckets):
            await send(world, "PUT", f"/{bucket}")
        for key in keys:
            await send(world, "PUT", f"/data/{key}", key.encode())
        await call_admin(world, "POST", "users", name="early")
        await call_admin(world, "POST", "heal", paused=True)  # no step begins
        for _ in range(targets):
            await operator.add_drive(1, capacity_bytes=8 * GIB)
        await world.until(lambda: not any(d.is_new for d in operator.layout.drives), 60)
        drives = [operator.find_drive(f"/node1/disk{2 + n}") for n in range(targets)]
        plan = tuple(PlannedSet(drives=(d,), parity=0, share=POINTS // targets) for d in drives)
        await operator.begin(lambda layout, _: set_plan(layout, plan))
        await call_admin(world, "POST", "heal", paused=False)
        await world.until(lambda: operator.layout.former_ranges, 60)
        await asyncio.sleep(10)
        for key in keys[-8:]:
            await send(world, "DELETE", f"/data/{key}")
        for bucket in buckets:  # this fences a generation that only the target knows
            await send(world, "PUT", f"/{bucket}", VERSIONING, query=[("versioning", "")])
        await call_admin(world, "POST", "users", name="late")
        await asyncio.sleep(10)  # until the drives have a copy of the identities
        place = world.maintenance(1).engine.topology.set_for_key
        lost = {k for k in keys if place("data", k).slots[0].drive_id.hex() == drives[0]}
        expected = {k for k in keys if not k.startswith("moved" if k in lost else "stuck-deleted")}

        operator.fail_drive(1, 2)
        if seed % 4 == 1:
            world.power_off(1)
            await asyncio.sleep(1)
            world.power_on(1)
        await asyncio.sleep(40)
        remedy = str((await call_admin(world, "GET", "cluster"))["actions"])
        assert remedy.index("Start") < remedy.index("--lost --force") < remedy.index("that loses")
        wanted = {"drive": drives[0], "lost": True}
        with pytest.raises(AssertionError, match="add --force"):
            await call_admin(world, "POST", "layout/drives/remove", **wanted)
        shown = await call_admin(world, "POST", "layout/drives/remove", **wanted, force=True)
        assert f"{100 // targets} % of the keys" in str(shown["warnings"])
        await call_admin(
            world, "POST", "layout/drives/remove", **wanted, force=True, confirm=shown["id"]
        )
        await asyncio.sleep(10)

        for attempt in ("during", "after"):  # the other target's step
            listing = (await send(world, "GET", "/data")).decode()
            assert {key for key in keys if f">{key}<" in listing} == expected
            for key in expected:
                assert await send(world, "GET", f"/data/{key}") == key.encode()
            for bucket in buckets:
                await send(world, "PUT", f"/{bucket}/k", b"data")
            await call_admin(world, "POST", "users", name=attempt)
            users = str(await call_admin(world, "GET", "users"))
            assert all(name in users for name in ("early", "late", attempt)), users
            stuck.clear()
            await operator.wait_for_end()

    assert simulate(scenario, seed=seed, nodes=nodes, drives=1, console=True).anomalies == []


async def cancel_after_losing_new_node(world, k, m):
    """A fourth node is lost for good while the objects move from 2+1 to a code that needs it."""
    await world.start()
    operator = Operator(world)
    await operator.clients.prepare()
    await operator.change(set_code, 2, 1)
    await send(world, "PUT", "/data")
    await send(world, "PUT", "/data/stuck", b"data")
    await call_admin(world, "POST", "heal", paused=True)  # the new node gets no keys at 2+1
    await operator.add_node()
    await world.until(lambda: not any(d.is_new for d in operator.layout.drives), 60)
    await operator.begin(set_code, k, m)
    await call_admin(world, "POST", "heal", paused=False)
    await world.until(lambda: operator.layout.former_ranges, 60)
    operator.switch_off(4)
    await asyncio.sleep(15)
    await operator.begin(remove_nodes, world.boxes[4].name, lost=True)
    await operator.begin(cancel)
    return operator


def test_a_blocked_step_ends_without_a_new_node_if_the_operator_accepts_the_risk(stuck):
    async def scenario(world):
        async def read_remedies():
            await asyncio.sleep(10)
            return str((await call_admin(world, "GET", "cluster"))["actions"])

        operator = await cancel_after_losing_new_node(world, 3, 1)
        stuck.clear()
        command = "run `holdfast layout set 2+1 --weaker`"
        assert f"add a drive to any node and {command}" in await read_remedies()
        await operator.add_drive(1)
        assert f"have moved, {command}" in await read_remedies()
        shown = await call_admin(world, "POST", "layout/code", code="2+1")
        wanted = {"code": "2+1", "confirm": shown["id"]}
        with pytest.raises(AssertionError, match="--weaker"):
            await call_admin(world, "POST", "layout/code", **wanted)
        await call_admin(world, "POST", "layout/code", **wanted, weaker=True)
        await operator.wait_for_end()
        node_of = {drive.id: drive.node for drive in operator.layout.drives}
        for each in operator.layout.sets:
            assert len({node_of[drive] for drive in each.drives}) == each.geometry.n == 3
        assert await send(world, "GET", "/data/stuck") == b"data"
        await operator.check_objects()

    assert simulate(scenario, seed=1, nodes=3, drives=1, console=True).anomalies == []


def test_a_change_to_more_parity_can_be_cancelled_after_its_new_node_is_lost(stuck):
    async def scenario(world):
        operator = await cancel_after_losing_new_node(world, 2, 2)
        assert "needs another drive" in str((await call_admin(world, "GET", "layout"))["problems"])
        stuck.clear()
        await operator.wait_for_end()
        assert [each.geometry.n for each in operator.layout.sets] == [3]
        assert await send(world, "GET", "/data/stuck") == b"data"
        await operator.check_objects()

    assert simulate(scenario, seed=1, nodes=3, drives=1, console=True).anomalies == []


def test_clients_leave_a_step_the_space_that_it_needs(stuck):
    async def scenario(world):
        await world.start()
        operator = Operator(world)
        body = operator.rng.randbytes(MIB)
        await send(world, "PUT", "/data")
        for number in range(12):
            await send(world, "PUT", f"/data/stuck{number}", body)
        await operator.add_drive(1, capacity_bytes=48 * MIB)
        await asyncio.sleep(15)
        await operator.begin(remove_drive, operator.find_drive("/node1/disk1"))
        await world.until(lambda: operator.layout.former_ranges, 60)
        statuses = [
            (await world.client.request(1, "PUT", f"/data/new{n}", body=body)).status
            for n in range(48)
        ]
        assert statuses.count(200) > 20 and statuses[-1] == 507
        stuck.clear()
        await operator.wait_for_end()
        assert operator.slot_paths == ["/node1/disk2"]
        for number in range(12):
            assert await send(world, "GET", f"/data/stuck{number}") == body

    assert simulate(scenario, seed=1, nodes=1, drives=1).anomalies == []
