"""Grows one drive to a cluster, loses a node and shrinks back, under load from clients that do not retry."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest
from botocore.exceptions import ClientError

from chaos.lab import find_missing_requirement
from tests.cluster import growing_data as data
from tests.cluster import growing_shards as shards
from tests.cluster.growing_clients import (
    PARTS,
    PLAIN,
    VERSIONED,
    CheckingClient,
    read_or_none,
    upload_in_progress,
)
from tests.cluster.growing_nodes import PlainNode
from tests.cluster.life_cycle.disk import Disk
from tests.cluster.life_cycle.owner import eventually
from tests.servers.process import Servers, until

pytestmark = pytest.mark.timeout(900)
SETTINGS = {"HOLDFAST_NODE_FAILURE_DELAY": "8s", "HOLDFAST_DRIVE_RESERVE": "32MiB"}


class Installation:
    """A first node with every kind of data, and its clients."""

    def __init__(self, servers: Servers, workers: int) -> None:
        self.servers, self.env = servers, {"HOLDFAST_WORKERS": workers, **SETTINGS}
        self.disks: list[Disk] = []
        self.mount("first/data", 300)
        self.first = PlainNode(servers, "first", **self.env, **data.choose_settings()).start()
        self.keys, _ = data.create_identities(self.first.client("iam"))
        self.s3 = s3 = self.first.client("s3", self.keys)
        self.first.command("encryption", "create", "audit")
        for job in ("rebalance", "rebuild"):  # or a busy machine would leave them little time
            self.first.command("jobs", "share", job, 100)
        data.create_archive(s3, "archive")
        shards.write_samples(s3)
        for bucket in (PLAIN, VERSIONED):
            s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket=VERSIONED, VersioningConfiguration={"Status": "Enabled"})
        self.identities = data.describe_identities(self.first.client("iam"))
        self.archive = data.describe_bucket(s3, "archive")
        self.uploads: list[str] = []
        self.clients = [
            CheckingClient(s3, bucket, f"client{number}/", keys=4, pause_s=0.4)
            for bucket in (PLAIN, VERSIONED)
            for number in (1, 2)
        ]
        for client in self.clients:
            client.start()
            servers.callback(client.stopping.set)

    def mount(self, name: str, mib: int) -> Disk:
        self.disks.append(disk := Disk(self.servers.dir / name, mib))
        self.servers.callback(disk.unmount)
        return disk

    def join(self, inviter: PlainNode, **sizes_mib: int) -> list[PlainNode]:
        nodes = [PlainNode(self.servers, name, **self.env) for name in sizes_mib]
        for node in nodes:
            self.mount(f"{node.name}/data", sizes_mib[node.name])
            node.launch("--join", inviter.invite())
        for node in nodes:
            node.wait_until_ready()
        until(
            "their drives",
            lambda: all(self.first.read_layout().drives_of(n.address) for n in nodes),
        )
        return nodes

    def change(self, *words: Any) -> None:
        self.first.command(*words, "--yes", "--wait")

    def send_clients_to(self, *nodes: PlainNode) -> None:
        for client, node in zip(self.clients, itertools.cycle(nodes)):
            with client.pause:
                client.s3 = node.client("s3", self.keys)

    def check_shards(self, k: int, m: int, nodes: int) -> list[shards.Shard]:
        """Waits, because dropped slots are deleted in the background."""
        drives = [disk.path for disk in self.disks if disk.works]
        return eventually(lambda: shards.check_shards(drives, k, m, nodes))

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Keeps a multipart upload open during the step, and checks that no request has failed."""
        with upload_in_progress(self.s3, name):
            yield
        self.uploads.append(name)
        for client in self.clients:
            client.wait_for_requests(3)
        requests = sum(client.requests for client in self.clients)
        print(time.strftime("%X"), f"{name}: {requests} requests, none failed")

    def check_through(self, node: PlainNode) -> None:
        s3 = node.client("s3", self.keys)
        for client in self.clients:
            with client.pause:
                client.check_with(s3)
        assert data.describe_identities(node.client("iam")) == self.identities
        assert data.describe_bucket(s3, "archive") == self.archive
        shards.check_samples(s3)
        for key in self.uploads:
            assert read_or_none(s3, PLAIN, key) == b"".join(PARTS), key
        with pytest.raises(ClientError, match="AccessDenied"):
            version = self.archive["kept"]["VersionId"]
            s3.delete_object(Bucket="archive", Key="kept", VersionId=version)


def grow_one_node(store: Installation) -> None:
    store.check_shards(1, 0, nodes=1)
    with store.step("mirror"):
        store.first.command("drive", "add", store.mount("first/b", 400).path, "--yes")
        store.change("layout", "set", "1+1")
    store.check_shards(1, 1, nodes=1)

    with store.step("four drives"):
        added = store.mount("first/c", 600), store.mount("first/d", 700)
        store.first.command("drive", "add", *(disk.path for disk in added), "--yes")
        store.change("layout", "set", "2+1")  # while the first change is pending
    held = Counter(each.drive for each in store.check_shards(2, 1, nodes=1))
    assert len(held) == 4 and held[store.disks[0].path] < held[store.disks[3].path]
    store.check_through(store.first)


def add_nodes(store: Installation) -> list[PlainNode]:
    first = store.first
    with store.step("three nodes"):
        others = store.join(first, node2=1400, node3=1600)
        store.send_clients_to(first, *others)
        first.command("layout", "--wait")
    before = store.check_shards(2, 1, nodes=3)

    # Each is compared with the state before it. Over two plans, a shard may leave a drive and return.
    for name, size_mib in (("node4", 1200), ("node5", 1500)):
        with store.step(name):
            others += store.join(others[0], **{name: size_mib})
            store.send_clients_to(first, *others[1:])
            first.command("layout", "--wait")
        after = store.check_shards(2, 1, nodes=3)
        assert len({each.drive.parent for each in after}) == 1 + len(others)
        check_reuse(before, after)
        before = after
    store.check_through(others[-1])
    return others


def check_reuse(before: list[shards.Shard], after: list[shards.Shard]) -> None:
    # A drive that still has a shard of an object has kept the same file.
    old = {(each.header.size_bytes, each.drive): each for each in before}
    stayed = [
        (old[at], each) for each in after if (at := (each.header.size_bytes, each.drive)) in old
    ]
    assert len(stayed) > len(after) / 3 and all(was == now for was, now in stayed), stayed


def lose_node(store: Installation, doomed: PlainNode) -> None:
    first, disk = store.first, next(disk for disk in store.disks if disk.path == doomed.path)
    with store.step("loss"):
        doomed.process.kill()
        disk.unmount()
        store.check_shards(2, 1, nodes=3)  # without any command
        first.command("layout", "--wait")
        store.change("node", "remove", doomed.address, "--lost")
        eventually(lambda: first.command("heal", "--scan"))


def shrink_to_one_drive(store: Installation, others: list[PlainNode]) -> None:
    first, (*leaving, kept) = store.first, store.disks[:4]
    with store.step("one node"):
        store.send_clients_to(first)
        store.change("node", "remove", *(node.address for node in others), "--weaker")
        for node in others:
            node.stop()
        for disk in store.disks[4:]:
            disk.unmount()
    store.check_shards(2, 1, nodes=1)

    with store.step("one drive"):
        store.change("layout", "set", "1+0", "--weaker")
        for disk in leaving:
            store.change("drive", "remove", disk.path)
    for client in store.clients:
        client.finish()
    first.stop()
    for disk in leaving:
        disk.unmount()
    first.path = kept.path  # an added drive has the secrets too
    store.check_through(first.start())
    store.check_shards(1, 0, nodes=1)
    layout = first.read_layout()
    assert len(layout.nodes) == len(layout.drives) == len(layout.sets) == 1


@pytest.mark.full  # in CI: test_added_drives, test_life_cycle, test_chart_growth and test_sim_layout
@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.exclusive  # no request may time out
def test_one_drive_grows_loses_a_node_and_shrinks(workers: int) -> None:
    if reason := find_missing_requirement():
        pytest.skip(reason)
    with Servers() as servers:
        store = Installation(servers, workers)
        grow_one_node(store)
        doomed, *others = add_nodes(store)
        lose_node(store, doomed)
        shrink_to_one_drive(store, others)
        for node in (store.first, doomed, *others):
            _, found, details = servers.log(node.name).partition("Traceback")
            assert not found, details[:4000]
