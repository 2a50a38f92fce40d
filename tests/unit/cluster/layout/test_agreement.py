"""Runs the agreement of several nodes in virtual time, with lossy messages, crashes and failing drives."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Collection, Coroutine
from functools import partial, wraps
from unittest import mock

import pytest
from msgspec.structs import replace

from node.base.errors import ClientError, TargetDown, Unavailable
from node.base.protocol import drive_ops
from node.cluster.drives.format_file import ClusterLayout, FormatError, new_format, new_pool
from node.cluster.drives.layout_edits import derive_layout, put_node
from node.cluster.drives.members import LayoutNode, MemberState
from node.cluster.layout.agreement import LayoutAgreement
from node.cluster.layout.vote_files import VoteFiles
from tests.fakes.virtual_time import LoopClock, SeededRng, run_virtual

CLOCK = LoopClock()


class Node:
    """A node with two drives. It never stores format.json, so only its votes survive a restart."""

    def __init__(self, world: World, name: str) -> None:
        self.world, self.name = world, name
        self.drives = {drive.id: drive.number for drive in world.first.drives_of(name)}
        self.files = [b"", b""]
        self.failed: set[int] = set()
        self.tasks: set[asyncio.Task] = set()
        self.start()

    def start(self) -> None:
        self.stop()
        self.cluster, self.is_up = self.world.first, True
        self.agreement = LayoutAgreement(
            me=self.name,
            formats=self,
            files=VoteFiles(lambda: self.drives, self.access_drive),
            online_peers=lambda: [n.name for n in self.world.nodes if n.is_up and n is not self],
            call_peer=self.world.call,
            derive_layout=partial(derive_layout, volumes=()),
            clock=CLOCK,
            rng=SeededRng(self.world.rng.getrandbits(32)),
            log=mock.Mock(),
        )
        self.agreement.wake()
        self.background = self.spawn(self.agreement.run())

    def stop(self) -> None:
        self.is_up = False
        for task in self.tasks:
            task.cancel()

    def spawn(self, work: Coroutine) -> asyncio.Task:
        self.tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(self.tasks.discard)
        return task

    def merge_peer_format(self, other: ClusterLayout) -> None:
        self.world.values.setdefault(other.revision, set()).add(other.cluster_wide_fields)
        if other.revision > self.cluster.revision:
            self.cluster = other
            self.agreement.wake()

    async def write_format_to_local_drives(self) -> None:
        pass

    async def access_drive(self, index: int, op: drive_ops.DriveOp, *, deadline: float):
        await asyncio.sleep(self.world.rng.uniform(0, self.world.sync_s))
        if index in self.failed:
            raise TargetDown("the drive has failed")
        if isinstance(op, drive_ops.VotesRead):
            return drive_ops.FileContents(self.files[index])
        self.files[index] = op.data
        return drive_ops.Done()

    async def change(self, edit, lost: Collection[str] = ()) -> ClusterLayout:
        return await self.agreement.change(edit, deadline=CLOCK.monotonic() + 600, lost=lost)

    async def mark(self, name: str) -> ClusterLayout:
        entry = LayoutNode(id=name, address="", state=MemberState.REMOVED)
        return await self.change(partial(put_node, node=entry))

    async def declare_lost(self, *names: str) -> ClusterLayout:
        def edit(layout: ClusterLayout) -> ClusterLayout:
            for name in names:
                layout = put_node(layout, replace(layout.nodes_by_id[name], state=MemberState.LOST))
            return layout

        return await self.change(edit, names)


class World:
    def __init__(self, count: int, seed: int) -> None:
        self.rng, self.loss, self.sync_s, self.messages = random.Random(seed), 0.0, 0.01, 0
        names = tuple(map(str, range(count)))
        ids = tuple(self.rng.randbytes(16) for _ in range(2 * count))
        pool = new_pool(nodes=names, drives_per_node=2, parity=1, drive_ids=ids)
        old = new_format(cluster_id=bytes(16), pool=pool, durability="strict", created="")
        self.first = derive_layout(old, ())
        self.values: dict[int, set[object]] = {}
        self.nodes = [Node(self, name) for name in names]

    async def call(self, peer: str, payload: bytes, deadline: float) -> bytes:
        node = self.nodes[int(peer)]
        await self.transmit(node)
        task = node.spawn(node.agreement.handle_request(payload, deadline=deadline))
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        await asyncio.wait([task])
        await self.transmit(node)
        if task.cancelled():
            raise TargetDown("the node has restarted")
        return task.result()

    async def transmit(self, node: Node) -> None:
        self.messages += 1
        await asyncio.sleep(self.rng.uniform(0, 1 if self.rng.random() < self.loss else 0.005))
        if not node.is_up or self.rng.random() < self.loss:
            raise TargetDown("the message is lost")


async def start(count: int, seed: int = 0) -> World:
    world = World(count, seed)
    await asyncio.sleep(1)
    return world


def in_virtual_time(test):
    @wraps(test)
    def run(**arguments) -> None:
        run_virtual(test(**arguments))

    return run


@pytest.mark.parametrize("seeds", [range(8), pytest.param(range(8, 200), marks=pytest.mark.full)])
def test_revisions_have_one_value_and_acknowledged_changes_stay(seeds: range) -> None:
    for seed in seeds:
        run_virtual(run_random_faults(seed))


async def run_random_faults(seed: int) -> None:
    world, acknowledged = await start(2 + seed % 4, seed), set()
    rng, nodes, world.loss = world.rng, world.nodes, 0.1

    async def propose(node: Node, name: str) -> None:
        with contextlib.suppress(Unavailable):
            await node.mark(name)
            acknowledged.add(name)

    for step in range(40):
        node, event = rng.choice(nodes), rng.random()
        intact = sum(other.agreement.has_intact_votes for other in nodes if other is not node)
        if event < 0.6:
            node.spawn(propose(node, f"change {step}"))
        elif event < 0.7:
            node.failed = set(rng.sample((0, 1), rng.randint(0, 1)))
        elif 2 * intact >= len(nodes):
            node.files = [rng.choice((data, data, b"", data[:-1])) for data in node.files]
            node.start()
        await asyncio.sleep(rng.choice((0.001, 0.02, 3)))
    world.loss = 0
    await asyncio.sleep(120)
    assert acknowledged and acknowledged <= (await nodes[0].mark("last")).nodes_by_id.keys(), seed
    assert all(len(values) == 1 for values in world.values.values()), seed
    assert all(n.agreement.has_intact_votes and not n.background.done() for n in nodes), seed
    await asyncio.sleep(10)
    idle = (world.messages, [list(node.files) for node in nodes])
    await asyncio.sleep(600)
    assert (world.messages, [node.files for node in nodes]) == idle, seed


@pytest.mark.parametrize("sync_s", [0.01, pytest.param(1.0, marks=pytest.mark.full)])
@in_virtual_time
async def test_64_concurrent_changes_take_one_revision_each(sync_s: float) -> None:
    world = await start(4)
    world.sync_s = sync_s
    await asyncio.gather(*(world.nodes[n % 4].mark(f"change {n}") for n in range(64)))
    assert {(len(n.cluster.members), n.cluster.revision) for n in world.nodes} == {(68, 64)}
    uncontended = 64 * 4 * 3 * 2  # changes, rounds, peers, directions
    assert world.messages < 3 * uncontended


@in_virtual_time
async def test_chosen_value_that_no_node_has_stored_is_finished_without_a_proposer() -> None:
    a, b, c = (await start(3)).nodes
    chosen = await a.mark("chosen")
    a.stop()
    b.start()
    c.start()
    await asyncio.sleep(10)
    assert b.cluster == c.cluster == chosen


@in_virtual_time
async def test_stale_drive_that_returns_alone_does_not_hide_a_revision() -> None:
    a, b, c = (await start(3)).nodes
    c.stop()
    b.failed = {0}
    await a.mark("first")
    a.stop()
    b.failed = {1}
    b.start()
    c.start()
    with pytest.raises(Unavailable, match="1 may have lost votes"):
        await c.mark("second")
    a.start()
    assert "first" in (await c.mark("second")).nodes_by_id


@in_virtual_time
async def test_mirror_votes_with_one_drive_but_not_with_none() -> None:
    (node,) = (await start(1)).nodes
    node.failed = {0}
    node.start()
    assert (await node.mark("first")).revision == 1
    node.failed = {0, 1}
    with pytest.raises(Unavailable, match="the drive has failed"):
        await node.mark("second")
    assert node.cluster.revision == 1


@pytest.mark.parametrize(
    ("count", "lost", "voters"), [(2, "0", "1"), (4, "02", "13"), (4, "0", "0123"), (3, "02", "")]
)
@in_virtual_time
async def test_declaring_nodes_lost_needs_half_of_the_voters(
    count: int, lost: str, voters: str
) -> None:
    nodes = (await start(count)).nodes
    await nodes[0].mark("unannounced")
    for node in nodes:
        node.stop() if node.name in lost else node.start()
    if not voters:
        with pytest.raises(Unavailable):
            await nodes[1].declare_lost(*lost)
        return
    layout = await nodes[1].declare_lost(*lost)
    assert (layout.voters, layout.voters_revision) == (tuple(voters), int(len(voters) < count))
    assert "unannounced" in (await nodes[1].mark("next")).nodes_by_id


@in_virtual_time
async def test_member_without_a_vote_proposes_from_an_outdated_layout() -> None:
    a, _, c = (await start(3)).nodes
    c.stop()
    await a.change(partial(replace, voters=("0", "1")))
    c.start()
    assert (await c.mark("new")).voters == ("0", "1") and a.cluster.revision == 2


@in_virtual_time
async def test_refused_invalid_and_empty_edits_write_nothing() -> None:
    node = (await start(2)).nodes[0]
    before = list(node.files)
    assert (await node.change(lambda layout: layout)).revision == 0
    with pytest.raises(ClientError):
        await node.change(mock.Mock(side_effect=ClientError("no")))
    with pytest.raises(FormatError):
        await node.change(partial(replace, voters=("unknown",)))
    assert node.files == before
