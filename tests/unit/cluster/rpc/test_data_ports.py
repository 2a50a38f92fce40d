"""Tests HOLDFAST_DATA_PORTS, the choice of a peer's port, and the framing of its connections."""

from __future__ import annotations

import random
from collections import Counter
from itertools import product

import pytest

from node.cluster.rpc.data_link import choose_data_port
from node.cluster.rpc.transport.tcp_frames import FramedConnection
from tests.unit.base.sample_settings import load_with, problems_with


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        (None, [0, 0, 0]),
        ("Auto", [0, 0, 0]),
        ("OFF", [None] * 3),
        ("9003-9005", [9003, 9004, 9005]),
    ],
)
def test_each_process_gets_a_port(text, ports):
    settings = load_with(DATA_PORTS=text, WORKERS="2")
    assert [settings.data_ports.port_for(index) for index in range(3)] == ports


@pytest.mark.parametrize(("transport", "port"), [("", 9003), ("auto", 9003), ("gRPC", None)])
def test_the_grpc_transport_overrides_the_data_ports(transport, port):
    settings = load_with(PEER_TRANSPORT=transport, DATA_PORTS="9003", WORKERS="1")
    assert (settings.data_ports.port_for(0), settings.grpc_only) == (port, port is None)


def test_an_unknown_transport_is_refused():
    assert "not one of auto, grpc" in problems_with(PEER_TRANSPORT="tcp")


def test_one_port_is_enough_without_workers():
    assert load_with(DATA_PORTS="9003", WORKERS="1").data_ports.port_for(0) == 9003


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("9003-9004", "give it 3 ports"),
        ("8998-9010", "the port of HOLDFAST_S3_LISTEN (9000)"),
        ("9002-9010", "the port of HOLDFAST_PEER_LISTEN (9002)"),
        *((text, "not a port range") for text in ("0", "9010-9003", "65530-65536", "9003,9004")),
    ],
)
def test_unusable_ranges_are_refused(text, problem):
    assert problem in problems_with(DATA_PORTS=text, WORKERS="2")


@pytest.mark.parametrize(("workers", "served_by"), list(product((1, 2, 5, 32), repeat=2)))
def test_callers_are_spread_evenly_over_a_peers_workers(workers, served_by):
    ports = range(9004, 9004 + served_by)
    callers = Counter(
        choose_data_port(ports, rank, index + 1, workers)
        for rank, index in product(range(3), range(workers))
    )
    counts = [callers[port] for port in ports]
    assert sum(counts) == 3 * workers and max(counts) - min(counts) <= 1


@pytest.mark.parametrize("seed", range(5))
async def test_frames_survive_any_division_into_reads(seed):
    chance = random.Random(seed)
    sizes = (0, 1, 200, *range(16_372, 16_386), 70_000, 300_000)
    frames = [(chance.randrange(4), chance.randbytes(chance.choice(sizes))) for _ in range(200)]
    stream = memoryview(
        b"".join(bytes([kind]) + len(body).to_bytes(4, "big") + body for kind, body in frames)
    )
    connection = FramedConnection()
    while stream:
        room = connection.get_buffer(-1)
        count = min(len(room), len(stream), chance.choice((1, 3, 5, 999, 1 << 20)))
        assert count
        room[:count], stream = stream[:count], stream[count:]
        connection.buffer_updated(count)
    assert [await connection.receive() for _ in frames] == frames
