"""Tests that the released names of `erasure`, `iam` and `locks` refer to their renamed objects."""

from pkgutil import resolve_name

import pytest

ALIASES = {
    "erasure.sites:dealt": "erasure.sites:interleave_sites",
    "iam.actions:doubts": "iam.actions:policy_warnings",
    "iam.actions:doubts_of": "iam.actions:text_warnings",
    "iam.actions:new_doubts": "iam.actions:new_policy_warnings",
    "iam.decide:Own": "iam.decide:PrincipalPolicies",
    "iam.directory:check_room": "iam.directory:check_limit",
    "iam.effects:parse_new": "iam.new_policies:parse_new",
    "iam.evaluate:Names": "iam.evaluate:PatternSet",
    "iam.ids:Named": "iam.ids:ResolvedPrincipals",
    "iam.ids:owners_apart": "iam.ids:assign_owner_names",
    "iam.imports:Deed": "iam.imports:ImportStep",
    "iam.model:owner_of_its_own": "iam.model:unique_owner_name",
    "locks.attempt:Pursuit": "locks.attempt:RoundRunner",
    "locks.circles:WaitGraph": "locks.deadlock:WaitGraph",
    "locks.claims:Claims": "locks.claims:LockIndex",
    "locks.entries:Late": "locks.entries:WaitResult",
    "locks.messages:TellTable": "locks.messages:GetTable",
    "locks.table:Late": "locks.entries:WaitResult",
}


@pytest.mark.parametrize(("released", "current"), ALIASES.items())
def test_released_name_is_an_alias(released: str, current: str) -> None:
    assert resolve_name(released) is resolve_name(current)
