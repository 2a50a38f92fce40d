"""Sessions and access keys of OpenID users against the reference evaluator. It needs the real provider."""

from collections import Counter

import pytest

from iam import own_keys
from tests.authorization.comparison import WrongDecision
from tests.authorization.reference import Rule
from tests.authorization.sign_ins import CLAIM_CLIENT, ROLE_CLIENT, check_sign_ins
from tests.servers.openid_provider import OpenIdProvider


@pytest.fixture(scope="module")
def provider(servers):
    return OpenIdProvider(servers, [CLAIM_CLIENT, ROLE_CLIENT])


@pytest.mark.parametrize(
    "seed", [2, *(pytest.param(seed, marks=pytest.mark.full) for seed in (3, 4, 5, 7, 9, 10))]
)
def test_node_agrees_with_the_reference(provider, seed):
    rules = Counter(rule for _, rule in check_sign_ins(seed, provider).elements())
    assert min(rules[each] for each in (Rule.IDENTITY_ALLOW, Rule.NO_ALLOW, Rule.OUTSIDE_KEY)) > 5


def test_keys_that_keep_the_rights_of_an_earlier_sign_in_are_found(provider, monkeypatch):
    record = own_keys.record_sign_in

    def record_only_the_first(directory, sign_in, resolution_s):
        is_known = own_keys.find_record(directory, sign_in)
        return directory if is_known else record(directory, sign_in, resolution_s)

    monkeypatch.setattr(own_keys, "record_sign_in", record_only_the_first)
    with pytest.raises(WrongDecision):
        check_sign_ins(0, provider)
