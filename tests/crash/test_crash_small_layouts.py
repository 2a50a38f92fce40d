"""Cuts the power or fails drives in the middle of each request, on the layouts of small installations."""

from __future__ import annotations

import random
from unittest import mock

import pytest

from node.storage_engine.catalog.key_ops import KeyOps
from tests.crash.drive_loss import REQUESTS, Case, list_cases, run_case
from tests.small_layouts import SMALL_LAYOUTS, Layout

pytestmark = [pytest.mark.system, pytest.mark.timeout(600)]


@pytest.mark.ci_cases("1x1", "1x2", "1x4", "2x1")
@pytest.mark.parametrize("layout", SMALL_LAYOUTS, ids=str)
def test_sample_of_moments(layout: Layout) -> None:
    rng = random.Random(str(layout))
    for name, count in [("overwrite-inline", 12), *((name, 2) for name in rng.sample(REQUESTS, 9))]:
        cases = list(list_cases(name, layout))
        for case in rng.sample(cases, min(count, len(cases))):
            run_case(case)


@pytest.mark.full
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("name", REQUESTS)
@pytest.mark.parametrize("layout", SMALL_LAYOUTS, ids=str)
def test_every_moment(layout: Layout, name: str) -> None:
    for case in list_cases(name, layout):
        run_case(case)


@pytest.mark.parametrize(
    "case",
    [
        "identity-conversion/2x1/both/all:message:22:before:lost:early",
        "identity-compaction/2x1/both/all:message:26:before:lost:late",
    ],
)
def test_node_without_a_quorum_has_the_acknowledged_identities(case: str) -> None:
    run_case(Case.parse(case))


def test_object_and_part_that_share_a_file_are_rebuilt_with_it() -> None:
    """Rebuilding the file twice at the same time failed, so the drive got the records alone."""
    with mock.patch.object(KeyOps, "repair", autospec=True, side_effect=KeyOps.repair) as repair:
        run_case(Case.parse("complete/1x2/drives/coordinator:drive:15:before:kept:early"))
    assert {call.args[1].bare for call in repair.call_args_list} == {False}
