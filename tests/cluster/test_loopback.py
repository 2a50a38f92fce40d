"""Checks that the loopback proxy makes a powered-off node unresponsive in both directions, without FIN or RST."""

from __future__ import annotations

import socket
import sys
import time
from collections.abc import Iterator

import pytest

from chaos.environments import S3_PORT, LoopbackEnvironment

pytestmark = pytest.mark.timeout(120)

# An echo server that also keeps a connection to the port TALK_TO. It prints how each incoming connection ends.
SERVER = r"""
import os, socket, sys, threading, time
host, _, port = os.environ["HOLDFAST_S3_LISTEN"].rpartition(":")
listener = socket.create_server((host, int(port)))
print("listening", flush=True)
def echo(peer):
    try:
        while data := peer.recv(65536):
            peer.sendall(data)
        print("FIN", flush=True)
    except OSError:
        print("RST", flush=True)
def talk():
    target = os.environ.get("TALK_TO")
    while target:
        try:
            with socket.create_connection(("127.0.0.1", int(target)), timeout=5) as sock:
                sock.sendall(b"x")
                sock.recv(1)
                print("talks", flush=True)
                while True:
                    sock.sendall(b"x" * 100_000)
                    left = 100_000
                    while left:
                        left -= len(sock.recv(left))
                    time.sleep(0.02)
        except OSError:
            time.sleep(0.05)
threading.Thread(target=talk, daemon=True).start()
while True:
    threading.Thread(target=echo, args=(listener.accept()[0],), daemon=True).start()
"""


@pytest.fixture
def world() -> Iterator[LoopbackEnvironment]:
    world = LoopbackEnvironment([sys.executable, "-I", "-S", "-c", SERVER])
    world.extra_env["TALK_TO"] = str(world.s3_address(1)[1])  # all nodes connect to node 1
    try:
        world.set_up()
        for node in (1, 2, 4):
            wait_for(world, node, "listening")
        wait_for(world, 4, "talks")  # the test needs this connection
        yield world
    finally:
        world.tear_down()


def wait_for(world: LoopbackEnvironment, node: int, text: str, count: int = 1) -> None:
    end = time.monotonic() + 40
    while world.log_path(node).read_text().count(text) < count:
        assert time.monotonic() < end, world.log_path(node).read_text()
        time.sleep(0.01)


def echo(sock: socket.socket, data: bytes, timeout_s: float = 5.0) -> bool:
    sock.settimeout(timeout_s)
    try:
        sock.sendall(data)
        left = len(data)
        while left:
            got = sock.recv(left)
            if not got:
                return False
            left -= len(got)
    except TimeoutError:
        return False
    return True


def test_poweroff_sends_nothing_to_clients_or_peers(world: LoopbackEnvironment) -> None:
    with (
        socket.create_connection(world.s3_address(4)) as old,
        socket.create_connection(world.s3_address(2)) as to2,
    ):
        assert echo(old, b"a" * 3_000_000)
        assert echo(to2, b"ping")
        world.poweroff(4)
        assert not world.is_powered(4)
        assert not echo(old, b"ping", 0.5)  # neither a response nor a close
        assert echo(to2, b"ping"), "other nodes must still respond"
        with socket.create_connection(world.s3_address(4), timeout=1) as new:
            assert not echo(new, b"ping", 0.5)
        time.sleep(0.3)  # nothing may arrive during this time
        assert "RST" not in world.log_path(1).read_text()
        assert "FIN" not in world.log_path(1).read_text()
        world.poweroff(3)
        world.poweron(4)
        wait_for(world, 4, "listening", 2)
        wait_for(world, 1, "RST")  # only now does node 1 learn that the old connection is gone
        assert world.log_path(1).read_text().count("RST") == 1  # still nothing from node 3
        with pytest.raises(ConnectionResetError):
            echo(old, b"ping")
        with socket.create_connection(world.s3_address(4)) as again:
            assert echo(again, b"back")


def test_a_closed_connection_is_forwarded_as_closed(world: LoopbackEnvironment) -> None:
    before = world.log_path(2).read_text().count("FIN")
    with socket.create_connection(world.s3_address(2)) as sock:
        assert echo(sock, b"x" * 500_000)
    wait_for(world, 2, "FIN", before + 1)
    assert world.node_ports[2][S3_PORT] != world.s3_address(2)[1]
