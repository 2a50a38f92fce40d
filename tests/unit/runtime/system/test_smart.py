"""Tests the optional SMART status check through `smartctl`."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from node.runtime.observe.failure_prediction import FailurePredictor
from node.runtime.system import smart_health

SMARTCTL = """#!/bin/sh
[ "$5" = "" ] && [ "$4" = /dev/sdx ] || exit 2
cat "$ANSWER"
exit 8
"""


@pytest.fixture
def smartctl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    script = tmp_path / "smartctl"
    script.write_text(SMARTCTL)
    script.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setenv("ANSWER", str(tmp_path / "answer"))
    monkeypatch.setattr(smart_health, "list_disks", lambda _path: ["sdx"])
    return tmp_path / "answer"


@pytest.mark.parametrize(
    ("answer", "fails"),
    [
        ('{"smart_status": {"passed": true}}', False),
        ('{"smart_status": {"passed": false}}', True),
        ('{"smartctl": {"exit_status": 2}}', None),
        ("no JSON", None),
    ],
)
def test_smart_status_is_parsed(smartctl: Path, answer: str, fails: bool | None) -> None:
    smartctl.write_text(answer)
    assert asyncio.run(smart_health.smart_predicts_failure("/data/disk1")) is fails


async def test_without_smartctl_nothing_is_known(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(smart_health, "list_disks", lambda _path: ["sdx"])
    assert await smart_health.smart_predicts_failure("/data/disk1") is None


@pytest.mark.parametrize(("passed", "fails"), [("false", True), ("true", None)])
def test_one_disk_of_a_pool_can_raise_a_warning_but_not_clear_it(
    smartctl: Path, monkeypatch: pytest.MonkeyPatch, passed: str, fails: bool | None
) -> None:
    monkeypatch.setattr(smart_health, "list_disks", lambda _path: ["silent", "sdx"])
    smartctl.write_text(f'{{"smart_status": {{"passed": {passed}}}}}')
    assert asyncio.run(smart_health.smart_predicts_failure("/data/disk1")) is fails


def test_smart_warning_is_reported_and_can_be_cleared() -> None:
    group = FailurePredictor()
    group.set_out_of_service("d", False)
    group.set_smart_warning("d", True)
    assert group.list_warnings() == {"d": "d is likely to fail soon: SMART predicts a failure"}
    assert group.get_or_create_stats("d").score == 0.0
    group.set_smart_warning("d", False)
    assert group.list_warnings() == {} and group.get_or_create_stats("d").score == 1.0
