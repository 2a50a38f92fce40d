"""Grows one drive to a cluster, loses a node and shrinks back, under load from clients that do not retry."""

from __future__ import annotations

import contextlib
import itertools
import shutil
from collections.abc import Iterator
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.cluster import growing_data as data
from tests.cluster.growing_clients import (
    PARTS,
    PLAIN,
    VERSIONED,
    CheckingClient,
    read_or_none,
    upload_in_progress,
)
from tests.cluster.growing_nodes import PlainNode
from tests.servers.process import Servers, until

pytestmark = pytest.mark.timeout(600)


class Installation:
    """A first node with every kind of data, and its clients."""

    def __init__(self, servers: Servers, workers: int) -> None:
        self.servers, self.env = servers, {"HOLDFAST_WORKERS": workers}
        self.first = PlainNode(servers, "first", **self.env, **data.choose_settings()).start()
        self.keys, _ = data.create_identities(self.first.client("iam"))
        self.s3 = s3 = self.first.client("s3", self.keys)
        self.first.command("encryption", "create", "audit")
        data.create_archive(s3, "archive")
        for bucket in (PLAIN, VERSIONED):
            s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket=VERSIONED, VersioningConfiguration={"Status": "Enabled"})
        self.identities = data.describe_identities(self.first.client("iam"))
        self.archive = data.describe_bucket(s3, "archive")
        self.uploads: list[str] = []
        self.clients = [
            CheckingClient(s3, bucket, f"client{number}/")
            for bucket in (PLAIN, VERSIONED)
            for number in (1, 2)
        ]
        for client in self.clients:
            client.start()
            servers.callback(client.stopping.set)

    def join(self, name: str, inviter: PlainNode) -> PlainNode:
        node = PlainNode(self.servers, name, **self.env).start("--join", inviter.invite())
        until("its spare", lambda: self.first.read_layout().drives_of(node.address))
        return node

    def change(self, *words: Any) -> None:
        self.first.command(*words, "--yes", "--wait")

    def send_clients_to(self, *nodes: PlainNode) -> None:
        for client, node in zip(self.clients, itertools.cycle(nodes)):
            with client.pause:
                client.s3 = node.client("s3", self.keys)

    def list_sets(self) -> list[list[str]]:
        """Returns the paths of each erasure set's drives."""
        layout = self.first.read_layout()
        sets = (ids for pool in layout.pools if not pool.removed for ids in pool.sets)
        return [sorted(layout.drives_by_id[each].path for each in ids) for ids in sets]

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Keeps a multipart upload open during the step, and checks that no request has failed."""
        with upload_in_progress(self.s3, name):
            yield
        self.uploads.append(name)
        for client in self.clients:
            client.wait_for_requests(3)
        print(f"{name}: {sum(client.requests for client in self.clients)} requests, none failed")

    def check_through(self, node: PlainNode) -> None:
        s3 = node.client("s3", self.keys)
        for client in self.clients:
            with client.pause:
                client.check_with(s3)
        assert data.describe_identities(node.client("iam")) == self.identities
        assert data.describe_bucket(s3, "archive") == self.archive
        for key in self.uploads:
            assert read_or_none(s3, PLAIN, key) == b"".join(PARTS), key
        with pytest.raises(ClientError, match="AccessDenied"):
            version = self.archive["kept"]["VersionId"]
            s3.delete_object(Bucket="archive", Key="kept", VersionId=version)


def list_paths(*nodes: PlainNode) -> list[str]:
    return sorted(str(node.path) for node in nodes)


@pytest.mark.parametrize(
    ("k", "m", "workers"), [(2, 1, 1), pytest.param(2, 2, 2, marks=pytest.mark.full)]
)
def test_one_drive_grows_loses_a_node_and_shrinks(k: int, m: int, workers: int) -> None:
    with Servers() as servers:
        store = Installation(servers, workers)
        first = store.first
        added = [first.path.with_name(name) for name in ("b", "c")]
        mirror = [list(map(str, added))]

        with store.step("mirror"):
            for path in added:
                path.mkdir()
            store.change("drive", "add", *added)
            store.change("layout", "set", "1+1")
        assert store.list_sets() == mirror
        store.check_through(first)

        with store.step("cluster"):
            *others, doomed = (store.join(f"node{n}", first) for n in range(2, k + m + 1))
            store.send_clients_to(first, *others)
            store.change("layout", "set", f"{k}+{m}")
        assert store.list_sets() == [list_paths(first, *others, doomed)]
        store.check_through(doomed)

        with store.step("loss"):
            others.append(store.join("spare", inviter=others[0]))
            doomed.process.kill()
            until(
                "the loss",
                lambda: (
                    f"{doomed.address} is offline" in first.command("status", "--check", code=None)
                ),
            )
            shutil.rmtree(doomed.path)
            store.change("node", "remove", doomed.address, "--lost")
        assert store.list_sets() == [list_paths(first, *others)]

        with store.step("restart"):  # at 2+1, every read then needs the rebuilt shards
            store.send_clients_to(*others)
            first.stop()
            store.check_through(others[-1])
            for copy in first.path.glob("holdfast.env*"):  # the added drives have the secrets too
                copy.unlink()
            first.start()

        with store.step("shrink"):
            store.change("layout", "set", "1+1", "--weaker")
            store.send_clients_to(first)
            store.change("node", "remove", *(node.address for node in others))
            for node in others:
                node.stop()
        assert store.list_sets() == mirror and len(first.read_layout().nodes) == 1

        for client in store.clients:
            client.finish()
        first.stop()
        shutil.rmtree(first.path)  # a spare, and the only path on the node's command line
        first.launch()
        remedy = f"holdfast serve {added[0]} {added[1]}"
        servers.wait("first", first.process, lambda: remedy in servers.log("first"))
        first.stop()
        first.path = added[0]
        store.check_through(first.start(str(added[1])))
