"""Checks that a node with default settings on a large machine runs its workers only under load."""

from __future__ import annotations

import http.client
import ssl
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from chaos.environments import find_worker_processes, list_process_tree
from node.app.workers.demand import START_CONNECTIONS
from tests.fakes.certificate_authority import CertAuthority
from tests.servers.process import ROOT

from .dev_cluster import DevCluster

pytestmark = pytest.mark.timeout(400)
PUTS = 'holdfast_requests_total{operation="PutObject",status="200"}'


def start_on_large_machine(world, node, cores):
    member = world.members[node - 1]
    command = [sys.executable, "-m", "tests.servers.large_machine", cores, 2, "serve"]
    settings = {**member.environment, **world.settings, "PYTHONPATH": ROOT}
    settings.pop("HOLDFAST_MEMORY_LIMIT", None)
    world.processes[node] = world.servers.start(member.name, command, **settings)


def count_workers(world):
    trees = (list_process_tree(process.pid) for process in world.processes.values())
    return sum(len(find_worker_processes(tree)) for tree in trees)


class Uploader:
    """Never retries, and keeps its connection until the server asks it to connect again."""

    def __init__(self, world, url):
        self._url, self.count, self.moves = urlsplit(url), 0, 0
        self.connection = http.client.HTTPConnection(self._url.netloc, timeout=60)
        if world.ca:
            context = ssl.create_default_context(cafile=world.ca)
            self.connection = http.client.HTTPSConnection(
                self._url.netloc, timeout=60, context=context
            )

    def put(self):
        self.connection.request("PUT", f"{self._url.path}?{self._url.query}", b"x" * 4096)
        response = self.connection.getresponse()
        assert (response.status, response.read()) == (200, b"")
        self.count += 1
        self.moves += response.will_close

    def put_until(self, done):
        with closing(self.connection):
            self.put()
            while not done.wait(0.2):
                self.put()


@pytest.mark.parametrize(
    ("nodes", "cores", "has_tls"),
    [(1, 16, False), pytest.param(3, 3, True, marks=pytest.mark.full)],
)
def test_workers_come_and_go_without_a_failed_or_uncounted_request(
    request, tmp_path, nodes, cores, has_tls
):
    settings = {}
    if has_tls:
        files = (authority := CertAuthority(tmp_path)).files()
        settings = {
            "HOLDFAST_TLS_CERTIFICATE": files.certificate,
            "HOLDFAST_TLS_KEY": files.key,
            "HOLDFAST_TLS_CA": str(authority.ca),
        }
    world = DevCluster(nodes=nodes, drives=1, **settings)
    request.addfinalizer(world.down)
    for node in world.numbers:
        start_on_large_machine(world, node, cores)
    world.wait_ready(*world.numbers)
    s3 = world.client(1)
    s3.create_bucket(Bucket="load")
    early, *burst = clients = [
        Uploader(world, s3.generate_presigned_url("put_object", {"Bucket": "load", "Key": str(n)}))
        for n in range(2 * START_CONNECTIONS)
    ]
    s3.close()
    request.addfinalizer(early.connection.close)
    world.until(lambda: not count_workers(world), "an idle node")
    early.put()

    def upload_until(condition, what):
        world.until(lambda: early.put() or condition(), what, step_s=0.5)

    def all_serve(count):
        return all(f"holdfast_workers {count}.0" in world.metrics(n) for n in world.numbers)

    with ThreadPoolExecutor(len(burst)) as pool:
        done = threading.Event()
        uploads = [pool.submit(each.put_until, done) for each in burst]
        try:
            upload_until(lambda: all_serve(cores) and early.moves, "the workers to take over")
        finally:
            done.set()
    for upload in uploads:
        upload.result()
    upload_until(lambda: not count_workers(world), "the workers to retire")
    assert all_serve(1) and f"{PUTS} {sum(each.count for each in clients)}.0" in world.metrics(1)
    for node in world.numbers:
        assert "worker exited" not in world.log(node)
        assert world.stop(node) == 0
