"""Negative controls: each plants one fault in the product, and the comparison must find it.

Only the modules that plant faults may import `iam`.
"""

import pytest

from iam import decide, evaluate, ids, principals
from node.api.s3.authorization import principal_ids
from tests.authorization.comparison import WrongDecision
from tests.authorization.properties import recreate
from tests.authorization.run import SEEDS, check_seed, property_of

combine, grants = decide.combine_policies, decide._grants_directly  # noqa: SLF001

FAULTS = {
    "statements share their principals, as in 0.2.0": (
        principals,
        "select_bound_ids",
        lambda element: {("AWS", text): each for text, each in element.ids},
    ),
    "boundaries are ignored": (decide, "_load_permissions_boundary", lambda *_: ()),
    "a key's policy is ignored": (decide, "_all_allow", lambda *_: True),
    "one account's consent is enough": (
        decide,
        "combine_policies",
        lambda *args, **named: combine(*args, **named | {"same_account": True}),
    ),
    "a grant to a role exceeds the session policy": (
        decide,
        "_grants_directly",
        lambda *args, exact: grants(*args, exact=False),
    ),
    "bucket policies are bound by name": (principal_ids, "load_principal_ids", lambda _: ()),
}


@pytest.fixture(autouse=True)
def empty_policy_caches():
    caches = (evaluate.compile_policy, evaluate.load_policy, ids.load_trust_policy)
    for cache in caches:
        cache.cache_clear()
    yield
    for cache in caches:
        cache.cache_clear()


@pytest.mark.ci_cases("statements share*", "boundaries*")
@pytest.mark.parametrize("fault", FAULTS)
def test_fixed_seeds_find_the_fault(fault, monkeypatch):
    monkeypatch.setattr(*FAULTS[fault])
    with pytest.raises(WrongDecision):
        # Only a recreated user reveals the last fault, and any seed can reveal the others.
        for seed in sorted(SEEDS, key=lambda each: property_of(each) is not recreate):
            check_seed(seed)
