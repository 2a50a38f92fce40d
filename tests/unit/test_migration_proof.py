"""What `verify` reports after crashes and passing failures, and when a bucket counts as proven."""

from __future__ import annotations

import hashlib

import pytest

from node.limits import MIGRATION_NAMED
from node.migration import job as jobs
from node.migration.job import CrossChecked, Job, Tally, Task, Totals, clean
from node.model.objects import Conditions
from node.runtime.http import Answer
from tests.fakes.cluster_world import simulate_with
from tests.fakes.moving_world import HERE, SOURCE, Moving, copied


@pytest.mark.parametrize("conditional", [False, True])
def test_a_delete_with_an_unknown_outcome_leaves_no_difference(conditional):
    """The node loses power at each step of the delete in turn. The key must be either copied or hidden."""

    async def story(world):
        keys = [f"k{number:02}" for number in range(90)]
        await world.source()
        for key in keys:
            await world.write(key, b"1", to=SOURCE)
        await world.begin()
        await world.work(copied)
        conditions = Conditions(if_match=(hashlib.md5(b"1").hexdigest(),) if conditional else ())
        for moment, key in zip(range(1, 180, 2), keys, strict=True):
            store, deadline = world.node(1).engine.migration.store, world.clock.monotonic() + 10
            await world.cut_short(
                1, moment, store.delete(HERE, key, conditions=conditions, deadline=deadline)
            )
            if world.node(1).life.alive:
                break
            await world.power_on(1)
        assert 1 < moment < 179, "the moments cover the whole delete"
        job = await world.task(Task.VERIFY)
        assert job.reports[Task.VERIFY].named == ()

    simulate_with(Moving, story)


def test_a_version_that_failed_once_is_copied_before_it_is_compared():
    """A source that is shutting down may answer for an object as if it had changed."""

    async def story(world):
        await world.source()
        await world.write("a", to=SOURCE)
        await world.begin()
        gone = Answer(404, {}, b"<Error><Code>NoSuchKey</Code></Error>")
        world.fault = lambda method, url: gone if url.endswith("/a") else None
        assert (await world.work(copied)).reports[Task.COPY].tally.failed == 1
        assert (await world.task(Task.VERIFY)).reports[Task.VERIFY].named == ("a: is not here",)
        await world.task(Task.COPY)
        world.fault = lambda method, url: None
        assert clean(await world.task(Task.VERIFY)) == ""

    simulate_with(Moving, story)


NO_FINDINGS = CrossChecked(Totals())


def after(*rounds, named=(), checked=NO_FINDINGS):
    """Returns a job that has run these (task, tally) pairs."""
    job = Job(
        bucket="b", target="t", source="b", versioned=False, begun_s=0, wanted=(), settings=()
    )
    for second, (task, tally) in enumerate(rounds):
        job, last = jobs.taken(jobs.begun(jobs.asked(job, task), second), "node", None)
        for one in job.ranges:
            result = (tally, named, second + 0.5) if one == last else (Tally(), (), second, checked)
            job = jobs.given_back(job, one, *result)
    return job


CLEAN = (Task.VERIFY, Tally())


@pytest.mark.parametrize(
    "rounds",
    [
        [CLEAN, (Task.COPY, Tally(copied=1)), (Task.COPY, Tally())],
        [CLEAN, (Task.SWITCH, Tally(failed=1))],
        [CLEAN, (Task.BACK, Tally())],
        [(Task.CONTENT, Tally(different=1)), CLEAN],
    ],
)
def test_an_outdated_or_weaker_comparison_proves_nothing(rounds):
    assert clean(after(*rounds))
    assert not clean(after(*rounds, (Task.CONTENT, Tally())), complete=True)


def test_a_comparison_without_the_cross_check_counts_only_beside_older_nodes():
    job = after(CLEAN, checked=None)
    assert not clean(job) and "earlier version" in clean(job, complete=True)


def test_a_report_counts_the_differences_that_it_does_not_name():
    named = [f"k{number}: is not here" for number in range(MIGRATION_NAMED + 7)]
    report = after((Task.VERIFY, Tally(different=len(named))), named=named).reports[Task.VERIFY]
    assert (len(report.named), report.unnamed) == (MIGRATION_NAMED, 7)


def test_both_routes_together_name_a_key_once():
    checked = CrossChecked(Totals(), {"a": "unseen", "b": "unseen"})
    job = after((Task.VERIFY, Tally(different=1)), named=["a: is not here"], checked=checked)
    report = job.reports[Task.VERIFY]
    assert (report.named, report.tally.different) == (("b: unseen", "a: is not here"), 2)
