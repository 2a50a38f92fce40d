"""Tests that every request, job, start and stop ends in time, whichever call behind it hangs.

A healthy run records the calls of each request (tests.sim.hangs). Each call then hangs in turn, in a branch of the
same simulation. If it hangs everywhere, the request must succeed or get 503 with Retry-After by its deadline. If it
hangs at one drive or node, the request must succeed. Locks, permits and tasks must be released during the hang, and
buffers after the late responses have arrived.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest

from node.base.limits import DRAIN_S, LOCK_LEASE_S, STALL_TIMEOUT_S
from node.services.jobs.catalog import SCHEDULES
from tests.sim.branch import run_in_fork
from tests.sim.client import Response
from tests.sim.hangs import Call, CallInterceptor, Hang, intercept_calls
from tests.sim.resources import count_held_resources
from tests.sim.sample_requests import (
    CONSOLE_PORT,
    LARGE_BYTES,
    SampleRequest,
    console_requests,
    s3_requests,
)
from tests.sim.world import SimulatedCluster, simulate

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]  # many short runs

HERE = 1  # the node that receives the requests
# A lock whose release is lost expires with its lease, and a call that hangs everywhere counts as a stall.
RELEASED_S = max(LOCK_LEASE_S, STALL_TIMEOUT_S) + 3.0
NEED_EVERY_NODE = frozenset({"POST /admin/v1/pools"})  # fails unless every node responds
BUFFERS = "bytes of stripe buffers"  # a hung drive or thread may still use them


@dataclass(slots=True)
class Verdict:
    """The result of one run. `wrong` lists its violations."""

    what: str
    took_s: float
    wrong: list[str]


class IdleCluster:
    """An idle cluster with some data, on which one request at a time is run."""

    def __init__(self, world: SimulatedCluster, found: CallInterceptor) -> None:
        self.world, self.ports = world, found
        self.baseline: Counter[str] = Counter()
        self.upload_id = self.etag = ""

    async def prepare(self) -> None:
        world = self.world
        await world.start()
        await self._fill()
        await world.wait_healthy(60)
        for number in world.boxes:
            await self.quiesce(number)
        await asyncio.sleep(RELEASED_S)
        self.baseline = count_held_resources(world)

    async def _fill(self) -> None:
        for path, body in (
            ("/bucket", b""),
            ("/empty", b""),
            ("/bucket/small", bytes(1000)),
            ("/bucket/large", bytes(LARGE_BYTES)),
        ):
            assert (await self._request("PUT", path, body=body)).status == 200
        begun = await self._request("POST", "/bucket/small", query=(("uploads", ""),))
        self.upload_id = begun.body.partition(b"<UploadId>")[2].partition(b"<")[0].decode()
        part = (("partNumber", "1"), ("uploadId", self.upload_id))
        self.etag = (await self._request("PUT", "/bucket/small", query=part)).headers["etag"]

    async def quiesce(self, number: int) -> None:
        """Stops a node's background work, so that all its recorded calls belong to the request."""
        await self.world.on(number, self._stop_background_work(number))
        self.ports.listen(self.world, number)

    async def _stop_background_work(self, number: int) -> None:
        running: Any = self.world.boxes[number].node
        await running.engine.runner.stop()
        await running.engine.identity.close()
        for task in running.core.tasks:
            task.cancel()

    async def _request(self, method: str, path: str, **options: Any) -> Response:
        return await self.world.client.request(HERE, method, path, **options)

    async def ask(self, ask: SampleRequest) -> tuple[Response, float]:
        began = self.world.now
        response = await self._request(
            ask.method,
            ask.path,
            query=ask.query,
            headers=ask.headers,
            body=ask.body,
            port=ask.port,
            timeout_s=ask.timeout_s + 5.0,
        )
        return response, self.world.now - began

    async def listen(self, work: Callable[[], Awaitable[Any]]) -> tuple[Any, dict[Call, set[str]]]:
        """Runs `work` without faults. Returns its result, and the calls made with their targets."""
        self.ports.seen.clear()
        result = await work()
        await asyncio.sleep(1.0)  # work that follows the response
        return result, dict(self.ports.seen)

    async def leftovers(self) -> list[str]:
        """Returns the resources still held, first during the hang and then after it."""
        during = await self._until_released(but_buffers=True)
        self.ports.resume()
        after = await self._until_released(but_buffers=False)
        return [f"held during the hang: {name}" for name in during] + [f"held: {n}" for n in after]

    async def _until_released(self, *, but_buffers: bool) -> list[str]:
        until = self.world.now + RELEASED_S
        while True:
            more = count_held_resources(self.world) - self.baseline
            left = [
                f"{name} {count}"
                for name, count in more.items()
                if not (but_buffers and (BUFFERS in name or "cpu_run" in name))
            ]
            if not left or self.world.now > until:
                return left
            await asyncio.sleep(0.5)

    async def play(self, case: Case) -> Verdict:
        ask, healthy, hang = case.ask, case.healthy, case.hang
        self.ports.hang = hang
        response, took_s = await self.ask(ask)
        wrong = []
        if took_s > ask.timeout_s + 0.5:
            wrong.append(f"took {took_s:.1f} s of {ask.timeout_s:.1f} s")
        if response.status != healthy and not _is_refusal(response, hang, ask):
            wrong.append(
                f"{response.status} {response.error} {response.body[:160]!r}, not {healthy}"
            )
        wrong += await self.leftovers()
        wrong += self.world.anomalies
        return Verdict(f"{ask.name} while {describe(hang)}", took_s, wrong)


def _is_refusal(response: Response, hang: Hang, ask: SampleRequest) -> bool:
    """Returns whether the response is an acceptable 503 or broken stream. One hung drive or node excuses neither."""
    if hang.place and ask.name not in NEED_EVERY_NODE:
        return False
    return (response.status == 503 and "retry-after" in response.headers) or (
        ask.streams and response.error == "broken"
    )


def describe(hang: Hang) -> str:
    return f"{hang.call} hangs {f'at {hang.place}' if hang.place else 'everywhere'}"


def hangs_of(seen: dict[Call, set[str]], world: SimulatedCluster) -> list[Hang]:
    """Returns a hang of each call everywhere, and at a single other node or drive."""
    found = []
    for call, places in sorted(seen.items()):
        found.append(Hang(call=call))
        others = sorted(places - {world.boxes[HERE].name})
        if others and call.port != "cpu":
            found.append(Hang(call=call, place=others[0]))
    return found


@dataclass(frozen=True, slots=True)
class Case:
    """A request, its status in a healthy cluster, and the call that hangs."""

    ask: SampleRequest
    healthy: int
    hang: Hang


async def cases(stage: IdleCluster) -> list[Case]:
    """Returns every request combined with every hang of its calls."""
    found = []
    app = await stage.world.boxes[HERE].served(CONSOLE_PORT)[1].load_app()
    for ask in (*s3_requests(stage.upload_id, stage.etag), *console_requests(app)):
        (response, _), seen = await run_in_fork(stage.listen(partial(stage.ask, ask)))
        assert response.status not in (0, 500, 503), (ask, response)
        found += [Case(ask, response.status, hang) for hang in hangs_of(seen, stage.world)]
    return found


def sampled(every: list[Case], seed: int) -> list[Case]:
    """Picks one random request for each call, hanging everywhere and at one target."""
    alike: dict[tuple[Call, bool], list[Case]] = {}
    for case in every:
        alike.setdefault((case.hang.call, bool(case.hang.place)), []).append(case)
    rng = random.Random(seed)
    return [rng.choice(group) for group in alike.values()]


async def run_cases(stage: IdleCluster, seed: int | None) -> list[Verdict]:
    """Runs the cases sampled with `seed`, or all."""
    every = await cases(stage)
    assert len(every) > 400, "the tables or the calls they reach have gone"
    chosen = every if seed is None else sampled(every, seed)
    return [await run_in_fork(stage.play(case)) for case in chosen]


def run(work: Callable[[IdleCluster], Awaitable[list[Verdict]]]) -> list[Verdict]:
    found: list[Verdict] = []

    async def scenario(world: SimulatedCluster) -> None:
        stage = IdleCluster(world, listening)
        await stage.prepare()
        found.extend(await work(stage))

    with intercept_calls() as listening:
        assert simulate(scenario, seed=1, console=True).anomalies == []
    return found


def violations(verdicts: list[Verdict]) -> list[str]:
    return [f"{each.what}: {'; '.join(each.wrong)}" for each in verdicts if each.wrong]


def test_sampled_requests_end_in_time_when_a_call_hangs() -> None:
    assert violations(run(lambda stage: run_cases(stage, seed=1))) == []


def test_abort_stops_listing_its_parts_when_every_scan_hangs() -> None:
    async def play(stage: IdleCluster) -> list[Verdict]:
        requests = s3_requests(stage.upload_id, stage.etag)
        ask = next(each for each in requests if each.name == "AbortMultipartUpload")
        return [await run_in_fork(stage.play(Case(ask, 204, Hang(call=Call("drive", "Scan")))))]

    assert violations(run(play)) == []


def test_download_fails_in_time_when_every_shard_read_hangs() -> None:
    async def play(stage: IdleCluster) -> list[Verdict]:
        requests = s3_requests(stage.upload_id, stage.etag)
        ask = next(each for each in requests if each.name == "GetObject large")
        return [
            await run_in_fork(stage.play(Case(ask, 200, Hang(call=Call("drive", "ShardRead")))))
        ]

    assert violations(run(play)) == []


@pytest.mark.full
@pytest.mark.timeout(1800)
def test_every_request_ends_in_time_when_any_call_hangs() -> None:
    assert violations(run(lambda stage: run_cases(stage, seed=None))) == []


_CHECK = Call("drive", "Check")  # the periodic health check, not part of a job
LATER_S = 20 * 86400.0  # a scrub is due, tombstones are old


async def make_work(stage: IdleCluster) -> None:
    """Creates work for repair, tombstone collection, scrub and rebuild."""
    world, other = stage.world, 4
    world.power_off(other)
    await asyncio.sleep(4.0)
    for method, path in (("PUT", "/bucket/missed"), ("DELETE", "/bucket/small")):
        response = await world.client.request(HERE, method, path, body=b"x" * (method == "PUT"))
        assert response.status in (200, 204)
    await restart(stage, other)
    world.power_off(HERE)
    await asyncio.sleep(4.0)
    world.drive(HERE, 1).wipe()
    await restart(stage, HERE)
    for number, box in world.boxes.items():
        box.wall_offset_s = LATER_S
        await world.on(number, refresh_job_state(box.node))
    world.maintenance(HERE).redundancy_scanner.request_scan()
    await asyncio.sleep(5.0)
    stage.baseline = count_held_resources(world)


async def refresh_job_state(running: Any) -> None:
    """Refreshes the state that jobs depend on: the peers' drives, and whether repair is paused."""
    runner = running.engine.runner
    for peer in running.core.peers.peers:
        deadline = running.core.clock.monotonic() + 5.0
        await running.formation.handshake.exchange_handshakes(
            peer, running.core.peers, deadline=deadline
        )
    for job in runner.jobs:
        if job.name in ("job-settings", "drive-review", "gauges"):
            await runner.run_once(job)


async def restart(stage: IdleCluster, number: int) -> None:
    stage.world.power_on(number)
    await stage.world.until(lambda: stage.world.boxes[number].serving, 60.0)
    await stage.quiesce(number)
    await asyncio.sleep(RELEASED_S)


async def jobs(stage: IdleCluster, seed: int | None) -> list[Verdict]:
    """Runs every job with two sampled hangs, or all of them. Each run must end within its policy's timeout."""
    await make_work(stage)
    runner = stage.world.engine(HERE).runner
    found = []
    for job in runner.jobs:

        def once(job: Any = job) -> Awaitable[None]:
            return stage.world.on(HERE, runner.run_once(job))

        async def play(hang: Hang, job: Any = job, once: Any = once) -> Verdict:
            stage.ports.hang = hang
            began = stage.world.now
            await once()
            took_s = stage.world.now - began
            late = took_s > SCHEDULES[job.name].timeout_s + 0.5
            wrong = [f"took {took_s:.1f} s"] if late else []
            wrong += await stage.leftovers()
            wrong += stage.world.anomalies
            return Verdict(f"job {job.name} while {describe(hang)}", took_s, wrong)

        _, seen = await run_in_fork(stage.listen(once))
        seen.pop(_CHECK, None)
        chosen = hangs_of(seen, stage.world)
        if seed is not None:
            chosen = random.Random(f"{seed}/{job.name}").sample(chosen, min(2, len(chosen)))
        found += [await run_in_fork(play(hang)) for hang in chosen]
    return found


def test_every_job_ends_in_time_when_a_sampled_call_hangs() -> None:
    verdicts = run(partial(jobs, seed=1))
    assert len(verdicts) > 15
    assert violations(verdicts) == []


@pytest.mark.full
def test_every_job_ends_in_time_when_any_call_hangs() -> None:
    verdicts = run(partial(jobs, seed=None))
    assert len(verdicts) > 60
    assert violations(verdicts) == []


BACK = 4  # the node that restarts
START_S = 60.0  # from the end of the hang until the node serves


async def come_back(stage: IdleCluster) -> None:
    world = stage.world
    world.power_off(BACK)
    await asyncio.sleep(4.0)
    world.power_on(BACK)


async def starts(stage: IdleCluster, seed: int | None) -> list[Verdict]:
    """Starts a node with each of its calls hanging. It may respond 503, and must serve when the hang ends.

    With a `seed`, each call hangs either everywhere or at one target.
    """
    world = stage.world

    async def healthy() -> None:
        await come_back(stage)
        stage.ports.seen.clear()
        await world.until(lambda: world.boxes[BACK].serving, START_S)

    async def play(hang: Hang) -> Verdict:
        stage.ports.hang = hang
        await come_back(stage)
        await asyncio.sleep(20.0)
        wrong = []
        for path, service in (("/bucket/small", "s3"), ("/health/ready", "")):
            began = world.now
            response = await world.client.request(BACK, "GET", path, service=service)
            took_s = world.now - began
            if response.status not in (200, 503):
                wrong.append(
                    f"GET {path}: {response.status} {response.error} {response.body[:160]!r}"
                )
            if took_s > 16.0:
                wrong.append(f"GET {path} took {took_s:.1f} s")
        stage.ports.resume()
        began = world.now
        try:
            await world.until(lambda: world.boxes[BACK].serving, START_S)
        except TimeoutError:
            wrong.append(f"does not serve {START_S:.0f} s after: {world.problems()[:3]}")
        wrong += world.anomalies
        return Verdict(f"a start while {describe(hang)}", world.now - began, wrong)

    _, seen = await run_in_fork(stage.listen(healthy))
    chosen = hangs_of(seen, world)
    if seed is not None:
        rng = random.Random(seed)
        chosen = [
            rng.choice([hang for hang in chosen if hang.call == call]) for call in sorted(seen)
        ]
    return [await run_in_fork(play(hang)) for hang in chosen]


@pytest.mark.parametrize(
    "seed", [1, pytest.param(None, marks=pytest.mark.full)], ids=["sampled", "all"]
)
def test_node_starts_once_a_hung_call_returns(seed: int | None) -> None:
    verdicts = run(partial(starts, seed=seed))
    assert len(verdicts) > 5
    assert violations(verdicts) == []


STOPPED_S = 10.0 - DRAIN_S  # the shutdown time that remains after draining requests


async def stops(stage: IdleCluster) -> list[Verdict]:
    """Stops a node during a write, with each of the write's calls hanging."""
    world = stage.world
    upload = next(
        a for a in s3_requests(stage.upload_id, stage.etag) if a.name == "PutObject large"
    )

    async def play(hang: Hang) -> Verdict:
        stage.ports.hang = hang
        asking = asyncio.create_task(stage.ask(upload))
        await asyncio.sleep(0.01)
        running = world.boxes[HERE].node
        assert running is not None
        began = world.now
        await world.on(HERE, running.stop())
        took_s = world.now - began
        wrong = [f"took {took_s:.1f} s"] if took_s > STOPPED_S else []
        asking.cancel()
        await asyncio.sleep(RELEASED_S)
        wrong += [
            f"held: {n}"
            for n in count_held_resources(world) - stage.baseline
            if n.endswith(" locks")
        ]
        return Verdict(f"a stop while {describe(hang)}", took_s, wrong)

    _, seen = await run_in_fork(stage.listen(partial(stage.ask, upload)))
    return [await run_in_fork(play(Hang(call=call))) for call in sorted(seen)]


def test_node_stops_in_time_when_any_call_hangs() -> None:
    verdicts = run(stops)
    assert len(verdicts) > 8
    assert violations(verdicts) == []
