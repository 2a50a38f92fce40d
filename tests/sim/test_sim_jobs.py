"""The scheduler in a simulated cluster: ranges on other nodes and workers, and the operators' settings."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest

from node.base.config.feature_levels import SCALE
from node.services.jobs.catalog import SCHEDULES
from node.services.jobs.scheduler import JobScheduler
from tests.sim.world import simulate

CONSOLE_PORT = 9001
RANGES = 120
JOB = "upload-cleanup"  # has no ranges of its own


class Counting:
    """A job whose range number n returns n, after a second."""

    def __init__(self, monkeypatch):
        self.processes, self.results, self.saved = set(), [], 0
        build = JobScheduler.__init__

        def build_with_handler(scheduler, cluster, *arguments):
            build(scheduler, cluster, *arguments)

            async def handler(request):
                is_worker = scheduler.main_process_state is not None
                self.processes.add((cluster.me, id(scheduler) if is_worker else 0))
                async with scheduler.job(JOB).step():
                    await asyncio.sleep(1)
                return request

            scheduler.job(JOB).handle_ranges(handler)

        monkeypatch.setattr(JobScheduler, "__init__", build_with_handler)

    async def plan_range(self, cursor):
        return bytes([cursor]), cursor + 1 if cursor + 1 < RANGES else None

    async def record_result(self, request, result):
        self.results.append(result[0])

    async def save_cursor(self, cursor):
        self.saved = cursor

    def run(self, world):
        return world.on(1, world.engine(1).scheduler.job(JOB).run_ranges(self, self.saved))


def hold_level(world, node):
    settings = world.settings
    world.settings = lambda box: replace(
        settings(box), feature_level=SCALE - 1 if box.number == node else SCALE
    )


def run(scenario, **options):
    assert simulate(scenario, seed=1, drives=1, **options).anomalies == []


async def request(world, method, path, body=None, node=1):
    response = await world.client.request(
        node,
        method,
        f"/admin/v1{path}",
        body=json.dumps(body).encode() if body is not None else b"",
        headers={"content-type": "application/json"},
        port=CONSOLE_PORT,
    )
    return response.status, json.loads(response.body)


async def list_jobs(world, node):
    status, found = await request(world, "GET", "/jobs", node=node)
    assert status == 200
    return {job["name"]: job for job in found["jobs"]}


def list_paused(jobs):
    return {name for name, job in jobs.items() if job["state"] == "paused"}


@pytest.mark.system
def test_ranges_run_in_every_worker_and_outlive_a_power_off(monkeypatch):
    job = Counting(monkeypatch)

    async def scenario(world):
        await world.start()
        await asyncio.sleep(3)
        running = asyncio.ensure_future(job.run(world))
        await world.until(lambda: len(job.results) > 20, 30)
        assert len(job.processes) == 8 and all(worker for _, worker in job.processes)
        world.power_off(3)
        world.kill_worker(1)
        assert await running
        assert sorted(job.results) == list(range(RANGES))
        world.power_on(3)
        await world.wait_healthy(60)

    run(scenario, workers=2)


@pytest.mark.system
def test_a_pinned_node_runs_ranges_and_follows_settings(monkeypatch):
    job = Counting(monkeypatch)

    async def scenario(world):
        hold_level(world, 2)
        await world.start()
        await asyncio.sleep(3)
        assert await job.run(world)
        assert sorted(node[:5] for node, _ in job.processes) == ["node1", "node2", "node3", "node4"]
        assert (await request(world, "POST", "/jobs/scrub", {"paused": True}))[0] == 200
        assert list_paused(await list_jobs(world, 2)) == {"scrub"}

    run(scenario, console=True)


@pytest.mark.system
def test_settings_reach_every_node_and_survive_a_power_off():
    async def scenario(world):
        await world.start()
        assert (await request(world, "POST", "/jobs/Scrub", {"paused": True}))[0] == 200
        assert (await request(world, "POST", "/jobs/rebuild", {"share": 70}, node=2))[0] == 200
        for _ in range(2):
            for node in (1, 2, 3, 4):
                jobs = await list_jobs(world, node)
                assert list_paused(jobs) == {"scrub"} and jobs["rebuild"]["share"] == 70
                world.power_off(node)
            for node in (1, 2, 3, 4):
                world.power_on(node)
            await world.wait_healthy(60)
            await world.until(
                lambda: all(world.engine(n).scheduler.controls.known for n in (1, 2, 3, 4)), 30
            )
        assert "paused jobs: scrub" in str((await request(world, "GET", "/cluster"))[1]["notices"])

    run(scenario, console=True)


def test_heal_pause_and_job_pauses_agree():
    async def scenario(world):
        await world.start()
        await request(world, "POST", "/heal", {"paused": True})
        assert list_paused(await list_jobs(world, 2)) == {"rebuild", "repair", "rebalance"}
        await request(world, "POST", "/jobs/rebuild", {"paused": False})
        assert list_paused(await list_jobs(world, 2)) == {"repair", "rebalance"}
        assert (await request(world, "GET", "/heal", node=3))[1]["paused"]
        await request(world, "POST", "/heal", {"paused": False})
        assert list_paused(await list_jobs(world, 2)) == set()

    run(scenario, console=True)


@pytest.mark.system
def test_status_shows_the_runs_of_other_nodes_and_the_raised_share():
    async def scenario(world):
        await world.start()
        progress = world.engine(2).scheduler.job("scan").track("photos", total=1000)
        for _ in range(10):
            progress.add(25)
            await asyncio.sleep(1)  # another node's report may be this old
        (shown,) = (await list_jobs(world, 1))["scan"]["runs"]
        assert (shown["subject"], shown["done"]) == ("photos", 250)
        assert shown["eta_s"] == pytest.approx(30, rel=0.1)
        progress.blocked = "the destination is missing"
        world.power_off(3)
        world.power_off(4)
        await asyncio.sleep(10)
        jobs = await list_jobs(world, 1)
        assert jobs["scan"]["state"] == "blocked"
        assert jobs["repair"]["effective_share"] == 100 > jobs["repair"]["share"]
        world.power_on(3)
        world.power_on(4)
        await world.wait_healthy(60)

    run(scenario, console=True)


def test_a_resumed_rebuild_has_the_same_rate_in_every_status():
    async def scenario(world):
        await world.start()
        progress = world.engine(1).scheduler.job("rebuild").track("/d1", total=9000, done=8000)
        await asyncio.sleep(10)
        progress.add(250)
        (listed,) = (await list_jobs(world, 1))["rebuild"]["runs"]
        (fill,) = (await request(world, "GET", "/heal"))[1]["fills"]
        assert (fill["path"], fill["keys"], fill["expected"]) == ("/d1", 8250, 9000)
        assert [listed["eta_s"], fill["eta_s"]] == pytest.approx([30, 30], rel=0.1)

    run(scenario, nodes=1, console=True)


def test_bad_settings_are_refused():
    async def scenario(world):
        await world.start()
        status, error = await request(world, "POST", "/jobs/defrag", {"paused": True})
        assert status == 404 and "rebuild, repair" in error["message"]
        for share in (0, 101, 2.5, "many"):
            assert (await request(world, "POST", "/jobs/scrub", {"share": share}))[0] == 400
        for name, change in (("in-doubt", {"paused": True}), ("events", {"share": 5})):
            status, error = await request(world, "POST", f"/jobs/{name}", change)
            assert status == 400 and "cannot be paused or slowed" in error["message"]
            shown = (await list_jobs(world, 1))[name]
            assert (shown["state"], shown["share"], shown["adjustable"]) == ("idle", 100, False)

    run(scenario, console=True)


def test_every_name_in_the_catalog_is_bound_once():
    async def scenario(world):
        await world.start()
        started = [job.name for job in world.engine(1).runner.jobs]
        others = ["vault-token", "outbox-overflow"]  # for Vault and for a worker
        assert sorted([*started, *others]) == sorted(SCHEDULES)

    run(scenario, nodes=1)
