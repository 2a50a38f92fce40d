"""Tests that faults reach a running cluster only if it has opted in, and that its nodes are restarted."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from chaos.faults import Fault, FaultKind
from chaos.injector import FaultInjector
from chaos.lab import LabError
from chaos.running_clusters import HOLD_FILE, ComposeCluster, RunningDevCluster

DOCKER = """#!/bin/sh
echo "$@" >>"$LOG"
case "$1 $2" in
"compose ps") echo "id-$5" ;;
inspect*) cat "$ANSWER" ;;
esac
"""


def test_dev_cluster_without_permit_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(LabError, match="start it with `holdfast dev --allow-chaos`"):
        RunningDevCluster(tmp_path).set_up()


def test_reused_pid_is_never_signalled(tmp_path: Path) -> None:
    node = {"s3": "http://127.0.0.1:1", "console": "http://127.0.0.1:2", "peer": "127.0.0.1:3"}
    permit = {"user": "u", "password": "p", "nodes": [node] * 4}
    (tmp_path / "chaos.json").write_text(json.dumps(permit))
    (tmp_path / "node1").mkdir()
    (tmp_path / "node1" / "pid").write_text("1")  # an unrelated process
    world = RunningDevCluster(tmp_path)
    world.set_up()
    assert world.s3_address(1) == ("127.0.0.1", 1) and world.pids(1) == []
    world.poweroff(1)
    assert (tmp_path / "node1" / HOLD_FILE).exists() and not world.is_powered(1)
    world.tear_down()
    assert not (tmp_path / "node1" / HOLD_FILE).exists()


@pytest.fixture
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Installs a fake `docker` command that logs its arguments."""
    script = tmp_path / "docker"
    script.write_text(DOCKER)
    script.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setenv("LOG", str(tmp_path / "log"))
    monkeypatch.setenv("ANSWER", str(tmp_path / "answer"))
    return tmp_path


def set_label(folder: Path, allowed: str) -> None:
    environ = ["HOLDFAST_ROOT_USER=u", "HOLDFAST_ROOT_PASSWORD=p"]
    config = {"Labels": {"holdfast.allow-chaos": allowed}, "Env": environ}
    (folder / "answer").write_text(json.dumps([{"Config": config}]))


def test_containers_need_the_label(docker: Path) -> None:
    set_label(docker, "no")
    with pytest.raises(LabError, match="ALLOW_CHAOS=yes make up"):
        ComposeCluster().set_up()


def test_containers_are_killed_paused_and_restored(docker: Path) -> None:
    set_label(docker, "yes")
    world = ComposeCluster()
    world.set_up()
    assert world.credentials.access_key == "u" and world.s3_address(3) == ("127.0.0.1", 9020)
    faults = [
        Fault(kind=FaultKind.KILL, nodes=(2,)),
        Fault(kind=FaultKind.FREEZE, nodes=(3,), at=0.01),
    ]
    injector = FaultInjector(world, faults)
    injector.start()
    while len(injector.injected) < 2:
        assert not injector.all_ended.wait(0.01)
    injector.finish()
    commands = (docker / "log").read_text().splitlines()
    assert commands[-4:] == [
        "compose kill node2",
        "compose pause node3",
        "compose start node2",
        "compose unpause node3",
    ]
