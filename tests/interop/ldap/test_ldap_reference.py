"""Sessions and access keys of LDAP users against the reference evaluator."""

from collections import Counter

import pytest

from iam import ldap_users
from tests.authorization.comparison import WrongDecision
from tests.authorization.ldap_sign_ins import check_ldap_sign_ins
from tests.authorization.reference import Rule
from tests.servers.ldap_server import Slapd


@pytest.mark.parametrize(
    "seed", [3, *(pytest.param(seed, marks=pytest.mark.full) for seed in (2, 4, 5, 7, 9, 10))]
)
def test_node_agrees_with_the_reference(servers, seed):
    rules = Counter(rule for _, rule in check_ldap_sign_ins(seed, Slapd(servers)).elements())
    expected = (Rule.IDENTITY_ALLOW, Rule.NO_ALLOW, Rule.OUTSIDE_KEY, Rule.INVALID_CREDENTIALS)
    assert min(rules[each] for each in expected) > 5


@pytest.mark.full
@pytest.mark.parametrize(
    ("function", "fault"),
    [
        ("revoke_user", lambda directory, *_: directory),
        ("is_current", lambda record, new, _: not record.is_revoked),
    ],
)
def test_a_job_that_misses_a_change_is_found(servers, monkeypatch, function, fault):
    monkeypatch.setattr(ldap_users, function, fault)
    with pytest.raises(WrongDecision):
        check_ldap_sign_ins(3, Slapd(servers))
