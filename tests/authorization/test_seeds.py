"""Fixed seeds, one for each property. `python -m tests.authorization` tries new ones."""

from collections import Counter
from functools import cache

import pytest

from tests.authorization.generator import OPERATION_WEIGHTS
from tests.authorization.reference import Rule
from tests.authorization.run import SEEDS, check_seed, property_of

check_once = cache(check_seed)


@pytest.mark.parametrize("seed", SEEDS, ids=lambda seed: property_of(seed).__name__)
def test_node_agrees_with_the_reference(seed):
    counts = check_once(seed)
    allowed = sum(count for (_, rule), count in counts.items() if rule.allows)
    assert 0.2 < allowed / counts.total() < 0.8


def test_every_rule_decides_and_every_operation_has_both_results():
    counts = sum(map(check_once, SEEDS), Counter())
    by_rule = Counter(rule for _, rule in counts.elements())
    assert [rule for rule in Rule if by_rule[rule] < 10] == []
    results = {(operation, rule.allows) for operation, rule in counts}
    assert results == {(each, allowed) for each in OPERATION_WEIGHTS for allowed in (True, False)}
