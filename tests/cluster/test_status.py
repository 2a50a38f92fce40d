"""Checks the status that a real cluster shows after a start, with a frozen node and during a drive rebuild."""

from __future__ import annotations

import json
import shutil
import signal

import pytest

from tests.servers.process import request, until

from .dev_cluster import CREDENTIALS, DevCluster

pytestmark = [pytest.mark.light, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def world():
    """Four nodes with one drive each. Reads tolerate the loss of two drives, and writes of one."""
    with DevCluster(nodes=4, drives=1) as world:
        world.client().create_bucket(Bucket="data")
        world.client().put_object(Bucket="data", Key="first", Body=b"x")
        yield world


def log_in(world):
    """Returns a function that gets the text of a page from the console of node 1."""
    url = world.members[0].console
    keys = json.dumps({"access_key": CREDENTIALS.user, "secret_key": CREDENTIALS.password})
    headers = {"Content-Type": "application/json"}
    login = ("POST", f"{url}/api/login", keys, headers)
    cookie = until("the login", lambda: request(*login).headers["set-cookie"]).partition(";")[0]

    def get(path):
        response = request("GET", url + path, headers={"Cookie": cookie})
        assert response.status == 200, response.body
        return " ".join(response.body.decode().split())

    return get


def test_a_cluster_that_has_just_started_shows_no_warning(world):
    for node in world.numbers:
        world.stop(node)
    # Node 1 runs the jobs for the buckets, and for a while it can only read.
    for node in (1, 2):
        world.start(node)
    world.wait_ready(1, 2, what="ready")
    for node in (3, 4):
        world.start(node)
    world.wait_redundant()
    status = world.command("status")
    assert "!" not in status and "blocked" not in status, status


def test_frozen_node_outdates_the_redundancy_scan_and_shows_pending_alerts(world):
    get = log_in(world)
    world.command("heal", "--census")
    until("the scan", lambda: "all objects are fully redundant" in get("/cluster/part"))
    world.signal(4, signal.SIGSTOP)
    try:
        until("the node to count as down", lambda: "3 / 4" in get("/cluster/part"))
        assert "No active alerts" not in get("/alerts/part")
        world.client().put_object(Bucket="data", Key="second", Body=b"x")
        page = until("the queue", lambda: " repair</b>" in (text := get("/cluster/part")) and text)
        assert "is out of date" in page and "fully redundant" not in page
        assert "is out of date" in world.command("heal")

        def pending():
            found = json.loads(get("/admin/v1/alerts"))["pending"]
            return [each for each in found if each["name"] == "NodeUnreachableExtended"]

        assert "**Remedy.**" in until("a pending alert", pending)[0]["runbook"]
        page = get("/alerts/part")
        assert ">pending<" in page and "is unreachable" in page
    finally:
        world.signal(4, signal.SIGCONT)
    until("a new scan", lambda: ": all objects are fully redundant" in get("/cluster/part"))


def test_a_drive_counts_for_fault_tolerance_only_once_it_is_rebuilt(world):
    get = log_in(world)
    world.wait_redundant()

    def erasure_set():
        (found,) = json.loads(get("/admin/v1/cluster"))["sets"]
        return (
            found["online"],
            found["rebuilding"],
            found["read_tolerance"],
            found["write_tolerance"],
        )

    world.command("heal", "--pause")
    world.stop(4)
    drive = world.drive(4, 1)
    shutil.rmtree(drive)
    drive.mkdir()
    world.start(4)
    until("the empty drive", lambda: "unformatted" in get("/admin/v1/cluster"))
    world.command("drive", "accept", f"{world.name(4)}:{drive}")

    assert until("the new drive", lambda: (found := erasure_set())[0] == 4 and found) == (
        4,
        1,
        1,
        0,
    )
    page = get("/cluster/part")
    assert "still survive the failure of 1 drive" in page and "Writes then pause" in page
    rows = [" ".join(line.split()) for line in world.command("status").splitlines()]
    assert "0 4/4, 1 rebuilding 2+2 1 failed drive no failed drive" in rows
    until("the gauge", lambda: 'holdfast_set_drives_online{set="0"} 4' in world.metrics(1))
    assert 'holdfast_set_read_tolerance{set="0"} 1' in world.metrics(1)
    assert world.ready(1) and not world.ready(1, "cluster?maintenance=true")

    until("the reason", lambda: "the job is paused" in " ".join(world.command("heal").split()))
    world.command("heal", "--resume")
    until("the rebuilt drive", lambda: erasure_set() == (4, 0, 2, 1))
    world.wait_redundant()
