"""Uses the cluster of `make up` as the manual describes."""

from __future__ import annotations

import json
import re

import pytest

from tests.containers.engine import run_with_aws_cli
from tests.containers.four_nodes import FourNodes
from tests.servers.holdfast import PROGRAM
from tests.servers.process import request, until

pytestmark = pytest.mark.timeout(1800)
SCENARIO = """
title = "A container is paused, and later killed"
seconds = 10
load = { rate = 20, connections = 4 }
fault = [
  { kind = "freeze", nodes = [4], at = 1, seconds = 2 },
  { kind = "kill", nodes = [4], at = 5, seconds = 2 },
]
limits = { failed = 0 }
"""


@pytest.fixture(scope="module")
def project(images, checkout, tmp_path_factory):
    with FourNodes(checkout, tmp_path_factory.mktemp("up")) as project:
        yield project


def test_a_cluster_that_cannot_start_fails_with_the_reason(project):
    done = project.run("make", "up", code=2, HOLDFAST_PARITY="many", WAIT_SECONDS="0")
    assert "node1 does not accept writes" in done.stderr and "http://" not in done.stdout[-500:]
    until("the reason", lambda: "HOLDFAST_PARITY" in project.compose("logs", "node1"))


@pytest.fixture(scope="module")
def printed(project):
    return project.run("make", "up").stdout.partition("The cluster accepts writes.")[2]


@pytest.fixture(scope="module")
def example(project, printed):
    """Runs the printed commands, which upload a file, and returns them."""
    commands = printed.partition("AWS CLI:")[2].split("\n\n")[1]
    run_with_aws_cli(commands, project.folder)
    return commands


def test_printed_example_and_prometheus(project, printed, example):
    nodes = re.findall(r"S3 (\S+) +console (\S+)", printed)
    assert len(set(nodes)) == 4
    for s3, console in nodes:
        assert request("GET", f"{s3}/health/ready/write").status == 200
        assert request("GET", f"{console}/login").status == 200
    assert f"AWS_ENDPOINT_URL={nodes[0][0]} " in example
    project.compose("exec", "-T", "node1", "holdfast", "status")

    # A limit in the file would stop the containers on a host with a lower one. The node takes what it can get.
    assert "ulimits" not in project.compose("config")
    limits = project.container("node1").exec("cat", "/proc/1/limits").stdout
    assert re.search(r"Max open files +(\d+) +\1 ", limits)

    query = re.search(r"Prometheus (\S+)", printed)[1] + "/api/v1/query?query=up==1"

    def scrapes_all_nodes():
        response = request("GET", query)
        return response.status == 200 and len(json.loads(response.body)["data"]["result"]) == 4

    until("Prometheus", scrapes_all_nodes)


@pytest.mark.full  # in CI: test_poweroff, and the chaos command against `holdfast dev`
@pytest.mark.exclusive
def test_chaos_needs_permission_and_keeps_the_data(project, example):
    (project.folder / "faults.toml").write_text(SCENARIO)
    chaos = [PROGRAM, "chaos", "run", "--against", "compose", "--out", "out", "faults.toml"]
    refused = project.run(*chaos, code=None)
    assert refused.returncode and "ALLOW_CHAOS=yes make up" in refused.stdout + refused.stderr

    project.run("make", "up", ALLOW_CHAOS="yes")  # recreates the containers
    before = project.container("node4").inspect()["State"]
    assert "faults: passed" in project.run(*chaos).stdout
    after = project.container("node4").inspect()["State"]
    assert after["Status"] == "running" and after["StartedAt"] != before["StartedAt"]
    history = ["--since", before["StartedAt"], "--until", "0s", "--format", "{{.Action}}"]
    node4 = f"container={project.container('node4').name}"
    events = project.run("docker", "events", "--filter", node4, *history).stdout.split()
    assert {"pause", "unpause", "kill"} <= set(events)

    read = example.rpartition("\n")[0] + "\naws s3 cp s3://demo/hello.txt -"
    assert run_with_aws_cli(read, project.folder) == "hello\n"
