"""A job counts as blocked after a minute, however often it retries, and until it advances or ends."""

import pytest

from node.services.jobs.blocked_jobs import BlockedJobs
from node.services.jobs.catalog import JOB_SPECS
from node.services.jobs.progress import ProgressReport
from tests.unit.runtime.observe.manual_clock import ManualClock


# One letter per 10 s: blocked, Blocked but advancing in part, retrying, advancing, or idle.
@pytest.mark.parametrize(
    ("samples", "is_listed"),
    [
        ("bbbbbb", False),
        ("bbbbbbb", True),
        ("BBBBBBB", True),
        ("brrrrrrb", True),
        ("brrrrrrr", False),
        ("bbbbbbbrr", True),
        ("bbbbbbbrrrrrrrr", False),
        ("bbbbbbba", False),
        ("bbbbbbbi", False),
        ("bbbbabbbb", False),
    ],
)
def test_only_a_lasting_block_is_listed(samples, is_listed):
    clock, done = ManualClock(), 0
    jobs = BlockedJobs(clock)
    for sample in samples:
        clock.at += 10
        done += sample in "aB"
        run = ProgressReport("scrub", "/d", done, blocked="why" if sample in "bB" else "")
        jobs.record(JOB_SPECS["scrub"], [] if sample == "i" else [run])
    assert jobs.list_lasting() == ({"scrub": "/d: why"} if is_listed else {})
