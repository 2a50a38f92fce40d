"""The layout commands apply only a confirmed plan, and follow it through restarts of nodes."""

from __future__ import annotations

import io
import json
from dataclasses import dataclass, field
from typing import Any

import pytest

from node.cli import client
from node.cli.layout import progress
from tests.cluster.dev_cluster import CommandResult, run_cli
from tests.fakes.layout_models import make_layout, make_plan
from tests.unit.cli.commands import ROOT

FIRST, SECOND = "127.0.0.1:9001", "127.0.0.1:9011"
CHANGES = ("layout set 2+1", "layout cancel", "drive add /a", "drive remove /a", "node remove n")


@dataclass
class ScriptedApi:
    """Replaces the transport. A response is a model or a status, and 0 stands for a closed port."""

    responses: list[Any] = field(default_factory=list)
    hosts: list[str] = field(default_factory=list)
    confirmed: list[str] = field(default_factory=list)

    def send(self, _config: Any, endpoint: str, *request: Any) -> tuple[int, bytes]:
        self.hosts.append(endpoint.removeprefix("http://"))
        if plan := json.loads(request[3] or "{}").get("confirm"):
            self.confirmed.append(plan)
        response = self.responses.pop(0)
        if response == 0:
            raise client.RequestFailed("no response")
        if isinstance(response, int):
            return response, b"{}"
        return 200, response.model_dump_json().encode()

    def run(self, command: str, *responses: Any) -> CommandResult:
        self.responses += responses
        done = run_cli(ROOT, *command.split(), "--console", f"http://{FIRST}")
        assert not self.responses, done
        return done


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture
def api(monkeypatch: pytest.MonkeyPatch) -> ScriptedApi:
    made = ScriptedApi()
    monkeypatch.setattr(client, "send_signed_request", made.send)
    monkeypatch.setattr(progress, "NODE_POLL_INTERVAL_S", 0)
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    return made


@pytest.mark.parametrize("command", CHANGES)
def test_without_a_terminal_only_yes_applies(api: ScriptedApi, command: str) -> None:
    done = api.run(command, make_plan())
    assert done.returncode == 1 and "1 TiB" in done.stdout and not api.confirmed
    done = api.run(f"{command} --yes --json", make_plan(), make_plan(applied=True))
    assert json.loads(done.stdout)["applied"] and api.confirmed == ["first"]


def test_yes_overrides_neither_dry_run_nor_weaker(api: ScriptedApi) -> None:
    assert api.run("layout set 2+1 --yes --dry-run", make_plan()).returncode == 0
    done = api.run("layout set 2+1 --yes", make_plan(weaker=True))
    assert done.returncode == 1 and "--weaker" in done.stderr and not api.confirmed


def test_changed_plan_needs_a_new_answer(api: ScriptedApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", Terminal("y\nn\n"))
    done = api.run("layout set 2+1", make_plan(), 409, make_plan(id="second"))
    assert done.returncode == 1 and api.confirmed == ["first"]


def test_wait_ignores_nodes_that_cannot_know_the_end(api: ScriptedApi) -> None:
    done = api.run(
        "node remove node1 --yes --wait",
        *(make_layout(SECOND), make_plan(), make_plan(applied=True, revision=2)),
        *(0, make_layout(SECOND)),  # a restart, and a node that is behind
        *(503, make_layout(SECOND, cluster_id="other", revision=9)),
        *(0, make_layout(SECOND, revision=2, pending=("moving",), problems=("a remedy",))),
        make_layout(SECOND, revision=3),
    )
    assert done.returncode == 0 and "moving" in done.stderr and "a remedy" in done.stderr
    assert api.hosts[3:] == [FIRST, SECOND] * 3 + [SECOND]


@pytest.mark.parametrize("lost", [(), ("node3",)])
def test_wait_fails_if_lost_data_is_not_rebuilt(api: ScriptedApi, lost: tuple[str, ...]) -> None:
    responses = make_layout(), make_plan(), make_plan(applied=True), make_layout(lost=lost)
    done = api.run("node remove node3 --lost --yes --wait", *responses)
    assert done.returncode == len(lost) == done.stderr.count("can take the data of node3")


def test_wait_fails_if_no_node_responds(api: ScriptedApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "NODE_RESTART_TIMEOUT_S", 0)
    assert api.run("layout --wait", make_layout(SECOND), 0, 0).returncode == 1
