"""An operator who changes the hardware of a simulated cluster, with a checked workload and faults at each revision."""

from __future__ import annotations

import asyncio
from random import Random

from node.base.errors import ClientError, Unavailable
from node.cluster.drives.members import MemberState
from node.cluster.layout.controller import is_changing
from tests.sim.drive_loss import fail_drive
from tests.sim.scenario import BUCKET, Plan, Workload
from tests.sim.world import SimulatedCluster

CHANGE_S = 900.0
_SIZES = (0, 700, 4000, 120_000, 1_200_000)


class Clients(Workload):
    """Sends requests only to `nodes`, as a load balancer would. Some keys are written once, so only moves move them."""

    def __init__(self, world: SimulatedCluster) -> None:
        super().__init__(world, Plan(clients=3, keys=4 + len(_SIZES), pace_s=0.7, large=0.02))
        self.nodes = list(world.boxes)
        self.failures: list[str] = []

    async def prepare(self) -> None:
        assert (await self.world.client.request(1, "PUT", f"/{BUCKET}")).status == 200
        for key, size in zip(self.history, _SIZES, strict=False):
            await self.write("setup", 1, key, size=size)

    async def send_random_request(self, rng: Random, name: str, node: int, key: str) -> None:
        if key in list(self.history)[: len(_SIZES)]:
            await self.read(name, rng.choice(self.nodes), key)
        else:
            await super().send_random_request(rng, name, rng.choice(self.nodes), key)

    async def send(self, kind, node, method, path, **options):
        response = await super().send(kind, node, method, path, **options)
        if response.status == 0 or response.status >= 500:
            self.failures.append(f"{self.world.now:.2f} {kind} {path} at {node}: {response.reason}")
        return response


class Operator:
    def __init__(self, world: SimulatedCluster, *, has_faults: bool = False) -> None:
        self.world, self.has_faults = world, has_faults
        self.clients = Clients(world)
        self.rng = Random(f"{world.seed}/operator")
        self.running = list(world.boxes)
        self.failed_paths: set[str] = set()
        self._layout = None

    @property
    def layout(self):
        """The newest one that any node has had."""
        nodes = (box.node for box in self.world.boxes.values() if box.node)
        known = filter(None, (self._layout, *(node.formation.bootstrap.cluster for node in nodes)))
        self._layout = max(known, key=lambda layout: layout.revision)
        return self._layout

    @property
    def slot_paths(self) -> list[str]:
        return sorted(self.layout.drives_by_id[d].path for d in self.layout.slots_by_drive)

    def find_drive(self, path: str) -> str:
        return next(drive.id for drive in self.layout.drives if drive.path == path)

    async def add_drive(self, number: int, **options) -> None:
        world = self.world
        path, drives = world.add_drive(number, **options), world.boxes[number].node.formation.drives
        await world.on(number, drives.add(path, deadline=world.now + 30))

    async def add_node(self, drives: int = 1, **options) -> None:
        world = self.world
        world.add_machine(drives=drives, **options)
        number = max(world.boxes)
        await world.join(number, via=self.running[0])
        self.running.append(number)
        await world.until(lambda: self._is_ready(number), 120)
        # A node can serve before the layout lists its drives, and until then no change is pending.
        name = world.boxes[number].name
        await world.until(lambda: len(self.layout.drives_of(name)) == drives, 120)
        self.clients.nodes.append(number)

    def fail_drive(self, number: int, disk: int) -> None:
        self.failed_paths.add(f"/node{number}/disk{disk}")
        fail_drive(self.world.drive(number, disk), hangs=False)

    def switch_off(self, number: int) -> None:
        self.world.power_off(number)
        self.running.remove(number)
        self.clients.nodes = [each for each in self.clients.nodes if each != number]

    async def change(self, edit, *arguments, **options) -> None:
        """Applies an edit of node.cluster.layout.changes, and waits for its end."""
        await self.begin(edit, *arguments, **options)
        await self.wait_for_end()

    async def begin(self, edit, *arguments, **options) -> None:
        world, number = self.world, self.clients.nodes[0]
        node = world.boxes[number].node
        lost = [each for each in arguments if each in self.layout.nodes and options.get("lost")]
        world.note("operator", f"{edit.__name__} {arguments} {options}")

        async def command():
            exchange, deadline = node.status_exchange, world.now + 30
            running = {world.boxes[each].name for each in self.running}
            active = (d for d in self.layout.drives if d.state is MemberState.ACTIVE)
            expected = {
                d.id for d in active if d.node in running and d.path not in self.failed_paths
            }
            while True:
                await exchange.refresh_stale_reports(deadline)
                facts = exchange.collect_drive_facts()
                if expected <= facts.keys() or world.now > deadline:
                    break
                await asyncio.sleep(0.5)
            try:
                await node.formation.agreement.change(
                    lambda layout: edit(layout, facts, *arguments, **options),
                    deadline=deadline,
                    lost=lost,
                )
            except (ClientError, Unavailable) as error:
                raise AssertionError(f"{edit.__name__} was refused: {error}") from error

        await world.on(number, command())

    async def wait_for_end(self) -> None:
        revision, until = -1, self.world.now + CHANGE_S
        while unfinished := self._describe_unfinished():
            assert self.world.now < until, unfinished
            if self.has_faults and revision != self.layout.revision:
                revision = self.layout.revision
                await self._inject_fault()
            await asyncio.sleep(0.05)

    async def _inject_fault(self) -> None:
        world, rng = self.world, self.rng
        await asyncio.sleep(rng.choice((0, rng.uniform(0, 0.2), rng.uniform(0, 3))))
        one = [rng.choice(self.running)]
        victims, stop, resume = rng.choice(
            [
                (one, world.freeze, world.thaw),
                (one, world.power_off, world.power_on),
                (self.running, world.power_off, world.power_on),
            ]
        )
        for number in victims:
            stop(number)
        await asyncio.sleep(rng.choice((0.1, 3, 12)))
        for number in victims:
            resume(number)

    def _is_ready(self, number: int) -> bool:
        box = self.world.boxes[number]
        return box.serving and box.node.health.check_write_ready()[0]

    def _describe_unfinished(self) -> str:
        layout, world = self.layout, self.world
        if stopped := [number for number in self.clients.nodes if not world.boxes[number].serving]:
            return f"nodes {stopped} do not serve"
        if is_changing(layout):
            every = map(world.maintenance, self.clients.nodes)
            return f"changing: {[(m.layout.awaited, m.rebalancer.status.problem) for m in every]}"
        if unready := [number for number in self.clients.nodes if not self._is_ready(number)]:
            return f"nodes {unready} are not ready"
        running = {world.boxes[number].name for number in self.running}
        for drive in (each for each in layout.drives if each.node in running):
            if drive.state is MemberState.ACTIVE and drive.path not in self.failed_paths:
                catalogs = world.room.drives[drive.path].catalogs.items()
                complete = {slot.hex() for slot, catalog in catalogs if not catalog.rebuilding}
                if not complete >= {slot.id for slot in layout.slots_by_drive.get(drive.id, ())}:
                    return f"{drive} is not rebuilt"
        if any(each.superseded for each in layout.sets):
            return "superseded slots are kept"
        holders = {layout.drives_by_id[d].node for d in layout.slots_by_drive} & running
        return "" if set(layout.voters) & running == holders else f"{layout.voters} are the voters"

    async def check_objects(self) -> None:
        """Requires all shards of every object, and a linearizable history that ends with a read on each node."""
        world, number, until = self.world, self.clients.nodes[0], self.world.now + 240
        scanner = world.maintenance(number).redundancy_scanner
        while not (
            scan := await world.on(number, scanner.scan_now(deadline=until + 60))
        ).is_healthy:
            assert world.now < until, scan
            await asyncio.sleep(5)
        for number in self.clients.nodes:
            for key in self.clients.history:
                response = await self.clients.read("final", number, key)
                assert response.status in (200, 404), response.reason
            assert await self.clients.listing("final", number) is not None
        self.clients.check_histories()
        assert world.anomalies == []
