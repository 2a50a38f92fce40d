"""Tests scenario validation, fault scheduling, measurements and reports without a cluster."""

from __future__ import annotations

import json
import threading
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from chaos import injector, scenario
from chaos.environments import LabEnvironment, LoopbackEnvironment
from chaos.faults import FAULTS, Fault, FaultKind
from chaos.injector import ACTIONS, FaultInjector, find_unsupported_faults
from chaos.lab import LabError
from chaos.lab.vdisk import DiskTiming
from chaos.measurements import MEASUREMENTS, measure_operations
from chaos.outages import OutageWatch
from chaos.report import render_markdown, write_reports
from chaos.runner import ScenarioResult
from chaos.scenario import InvalidScenario, Scenario
from node.cli.app import app

HEAD = 'title = "x"\nseconds = 5\n'
DRIVE_FAULT = "[[fault]]\nnodes = [4]\ndrives = [1]\n"


def problems(tmp_path: Path, text: str) -> str:
    path = tmp_path / "mine.toml"
    path.write_text(text)
    with pytest.raises(InvalidScenario) as caught:
        scenario.read_scenario(str(path))
    return str(caught.value)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_scenario_file_may_have_bom_and_crlf(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "mine.toml"
    path.write_bytes(f"{HEAD}[load]\nrate = 5\n".replace("\n", "\r\n").encode(encoding))
    done = CliRunner().invoke(app, ["chaos", "validate", str(path)])
    assert done.exit_code == 0 and "valid: x" in done.output, done.output


def test_built_in_scenarios_are_valid_supported_and_documented() -> None:
    names = scenario.builtin_scenario_names()
    assert len(names) >= 12
    for name in names:
        assert not find_unsupported_faults(LabEnvironment, scenario.read_scenario(name).fault), name
    assert (
        sum(
            not find_unsupported_faults(LoopbackEnvironment, scenario.read_scenario(name).fault)
            for name in names
        )
        >= 6
    )
    assert {fault.kind for name in names for fault in scenario.read_scenario(name).fault} == set(
        FAULTS
    )
    manual = (scenario.SHIPPED.parents[1] / "docs/operate/chaos.md").read_text()
    assert [name for name in names if f"`{name}`" not in manual] == []
    assert f"{len(names)} scenarios" in manual


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('title = "x"', "missing required field `seconds`"),
        (HEAD + "speed = 3", "unknown key `speed`; valid keys: title, seconds"),
        (HEAD + "[load]\nspeed = 3", "load: unknown key `speed`; valid keys: nodes"),
        (HEAD + '[load]\nrate = "fast"', "load.rate: expected `float`, got `str`"),
        (HEAD + '[[fault]]\nnodes = [4]\nkind = "powr-off"', "did you mean power-off?"),
        (HEAD + '[[fault]]\nnodes = [9]\nkind = "kill"', "nodes must list numbers from 1 to 4"),
        (HEAD + '[[fault]]\nnodes = [4]\nat = 7\nkind = "kill"', "not within the 5 s"),
        (
            HEAD + '[[fault]]\nnodes = [4]\nkind = "drive-hang"',
            "drives must list numbers from 1 to 4",
        ),
        (HEAD + '[[fault]]\nnodes = [4]\ndrives = [1]\nkind = "kill"', "remove drives"),
        (HEAD + '[[fault]]\nnodes = [4]\nkind = "kill"\n' * 2, "before kill has ended"),
        (HEAD + DRIVE_FAULT + 'kind = "drive-throttle"', "set at least one of mb_per_s, iops"),
        (HEAD + DRIVE_FAULT + 'kind = "drive-hdd"\nseek_ms = -1', "seek_ms must be at least 0"),
        (HEAD + DRIVE_FAULT + 'kind = "drive-hdd"\niops = 9', "iops does not apply"),
        (HEAD + '[[fault]]\nnodes = [4]\nkind = "starve-cpu"', "cpu_percent must be from 1 to 100"),
        (
            f'{HEAD}{DRIVE_FAULT}kind = "drive-freeze"\n{DRIVE_FAULT}kind = "drive-full"',
            "faults 1 and 2 overlap, but a frozen drive",
        ),
        (HEAD + "[limits]\nfaled = 0", "'faled'; valid names: requests"),
        (HEAD.replace("5", "999999"), "from 1 to 3600"),
        ("title = ", "cannot read"),
    ],
)
def test_invalid_scenario_error_names_the_problem(tmp_path: Path, text: str, message: str) -> None:
    assert message in problems(tmp_path, text)


def test_command_suggests_similar_name_and_rejects_unsupported_fault() -> None:
    run = CliRunner().invoke
    assert "did you mean power-off?" in str(run(app, ["chaos", "run", "power-of"]).exception)
    message = str(run(app, ["chaos", "run", "drive-hung", "--against", "dev"]).exception)
    assert "drive-hang; use --against lab" in message
    listed = run(app, ["chaos", "list"]).output
    assert all(name in listed for name in (*scenario.builtin_scenario_names(), *FAULTS))


class Recorder:
    """An environment that records the actions applied to it."""

    def __init__(self) -> None:
        self.log: list[str] = []
        self.seen = threading.Event()

    def note(self, text: str) -> None:
        self.log.append(text)
        self.seen.set()


def act(text: str) -> Any:
    return lambda world, fault: world.note(f"{text} {fault.nodes[0]}")


def test_faults_are_reverted_when_another_fails_to_inject(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_world: Any, _fault: Fault) -> None:
        raise OSError("no such link")

    acts = {FaultKind.KILL: (act("kill"), act("start")), FaultKind.MUTE: (refuse, act("heal"))}
    monkeypatch.setattr(injector, "ACTIONS", {**ACTIONS, Recorder: acts})
    world: Any = Recorder()
    faults = [Fault(kind=FaultKind.KILL, nodes=(2,)), Fault(kind=FaultKind.MUTE, nodes=(3,))]
    faults_thread = FaultInjector(world, faults)
    faults_thread.start()
    assert world.seen.wait(10)
    with pytest.raises(LabError, match="no such link"):
        faults_thread.finish()
    assert world.log[0] == "kill 2" and "start 2" in world.log and faults_thread.all_ended.is_set()


def test_measurements_distinguish_stalls_gaps_and_rejections() -> None:
    operations = [
        (0.0, 0.1, "put", True),
        (4.9, 6.9, "get", True),  # in progress when the fault begins
        (9.0, 9.2, "put", False),
        (9.5, 9.6, "get", True),
    ]
    found = measure_operations(operations, 0.0, 10.0, [(5.0, 10.0)])
    assert found["failed"] == 1 and found["failed_reads"] == 0
    assert found["stall_s"] == pytest.approx(2.0)
    assert found["gap_s"] == pytest.approx(6.8)
    assert found["refusal_s"] == found["settled_s"] == pytest.approx(0.2)
    assert found["p99_before_ms"] == pytest.approx(100)
    assert set(found) <= set(MEASUREMENTS)


def test_service_has_resumed_only_after_the_last_failure() -> None:
    operations = [(5.1, 5.2, "put", True), (6.0, 6.1, "get", False), (6.5, 6.6, "get", True)]
    assert "resumed_s" not in measure_operations(operations, 0.0, 9.0, [(1.0, 5.0)])
    found = measure_operations([*operations, (7.0, 7.5, "put", True)], 0.0, 9.0, [(1.0, 5.0)])
    assert found["resumed_s"] == pytest.approx(2.5)


def test_hard_disk_seeks_only_for_non_sequential_requests() -> None:
    disk, faults = DiskTiming(), {"seek_ms": 10, "bytes_per_s": 1e6, "flush_ms": 4}
    requests = [("write", 5000, 1000), ("fsync", 0, 0), ("write", 6000, 2000), ("read", 5000, 1000)]
    seconds = [disk.advance(faults, *request) for request in requests]
    assert seconds == pytest.approx([0.011, 0.004, 0.002, 0.011])


def test_throttled_disk_obeys_the_lower_of_its_limits() -> None:
    disk, faults = DiskTiming(), {"bytes_per_s": 5e6, "iops": 100}
    assert disk.advance(faults, "write", 0, 4096) == pytest.approx(0.01)
    assert disk.advance(faults, "read", 0, 1_000_000) == pytest.approx(0.2)
    assert disk.advance({}, "read", 0, 1_000_000) == 0


def test_outages_are_read_from_new_log_lines(tmp_path: Path) -> None:
    def line(**fields: str) -> str:
        return json.dumps({"event": f"{next(iter(fields))} state changed", **fields}) + "\n"

    log = tmp_path / "node1.log"
    log.write_text(line(peer="node2", now="dead"))
    watch = OutageWatch([log])
    with log.open("a") as file:
        file.write("=== lab 1.0 node1: drive 1 frozen\n")
        file.write(line(peer="node3", now="suspect") + line(peer="node4", now="dead"))
        file.write(line(drive="/node1/disk1", now="hung", reason="slow"))
        file.write(
            line(drive="/node1/disk1", now="online") + line(drive="/node1/disk2", now="online")
        )
    assert watch.list_nodes_declared_offline() == ["node4"]
    assert watch.list_drives_not_online() == {"node1/disk1": "hung (slow)"}


def test_report_is_self_contained_and_escapes_html(tmp_path: Path) -> None:
    made = Scenario(title="<b>one</b>", seconds=2, limits={"stall_s": 1}, aims={"back_s": 2})
    row = {"s": 0, "ok": 5, "failed": 1, "p99_ms": 7.0, "margin": None}
    result = ScenarioResult(
        name="one", scenario=made, figures={"stall_s": 2.5, "lost": 0}, seconds=[row, row]
    )
    result.events = [(0.5, "kill of node 4 begins"), (1.0, "kill of node 4 ends")]
    write_reports([result], tmp_path / "new", "paper")
    page = (tmp_path / "new" / "report.html").read_text()
    assert "&lt;b&gt;one" in page and "http" not in page and page.count("<svg") == 4
    assert json.loads((tmp_path / "new" / "results.json").read_text())["results"][0]["passed"]
    assert "| <b>one</b> | longest request | 2.5 s | 1 s | - |" in render_markdown(
        [result], "paper"
    )
