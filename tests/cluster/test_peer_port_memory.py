"""Callers without the cluster secret cannot exhaust a real node through its peer port or data port."""

import contextlib
import gzip
import socket

import grpc
import pytest

from node.base.limits import KIB, MIB
from node.cluster.rpc.transport.grpc_transport import BEAT
from node.cluster.rpc.transport.tcp_frames import FrameKind
from tests.fakes.peer_wire import HTTP2_START, frame, grpc_call
from tests.servers.capped import CappedNode
from tests.servers.process import Servers, free_port

OPEN = frame(FrameKind.OPEN, b"frames")


def calls(count, *arguments, **options):
    return HTTP2_START + b"".join(grpc_call(n, *arguments, **options) for n in range(count))


# The port, the number of connections, and what each of them sends.
LOADS = {
    "large first frame": ("data", 64, lambda: frame(FrameKind.OPEN, bytes(16 * MIB))[:-1]),
    "large hello": ("data", 64, lambda: OPEN + frame(FrameKind.DATA, bytes(16 * MIB))[:-1]),
    "many partial hellos": ("data", 800, lambda: OPEN + frame(0, bytes(8000))[:-1]),
    "many calls": ("peer", 64, lambda: calls(200, "frames", length=1)),
    "many partial messages": ("peer", 400, lambda: calls(4, "upload", bytes(15 * KIB), 1 << 31)),
    "compressed": ("peer", 64, lambda: calls(2, "frames", gzip.compress(bytes(15 * MIB)), encoding="gzip")),
}  # fmt: skip


@pytest.fixture(scope="module")
def node():
    with Servers() as servers:
        yield CappedNode(servers, HOLDFAST_DATA_PORTS=str(free_port()))


def open_channel(node):
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
    return grpc.insecure_channel(f"127.0.0.1:{node.port + 2}", options)


def check_heartbeats_are_read(node):
    with open_channel(node) as channel, pytest.raises(grpc.RpcError) as refused:
        channel.unary_unary(BEAT)(b"", timeout=60)
    assert refused.value.code() is grpc.StatusCode.PERMISSION_DENIED


@pytest.mark.parametrize("load", LOADS)
def test_unauthenticated_connections_take_little_memory(node, load):
    which, count, build = LOADS[load]
    port = node.port + 2 if which == "peer" else int(node.env["HOLDFAST_DATA_PORTS"])
    data = build()
    with contextlib.ExitStack() as held, node.survives(growth_mib=100 if which == "peer" else 20):
        for _ in range(count):
            connection = held.enter_context(socket.create_connection(("127.0.0.1", port), 60))
            assert connection.recv(1)
            with contextlib.suppress(ConnectionError):
                connection.sendall(data)
        check_heartbeats_are_read(node)


def test_large_heartbeats_are_not_received(node):
    beat = bytes(15 * MIB)
    with contextlib.ExitStack() as held, node.survives(growth_mib=20):
        channels = [held.enter_context(open_channel(node)) for _ in range(8)]
        sent = [channel.unary_unary(BEAT).future(beat, timeout=2) for channel in channels]
        check_heartbeats_are_read(node)
        assert {call.code() for call in sent} == {grpc.StatusCode.DEADLINE_EXCEEDED}
