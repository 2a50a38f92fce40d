"""Checks that a node with several workers behaves like one server, even when workers fail.

test_upgrade.py mixes such nodes with released nodes and nodes without workers.
"""

from __future__ import annotations

import json
import os
import random
import signal
import socket
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from chaos.environments import find_worker_processes, list_process_tree

from .dev_cluster import CREDENTIALS, DevCluster
from .ledger_client import LedgerClient
from .snapshots import make_client, result_or_code

pytestmark = [pytest.mark.light, pytest.mark.timeout(300)]
ROOT_KEY = (CREDENTIALS.user, CREDENTIALS.password)
CONNECTIONS = 24  # connections; enough to reach every worker with near certainty


@pytest.fixture(scope="module")
def audit(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("audit") / "log"


@pytest.fixture(scope="module")
def node(audit: Path) -> Iterator[DevCluster]:
    """One node with four drives and three workers."""
    with DevCluster(
        nodes=1,
        HOLDFAST_WORKERS="3",
        HOLDFAST_MEMORY_LIMIT="640MiB",
        HOLDFAST_AUDIT=str(audit),
    ) as world:
        yield world


def worker_pids(world: DevCluster) -> list[int]:
    return find_worker_processes(list_process_tree(world.processes[1].pid))


def all_workers_run(world: DevCluster, count: int = 3) -> bool:
    return f"holdfast_workers {count}.0" in world.metrics(1)


def counted(world: DevCluster, sample: str) -> float:
    lines = [line for line in world.metrics(1).splitlines() if line.startswith(sample)]
    return sum(float(line.rpartition(" ")[2]) for line in lines)


def test_every_worker_sees_the_latest_change(node: DevCluster) -> None:
    """Each client opens a new connection to an arbitrary worker, which must already know the last change."""
    owner = node.client(1)
    owner.create_bucket(Bucket="changed")
    owner.put_object(Bucket="changed", Key="k", Body=b"0")
    iam = make_client(node.s3_url(1), ROOT_KEY, "iam")
    arn = iam.create_user(UserName="guest")["User"]["Arn"]
    made = iam.create_access_key(UserName="guest")["AccessKey"]
    key = (made["AccessKeyId"], made["SecretAccessKey"])

    def outcomes() -> set[object]:
        found = set()
        for _ in range(CONNECTIONS):
            result = result_or_code(
                make_client(node.s3_url(1), key).get_object, Bucket="changed", Key="k"
            )
            found.add(result if isinstance(result, str) else "read")
        return found

    assert outcomes() == {"AccessDenied"}
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": arn},
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::changed/*",
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    node.client(1).put_bucket_policy(Bucket="changed", Policy=policy)
    assert outcomes() == {"read"}
    node.client(1).delete_bucket_policy(Bucket="changed")
    assert outcomes() == {"AccessDenied"}
    iam.delete_access_key(UserName="guest", AccessKeyId=key[0])
    assert outcomes() == {"InvalidAccessKeyId"}
    for number in range(CONNECTIONS):  # one key through arbitrary workers
        node.client(1).put_object(Bucket="changed", Key="k", Body=str(number).encode())
        assert node.client(1).get_object(Bucket="changed", Key="k")["Body"].read() == b"%d" % number


def test_metrics_trace_and_audit_cover_all_workers(node: DevCluster, audit: Path) -> None:
    def noted(words: str) -> int:
        return sum(words in line for line in audit.read_text().splitlines())

    make_client(node.s3_url(1), ROOT_KEY, "iam").create_user(UserName="written-down")
    sample = 'holdfast_requests_total{operation="HeadBucket",status="404"}'
    before = counted(node, sample)
    for _ in range(CONNECTIONS):
        assert result_or_code(node.client(1).head_bucket, Bucket="missing-bucket") == "404"
    node.until(
        lambda: counted(node, sample) == before + CONNECTIONS, "all requests to be counted", 10
    )
    assert "missing-bucket" in node.command("trace", "--failed")
    node.until(lambda: noted("written-down") > 0, "the main process's audit record", 10)
    assert (noted("missing-bucket"), noted("written-down")) == (CONNECTIONS, 1)


def test_killed_workers_lose_nothing_and_are_replaced(node: DevCluster, tmp_path: Path) -> None:
    node.client(1).create_bucket(Bucket="ledger")
    ledger = LedgerClient(node, tmp_path / "journal", 1, 1)  # a failed request is retried once
    ledger.start("--failover", "--rate", "60", "--conns", "12")
    chance, ended = random.Random(17), counted(node, "holdfast_workers_ended_total")

    def has_ended(count: float) -> bool:
        return counted(node, "holdfast_workers_ended_total") >= count

    for number in range(1, 5):
        ledger.wait_for_writes(chance.randrange(10, 30))
        os.kill(chance.choice(worker_pids(node)), signal.SIGKILL)
        node.until(partial(has_ended, ended + number), "the metric", 20)
        node.until(partial(all_workers_run, node), "another worker", 20)
    result = ledger.stop()
    assert result["failed"] == 0, result["failures"]
    assert result["ok"]["put"] > 20
    ledger.verify()


def test_a_hung_worker_is_replaced(node: DevCluster) -> None:
    hung = worker_pids(node)[0]
    os.kill(hung, signal.SIGSTOP)
    node.until(lambda: hung not in worker_pids(node), "the worker to be killed", 30)
    node.until(partial(all_workers_run, node), "another worker", 20)


def test_stop_drains_requests_and_kill_ends_all_processes(node: DevCluster) -> None:
    node.client(1).create_bucket(Bucket="last")
    url = node.client(1).generate_presigned_url("put_object", {"Bucket": "last", "Key": "words"})
    host, _, path = url.removeprefix("http://").partition("/")
    with socket.create_connection((host.split(":")[0], int(host.split(":")[1])), 10) as client:
        head = f"PUT /{path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 6\r\n"
        client.sendall(head.encode() + b"Expect: 100-continue\r\n\r\n")
        assert client.recv(25) == b"HTTP/1.1 100 Continue\r\n\r\n", "the request must be in flight"
        client.sendall(b"abc")
        stopping = threading.Timer(0.5, client.sendall, [b"def"])
        stopping.start()
        before = list_process_tree(node.processes[1].pid)
        assert node.stop(1) == 0
        assert client.recv(100).startswith(b"HTTP/1.1 200")
        stopping.join()
    assert not any(map(alive, before))
    node.start(1)
    node.wait_ready(1)
    assert node.client(1).get_object(Bucket="last", Key="words")["Body"].read() == b"abcdef"
    every = list_process_tree(node.processes[1].pid)
    node.kill(1)
    node.until(lambda: not any(map(alive, every)), "its processes to end", 20)
    node.start(1)
    node.wait_ready(1)


def alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False
