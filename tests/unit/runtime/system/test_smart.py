"""Tests the optional SMART status check through `smartctl`."""

from __future__ import annotations

import asyncio
import os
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
    monkeypatch.setattr(smart_health, "find_block_device", lambda _path: "/dev/sdx")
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
    monkeypatch.setattr(smart_health, "find_block_device", lambda _path: "/dev/sdx")
    assert await smart_health.smart_predicts_failure("/data/disk1") is None


def test_partition_resolves_to_its_disk(tmp_path: Path) -> None:
    number = os.stat(tmp_path).st_dev
    partition = tmp_path / "devices" / "sdq" / "sdq1"
    partition.mkdir(parents=True)
    (partition / "partition").write_text("1")
    (tmp_path / "dev" / "block").mkdir(parents=True)
    link = tmp_path / "dev" / "block" / f"{os.major(number)}:{os.minor(number)}"
    assert smart_health.find_block_device(str(tmp_path), tmp_path) is None
    link.symlink_to(partition)
    assert smart_health.find_block_device(str(tmp_path), tmp_path) == "/dev/sdq"


def test_smart_warning_is_reported_and_can_be_cleared() -> None:
    group = FailurePredictor()
    group.set_out_of_service("d", False)
    group.set_smart_warning("d", True)
    assert group.list_warnings() == {"d": "d is likely to fail soon: SMART predicts a failure"}
    assert group.get_or_create_stats("d").score == 0.0
    group.set_smart_warning("d", False)
    assert group.list_warnings() == {} and group.get_or_create_stats("d").score == 1.0
