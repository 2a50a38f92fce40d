"""Tests the settings of a join without a token. tests/sim/test_sim_pools.py runs such nodes."""

import pytest

from node.base.config.settings import load_settings
from node.base.errors import ConfigError

VALID = {
    "HOLDFAST_VOLUMES": "a{1...2}:9002/d + b{1...2}:9002/d + c:9002/d",
    "HOLDFAST_NODE": "c:9002",
    "HOLDFAST_JOIN_POOL": "2",
    "HOLDFAST_ROOT_USER": "admin",
    "HOLDFAST_ROOT_PASSWORD": "a-password-of-this-test",
    "HOLDFAST_CLUSTER_SECRET": "a-cluster-secret-of-this-test",
}


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("JOIN_POOL", "0"),
        ("JOIN_POOL", "3"),
        ("NODE", "a1:9002"),
        ("VOLUMES", "/d"),
        ("CLUSTER_SECRET", ""),
    ],
)
def test_applicant_needs_the_secret_another_pool_and_an_entry_of_its_own(name, value):
    assert load_settings({}, VALID).admitting_nodes == ("b1:9002", "b2:9002")
    changed = VALID | {f"HOLDFAST_{name}": value}
    with pytest.raises(ConfigError, match="HOLDFAST_JOIN_POOL"):
        load_settings({}, {name: text for name, text in changed.items() if text})
