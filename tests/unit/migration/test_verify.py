"""Tests of what migration verification reports after crashes and transient failures."""

from __future__ import annotations

import asyncio
import hashlib
from dataclasses import replace

import pytest

from node.base.limits import MAX_MIGRATION_REPORT_LINES
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.objects import Conditions, Subresource
from node.migration import job as jobs
from node.migration.job import (
    ListingCheckResult,
    ListingTotals,
    MigrationJob,
    TaskCounters,
    TaskKind,
    reason_not_verified,
)
from node.runtime.network.http_client import HttpResponse
from node.services.objects.object_lock import ObjectLockManager
from tests.fakes.in_process_cluster import simulate_with
from tests.fakes.migrating_cluster import HERE, SOURCE, MigratingCluster, is_copied


@pytest.mark.system
@pytest.mark.parametrize("conditional", [False, True])
def test_a_delete_with_an_unknown_outcome_leaves_no_difference(conditional):
    """The node loses power at each step of the delete in turn. The key must be either copied or hidden."""

    async def scenario(world):
        keys = [f"k{number:02}" for number in range(90)]
        await world.source()
        for key in keys:
            await world.write(key, b"1", to=SOURCE)
        await world.begin()
        await world.work(is_copied)
        conditions = Conditions(if_match=(hashlib.md5(b"1").hexdigest(),) if conditional else ())
        for moment, key in zip(range(1, 180, 2), keys, strict=True):
            store, deadline = world.node(1).engine.migration.store, world.clock.monotonic() + 10
            await world.crash_during(
                1, moment, store.delete(HERE, key, conditions=conditions, deadline=deadline)
            )
            if world.node(1).process.alive:
                break
            await world.power_on(1)
        assert 1 < moment < 179, "the moments cover the whole delete"
        job = await world.task(TaskKind.VERIFY)
        assert job.reports[TaskKind.VERIFY].named == ()

    simulate_with(MigratingCluster, scenario)


def test_a_version_that_failed_once_is_copied_before_it_is_compared():
    """A source that is shutting down may respond as if an object had changed."""

    async def scenario(world):
        await world.source()
        await world.write("a", to=SOURCE)
        await world.begin()
        gone = HttpResponse(404, {}, b"<Error><Code>NoSuchKey</Code></Error>")
        world.fault = lambda method, url: gone if url.endswith("/a") else None
        assert (await world.work(is_copied)).reports[TaskKind.COPY].tally.failed == 1
        assert (await world.task(TaskKind.VERIFY)).reports[TaskKind.VERIFY].named == (
            "a: is missing in this cluster",
        )
        await world.task(TaskKind.COPY)
        world.fault = lambda method, url: None
        assert reason_not_verified(await world.task(TaskKind.VERIFY)) == ""

    simulate_with(MigratingCluster, scenario)


@pytest.mark.parametrize("stalled", [TaskKind.COPY, TaskKind.VERIFY])
def test_a_stalled_source_loses_no_legal_hold(stalled, monkeypatch):
    """It still serves the object, but without its Object Lock headers."""
    stalls, read = [], ObjectLockManager.read_lock_state

    async def read_slowly(self, bucket, *args, **more):
        if bucket == SOURCE and stalls:
            await asyncio.sleep(stalls.pop())
        return await read(self, bucket, *args, **more)

    async def scenario(world):
        settings = {"versioning": "Enabled", OBJECT_LOCK: ""}
        await world.source(**settings)
        await world.write("a", to=SOURCE)
        await world.on(
            1,
            lambda o, d: o.update_object_lock_state(
                SOURCE,
                "a",
                lambda state: replace(state, legal_hold=True),
                aspect=Subresource.LEGAL_HOLD,
                deadline=d,
            ),
        )
        await world.begin(**settings)
        stalls.extend([3.0] * (stalled is TaskKind.COPY))
        await world.work(is_copied)
        stalls.extend([3.0] * (stalled is TaskKind.VERIFY))
        job = await world.task(TaskKind.VERIFY)
        assert not stalls and job.reports[TaskKind.VERIFY].named == ()
        assert reason_not_verified(job) == ""

    monkeypatch.setattr(ObjectLockManager, "read_lock_state", read_slowly)
    simulate_with(MigratingCluster, scenario)


NO_FINDINGS = ListingCheckResult(ListingTotals())


def after(*rounds, named=(), checked=NO_FINDINGS):
    """Returns a job that has run these (task, tally) pairs."""
    job = MigrationJob(
        bucket="b", target="t", source="b", versioned=False, begun_s=0, wanted=(), settings=()
    )
    for second, (task, tally) in enumerate(rounds):
        job, last = jobs.claim_range(
            jobs.start_next_task_if_due(jobs.queue_task_if_absent(job, task), second), "node", None
        )
        for one in job.ranges:
            result = (
                (tally, named, second + 0.5)
                if one == last
                else (TaskCounters(), (), second, checked)
            )
            job = jobs.complete_range(job, one, *result)
    return job


CLEAN = (TaskKind.VERIFY, TaskCounters())


@pytest.mark.parametrize(
    "rounds",
    [
        [CLEAN, (TaskKind.COPY, TaskCounters(copied=1)), (TaskKind.COPY, TaskCounters())],
        [CLEAN, (TaskKind.SWITCH, TaskCounters(failed=1))],
        [CLEAN, (TaskKind.BACK, TaskCounters())],
        [(TaskKind.CONTENT, TaskCounters(different=1)), CLEAN],
    ],
)
def test_outdated_or_weaker_comparison_does_not_verify(rounds):
    assert reason_not_verified(after(*rounds))
    assert not reason_not_verified(
        after(*rounds, (TaskKind.CONTENT, TaskCounters())), complete=True
    )


def test_comparison_without_cross_check_counts_only_with_older_nodes():
    job = after(CLEAN, checked=None)
    assert not reason_not_verified(job) and "earlier version" in reason_not_verified(
        job, complete=True
    )


def test_report_counts_unlisted_differences():
    named = [
        f"k{number}: is missing in this cluster" for number in range(MAX_MIGRATION_REPORT_LINES + 7)
    ]
    report = after((TaskKind.VERIFY, TaskCounters(different=len(named))), named=named).reports[
        TaskKind.VERIFY
    ]
    assert (len(report.named), report.unnamed) == (MAX_MIGRATION_REPORT_LINES, 7)


def test_key_found_by_both_checks_is_reported_once():
    checked = ListingCheckResult(ListingTotals(), {"a": "unseen", "b": "unseen"})
    job = after(
        (TaskKind.VERIFY, TaskCounters(different=1)),
        named=["a: is missing in this cluster"],
        checked=checked,
    )
    report = job.reports[TaskKind.VERIFY]
    assert (report.named, report.tally.different) == (
        ("b: unseen", "a: is missing in this cluster"),
        2,
    )
