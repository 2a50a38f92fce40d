"""Tests the output, input validation and exit codes of the `holdfast` command."""

from __future__ import annotations

import json
import os
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer.main
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials as BotoCredentials
from typer.testing import CliRunner

from node.api.admin import models
from node.base.config.settings import InvalidConfig
from node.base.errors import ALWAYS_NEEDED, ConfigError
from node.cli.admin_requests import AdminApi
from node.cli.app import app
from node.cli.client import RequestFailed, default_console_endpoint, load_client_config
from node.cli.help_examples import EXAMPLES
from node.runtime.system.shutdown import ShutdownSignal
from tests.fakes.console_server import blocked_rebuild
from tests.unit.cli.commands import CLUSTER, DRIVE, ROOT, USER, Node, holdfast, node, run

assert node  # a fixture

BUCKET = {"name": "photos", "created_s": 0.0, "owner": "root"}
SCAN = {"objects": 0, "by_shards": {}, "complete": False, "running": True}


@pytest.fixture
def refusing_address() -> Iterator[str]:
    """A port that is bound but not listening, so it refuses connections."""
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{holder.getsockname()[1]}"


def test_serve_without_configuration_names_missing_settings() -> None:
    done = holdfast("serve", HOLDFAST_VOLUMS="x")
    assert done.returncode == 2
    assert "did you mean HOLDFAST_VOLUMES?" in done.stderr
    assert "HOLDFAST_ROOT_PASSWORD is not set" in done.stderr
    assert "Traceback" not in done.stderr + done.stdout


@pytest.mark.parametrize(("statement", "status"), [("return 3", 3), ("raise OSError('broken')", 1)])
def test_node_exits_despite_a_hung_thread(statement: str, status: int) -> None:
    """The thread simulates a call to a hung mount or DNS server."""
    program = f"""
import asyncio, threading
from node.app import process

async def run(settings, ending, *_):
    asyncio.ensure_future(asyncio.to_thread(threading.Event().wait))
    await asyncio.sleep(0.1)
    print("stopped", flush=True)
    {statement}

process.run_until_shutdown = run
process.serve(None)
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stdout) == (status, "stopped\n"), done.stderr
    assert ("OSError: broken" in done.stderr) is (status == 1)


def test_node_exits_after_its_drive_processes(tmp_path: Path) -> None:
    """Drive processes close their catalogs after the node has disconnected from them."""
    program = f"""
import subprocess
from node.app import process

async def run(settings, ending, *_):
    subprocess.Popen(["sh", "-c", "sleep 0.5; echo closed >{tmp_path}/drive"])
    return 0

process.run_until_shutdown = run
process.serve(None)
"""
    subprocess.run([sys.executable, "-c", program], timeout=60, check=True)
    assert (tmp_path / "drive").read_text() == "closed\n"


def test_restart_keeps_pid_arguments_and_environment(tmp_path: Path) -> None:
    starts = tmp_path / "starts"
    program = f"""
import os, sys
from pathlib import Path
from node.app import process

async def run(settings, ending, *_):
    starts = Path({str(starts)!r})
    before = starts.read_text() if starts.exists() else ""
    starts.write_text(f"{{before}}{{os.getpid()}} {{sys.argv[1:]}} {{os.environ['OF_NODE']}}\\n")
    ending.request(restart=not before)
    return 0

process.run_until_shutdown = run
process.serve(None)
"""
    command, environment = [sys.executable, "-c", program, "a", "b c"], {"OF_NODE": "1"}
    subprocess.run(command, env={**os.environ, **environment}, timeout=60, check=True)
    first, second = starts.read_text().splitlines()
    assert first == second and first.endswith("['a', 'b c'] 1")


async def test_stop_request_overrides_restart_request() -> None:
    for words in ((True, False), (False, True), (True, False, True)):
        ending = ShutdownSignal()
        for restart in words:
            ending.request(restart=restart)
        assert ending.is_requested and not ending.restart
    ending = ShutdownSignal()
    ending.request(restart=True)
    ending.request(restart=True)
    assert ending.restart


def test_node_exits_when_shutdown_times_out() -> None:
    program = """
import asyncio, os, signal
from types import SimpleNamespace
from node.app import process
from node.runtime.system import shutdown as ending

async def run_node(node, ending, *_):
    os.kill(os.getpid(), signal.SIGTERM)
    await ending.wait()
    await asyncio.Event().wait()

process._run_node, ending.STOP_S = run_node, 0.1
process.Node = lambda settings, **_: None
settings = SimpleNamespace(log_level="info", log_format="json", node="n", warnings=(), workers=1, local_drive_paths=())
process.serve(settings)
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0 and "shutdown timed out" in done.stderr


def test_config_shows_origins_and_hides_secrets() -> None:
    done = run(
        "config", HOLDFAST_VOLUMES="/data/disk{1...4}", HOLDFAST_REGION="eu-central-1", **ROOT
    )
    assert done.exit_code == 0
    lines = {line.split()[0]: line for line in done.stdout.splitlines()}
    assert "eu-central-1" in lines["HOLDFAST_REGION"]
    assert "environment HOLDFAST_REGION" in lines["HOLDFAST_REGION"]
    assert "default" in lines["HOLDFAST_S3_LISTEN"]
    assert "********" in lines["HOLDFAST_ROOT_PASSWORD"]
    assert "long-enough" not in done.stdout


def test_config_checks_the_file_of_a_single_node(tmp_path) -> None:
    (file := tmp_path / "holdfast.toml").write_text('region = "eu-west-1"')
    done = run("config", "--config", str(file))
    assert done.exit_code == 0 and "eu-west-1" in done.stdout
    assert isinstance(run("config", HOLDFAST_NODE="node1:9002").exception, InvalidConfig)


def test_config_shows_invalid_values() -> None:
    done = run("config", HOLDFAST_VOLUMES="/data/disk{1...4}", HOLDFAST_PARITY="99", **ROOT)
    assert isinstance(done.exception, InvalidConfig)
    assert "HOLDFAST_PARITY" in done.stdout


def test_plan_states_capacity_and_tolerance() -> None:
    done = run("plan", "--drive-size", "1TiB")
    assert "1 erasure set of 16 drives, 16 TiB before parity" in done.stdout
    default = next(line for line in done.stdout.splitlines() if line.rstrip().endswith("default"))
    assert default.startswith("8+8")
    assert "8 TiB (50%)" in default
    assert "any 2 nodes" in default
    twelve = next(line for line in done.stdout.splitlines() if line.startswith("12+4"))
    assert "12 TiB (75%)" in twelve


def test_plan_takes_volumes() -> None:
    assert "1 node with 4 drives" in run("plan", "--volumes", "/d{1...4}").stdout
    assert isinstance(run("plan", "--nodes", "1", "--drives", "17").exception, ConfigError)
    assert isinstance(run("plan", "--drive-size", "big").exception, ConfigError)


@pytest.mark.parametrize("counts", [(2, 3, 1), (4, 2), (1, 2)])
def test_plan_refuses_nodes_with_different_numbers_of_drives(counts):
    volumes = " ".join(f"n{n}:1/d{d}" for n, count in enumerate(counts) for d in range(count))
    assert "the same number of drives (n0:1: " in str(run("plan", "--volumes", volumes).exception)


@pytest.mark.parametrize(
    ("size", "shown"),
    [("4TB", "4TB (3.638 TiB)"), ("1.92tb", "1.92tb (1.746 TiB)"), ("4TiB", "of 4 TiB:")],
)
def test_plan_accepts_decimal_and_binary_drive_sizes(size, shown):
    assert shown in run("plan", "--drive-size", size).stdout


def test_plan_shows_the_effect_of_losing_a_site() -> None:
    two = run("plan", "--sites", "2").stdout
    assert "site1 or site2 (8 drives" in two and "reads continue, writes fail" in two
    assert "three sites" in two
    three = run("plan", "--volumes", " ".join(f"{s}=n{s}:1/d{{1...4}}" for s in "abc")).stdout
    assert "a or b or c (4 drives" in three and "reads and writes continue" in three
    assert "three sites" not in three
    assert "site" not in run("plan").stdout
    assert isinstance(run("plan", "--sites", "5").exception, ConfigError)


def test_version() -> None:
    assert run("version").stdout.startswith("holdfast 0.")


def test_health_check_queries_the_local_node(node: str) -> None:
    Node.answers = {"/health/live": (200, {})}
    port = node.rpartition(":")[2]
    assert run("healthcheck", HOLDFAST_S3_LISTEN=f"0.0.0.0:{port}").exit_code == 0
    Node.answers = {"/health/live": (503, {})}
    done = run("healthcheck", HOLDFAST_S3_LISTEN=f"0.0.0.0:{port}")
    assert done.exit_code == 1
    assert "503" in done.stdout


def test_health_check_without_a_node_fails(refusing_address: str) -> None:
    done = run("healthcheck", HOLDFAST_S3_LISTEN=refusing_address)
    assert done.exit_code == 1
    assert "no response" in done.stdout


# ---- against a node ------------------------------------------------------------------------------------
def test_status_shows_node_drive_and_repair_problems(node: str) -> None:
    Node.answers = {"/admin/v1/cluster": (200, CLUSTER)}
    done = run("status", "--console", node, **ROOT)
    assert done.exit_code == 0
    for text in (
        "ab12",
        "node4:9002 is offline",
        "fast open",
        "1/2",
        "hung",
        "12/16",
        "8+8",
        "7 writes queued",
        "kiel",
    ):
        assert text in done.stdout
    assert re.search(r"^node4:9002 .* offline .*fast open", done.stdout, re.M)
    assert "bulk closed" not in done.stdout


def test_status_as_json_and_its_exit_code(node: str) -> None:
    Node.answers = {"/admin/v1/cluster": (200, {**CLUSTER, "write_ready": False})}
    done = run("status", "--json", "--console", node, **ROOT)
    assert json.loads(done.stdout)["cluster_id"] == "ab12"
    assert done.exit_code == 1


def test_request_signature_matches_botocore(node: str) -> None:
    Node.answers = {"/admin/v1/users": (200, None)}
    run("user", "add", "anna", "--console", node, **ROOT)
    method, path, headers, body = Node.asked[0]
    assert (method, path, json.loads(body)) == ("POST", "/admin/v1/users", {"name": "anna"})
    request = AWSRequest(method, f"{node}{path}", data=body)
    signed = headers["authorization"].partition("SignedHeaders=")[2].partition(",")[0].split(";")
    for name in signed:
        request.headers[name] = headers[name]
    request.context["timestamp"] = headers["x-amz-date"]
    oracle = SigV4Auth(BotoCredentials("admin", "long-enough"), "s3", "us-east-1")
    canonical = oracle.canonical_request(request)
    signature = oracle.signature(oracle.string_to_sign(request, canonical), request)
    assert headers["authorization"].endswith(f"Signature={signature}")


def test_account_add_prints_the_secret(node: str) -> None:
    made = models.CreatedAccount(
        id="ab" * 32,
        account_id="012345678901",
        display_name="research",
        access_key="HF1",
        secret_key="shown only once",
    ).model_dump()
    Node.answers = {"/admin/v1/accounts": (201, made)}
    done = run("account", "add", "research", "--json", "--console", node, **ROOT)
    assert json.loads(done.stdout) == made
    assert json.loads(Node.asked[0][3]) == {"name": "research"}
    plain = run("account", "add", "research", "--console", node, **ROOT).stdout
    assert all(value in plain for value in made.values())
    assert {"access key    HF1", "secret key    shown only once"} <= set(plain.splitlines())


@pytest.mark.parametrize(
    ("command", "method", "path", "body"),
    [
        ("user remove a/b", "DELETE", "/users/a%2Fb", None),
        ("key remove anna K1", "DELETE", "/keys/K1?user=anna", None),
        ("policy attach readonly anna", "PUT", "/users/anna/policies/readonly", None),
        ("policy detach readonly anna", "DELETE", "/users/anna/policies/readonly", None),
        ("policy remove readonly", "DELETE", "/policies/readonly", None),
        ("heal pause", "POST", "/heal", {"paused": True}),
        ("heal --resume", "POST", "/heal", {"paused": False}),
        ("heal", "GET", "/heal", None),
        (
            "bucket quota photos 10GiB --objects 5",
            "PUT",
            "/buckets/photos/quota",
            {"size_bytes": 10 << 30, "objects": 5},
        ),
        ("locks release b/k", "DELETE", "/locks?resource=b%2Fk", None),
        (
            "drive rebuild n2:9002:/d/1",
            "POST",
            "/drives/rebuild",
            {"node": "n2:9002", "path": "/d/1"},
        ),
        (
            "drive accept n2:9002:/d/1",
            "POST",
            "/drives/accept",
            {"node": "n2:9002", "path": "/d/1"},
        ),
    ],
)
def test_command_sends_the_expected_request(
    node: str, command: str, method: str, path: str, body: object
) -> None:
    target = f"/admin/v1{path}"
    Node.answers = {
        target.partition("?")[0]: (200, BUCKET if "quota" in path else {"user": "anna"})
    }
    done = run(*command.split(), "--console", node, **ROOT)
    assert done.exit_code == 0, done.output
    asked = Node.asked[0]
    assert asked[:2] == (method, target)
    assert (json.loads(asked[3]) if asked[3] else None) == body


def test_jobs_shows_progress_and_what_blocks_a_job(node: str) -> None:
    jobs = models.Jobs(jobs=(blocked_rebuild(),), client_load=0.25, unreported=("node4:9002",))
    Node.answers = {"/admin/v1/jobs": (200, jobs.model_dump())}
    lines = [
        " ".join(line.split())
        for line in run("jobs", "--console", node, **ROOT).output.splitlines()
    ]
    assert lines[1].startswith(
        "rebuild high 30% (now 65%) blocked node1:9002 /disk1 2,500 of 10,000 keys 50/s 2"
    )
    assert lines[2:] == [
        "node2:9002 /<b>disk2 7 keys 0.0/s",
        "rebuild on node2:9002 /<b>disk2 is blocked: no quorum",
        "Clients keep the store 25% busy. Jobs may use the remaining time, and always get their share.",
        "Not shown, because offline or starting: node4:9002",
    ]


@pytest.mark.parametrize(
    ("command", "body"),
    [
        ("pause rebuild", {"paused": True}),
        ("resume rebuild", {"paused": False}),
        ("share rebuild 60%", {"share": 60}),
        ("share rebuild 0", None),
        ("share rebuild 0.5", None),
    ],
)
def test_jobs_changes_a_setting(node: str, command: str, body: object) -> None:
    jobs = models.Jobs(jobs=(blocked_rebuild(),), client_load=0.0)
    Node.answers = {"/admin/v1/jobs/rebuild": (200, jobs.model_dump())}
    done = run("jobs", *command.split(), "--console", node, **ROOT)
    assert [json.loads(asked[3]) for asked in Node.asked] == ([body] if body else [])
    assert done.exit_code == (0 if body else 2)


class Cluster:
    """A fake cluster for `holdfast node`. A stopped node is back online after one readiness request."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.starts = dict.fromkeys(("n1:1", "n2:1", "n3:1"), 1)
        self.away: set[str] = set()
        self.asked: list[tuple[str, str, bool]] = []
        self.refuse: dict[str, int] = {}  # remaining rejections per node
        self.queue = 0
        for name, value in (
            ("NODE_POLL_INTERVAL_S", 0.0),
            ("REPAIR_STATUS_DELAY_S", 0.0),
            ("NODE_RESTART_TIMEOUT_S", 0.2),
        ):
            monkeypatch.setattr(f"node.cli.nodes.{name}", value)
        monkeypatch.setattr(AdminApi, "request", self.ask)

    def ask(
        self, _method: str, path: str, body: Any = None, *, query: Any = (), **_: object
    ) -> object:
        if path == "/cluster":
            return CLUSTER | {
                "node": "n1:1",
                "nodes": [{"name": name, "state": "up"} for name in self.starts],
            }
        if path == "/heal":
            self.queue = max(self.queue - 1, 0)
            return {"queue": self.queue, "oldest_s": 60.0, "paused": False}
        name = body["node"] if body else dict(query)["node"]
        if path == "/nodes/standing":
            if name in self.away:
                self.away.remove(name)
                self.starts[name] += 1
                raise RequestFailed(f"{name} does not answer", 503)
            return {"node": name, "takes_writes": True, "incarnation": self.starts[name]}
        if self.refuse.get(name):
            self.refuse[name] -= 1
            raise RequestFailed("answered 409 NodeNeeded: set 0 misses 1 drives for writes", 409)
        self.asked.append((path, name, body["force"]))
        self.away.add(name)
        return {"node": name, "takes_writes": True, "incarnation": self.starts[name]}


def test_rolling_restart_waits_for_each_node_and_restarts_coordinator_last(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Cluster(monkeypatch)
    cluster.refuse["n3:1"], cluster.queue = 2, 4
    done = run("node", "restart", "--all", **ROOT)
    assert done.exit_code == 0, done.output
    assert [name for _, name, _ in cluster.asked] == ["n2:1", "n3:1", "n1:1"]
    assert set(cluster.starts.values()) == {2}
    assert "set 0 misses 1 drives for writes" in done.output
    assert "missed writes" in done.output
    assert done.output.count("accepts writes again") == 3


def test_blocked_rolling_restart_lists_remaining_nodes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Cluster(monkeypatch)
    cluster.refuse["n3:1"] = 1 << 60
    done = run("node", "restart", "--all", **ROOT)
    assert isinstance(done.exception, RequestFailed)
    assert "set 0 misses 1 drives for writes" in str(done.exception)
    assert "1 of 3 nodes" in str(done.exception)
    assert str(done.exception).endswith("holdfast node restart n3:1 n1:1")
    cluster.asked.clear()
    refused = run("node", "restart", "n3:1", **ROOT)
    assert isinstance(refused.exception, RequestFailed) and refused.exception.status == 409
    assert cluster.asked == []


def test_rolling_restart_does_not_wait_for_an_offline_node(monkeypatch: pytest.MonkeyPatch) -> None:
    class WithOfflineNode(Cluster):
        def ask(self, method: str, path: str, *body: Any, **options: Any) -> object:
            found: Any = super().ask(method, path, *body, **options)
            if path == "/cluster":
                found["nodes"][1]["state"] = "dead"
            return found | ({"queue": 9, "oldest_repairable_s": 0.0} if path == "/heal" else {})

    monkeypatch.setattr("node.cli.nodes.REPAIR_RUN_S", 0.0)
    cluster = WithOfflineNode(monkeypatch)
    done = run("node", "restart", "--all", **ROOT)
    assert done.exit_code == 0 and "n2:1: skipped" in done.output
    assert [name for _, name, _ in cluster.asked] == ["n3:1", "n1:1"]


def test_the_advice_for_nodes_that_are_always_needed_works(monkeypatch: pytest.MonkeyPatch) -> None:
    class AlwaysNeeded(Cluster):
        def ask(self, method: str, path: str, body: Any = None, **options: Any) -> object:
            if body and not body["force"]:
                raise RequestFailed(ALWAYS_NEEDED, 409)
            return super().ask(method, path, body, **options)

    cluster = AlwaysNeeded(monkeypatch)
    advice = str(run("node", "restart", "--all", **ROOT).exception).rpartition("holdfast ")[2]
    assert run(*advice.split(), **ROOT).exit_code == 0
    assert set(cluster.starts.values()) == {2}


def test_node_stop_and_restart_take_a_node_name(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(monkeypatch)
    assert "n2:1: stopped" in run("node", "stop", "n2:1", "--force", **ROOT).output
    assert cluster.asked == [("/nodes/stop", "n2:1", True)]
    wrong = run("node", "restart", **ROOT), run("node", "restart", "n2:1", "--all", **ROOT)
    assert all(isinstance(each.exception, ConfigError) for each in wrong)


def test_lists_are_tables(node: str) -> None:
    users = [{**USER, "name": "anna", "policies": ["readonly", "x"], "keys": None}]
    Node.answers = {
        "/admin/v1/users": (200, {"users": users}),
        "/admin/v1/locks": (200, {"locks": [{"resource": "b/k", "holder": "n", "age_s": 1.5}]}),
    }
    done = run("user", "list", "--console", node, **ROOT)
    assert "readonly, x" in done.stdout and done.stdout.rstrip().endswith("?")
    assert "b/k" in run("locks", "list", "--console", node, **ROOT).stdout


def test_bucket_list_shows_usage_and_quota(node: str) -> None:
    photos = {
        **BUCKET, "objects": 12345, "size_bytes": 3 << 30, "older_versions": 2,
        "older_bytes": 1024, "quota_bytes": 10 << 30, "quota_objects": 0,
    }  # fmt: skip
    unknown = {**BUCKET, "name": "new", "objects": None, "quota_objects": 7}
    Node.answers = {"/admin/v1/buckets": (200, {"buckets": [photos, unknown]})}
    shown = run("bucket", "list", "--console", node, **ROOT)
    assert shown.exit_code == 0, shown.output
    first, second = shown.output.splitlines()[1:]
    assert "12,345" in first and "3 GiB" in first and "2 (1 KiB)" in first and "10 GiB" in first
    assert "?" in second and "7 objects" in second
    wrong = run("bucket", "quota", "photos", "much", "--console", node, **ROOT)
    assert isinstance(wrong.exception, ConfigError) and "4GiB" in str(wrong.exception)


def test_list_fetches_every_page(node: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.cli.admin_requests.ADMIN_PAGE", 2)
    pages = [[("b/1", 1.0), ("b/2", 9.0)], [("b/3", 5.0)]]
    given = iter(
        [{"locks": [{"resource": r, "holder": "n", "age_s": s} for r, s in page]} for page in pages]
    )
    asked: list[object] = []

    def ask(_method: str, _path: str, *, query: object, **_: object) -> object:
        asked.append(query)
        return next(given)

    monkeypatch.setattr(AdminApi, "request", staticmethod(ask))
    shown = run("locks", "list", "--console", node, **ROOT)
    assert asked == [(), (("after", "b/2"),)]
    assert [line.split()[0] for line in shown.output.splitlines()[1:]] == ["b/2", "b/3", "b/1"]


def test_bucket_list_continues_after_a_short_page(
    node: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pages = {
        (): {"buckets": [{**BUCKET, "name": "aaa"}], "next_after": "bbb"},
        (("after", "bbb"),): {"buckets": [{**BUCKET, "name": "ccc"}], "next_after": None},
    }
    monkeypatch.setattr(AdminApi, "request", staticmethod(lambda *_, query: pages[query]))
    shown = run("bucket", "list", "--console", node, **ROOT)
    assert [line.split()[0] for line in shown.output.splitlines()[1:]] == ["aaa", "ccc"]


def test_logs_and_trace_print_one_line_per_entry(node: str) -> None:
    line = {
        "timestamp": "2026-01-02T03:04:05Z", "level": "error", "logger": "holdfast.s3",
        "event": "a drive is full", "node": "n3:1", "free": 5, "reason": "no room\x1b[2J",
    }  # fmt: skip
    request = {
        "finished_s": 0.5, "status": 0, "seconds": 2.25, "operation": "PutObject",
        "bucket": "photos", "code": "", "client": "::1", "request_id": "4F21",
    }  # fmt: skip
    Node.answers = {
        "/admin/v1/logs": (200, {"lines": [line], "next_after": 1}),
        "/admin/v1/trace": (200, {"node": "n3:1", "requests": [request], "next_after": 1}),
    }
    shown = run("logs", "--level", "error", "--node", "n3:1", "--console", node, **ROOT)
    assert shown.output == (
        '2026-01-02T03:04:05Z error holdfast.s3 a drive is full free=5 reason="no room\\u001b[2J"\n'
    )
    assert Node.asked[0][1] == "/admin/v1/logs?level=error&node=n3%3A1"
    assert run("trace", "--console", node, **ROOT).output == (
        "1970-01-01T00:00:00.500+00:00   -    2.250 s PutObject photos - ::1 4F21\n"
    )


def test_logs_follow_resumes_from_the_cursor(node: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.cli.logs.FOLLOW_INTERVAL_S", 0.0)
    given = iter([([{"event": "one"}], 7), ([], 7), ([{"event": "two"}], 8)])
    asked: list[Any] = []

    def ask(_method: str, _path: str, *, query: Any, **_: object) -> object:
        asked.append(dict(query).get("after"))
        found = next(given, None)
        if found is None:
            raise RequestFailed("the node is gone")
        return {"lines": found[0], "next_after": found[1]}

    monkeypatch.setattr(AdminApi, "request", staticmethod(ask))
    shown = run("logs", "--follow", "--console", node, **ROOT)
    assert [line.split()[-1] for line in shown.stdout.splitlines()] == ["one", "two"]
    assert asked == [None, "7", "7", "8"]


def test_keys_are_listed_with_their_last_use(node: str) -> None:
    keys = [
        {"access_key": "AK1", "enabled": True, "created_s": 0.0, "used_s": 90.0},
        {"access_key": "AK2", "enabled": False, "created_s": 0.0, "used_s": None},
    ]
    Node.answers = {"/admin/v1/users/anna/keys": (200, {"keys": keys})}
    day = ("1970-01-01",)
    first, second = run("key", "list", "anna", "--console", node, **ROOT).stdout.splitlines()[1:]
    assert first.split() == ["AK1", "yes", *day, "00:00", "UTC", *day, "00:01", "UTC", "never"]
    assert second.split()[-2:] == ["never", "never"]  # never used, and never expires


def test_a_secret_key_is_shown_once(node: str) -> None:
    answer = {"access_key": "AK", "secret_key": "SK"}
    Node.answers = {"/admin/v1/users/anna/keys": (201, answer)}
    assert run("key", "create", "anna", "--console", node, **ROOT).stdout.split() == [
        "access", "key", "AK", "secret", "key", "SK",
    ]  # fmt: skip


def test_api_error_is_reported(node: str) -> None:
    Node.answers = {"/admin/v1/heal": (403, {"code": "AccessDenied", "message": "not yours"})}
    done = run("heal", "status", "--console", node, **ROOT)
    assert isinstance(done.exception, RequestFailed)
    assert str(done.exception) == "not yours (AccessDenied)"
    Node.answers = {"/admin/v1/heal": (422, {"detail": "wrong"})}
    assert "wrong (HTTP 422)" in str(run("heal", "status", "--console", node, **ROOT).exception)


def test_unreachable_node_error_has_a_remedy(refusing_address: str) -> None:
    done = holdfast("status", "--endpoint", f"http://{refusing_address}", **ROOT)
    assert done.returncode == 1
    assert done.stderr.startswith(
        f"holdfast: no node is running at http://{refusing_address}. Start"
    )
    assert "Traceback" not in done.stderr


def test_a_policy_must_be_json(node: str, tmp_path: Any) -> None:
    file = tmp_path / "policy.json"
    file.write_text("{")
    done = run("policy", "put", "p", str(file), "--console", node, **ROOT)
    assert isinstance(done.exception, ConfigError)
    assert Node.asked == []


def test_the_console_is_one_port_higher() -> None:
    assert default_console_endpoint("http://host:9000") == "http://host:9001"
    assert default_console_endpoint("https://[::1]:443") == "https://[::1]:444"
    access = load_client_config({"HOLDFAST_ENDPOINT": "http://h:1", **ROOT})
    assert (access.s3, access.console) == ("http://h:1", "http://h:2")


def test_client_credentials_are_required(node: str, refusing_address: str) -> None:
    with pytest.raises(ConfigError, match=r"needs credentials.*ROOT_USER.*ROOT_PASSWORD"):
        load_client_config({}, endpoint=node)
    with pytest.raises(ConfigError, match=r"no node is running.*--endpoint"):
        load_client_config({}, endpoint=f"http://{refusing_address}")


# ---- redundancy scan and other status commands -----------------------------------------------------------
SET = {"index": 0, "n": 4, "k": 2, "objects": 7, "by_shards": {"1": 1, "3": 2, "4": 4}}


def census(node: str, *options: str, **answer: object) -> Any:
    before = {**SCAN, "finished_s": 1.0}
    after = {**SCAN, "running": False, "finished_s": 2.0, "complete": True, "sets": [SET], **answer}
    Node.answers = {
        "/admin/v1/heal/census": (200, before),
        "/admin/v1/heal/census/progress": (200, after),
    }
    return run("heal", "--census", *options, "--console", node, **ROOT)


def test_redundancy_scan_is_shown_by_set_and_shard_count(node: str) -> None:
    done = census(node, whole=False)
    assert next(asked[:2] for asked in Node.asked) == ("POST", "/admin/v1/heal/census")
    assert done.exit_code == 1, "some objects are degraded"
    lines = [line.rstrip().split(maxsplit=3) for line in done.stdout.splitlines()]
    assert ["0", "4/4", "4", "healthy"] in lines and [
        "0",
        "3/4",
        "2",
        "degraded, 1 spare shard left",
    ] in lines
    assert ["0", "1/4", "1", "currently unreadable"] in lines


def test_healthy_redundancy_scan_exits_0_and_prints_json(node: str) -> None:
    done = census(node, "--json", whole=True)
    assert done.exit_code == 0
    assert json.loads(done.stdout)["sets"] == [SET]


def test_blocked_scan_prints_the_cause_without_a_terminal(node: str, monkeypatch) -> None:
    monkeypatch.setattr("node.cli.heal.SCAN_STALL_TIMEOUT_S", 0.0)
    paused = (200, {**SCAN, "problem": "paused"})
    Node.answers = {"/admin/v1/heal/census": paused, "/admin/v1/heal/census/progress": paused}
    done = run("heal", "--scan", "--console", node, **ROOT)
    assert isinstance(done.exception, RequestFailed) and done.stderr.count("paused") == 1


def test_unknown_route_suggests_an_older_node(node: str) -> None:
    Node.answers = {"/admin/v1/heal": (404, {"code": "NoSuchPage"})}
    assert "older version" in str(run("heal", "--console", node, **ROOT).exception)


def test_heal_shows_repair_and_rebuild_progress(node: str) -> None:
    fill = {"node": "n1", "path": "/d1", "keys": 5, "expected": 9, "rate_per_s": 2.0, "eta_s": 2.0,
            "problem": "too few drives answer"}  # fmt: skip
    repair = {"queue": 1234, "rate_per_s": 40.0, "eta_s": 31.0, "fills": [fill]}
    Node.answers = {"/admin/v1/heal": (200, repair)}
    shown = run("heal", "--console", node, **ROOT).stdout
    assert "1,234 writes queued, 40.0/s, about 31 s left" in shown
    assert "Rebuilding n1/d1: 5 of at most 9 keys" in shown and "holdfast heal --scan" in shown
    assert "blocked: too few drives answer" in shown


def test_replication_status_shows_backlog_and_cause(node: str) -> None:
    walk = {"begun_s": 1.0, "everything": True, "seen": 1200, "lined_up": 7, "finished_s": None}
    there = {"name": "backup/photos", "waiting": 4, "oldest_s": 300.0}
    answer = {"bucket": "photos", "destinations": [there], "problem": "it is down", "resync": walk}
    Node.answers = {
        "/admin/v1/replication/photos": (200, answer),
        "/admin/v1/replication/photos/resync": (200, answer),
    }
    for command in ("status", "resync"):
        shown = run("replication", command, "photos", "--console", node, **ROOT).stdout
        assert "backup/photos: 4 versions pending" in shown and "5 min" in shown
        assert "blocked: it is down" in shown
        assert "resync in progress: 1,200 versions scanned, 7 queued" in shown


@pytest.mark.parametrize(
    ("row", "more", "code"),
    [
        ({"expired": 2, "excluded": 1}, {}, 0),
        ({"verified_s": 4.0}, {}, 1),  # an older node has finished the scan
        ({"unsent": 1}, {}, 1),
        ({"problem": "it is down"}, {}, 1),
        ({"waiting": 1, "oldest_s": 90.0}, {}, 1),
        ({}, {"migrating": True}, 1),
        ({}, {"destinations": []}, 1),
        ({}, {"resync": {"begun_s": 5.0, "blocked": "paused"}}, 1),
    ],
)
def test_replication_verify_succeeds_only_for_a_complete_copy(
    node: str, row: dict, more: dict, code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.cli.replication.RESYNC_POLL_S", 0.01)
    monkeypatch.setattr("node.cli.replication.RESYNC_STALL_TIMEOUT_S", 0.05)
    there = {"name": "backup/photos", "verified_s": 5.0, "present": 3, **row}
    scan = {"begun_s": 5.0, "finished_s": 6.0}
    answer = {"bucket": "photos", "destinations": [there], "resync": scan, **more}
    path = "/admin/v1/replication/photos"
    Node.answers = {path: (200, answer), f"{path}/verify": (200, answer)}
    assert run("replication", "verify", "photos", "--console", node, **ROOT).exit_code == code


MIGRATION = {
    "bucket": "photos", "source": "old/photos", "state": "working", "task": "copy", "nodes": ["n1"],
    "whole": False, "waits": "old/photos answered 503 SlowDown", "versions": 1200, "size_bytes": 2048,
    "expected_versions": 5000, "expected_bytes": 1 << 20, "counted": True, "versions_per_s": 80.0,
    "bytes_per_s": 1024.0, "left_s": 300.0, "reports": {}, "begun_s": 0.0,
}  # fmt: skip


def test_migration_shows_progress_and_verification_report(node: str) -> None:
    counts = ("versions", "size_bytes", "copied", "dropped", "etags", "failed")
    report = dict.fromkeys(counts, 0)
    report |= {"begun_s": 1.0, "finished_s": 9.0, "different": 1, "named": ["a: is not here"]}
    verified = MIGRATION | {"reports": {"verify": report}}
    Node.answers = {
        "/admin/v1/migrations": (200, {"migrations": [MIGRATION]}),
        "/admin/v1/migrations/photos": (200, MIGRATION),
        "/admin/v1/migrations/photos/tasks/verify": (200, verified),
    }
    shown = run("migrate", "status", "--console", node, COLUMNS="200", **ROOT).stdout
    for text in ("1,200 of 5,000", "80/s", "5 min", "photos is blocked: old/photos answered 503"):
        assert text in shown
    done = run("migrate", "verify", "photos", "--console", node, **ROOT)
    assert done.exit_code == 1
    assert "1 different" in done.stdout and "a: is not here" in done.stdout


def test_migration_does_not_start_if_settings_would_be_lost(node: str) -> None:
    plan = {"bucket": "photos", "source": "old/photos", "versioned": True, "carried": ["tags"]}
    Node.answers = {"/admin/v1/migrations/plan": (200, plan | {"lost": ["policy: no such user"]})}
    done = run("migrate", "start", "old", "photos", "--console", node, **ROOT)
    assert done.exit_code == 1 and "not carried over: policy: no such user" in done.stdout
    assert not any(asked[1] == "/admin/v1/migrations" for asked in Node.asked)


def test_heal_rejects_conflicting_flags(node: str) -> None:
    assert run("heal", "--pause", "--resume", "--console", node, **ROOT).exit_code == 2


def _commands(group: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    for name, command in group.commands.items():
        here = f"{path} {name}".strip()
        yield here, command
        if hasattr(command, "commands"):
            yield from _commands(command, here)


def test_every_visible_argument_and_option_has_help() -> None:
    root = typer.main.get_command(app)
    assert not [
        (path, parameter.name)
        for path, command in [("", root), *_commands(root)]
        for parameter in command.params
        if not (parameter.help or parameter.hidden)
    ]


def test_every_command_has_help_and_valid_examples() -> None:
    commands = dict(_commands(typer.main.get_command(app)))
    assert EXAMPLES.keys() <= commands.keys()
    for path, command in commands.items():
        shown = CliRunner().invoke(app, [*path.split(), "--help"], terminal_width=200).output
        assert command.help and "Example" in shown, path
        if hasattr(command, "commands") or command.hidden:
            continue
        for example in EXAMPLES[path]:
            assert example in shown
            program, *words = shlex.split(example)
            assert program == "holdfast" and words[: len(path.split())] == path.split()
            arguments = words[len(path.split()) :]
            command.make_context(path, list(arguments), resilient_parsing=False).close()


def test_pool_list_shows_rebalance_progress(node: str) -> None:
    pool = {"number": 1, "nodes": ["n1:1"], "drives_per_node": 2, "state": "draining", "share": 0.0}
    move = {"moved": 5, "bytes": 2048, "left": 7, "eta_s": 3.0, "problem": "n2:1: paused"}
    Node.answers = {"/admin/v1/pools": (200, {"pools": [pool], "change": "moving", "move": move})}
    shown = run("pool", "list", "--console", node, **ROOT).stdout
    assert "draining" in shown and "1 x 2" in shown
    assert "5 moved (2 KiB), at most 7 keys left to scan, about 3 s (n2:1: paused)" in shown


def test_adding_a_pool_that_lowers_fault_tolerance_needs_a_flag(node: str) -> None:
    def pools(*joining: str) -> dict[str, object]:
        nodes = [f"n{number}:1" for number in range(4)]
        active = {"number": 1, "nodes": nodes, "drives_per_node": 4, "parity": 8, "state": "active"}
        listed = {"nodes": joining, "drives_per_node": 4, "state": "listed"}
        return {"pools": [active, listed]}

    def asked() -> list[str]:
        return [method for method, *_ in Node.asked]

    Node.answers = {"/admin/v1/pools": (200, pools("n5:1"))}
    refused = run("pool", "add", "--console", node, **ROOT)
    assert refused.exit_code == 1 and asked() == ["GET"], "nothing was changed"
    assert "Now: Your objects survive the failure of 8 drives or 2 nodes" in refused.output
    assert "whole node. Writes continue after the failure of 1 drive," in refused.output
    assert "--weaker" in refused.output
    assert run("pool", "add", "--weaker", "--console", node, **ROOT).exit_code == 0
    assert asked() == ["GET", "GET", "POST"]
    Node.answers = {"/admin/v1/pools": (200, pools("n5:1", "n6:1", "n7:1", "n8:1"))}
    taken = run("pool", "add", "--console", node, **ROOT)
    assert taken.exit_code == 0 and "8 drives or 2 nodes" in taken.output
    assert run("pool", "add", "--parity", "0", "--console", node, **ROOT).exit_code == 1
    unprotected: Any = pools("n5:1")
    unprotected["pools"][0]["parity"] = 0
    Node.answers = {"/admin/v1/pools": (200, unprotected)}
    assert run("pool", "add", "--console", node, **ROOT).exit_code == 0
    assert re.search(r"4 x 4 +0 ", run("pool", "list", "--console", node, **ROOT).stdout)


def test_no_command_takes_a_secret_as_an_argument() -> None:
    for path, command in _commands(typer.main.get_command(app)):
        if path == "standby follow":  # its token works only once, and can come from standard input
            continue
        for parameter in command.params:
            names = " ".join((parameter.name, *parameter.opts)).lower()
            assert not any(word in names for word in ("secret", "password", "token")), path


def test_finalizing_an_upgrade_needs_confirmation(node: str) -> None:
    def finalize(upgrade: models.Upgrade, *options: str) -> tuple[int, str, list[str]]:
        Node.asked.clear()
        Node.answers["/admin/v1/upgrade"] = (200, upgrade.model_dump())
        result = run("upgrade", "finalize", "--console", node, *options, **ROOT)
        return result.exit_code, result.output, [method for method, *_ in Node.asked]

    started = models.Upgrade(finalized=True, drives=4, converted_drives=1, unconverted_bytes=2048)
    Node.answers["/admin/v1/upgrade/finalize"] = (200, started.model_dump())
    code, output, methods = finalize(models.Upgrade(finalized=False))
    assert (code, methods) == (1, ["GET"]) and "irreversible" in output and "--yes" in output
    code, output, methods = finalize(models.Upgrade(finalized=False, blockers=("n:1 is offline",)))
    assert (code, methods) == (1, ["GET"]) and "n:1 is offline" in output
    code, output, methods = finalize(models.Upgrade(finalized=False), "--yes")
    assert (code, methods) == (0, ["POST"]) and "1 of 4 done, 2 KiB left" in output

    # After 0.2.0, only the layout is left.
    code, output, methods = finalize(models.Upgrade(finalized=True, layout="off"))
    assert (code, methods) == (1, ["GET"]) and "irreversible" in output
    for blocker, expected in (("n:1 runs at feature level 6", 0), ("n:1 is offline", 1)):
        held = models.Upgrade(finalized=True, layout="off", layout_blockers=(blocker,))
        code, output, methods = finalize(held)
        assert (code, methods) == (expected, ["GET"]) and blocker in output
        assert "is finalized" not in output

    # After 0.3.0, only the shard format is left. A node of that release knows no such step.
    released = models.Upgrade(finalized=True, layout="started")
    code, output, methods = finalize(released)
    assert (code, methods) == (0, ["GET"]) and "nothing to do" in output
    due = released.model_copy(update={"piece_checksums": "off"})
    code, output, methods = finalize(due)
    assert (code, methods) == (1, ["GET"]) and "0.3.0" in output and "--yes" in output
    for blocker, expected in (("n:1 runs at feature level 7", 0), ("n:1 is offline", 1)):
        held = due.model_copy(update={"piece_checksum_blockers": (blocker,)})
        code, output, methods = finalize(held)
        assert (code, methods) == (expected, ["GET"]) and blocker in output
        assert "is finalized" not in output


def test_drive_list_shows_load_and_space_and_what_is_unknown(node: str) -> None:
    known = {**DRIVE, "free_bytes": 0, "total_bytes": 8192, "live_bytes": 1024}
    drives = [
        {**known, "path": "/a", "reclaimable_bytes": 2048, "full": True},
        {**known, "path": "/b", "reclaimable_bytes": 0, "saturated": True, "delay_s": 1.5},
        {**known, "path": "/c", "reclaimable_bytes": 0, "delay_s": 9.0},
        {**DRIVE, "path": "/old", "free_bytes": 0, "total_bytes": 8192, "full": True},
    ]
    Node.answers["/admin/v1/cluster"] = (
        200,
        CLUSTER | {"nodes": [{"name": "n:1", "state": "up", "drives": drives}]},
    )
    output = run("drive", "list", "--console", node, **ROOT).stdout
    assert [" ".join(line.split()) for line in output.splitlines()[1:]] == [
        "n:1/a online 0 B, full 8 KiB 1 KiB 2 KiB",
        "n:1/b saturated (1.5 s) 0 B 8 KiB 1 KiB 0 B",
        "n:1/c slow (9.0 s) 0 B 8 KiB 1 KiB 0 B",
        "n:1/old online 0 B, full 8 KiB unknown unknown",
        "! n:1/a is full: 2 KiB of deleted data will be freed",
        "! n:1/old is full",
        "saturated: 1 of 4 drives work at their limit, so clients are slowed down (operations "
        "wait up to 1.5 s)",
    ]
    listed = json.loads(run("drive", "list", "--json", "--console", node, **ROOT).stdout)
    assert listed["drives"][0] == {"node": "n:1", **drives[0]}
