"""Each fault of the link is one problem on both stores, and the metrics show the same status."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from node.app.status.problems.standby import list_standby_problems
from node.app.status.standby import describe_standby
from node.base.model.standby import Role, StandbyStatus, Verification
from node.runtime.observe.metrics import Metrics
from tests.fakes.standby_status import NOW_S, make_status

OLD = Verification(started_s=NOW_S - 200_000, finished_s=NOW_S - 190_000, keys=1, corrected=0)


@pytest.mark.parametrize("role", [Role.PRIMARY, Role.STANDBY])
@pytest.mark.parametrize(
    ("change", "code", "needs_action"),
    [
        ({}, "", False),
        ({"contact_s": NOW_S - 50, "contact_error": "refused"}, "", False),
        ({"contact_s": NOW_S - 400, "complete_until_s": NOW_S - 400}, "StandbyLinkDown", True),
        ({"contact_s": 0.0, "complete_until_s": 0.0}, "StandbyLinkDown", True),
        ({"complete_until_s": NOW_S - 200}, "", False),
        ({"complete_until_s": NOW_S - 400}, "StandbyLagging", True),
        ({"error": "a drive is full"}, "", False),
        ({"error": "a drive is full", "complete_until_s": NOW_S - 70}, "StandbyLagging", True),
        ({"error": "a drive is full", "complete_until_s": 0.0}, "StandbyLagging", True),
        ({"complete_until_s": 0.0, "verification": None}, "StandbyCopying", False),
        ({"is_stopped": True, "error": "rolled back", "contact_s": 1.0}, "StandbyStopped", True),
        ({"verification": OLD}, "StandbyUnverified", True),
        ({"own_unsent": 2, "unsent": 0}, "StandbyUnsentWrites", True),
        ({"not_covered": ("a webhook",)}, "StandbyNotCovered", False),
        ({"retained": 2, "retained_names": ("photos/a",)}, "StandbyRetained", True),
    ],
    ids=str,
)
def test_each_cause_is_one_problem(
    role: Role, change: dict[str, Any], code: str, needs_action: bool
) -> None:
    status = make_status(role, **change)
    found = [(each.code, each.needs_action) for each in list_standby_problems(status)]
    assert found == ([(code, needs_action)] if code else [])
    assert len(describe_standby(status).actions) == needs_action


def test_both_stores_report_the_unsent_writes_of_the_standby_once() -> None:
    for status in make_status(Role.PRIMARY, unsent=3), make_status(unsent=3, own_unsent=3):
        assert [each.code for each in list_standby_problems(status)] == ["StandbyUnsentWrites"]


def test_an_open_invitation_is_no_problem() -> None:
    status = StandbyStatus(now_s=NOW_S, role=Role.PRIMARY, invitation_expires_s=NOW_S + 1)
    assert not list(list_standby_problems(status))
    assert "expired" in describe_standby(replace(status, now_s=NOW_S + 2)).summary


def test_the_metrics_omit_what_is_unknown() -> None:
    def scrape(status: StandbyStatus | None) -> dict[str, float]:
        metrics = Metrics()
        metrics.standby.get_status = lambda: status
        return {
            " ".join(
                [sample.name.removeprefix("holdfast_standby_"), *sample.labels.values()]
            ): sample.value
            for family in text_string_to_metric_families(metrics.render().decode())
            for sample in family.samples
            if sample.name.startswith("holdfast_standby_")
        }

    assert scrape(None) == {}
    assert scrape(make_status()) == {
        "role standby": 1,
        "link_up": 1,
        "lag_seconds": 1,
        "verified_timestamp_seconds": NOW_S - 60,
    }
    copying = make_status(Role.PRIMARY, contact_error="no", complete_until_s=0.0, verification=None)
    assert scrape(copying) == {"role primary": 1, "link_up": 0}
