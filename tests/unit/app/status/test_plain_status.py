"""Tests that the status names each fault once, and only where it applies."""

from __future__ import annotations

import pytest

from node.app.status.alerts import list_alert_targets
from node.app.status.problems import merge
from node.app.status.replication import find_blocked_reason
from node.app.status.reports import NodeReport
from node.base.errors import QuorumLost
from node.runtime.observe.alerts import Alert
from node.runtime.observe.problems import make_problem
from node.services.standby.copy_queue import describe_error
from tests.fakes.console_server import healthy_status


def test_a_predicted_failure_is_listed_once():
    drive = "node1:9002/data/disk1"
    alerts = tuple(
        Alert(name, "warning", f"The drive is {state}", 0.0, subject=drive)
        for name, state in (("FailurePredicted", "likely to fail"), ("ConditionDegraded", "slow"))
    )
    own = make_problem("FailurePredicted", drive, "/data/disk1 is likely to fail soon: errors")
    reports = {"node1:9002": NodeReport((), alerts=alerts)}
    assert merge.list_problems(healthy_status(), [own], reports) == [own]


@pytest.mark.parametrize(
    ("schemes", "expected"),
    [([(), ()], ()), ([(), None], None), ([None, ("mailto",), ("mailto",)], ("mailto",))],
)
def test_the_alert_targets_of_any_node_count(schemes, expected):
    assert list_alert_targets([NodeReport((), alert_schemes=one) for one in schemes]) == expected


def test_a_bucket_is_not_blocked_by_the_error_of_another():
    causes = {"t/a": "the replication target t/a refuses", "t/shared": "c/key to t/shared: denied"}
    reports = {"leader": NodeReport((), replication_problem="both", replication_causes=causes)}
    assert find_blocked_reason(reports, "a", ["t/a"]) == causes["t/a"]
    assert find_blocked_reason(reports, "c", ["t/shared"]) == causes["t/shared"]
    assert find_blocked_reason(reports, "b", ["t/b", "t/shared"]) == ""
    older = {"leader": NodeReport((), replication_problem="both")}
    assert find_blocked_reason(older, "b", ["t/b"]) == "both"


def test_a_full_standby_is_out_of_space():
    error = QuorumLost("no write quorum")
    assert describe_error(error) == "no write quorum"
    error.drives_full = True
    assert "out of space" in describe_error(error) and "quorum" not in describe_error(error)
