"""`mc watch` sees the requests to all nodes and workers, also beside a node of a released version."""

from __future__ import annotations

from contextlib import ExitStack

from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.cluster.release import OLDEST_PEER, unpack_release
from tests.interop.event_watchers import Listener, RunningMc, summarize
from tests.servers.process import ROOT

WRITES = 8  # for each node, on new connections, which spread over its workers


def test_listeners_follow_a_changing_cluster(servers):
    cluster = DevCluster(drives=1)

    def target(node):
        return cluster.s3_url(node).replace("://", f"://{CREDENTIALS.user}:{CREDENTIALS.password}@")

    def write_through(*nodes):
        keys = [(node, f"{node}-{number}") for node in nodes for number in range(WRITES)]
        clients = {node: cluster.client(node) for node in nodes}
        for node, key in keys:
            clients[node].put_object(Bucket="data", Key=key, Body=b"1")
            clients[node].close()
        return sorted(key for _, key in keys)

    with ExitStack() as stack:
        stack.callback(cluster.down)
        cluster.programs[4] = unpack_release(OLDEST_PEER)
        for node in cluster.numbers:
            cluster.start(node, HOLDFAST_WORKERS="2" if node in (1, 2) else "1")
        cluster.wait_ready(*cluster.numbers)
        cluster.wait_redundant()
        s3 = cluster.client(3)
        s3.create_bucket(Bucket="data")

        watch = stack.enter_context(RunningMc(servers, target(1), "watch", "--json", "it"))
        watch.wait_until_listening(s3, "data")
        listener = stack.enter_context(Listener(target(3), "data"))
        keys = write_through(1, 2, 3, 4)
        assert sorted(key for _, key in summarize(listener.read(len(keys)))) == keys
        paths = sorted(path for _, path, _ in watch.wait_for_events(len(keys)))
        assert paths == [f"data/{key}" for key in keys]

        # A node that joins may already have served requests, so the listeners must start again.
        assert cluster.stop(4) == 0
        cluster.programs[4] = ROOT
        cluster.start(4, HOLDFAST_WORKERS="1")
        cluster.wait_ready(*cluster.numbers)
        assert listener.wait_for_abort() == []
        cluster.wait_redundant()

        listener = stack.enter_context(Listener(target(1), "data"))
        assert cluster.stop(2) == 0
        keys = write_through(1, 3, 4)
        assert sorted(key for _, key in summarize(listener.read(len(keys)))) == keys
        cluster.start(2, HOLDFAST_WORKERS="1")
        assert listener.wait_for_abort() == []
