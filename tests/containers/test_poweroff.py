"""The specification's three tests under Docker Compose: an idle cluster, an upload, and the node's return.

Docker forwards the name of a dead container to the upstream DNS server. Here that server never responds.
"""

from __future__ import annotations

import contextlib
import time
from functools import partial

import pytest

from chaos.cluster import BUCKET, START_S, ClusterHarness, wait_for_client_result
from chaos.cluster_probe import CLOSED, wait_for
from chaos.environments import NODES, create_root_s3_client
from tests.cluster.poweroff_checks import FULL_MB, check_idle_poweroff
from tests.cluster.poweroff_report import REPORT
from tests.containers.engine import Container
from tests.containers.four_nodes import FourNodes, PoweredContainers
from tests.servers.process import until

pytestmark = [pytest.mark.exclusive, pytest.mark.timeout(1800)]
SILENT_DNS = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 53))
while True:
    print(server.recv(512))
"""


@pytest.fixture(scope="module", params=["auto", "grpc"])
def started(request, images, checkout, tmp_path_factory):
    folder = tmp_path_factory.mktemp("poweroff")
    with FourNodes(checkout, folder) as project, pytest.MonkeyPatch.context() as patch:
        project.services["dns"] = {
            "image": images["compat"],
            "entrypoint": ["python", "-c", SILENT_DNS],
            "healthcheck": {"disable": True},
        }
        project.override(project.services)
        project.run("scripts/create-env.sh", ".env")
        project.compose("up", "--detach", "dns")
        for node in NODES:
            project.services[f"node{node}"]["dns"] = project.container("dns").ip()
        project.override(project.services)
        begun = time.monotonic()
        project.run("make", "up", ALLOW_CHAOS="yes", HOLDFAST_PEER_TRANSPORT=request.param)
        REPORT.figure(request.param, "`make up` with a built image took", time.monotonic() - begun)

        patch.chdir(project.folder)
        patch.setenv("COMPOSE_PROJECT_NAME", project.name)
        world = PoweredContainers(project)
        world.set_up()
        transport = world.containers[1].exec("printenv", "HOLDFAST_PEER_TRANSPORT").stdout
        assert transport.strip() == request.param
        with create_root_s3_client(world, 1) as s3:
            s3.request_expecting_status("PUT", f"/{BUCKET}")
        yield ClusterHarness(world, folder)


@pytest.fixture
def cluster(started):
    started.wait_until_healthy()
    return started


@contextlib.contextmanager
def transfer(cluster, command, node, key, size_mb):
    """Runs a client that never retries."""
    options = ["--key", key, "--size-mb", str(size_mb), "--conns", "4"]
    endpoint = cluster.format_endpoints([node])
    with cluster.start_client_program(
        "upload", command, "--endpoint", endpoint, *options
    ) as client:
        try:
            yield client
        finally:
            client.kill()


def check_upload(client):
    figures = wait_for_client_result(client, 1200)
    assert figures["failure"] is None and figures["longest_gap_s"] <= 15, figures
    return figures


def upload_through(cluster, *nodes):
    for node in nodes:
        with transfer(cluster, "put", node, "small", 32) as client:
            check_upload(client)


def check_return_of_node4(cluster, key, size_mb):
    returned = time.monotonic()
    cluster.world.poweron(4)
    wait_for("breakers are closed", partial(cluster.all_breakers_in_state, 4, CLOSED), 60, 0.3)
    wait_for("node 4 accepts writes", partial(cluster.observer.passes_health_check, 4), 60)
    took_s = time.monotonic() - returned
    assert REPORT.figure("3 return", "node 4 is used again after", took_s, limit=30) <= 30
    with transfer(cluster, "verify", 4, key, size_mb) as client:
        read = wait_for_client_result(client, 1200)
    assert read == {"failure": None, "mib": size_mb, "wrong_mib": 0}


@pytest.mark.full  # in CI: the next test, and the same checks in the laboratory
def test_idle_node_loses_power_and_returns(cluster):
    dns = cluster.world.project.container("dns")
    lookups = dns.log().count("node4")
    check_idle_poweroff(cluster)
    until("a lookup that gets no response", lambda: dns.log().count("node4") > lookups)
    upload_through(cluster, 1, 2, 3)  # needs new connections between the survivors
    check_return_of_node4(cluster, "small", 32)


@pytest.mark.ci_cases("auto-256")
@pytest.mark.parametrize("size_mb", [256, pytest.param(FULL_MB, marks=pytest.mark.full)])
def test_node_loses_power_during_an_upload_and_returns_with_a_new_address(cluster, images, size_mb):
    world = cluster.world
    old_address = world.containers[4].ip()
    dns = world.project.container("dns")
    lookups = dns.log().count("node4")
    with transfer(cluster, "put", 1, "large", size_mb) as client:
        assert client.stdout.readline().startswith("mark 45")
        world.poweroff(4)
        off = time.monotonic()
        figures = check_upload(client)
    assert off < figures["end"], "the upload was over before the power went"
    gap_s = figures["longest_gap_s"]
    REPORT.figure("2 upload", f"{size_mb} MiB: longest gap in progress", gap_s, limit=15)
    until("a lookup that gets no response", lambda: dns.log().count("node4") > lookups)

    with contextlib.ExitStack() as others:
        # Docker assigns the lowest free address, so other containers take every one up to the node's.
        idle = ["--network", world.project.network, "--entrypoint=sleep", images["default"], "1h"]
        assert any(others.enter_context(Container.start(*idle)).ip() == old_address for _ in NODES)
        check_return_of_node4(cluster, "large", size_mb)
    assert world.containers[4].ip() != old_address

    wait_for("all lock servers are in service", cluster.all_lock_servers_ready, START_S)
    world.poweroff(3)
    upload_through(cluster, 1, 2)  # there is no write quorum without node 4
