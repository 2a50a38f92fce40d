"""Runs every fuzz target over its seeds and past findings, without atheris."""

import pytest

from tests.fuzz import TARGETS, load_target


@pytest.mark.parametrize("name", TARGETS)
def test_seeds_and_their_prefixes(name):
    target = load_target(name)
    assert target.SEEDS
    for seed in target.SEEDS:
        for length in (0, 1, len(seed) // 2, len(seed) - 1, len(seed)):
            target.check(seed[:length])


@pytest.mark.parametrize(
    ("name", "finding"), [(name, each) for name in TARGETS for each in load_target(name).FINDINGS]
)
def test_past_finding(name, finding):
    target = load_target(name)
    target.check(target.FINDINGS[finding])
