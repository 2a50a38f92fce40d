"""Tests that the alert rules are complete, documented and use existing metrics. tests/compat runs promtool on them."""

from __future__ import annotations

import re

import pytest

from node.runtime.observe.problems import ADVISORY_RULES, CODES
from tests.unit.project.alert_rules import (
    ROOT,
    Rule,
    exported_names,
    label_names,
    metric_names,
    read_cases,
    read_rules,
)

RULES = read_rules()

# The nine alerts of the specification: severity, duration and threshold.
SPECIFIED = {
    "IAMLockTimeoutHigh": ("critical", "2m", "> 0.1"),
    "MultipleNodesUnreachable": ("critical", "1m", "> 1"),
    "ConfigReadTimeoutHigh": ("warning", "2m", "> 0.5"),
    "DiskStateCheckTimeoutHigh": ("warning", "2m", "> 0.5"),
    "DiskStateCheckSlow": ("warning", "5m", "> 2"),
    "IAMOperationSlow": ("warning", "5m", "> 5"),
    "NodeUnreachableExtended": ("warning", "5m", "== 2"),
    "OperationDurationSpike": ("warning", "5m", "> 3"),
    "LockRetryRateHigh": ("info", "5m", "> 1"),
}
ADDITIONAL = {
    "ActionRequired": {"{{ $labels.severity }}"},
    "AllNodesDown": {"critical"},
    "NodeNotServing": {"critical"},
    "CertificateExpiring": {"warning"},
    "VaultUnavailable": {"critical"},
    "VaultTokenExpiring": {"warning"},
    "VaultKeyRefused": {"warning"},
    "ConditionDegraded": {"warning"},
    "FailurePredicted": {"warning"},
    "WriteQuorumLost": {"critical"},
    "ReadQuorumLost": {"critical"},
    "StripeMarginSpent": {"warning"},
    "DriveOffline": {"warning"},
    "DrivesSaturated": {"warning"},
    "DriveFull": {"warning", "critical"},
    "RepairBacklogOld": {"warning"},
    "RottenBlocksFound": {"warning"},
    "DataCorrupt": {"critical"},
    "StorageFull": {"critical"},
    "IdentitiesUnreadable": {"critical"},
    "ObjectsUnreadable": {"critical"},
    "ScrubOverdue": {"info"},
    "UndecidedWritesOld": {"warning"},
    "LockHealthDegraded": {"warning"},
    "LockHealthUnhealthy": {"critical"},
    "CascadingFailureDetected": {"warning"},
    "RecurringCascadingFailures": {"warning"},
    "ClockSkew": {"warning"},
    "ReplicationBehind": {"warning"},
    "Overloaded": {"warning"},
    "MemoryBeyondLimit": {"warning"},
}


def ids(rule: Rule) -> str:
    return f"{rule.name}-{rule.labels['severity']}"


def headings() -> dict[str, str]:
    """Returns the sections of docs/ALERTS.md by alert name."""
    parts = re.split(r"^## (\w+)$", (ROOT / "docs/ALERTS.md").read_text(), flags=re.MULTILINE)
    return dict(zip(parts[1::2], parts[2::2], strict=True))


def test_rule_names_match_the_expected_set() -> None:
    assert {rule.name for rule in RULES} == SPECIFIED.keys() | ADDITIONAL.keys()


@pytest.mark.parametrize("name", SPECIFIED)
def test_specified_alerts_have_their_severity_duration_and_threshold(name: str) -> None:
    (rule,) = (rule for rule in RULES if rule.name == name)
    severity, hold, threshold = SPECIFIED[name]
    assert rule.labels["severity"] == severity
    assert rule.hold == hold
    assert threshold in rule.expr


def test_additional_alerts_have_their_severities() -> None:
    for name, severities in ADDITIONAL.items():
        assert {r.labels["severity"] for r in RULES if r.name == name} == severities


@pytest.mark.parametrize("rule", RULES, ids=ids)
def test_each_rule_has_labels_annotations_and_a_runbook(rule: Rule) -> None:
    assert set(rule.labels) == {"severity", "component"}
    assert set(rule.annotations) == {"summary", "description", "remediation", "runbook"}
    assert all(len(text) > 10 for text in rule.annotations.values())
    assert rule.annotations["runbook"] == f"docs/ALERTS.md#{rule.name.lower()}"
    assert "Fault: " in rule.comment, "name the laboratory's fault that fires it"


@pytest.mark.parametrize("rule", RULES, ids=ids)
def test_each_rule_uses_exported_metrics_and_labels(rule: Rule) -> None:
    exported = exported_names()
    names = metric_names(rule.expr)
    assert names and names <= exported.keys(), names - exported.keys()
    allowed = {"instance", "job", "namespace", "le"}
    for name in names:
        allowed |= label_names(exported[name])
    used = {
        label.strip()
        for group in re.findall(r"by \(([^)]*)\)", rule.expr)
        for label in group.split(",")
    } | set(re.findall(r"[{,](\w+)[!=]", rule.expr))
    assert used <= allowed, used - allowed
    # The labels in the annotations must survive the expression's aggregation.
    kept = re.search(r"by \(([^)]*)\)", rule.expr)
    for label in re.findall(r"\$labels\.(\w+)", " ".join(rule.annotations.values())):
        assert label in (kept[1] if kept else allowed), label


def test_runbook_sections_match_the_rules() -> None:
    found = headings()
    rules = {rule.name for rule in RULES}
    assert (
        found.keys() == rules | CODES.keys() and rules.isdisjoint(CODES) and rules >= ADVISORY_RULES
    )


def test_every_runbook_gives_the_meaning_the_risk_the_remedy_and_the_end() -> None:
    parts = ["At risk.", "Check", "Remedy.", "It is over when"]
    for name, text in headings().items():
        meaning, *rest = re.split(rf"^\*\*({'|'.join(parts)})\*\*", text, flags=re.MULTILINE)
        assert len(meaning.split()) >= 8, f"{name} does not begin with what it means"
        assert rest[::2] == parts, name
        assert all(each.strip() for each in rest[1::2]), name


def test_the_code_raises_every_problem_and_no_unknown_one() -> None:
    files = [
        *(
            f
            for f in ROOT.glob("node/**/*.py")
            if re.search(r"import .*make_problem", f.read_text())
        ),
        *ROOT.glob("node/services/identity/kms/*token*.py"),
    ]
    used = {
        code for file in files for code in re.findall(r'"((?:[A-Z][a-z]+){2,})"', file.read_text())
    }
    assert used - {rule.name for rule in RULES} == CODES.keys()


def test_runbooks_name_metrics_that_exist() -> None:
    exported = exported_names()
    known = exported.keys() | {family.name for family in exported.values()}
    assert metric_names("\n".join(headings().values())) <= known


@pytest.mark.parametrize("name", sorted(SPECIFIED.keys() | ADDITIONAL.keys()))
def test_each_rule_has_a_case_that_fires_and_one_that_does_not(name: str) -> None:
    mine = [case for case in read_cases() if case["name"].startswith(name + " ")]
    for case in mine:
        fires = [bool(test["exp_samples"]) for test in case["promql_expr_test"]]
        assert any(fires) is case["name"].startswith(f"{name} fires: "), case["name"]
        assert all(f'alertname="{name}"' in test["expr"] for test in case["promql_expr_test"])
        for series in case["input_series"]:
            assert metric_names(series["series"]) <= exported_names().keys()
    kinds = {case["name"].removeprefix(name).split(":")[0].strip() for case in mine}
    assert kinds == {"fires", "does not fire"}
