"""Runs one seed: a client workload under random faults, then recovery and verification.

1. The nodes bootstrap, and a bucket is created.
2. In the fault phase ("storm"), clients send a mix of requests while nemeses inject faults.
3. Faults stop. Within `CALM_S` the cluster must be healthy and every object fully redundant.
4. Every key is read from every node, and the listings must agree.
5. A small layout then loses drives (tests.sim.drive_loss), repeats steps 3 and 4, and must accept writes.

Every key's history must be linearizable (tests.sim.history), bodies must be exact, and no request may exceed its
timeout or fail with an internal error.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from hashlib import md5
from random import Random
from unittest import mock
from xml.etree import ElementTree

from node.base.limits import COLLECT_GRACE_S
from node.services.repair import completion_check
from tests.fakes.virtual_loop import START_S
from tests.sim.client import Response
from tests.sim.drive_loss import lose_and_replace_drives
from tests.sim.faults import NEMESES, WORKER_NEMESES, FaultInjector, is_applicable
from tests.sim.history import (
    ABSENT,
    Kind,
    Operation,
    Outcome,
    Verdict,
    check_linearizable,
    decode_body,
    encode_body,
)
from tests.sim.monitors import LeaseMonitor, collect_tombstones
from tests.sim.rule_switches import disable_rule
from tests.sim.saturation_faults import saturate
from tests.sim.scripted_faults import GUIDED
from tests.sim.world import SimulatedCluster, simulate
from tests.small_layouts import SMALL_LAYOUTS, Layout

BUCKET = "bucket"
CALM_S = 240.0
XML = "{http://s3.amazonaws.com/doc/2006-03-01/}"
# The timeouts of node.runtime.guard.policy (for bodies, limits.TRANSFER_BASE_S), plus some slack.
# A request that starts while the cluster is slow also gets the extension that its node granted it then.
BOUND_S = {
    "get": 16.0,
    "head": 16.0,
    "delete": 16.0,
    "list": 21.0,
    "put": 61.5,
    "part": 61.5,
    "complete": 61.0,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The workload and faults of a run. `nemeses` are keys of `NEMESES`; None selects all."""

    storm_s: float = 45.0
    clients: int = 13
    keys: int = 10
    pace_s: float = 0.2  # mean pause between a client's requests
    large: float = 0.04  # share of objects with shard files
    mix: tuple[tuple[str, float], ...] = (
        ("get", 35),
        ("head", 10),
        ("put", 28),
        ("delete", 8),
        ("create", 6),
        ("replace", 8),
        ("multipart", 2),
        ("list", 3),
    )
    nemeses: tuple[str, ...] | None = None
    saturated: bool = False  # also run the faults of tests.sim.saturation_faults
    without: str = ""  # the name of a protocol rule to switch off
    collect: bool = False  # collect tombstones as early as the protocol allows
    guided: str = ""  # a key of GUIDED, run instead of random faults
    workers: int = 1  # worker processes per node
    calm_s: float = CALM_S  # time allowed for recovery
    nodes: int = 4
    drives: int = 4  # per node

    @property
    def layout(self) -> Layout:
        return Layout(self.nodes, self.drives)


def plan_small_layout(seed: int, layout: Layout) -> Plan:
    workers = 2 if seed % 4 == 3 else 1
    return Plan(nodes=layout.nodes, drives=layout.drives, storm_s=15.0, clients=6, workers=workers)


@dataclass(slots=True, kw_only=True)
class Result:
    """The result of one seed."""

    seed: int
    anomalies: list[str]
    log: list[str]
    trace: str = ""
    virtual_s: float = 0.0
    real_s: float = 0.0
    operations: int = 0
    failed: int = 0
    histories: int = 0
    undetermined: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    unsynced: Counter[str] = field(default_factory=Counter)


class Workload:
    """The clients and the history of their requests."""

    def __init__(self, world: SimulatedCluster, plan: Plan) -> None:
        self.world, self.plan = world, plan
        self.rng = Random(f"{world.seed}/workload")
        self.history: dict[str, list[Operation]] = {f"key{n:02}": [] for n in range(plan.keys)}
        self.done: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        self.etags: dict[str, int] = {}
        self.values = 0
        self.storming = True

    @contextlib.asynccontextmanager
    async def run_clients(self, name: str) -> AsyncIterator[None]:
        self.storming = True
        clients = [
            asyncio.ensure_future(self.client(f"{name}{n}")) for n in range(self.plan.clients)
        ]
        yield
        self.storming = False
        await asyncio.gather(*clients)

    async def client(self, name: str) -> None:
        rng = Random(f"{self.world.seed}/{name}")
        home = rng.randrange(1, len(self.world.boxes) + 1)
        while self.storming:
            await asyncio.sleep(rng.expovariate(1 / self.plan.pace_s))
            if not self.world.boxes[home].powered or rng.random() < 0.15:
                home = rng.randrange(1, len(self.world.boxes) + 1)
            key = rng.choice(list(self.history))
            await self.send_random_request(rng, name, home, key)

    async def send_random_request(self, rng: Random, name: str, node: int, key: str) -> None:
        what = rng.choices([w for w, _ in self.plan.mix], [n for _, n in self.plan.mix])[0]
        match what:
            case "get":
                await self.read(name, node, key)
            case "head":
                await self.head(name, node, key)
            case "put":
                await self.put(rng, name, node, key, Kind.PUT)
            case "delete":
                await self.delete(name, node, key)
            case "create":
                await self.put(rng, name, node, key, Kind.CREATE)
            case "replace":
                await self.put(rng, name, node, key, Kind.REPLACE)
            case "multipart":
                await self.multipart(name, node, key)
            case _:
                await self.listing(name, node)

    def begin_operation(self, key: str, kind: Kind, client: str, value: int = ABSENT) -> Operation:
        operation = Operation(key=key, kind=kind, client=client, start=self.world.now, value=value)
        self.history[key].append(operation)
        return operation

    def is_deleting(self, catalog_key: bytes) -> bool:
        """Returns whether a coordinator may still be working on a delete of the key."""
        return any(
            each.kind is Kind.DELETE
            and self.world.now < min(each.end, each.start + COLLECT_GRACE_S)
            for each in self.history.get(catalog_key.partition(b"\0")[2].decode("latin-1"), ())
        )

    def new_value(self) -> int:
        self.values += 1
        return self.values

    async def send(
        self, kind: str, node: int, method: str, path: str, **options: object
    ) -> Response:
        """Sends a request, and checks its timeout if the node ran throughout."""
        world = self.world
        box = world.boxes[node]
        proc, frozen, began = box.proc, world.faults["freeze"], world.now
        ran = proc is not None and proc.running
        response = await world.client.request(node, method, f"/{BUCKET}{path}", **options)  # type: ignore[arg-type]
        took_s = world.now - began
        well = ran and proc is not None and proc.running and world.faults["freeze"] == frozen
        if well and took_s > BOUND_S[kind] + world.find_deadline_extension_s(node, path, began):
            world.add_anomaly(f"{kind} {path} at {box.name} took {took_s:.1f} s")
        if response.status == 500:
            world.add_anomaly(
                f"{kind} {path} at {box.name}: internal error {response.body[:300]!r}"
            )
        self.done[kind] += 1
        if response.status == 0 or response.status >= 500:
            self.failed[kind] += 1
        return response

    async def read(self, name: str, node: int, key: str) -> Response:
        operation = self.begin_operation(key, Kind.READ, name)
        response = await self.send("get", node, "GET", f"/{key}")
        if response.status == 200:
            try:
                operation.value = decode_body(key, response.body)
            except ValueError as error:
                self.world.add_anomaly(f"get {key} by {name}: wrong bytes: {error}")
                return response
            self._ended(operation, Outcome.DONE)
        elif response.status == 404 and response.code == "NoSuchKey":
            self._ended(operation, Outcome.DONE)
        return response

    async def head(self, name: str, node: int, key: str) -> None:
        """Identifies the version by its ETag."""
        operation = self.begin_operation(key, Kind.READ, name)
        response = await self.send("head", node, "HEAD", f"/{key}")
        if response.status == 200:
            operation.value = self.etags[response.headers["etag"]]
        if response.status in (200, 404):
            self._ended(operation, Outcome.DONE)

    def _ended(self, operation: Operation, outcome: Outcome) -> None:
        operation.end, operation.outcome = self.world.now, outcome
        seen = f" {operation.value}" if operation.kind is not Kind.DELETE else ""
        self.world.note(operation.client, f"{operation.kind} {operation.key}{seen} {outcome}")

    async def put(self, rng: Random, name: str, node: int, key: str, kind: Kind) -> None:
        size = self._size(rng)
        etag, expected = self._likely(rng, key) if kind is Kind.REPLACE else ("", ABSENT)
        if kind is not Kind.REPLACE or etag:
            await self.write(name, node, key, kind, size=size, etag=etag, expected=expected)

    async def write(
        self,
        name: str,
        node: int,
        key: str,
        kind: Kind = Kind.PUT,
        *,
        size: int = 4000,
        etag: str = "",
        expected: int = ABSENT,
    ) -> None:
        """Writes a new value. A REPLACE needs the current `etag` and the `expected` value that has it."""
        value = self.new_value()
        conditions = {Kind.CREATE: {"if-none-match": "*"}, Kind.REPLACE: {"if-match": etag}}
        operation = self.begin_operation(key, kind, name, value)
        operation.expected = expected
        body = encode_body(key, value, size)
        self.etags[_etag(body)] = value
        headers = conditions.get(kind, {})
        response = await self.send("put", node, "PUT", f"/{key}", body=body, headers=headers)
        if response.status == 200:
            self._ended(operation, Outcome.DONE)
        elif response.status == 412 or (response.status == 404 and response.code == "NoSuchKey"):
            self._ended(operation, Outcome.REFUSED)
        elif 400 <= response.status < 500:
            self._not_done(operation, response)

    def _not_done(self, operation: Operation, response: Response) -> None:
        """Drops a rejected request from the history. Only clock skew justifies the rejection."""
        self.history[operation.key].remove(operation)
        if response.code != "RequestTimeTooSkewed":
            self.world.add_anomaly(f"{operation}: {response.status} {response.body[:300]!r}")

    def _size(self, rng: Random) -> int:
        if rng.random() < self.plan.large:
            return rng.randrange(1_100_000, 1_800_000)
        return rng.choice((0, 10, 700, 4000, 30_000, 120_000))

    def _likely(self, rng: Random, key: str) -> tuple[str, int]:
        """Returns a current or recent ETag of the key, and its value."""
        of = {value: etag for etag, value in self.etags.items()}
        recent = [o.value for o in self.history[key][-12:] if o.value in of]
        if not recent:
            return "", ABSENT
        value = recent[-1] if rng.random() < 0.8 else rng.choice(recent)
        return of[value], value

    async def delete(self, name: str, node: int, key: str) -> None:
        operation = self.begin_operation(key, Kind.DELETE, name)
        response = await self.send("delete", node, "DELETE", f"/{key}")
        if response.status == 204:
            self._ended(operation, Outcome.DONE)
        elif 400 <= response.status < 500:
            self._not_done(operation, response)

    async def multipart(self, name: str, node: int, key: str) -> None:
        """Uploads one part. A completion that fails is retried, and counts as a separate write."""
        response = await self.send("part", node, "POST", f"/{key}", query=[("uploads", "")])
        if response.status != 200:
            return
        upload = _text(response.body, "UploadId")
        value = self.new_value()
        part = [("partNumber", "1"), ("uploadId", upload)]
        body = encode_body(key, value, 20_000)
        response = await self.send("part", node, "PUT", f"/{key}", query=part, body=body)
        if response.status != 200:
            return
        etag = response.headers["etag"]
        document = (
            "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>"
            f"<ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
        ).encode()
        self.etags[f'"{md5(md5(body).digest()).hexdigest()}-1"'] = value
        query = [("uploadId", upload)]
        first: Operation | None = None
        for _ in range(2):
            operation = self.begin_operation(key, Kind.PUT, name, value)
            response = await self.send(
                "complete", node, "POST", f"/{key}", query=query, body=document
            )
            if response.status == 200 and b"<ETag>" in response.body:
                self._ended(operation, Outcome.DONE)
                return
            if first is not None and response.code == "NoSuchUpload":
                # The first request completed it, and it was overwritten since.
                self.history[key].remove(operation)
                self._ended(first, Outcome.DONE)
                return
            if 400 <= response.status < 500:
                self._not_done(operation, response)
            else:
                first = operation

    async def listing(self, name: str, node: int) -> dict[str, str] | None:
        """Lists all keys with their ETags. The listing counts as a read of every key."""
        began = self.world.now
        found: dict[str, str] = {}
        token = ""
        while True:
            query = [("list-type", "2"), ("max-keys", "4")]
            if token:
                query.append(("continuation-token", token))
            response = await self.send("list", node, "GET", "", query=query)
            if response.status != 200:
                return None
            tree = ElementTree.fromstring(response.body)
            for item in tree.iter(f"{XML}Contents"):
                found[item.findtext(f"{XML}Key") or ""] = item.findtext(f"{XML}ETag") or ""
            token = tree.findtext(f"{XML}NextContinuationToken") or ""
            if not token:
                break
        ended = self.world.now
        for key, history in self.history.items():
            etag = found.get(key, "")
            value = self.etags[etag] if etag else ABSENT
            history.append(
                Operation(
                    key=key,
                    kind=Kind.READ,
                    client=f"{name} list",
                    start=began,
                    end=ended,
                    value=value,
                    outcome=Outcome.DONE,
                )
            )
        return found

    async def read_everything(self, when: str = "after recovery") -> None:
        """Reads every key and the listing from every node."""
        for node in self.world.boxes:
            there = set()
            for key in self.history:
                response = await self.read(f"final{node}", node, key)
                if response.status not in (200, 404):
                    self.world.add_anomaly(
                        f"get {key} at node {node} {when}: {response.status} "
                        f"{response.error} {response.body[:200]!r}"
                    )
                elif response.status == 200:
                    there.add(key)
            listed = await self.listing(f"final{node}", node)
            if listed is None or set(listed) != there:
                self.world.add_anomaly(f"node {node} lists {listed}, GETs show {sorted(there)}")

    async def write_everything(self) -> None:
        """Overwrites every key, through the nodes in turn."""
        for number, (key, history) in enumerate(self.history.items()):
            await self.write("final", number % len(self.world.boxes) + 1, key)
            if history[-1].outcome is not Outcome.DONE:
                self.world.add_anomaly(f"put {key} failed after recovery")

    def has_violation(self) -> bool:
        return any(check_linearizable(history).fine is False for history in self.history.values())

    def check_histories(self) -> tuple[int, int]:
        """Checks every key's history. Returns the number of histories and of undetermined ones."""
        undetermined = 0
        for key, history in self.history.items():
            verdict: Verdict = check_linearizable(history)
            if verdict.fine is None:
                undetermined += 1
            elif not verdict.fine:
                self.world.add_anomaly(f"{key}: " + "\n".join(verdict.explanation))
        return len(self.history), undetermined


async def inject_faults(world: SimulatedCluster, plan: Plan) -> None:
    """Runs random nemeses, at most two concurrently, for `plan.storm_s`."""
    rng = Random(f"{world.seed}/nemesis")
    faults = FaultInjector(world, rng)
    await faults.pause(1, 3)  # so that there are acknowledged writes to lose
    every = NEMESES if plan.workers == 1 else NEMESES | WORKER_NEMESES
    names = plan.nemeses if plan.nemeses is not None else tuple(every)
    names = tuple(name for name in names if is_applicable(name, plan.layout))
    if names:
        weights = [every[name][1] for name in names]
        until = world.now + plan.storm_s
        running: list[asyncio.Task[None]] = []
        # Its own generator keeps the other faults of a seed the same.
        slowing = FaultInjector(world, Random(f"{world.seed}/saturation"))
        background = [asyncio.ensure_future(saturate(slowing))] if plan.saturated else []
        while world.now < until:
            name = rng.choices(names, weights)[0]
            running = [task for task in running if not task.done()]
            if len(running) < 2:
                world.note("nemesis", name)
                running.append(asyncio.ensure_future(_work(faults, name)))
            # Fewer outages leave time for slow requests to finish.
            await faults.pause(0.5, 24 if plan.saturated else 6)
        running += background
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
    else:
        await asyncio.sleep(plan.storm_s)
    world.note("nemesis", "faults removed")
    faults.clear()


async def _work(faults: FaultInjector, name: str) -> None:
    await (NEMESES | WORKER_NEMESES)[name][0](faults)


async def run_scenario(world: SimulatedCluster, plan: Plan, result: Result) -> None:
    await world.start()
    response = await world.client.request(1, "PUT", f"/{BUCKET}")
    assert response.status == 200, response
    work = Workload(world, plan)
    broken = disable_rule(plan.without) if plan.without else contextlib.nullcontext()
    with broken:
        await _storm_and_calm(world, plan, work)
    result.histories, result.undetermined = work.check_histories()
    result.operations = sum(work.done.values())
    result.failed = sum(work.failed.values())


async def _storm_and_calm(world: SimulatedCluster, plan: Plan, work: Workload) -> None:
    if plan.guided:
        await GUIDED[plan.guided](work)
    else:
        await _storm(world, plan, work)
    # A negative control ends as soon as its anomaly is certain.
    if plan.without and (world.anomalies or work.has_violation()):
        return
    await _check_recovery(world, plan, work)
    if plan.layout in SMALL_LAYOUTS and not world.anomalies:
        await lose_and_replace_drives(work)
        await _check_recovery(world, plan, work)
        await work.write_everything()


async def _check_recovery(world: SimulatedCluster, plan: Plan, work: Workload) -> None:
    try:
        await world.wait_healthy(plan.calm_s)
    except TimeoutError as error:
        world.add_anomaly(f"not healthy within {plan.calm_s:.0f} s: {error}")
    else:
        await check_redundancy(world)
        await work.read_everything()


async def _storm(world: SimulatedCluster, plan: Plan, work: Workload) -> None:
    watches = [asyncio.ensure_future(LeaseMonitor(world).run())]
    if plan.collect:
        watches.append(asyncio.ensure_future(collect_tombstones(world, work.is_deleting)))
    async with work.run_clients("client"):
        await inject_faults(world, plan)
    for watch in watches:
        watch.cancel()
    await asyncio.gather(*watches, return_exceptions=True)


async def check_redundancy(world: SimulatedCluster) -> None:
    """Checks with a redundancy scan of all drives that every object has all its shards."""
    maintenance = world.maintenance(1)
    taken = await world.on(1, maintenance.redundancy_scanner.scan_now(deadline=world.now + 60))
    if not taken.is_healthy:
        world.add_anomaly(
            f"redundancy scan after recovery: {dict(taken.objects_by_shard_count)} of {taken.object_count} objects, "
            f"every drive: {taken.all_drives_responded}, {taken.degraded_keys[:5]}"
        )


def run_seed(seed: int, plan: Plan | None = None) -> Result:
    """Runs one seed. An exception in the run counts as an anomaly."""
    plan = plan or Plan(workers=2 if seed % 4 == 3 else 1, saturated=seed % 3 == 2)
    result = Result(seed=seed, anomalies=[], log=[])
    kept: list[SimulatedCluster] = []

    async def whole(world: SimulatedCluster) -> None:
        kept.append(world)
        await run_scenario(world, plan, result)

    began = time.perf_counter()
    # As in a large cluster, no full scan follows a repair on even seeds, so none can make up for a lost entry.
    small_keys = completion_check.SMALL_CLUSTER_KEYS * (seed % 2)
    try:
        with mock.patch.object(completion_check, "SMALL_CLUSTER_KEYS", small_keys):
            simulate(whole, seed=seed, workers=plan.workers, nodes=plan.nodes, drives=plan.drives)
    except Exception as error:
        result.anomalies.append(f"run failed: {type(error).__name__}: {error}")
    result.real_s = time.perf_counter() - began
    for world in kept:
        result.anomalies += world.anomalies
        result.log = list(world.log)
        result.trace, result.faults = world.final_trace, world.faults
        result.virtual_s = world.virtual_s - START_S
        for drive in world.room.drives.values():
            result.unsynced.update(drive.disk.lost)
    return result


def _etag(body: bytes) -> str:
    return f'"{md5(body).hexdigest()}"'


def _text(document: bytes, name: str) -> str:
    return ElementTree.fromstring(document).findtext(f"{XML}{name}") or ""
