"""Checks that workers serve their node's peers: on fixed ports, over TLS, beside other versions, and when killed."""

from __future__ import annotations

import os
import random
import re
import signal
import subprocess
from functools import partial

import pytest

from chaos.environments import find_worker_processes, list_process_tree
from tests.fakes.certificate_authority import CertAuthority

from .dev_cluster import DevCluster
from .ledger_client import LedgerClient
from .release import OLDEST_PEER, unpack_release

pytestmark = pytest.mark.timeout(400)
MIB = 1 << 20


def find_peer_port(world, node):
    return int(world.name(node).rpartition(":")[2])


def list_data_ports(world, node, workers):
    """Returns the data port of the main process, and then those of the workers."""
    first = find_peer_port(world, node) + 1
    return range(first, first + (workers + 1 if workers > 1 else 1))


def start_with_fixed_ports(world, workers_by_node):
    for node, workers in workers_by_node.items():
        ports = list_data_ports(world, node, workers)
        world.start(
            node,
            HOLDFAST_WORKERS=str(workers),
            HOLDFAST_MEMORY_LIMIT="1GiB",
            HOLDFAST_DATA_PORTS=f"{ports[0]}-{ports[-1]}",
        )
    world.wait_ready(*world.numbers)
    world.wait_redundant()


def list_sockets(*options):
    return subprocess.run(
        ["ss", "-Htn", *options], capture_output=True, text=True, check=True, timeout=30
    ).stdout


def list_port_pairs(world, node, *options):
    """Returns the local and the remote port of each socket of the node's processes."""
    pids = list_process_tree(world.processes[node].pid)
    return [
        [address.rpartition(":")[2] for address in line.split()[3:5]]
        for line in list_sockets("-p", *options).splitlines()
        if any(f"pid={pid}," in line for pid in pids)
    ]


def list_listening_ports(world, node):
    return {int(local) for local, _ in list_port_pairs(world, node, "-l")}


def list_received_bytes(*ports):
    """Returns the kernel's count for each open connection to the ports."""
    found = "".join(list_sockets("-i", f"sport = :{port}") for port in ports)
    return [int(count) for count in re.findall(r"bytes_received:(\d+)", found)]


def wait_for_data_links(world, ports, callers):
    """Waits until each of the calling processes has its two links."""
    world.until(lambda: len(list_received_bytes(*ports)) >= 2 * callers, "the data links")


def exchange_objects(world, writer, readers):
    for size in (4096, MIB, 5 * MIB):
        body, at = random.randbytes(size), {"Bucket": "ledger", "Key": f"exchanged-{size}"}
        world.client(writer).put_object(**at, Body=body)
        for reader in readers:
            assert world.client(reader).get_object(**at)["Body"].read() == body


def test_workers_serve_peers_on_fixed_ports_and_lose_nothing_when_killed(request, tmp_path):
    world, workers = DevCluster(drives=1), {1: 1, 2: 2, 3: 3, 4: 1}
    request.addfinalizer(world.down)
    start_with_fixed_ports(world, workers)
    peer_port, (main_port, *worker_ports) = find_peer_port(world, 3), list_data_ports(world, 3, 3)
    wait_for_data_links(world, worker_ports, callers=5)
    assert list_listening_ports(world, 3) == set(range(peer_port - 2, worker_ports[-1] + 1))

    world.client(1).create_bucket(Bucket="ledger")
    for writer in (1, 2, 4):
        exchange_objects(world, writer, world.numbers)
    assert sum(list_received_bytes(*worker_ports)) > 3 * MIB
    assert sum(list_received_bytes(peer_port, main_port)) < MIB / 2

    # These clients use nodes without workers, so they must not notice the kills.
    ledger, chance = LedgerClient(world, tmp_path / "journal", 1, 4), random.Random(3)
    ledger.start("--rate", "30", "--large", "1500000")

    def is_replaced(node, pid):
        running = find_worker_processes(list_process_tree(world.processes[node].pid))
        ports = list_data_ports(world, node, workers[node])[1:]
        return pid not in running and all(map(list_received_bytes, ports))

    for node in (2, 3, 2, 3):
        ledger.wait_for_writes(chance.randrange(10, 30))
        pid = chance.choice(find_worker_processes(list_process_tree(world.processes[node].pid)))
        os.kill(pid, signal.SIGKILL)
        world.until(partial(is_replaced, node, pid), "peers to use the new worker")
    result = ledger.stop()
    assert result["failed"] == 0, result["failures"]
    ledger.verify(2, 3)
    world.wait_repaired()


def test_nodes_with_the_grpc_transport_neither_open_nor_use_data_ports(request):
    world = DevCluster(drives=1, HOLDFAST_MEMORY_LIMIT="1GiB")
    request.addfinalizer(world.down)
    for node in (1, 2):
        world.start(node, HOLDFAST_PEER_TRANSPORT="grpc", HOLDFAST_WORKERS=str(node))
    start_with_fixed_ports(world, {3: 1, 4: 1})
    wait_for_data_links(world, list_data_ports(world, 3, 1), callers=1)
    world.client(1).create_bucket(Bucket="ledger")
    for writer in world.numbers:
        exchange_objects(world, writer, world.numbers)
    for node in (1, 2):
        peer_port, listening = find_peer_port(world, node), list_listening_ports(world, node)
        assert listening == {peer_port - 2, peer_port - 1, peer_port}
        dialed = {int(to) for at, to in list_port_pairs(world, node) if int(at) not in listening}
        assert dialed == {find_peer_port(world, peer) for peer in world.numbers if peer != node}


@pytest.mark.full  # in CI: test_upgrade and test_tls_cluster
def test_workers_and_released_nodes_form_one_cluster_over_tls(request, tmp_path):
    authority = CertAuthority(tmp_path)
    files = authority.files()
    world = DevCluster(
        drives=1,
        HOLDFAST_FEATURE_LEVEL="1",
        HOLDFAST_TLS_CERTIFICATE=files.certificate,
        HOLDFAST_TLS_KEY=files.key,
        HOLDFAST_TLS_CA=str(authority.ca),
    )
    request.addfinalizer(world.down)
    released = unpack_release(OLDEST_PEER)
    for node in (1, 2):
        world.programs[node] = released
        world.start(node)
    start_with_fixed_ports(world, {3: 3, 4: 2})
    worker_ports = list_data_ports(world, 4, 2)[1:]
    wait_for_data_links(world, worker_ports, callers=6)
    world.client(1).create_bucket(Bucket="ledger")
    for writer in world.numbers:
        exchange_objects(world, writer, world.numbers)
    assert sum(list_received_bytes(*worker_ports)) > MIB
