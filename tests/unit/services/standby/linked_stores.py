"""Two in-process stores that run the standby's jobs, with a link that can be cut or lose responses."""

import asyncio
import copy
import itertools
import random
from contextlib import suppress

from node.app.job_runner import PeriodicJob
from node.base.errors import HoldfastError, NoSuchBucket, NoSuchKey, TargetFailed
from node.base.model.objects import NewObjectMetadata
from node.base.model.standby import Change, Role
from node.cluster.shards.upload_bodies import BytesBody
from node.runtime.network.http_client import HttpResponse
from node.services.standby.link_messages import Refusal
from tests.fakes.in_process_cluster import FakeNode, InProcessCluster, NodePoweredOff
from tests.fakes.virtual_time import run_virtual

BUCKETS = {"plain": {}, "versioned": {"versioning": "Enabled"}}
ONE_WAY_S = 0.05


def copy_disks(disks):
    """Leaves out the drives that have opened them."""
    return copy.deepcopy(disks, {id(each.siblings): {} for own in disks.values() for each in own})


class LinkedNode(FakeNode):
    def start(self):
        super().start()
        vars(self.settings).update(openid_logins={}, domains=(), website_domain="")
        engine, standby = self.engine, self.engine.standby
        engine.identity.start()
        for job in (
            PeriodicJob("standby-link", standby.watch.run_once, standby.watch.is_due),
            PeriodicJob("standby", standby.follow_job.run_once, standby.follow_job.is_due),
        ):
            engine.runner.start(job)


class Store(InProcessCluster):
    node_type = LinkedNode

    def __init__(self, network, name, **options):
        super().__init__(has_layout=True, **options)
        self.network, self.name = network, name
        self.urls = [f"http://{name}-{number}" for number in range(1, len(self.names) + 1)]

    async def request(self, method, url, headers, body, *, max_bytes):
        return await self.network.send(url, body)

    def any_node(self):
        up = self.up()
        if not up:
            raise NodePoweredOff(self.name)
        return self.names.index(self.network.rng.choice(up).name) + 1

    async def control(self, work):
        number = self.any_node()
        return await self.on(number, lambda _, d: work(self.node(number).engine.standby.control, d))

    async def status(self):
        return await self.control(lambda c, d: c.read_status(deadline=d))

    async def promote(self, *, failover=False):
        await self.control(lambda c, d: c.promote(failover=failover, deadline=d - 30))

    async def change(self, change, work):
        """Runs a request through the gate, as the APIs do."""
        number = self.any_node()
        gate = self.node(number).engine.write_gate

        async def gated(objects, deadline):
            request = gate.open_request()
            try:
                await gate.admit(deadline)
                await work(objects, deadline)
                gate.note_targets([change])
                await gate.confirm(request, deadline)
            finally:
                request.close()

        await self.on(number, gated)

    async def create(self, bucket, settings):
        await self.change(
            Change(bucket),
            lambda o, d: o.create_bucket(bucket, "root", settings=settings, deadline=d),
        )

    async def write(self, bucket, key, data):
        """None deletes."""

        def work(objects, deadline):
            if data is None:
                return objects.delete(bucket, key, deadline=deadline)
            return objects.put(bucket, key, BytesBody(data), NewObjectMetadata(), deadline=deadline)

        await self.change(Change(bucket, key), work)

    async def read(self, bucket, key):
        with suppress(NoSuchKey, NoSuchBucket):
            return await self.get(key, at=self.any_node(), bucket=bucket)
        return None

    def power_off_all(self):
        for node in self.up():
            self.power_off(self.names.index(node.name) + 1)

    async def power_on_all(self):
        off = [n for n, name in enumerate(self.names, 1) if not self.nodes[name].process.alive]
        await asyncio.gather(*map(self.power_on, off))

    async def take_snapshot(self):
        self.power_off_all()
        await asyncio.sleep(0.1)
        snapshot = copy_disks(self.disks)
        await self.power_on_all()
        return snapshot

    async def restore(self, snapshot):
        self.power_off_all()
        await asyncio.sleep(0.1)
        self.disks = copy_disks(snapshot)
        await self.power_on_all()


class Pair:
    """`a` starts as the primary."""

    def __init__(self, seed, a, b):
        self.rng = random.Random(seed)
        self.a = Store(self, "a", seed=2 * seed + 1, **a)
        self.b = Store(self, "b", seed=2 * seed + 2, **b)
        self.now = self.a.clock.now
        self.is_cut = False
        self.lost_responses = 0.0  # a probability
        self.calls = 0
        self.on_call = lambda: None

    async def send(self, url, body):
        name, number = url.split("/")[2].split("-")
        store = getattr(self, name)
        self.calls += 1
        self.on_call()
        await asyncio.sleep(ONE_WAY_S)
        node = store.node(int(number))
        if self.is_cut or not node.process.alive:
            raise TargetFailed("no connection")
        try:
            answer = await store.on(
                int(number), lambda *_: node.engine.standby.endpoint.respond(body)
            )
        except NodePoweredOff:
            raise TargetFailed("the connection was closed") from None
        except HoldfastError:
            return HttpResponse(503, {}, b"")
        await asyncio.sleep(ONE_WAY_S)
        if self.is_cut or self.rng.random() < self.lost_responses:
            raise TargetFailed("the connection was closed")
        return HttpResponse(403 if isinstance(answer, Refusal) else 200, {}, bytes(answer))

    async def link(self):
        token, _ = await self.a.control(lambda c, d: c.invite(self.a.urls, deadline=d))
        await self.b.control(lambda c, d: c.follow(token, self.b.urls, deadline=d))
        return token

    async def wait_for(self, store, condition, timeout_s=120):
        """Returns the first status that meets the condition."""
        status = None
        for _ in range(4 * timeout_s):
            with suppress(HoldfastError):
                if condition(status := await store.status()):
                    return status
            await asyncio.sleep(0.25)
        raise AssertionError(status)

    async def catch_up(self, standby):
        now_s = self.now()
        return await self.wait_for(
            standby, lambda s: s.role is Role.STANDBY and s.progress.complete_until_s >= now_s
        )


class Ledger:
    """Writes numbered values, and knows which ones a key may have. Each key has one writer."""

    def __init__(self, pair, keys=6):
        self._pair = pair
        self._numbers = itertools.count()
        # For each key: (value, time of the acknowledgement or None), oldest first.
        self.history = {(b, f"k{n}"): [(None, 0.0)] for b in BUCKETS for n in range(keys)}
        self._tasks, self._is_running = [], False

    def start(self, store):
        self._is_running = True
        self._tasks = [asyncio.ensure_future(self._write(store, name)) for name in self.history]

    async def stop(self):
        self._is_running = False
        await asyncio.gather(*self._tasks)

    async def _write(self, store, name):
        rng, history = self._pair.rng, self.history[name]
        while self._is_running:
            value = None if rng.random() < 0.2 else b"%d" % next(self._numbers)
            history.append((value, None))
            with suppress(HoldfastError, NodePoweredOff):
                await store.write(*name, value)
                history[-1] = value, self._pair.now()
            await asyncio.sleep(rng.uniform(0.5, 5.0))

    async def check(self, store, until_s=float("inf")):
        """Every key has its last write that was acknowledged before `until_s`, or a later one."""
        for name, history in self.history.items():
            last = max(n for n, (_, at) in enumerate(history) if at is not None and at < until_s)
            found = await store.read(*name)
            assert found in [value for value, _ in history[last:]], (name, found, history, until_s)

    async def adopt(self, store):
        """Continues from what the store has."""
        for name in self.history:
            self.history[name] = [(await store.read(*name), 0.0)]


ONE_DRIVE = {"nodes": 1, "drives": 1}
CLUSTER = {"nodes": 4, "drives": 1}


def run_pair(scenario, *, seed=1, a=ONE_DRIVE, b=ONE_DRIVE, is_linked=True):
    async def main():
        pair = Pair(seed, a, b)
        async with pair.a, pair.b:
            await asyncio.sleep(2)
            for bucket, settings in BUCKETS.items():
                await pair.a.create(bucket, settings)
            if is_linked:
                await pair.link()
                await pair.catch_up(pair.b)
            await scenario(pair)

    run_virtual(main())
