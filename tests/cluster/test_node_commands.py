"""Runs `holdfast node restart` and `holdfast node stop` against node processes that have no supervisor."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.open_files import read_open_files

from .dev_cluster import DevCluster

pytestmark = [pytest.mark.light, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def world() -> Iterator[DevCluster]:
    with DevCluster(drives=1) as world:
        yield world


class Writer(threading.Thread):
    """Writes continuously, and retries a failed request on another node."""

    def __init__(self, world: DevCluster) -> None:
        super().__init__()
        self.clients = [world.client(node) for node in world.numbers]
        self.clients[0].create_bucket(Bucket="bucket")
        self.written: list[str] = []
        self.lost: list[str] = []
        self.stopping = threading.Event()

    def run(self) -> None:
        number = 0
        while not self.stopping.wait(0.05):
            number += 1
            key = f"k{number}"
            (self.written if any(self.put(key, at) for at in range(8)) else self.lost).append(key)

    def put(self, key: str, attempt: int) -> bool:
        try:
            self.clients[(attempt + len(self.written)) % 4].put_object(
                Bucket="bucket", Key=key, Body=key.encode()
            )
        except BotoCoreError, ClientError:
            return False
        return True


def open_files(world: DevCluster, node: int) -> set[str]:
    """Returns the sockets and pipes of a node's process. Their names are never reused."""
    found = read_open_files(world.processes[node].pid).values()
    return {each for each in found if each.startswith(("socket:", "pipe:"))}


@pytest.mark.full  # in CI: the next test, test_upgrade and test_cli
def test_restart_all_keeps_the_processes_and_fails_no_write(world: DevCluster) -> None:
    writer = Writer(world)
    before = {node: open_files(world, node) for node in world.numbers}
    writer.start()
    try:
        output = world.command("node", "restart", "--all")
    finally:
        writer.stopping.set()
        writer.join()
    assert output.count("accepts writes again") == 4
    for node in world.numbers:
        assert world.processes[node].poll() is None
        assert world.log(node).count('"node serving"') == 2
        assert not open_files(world, node) & before[node], "inherited by the new start"
    assert len(writer.written) > 20 and writer.lost == []
    for key in writer.written:
        assert writer.clients[2].get_object(Bucket="bucket", Key=key)["Body"].read() == key.encode()


def test_restart_keeps_the_process_and_none_of_its_files(world: DevCluster) -> None:
    world.wait_ready(2, what="cluster?maintenance=true")
    files, starts = open_files(world, 2), world.log(2).count('"node serving"')
    assert "accepts writes again" in world.command("node", "restart", world.name(2))
    assert world.processes[2].poll() is None
    assert world.log(2).count('"node serving"') == starts + 1
    assert files and not open_files(world, 2) & files


def test_stop_exits_cleanly_and_a_second_node_is_refused(world: DevCluster) -> None:
    name, starts = world.name(3), world.log(2).count('"node serving"')
    world.wait_ready(3, what="cluster?maintenance=true")
    assert f"{name}: stopped" in world.command("node", "stop", name)
    assert world.processes.pop(3).wait(15) == 0
    other = world.name(2)
    output = world.command("node", "restart", other, code=1)
    assert "(NodeNeeded)" in output
    assert world.processes[2].poll() is None and world.log(2).count('"node serving"') == starts
