"""Checks that TLS nodes survive concurrent rolling restarts, aborted handshakes and certificate renewals under
load.

Runs for two minutes in `make test-full`, or for TLS_STORM_S seconds.
"""

from __future__ import annotations

import os
import threading
import time
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.contract.tls_handshakes import knock
from tests.fakes.certificate_authority import CertAuthority

from .dev_cluster import DevCluster

SECONDS = float(os.environ.get("TLS_STORM_S", "120"))
RENEW_EVERY_S = 10.0
WRITE_EVERY_S = 0.05  # for each of four writers
PAUSE_S = 0.02  # between aborted handshakes with one node

pytestmark = [pytest.mark.full, pytest.mark.exclusive, pytest.mark.timeout(SECONDS + 900)]


class Writers:
    """Retries failed writes on another node, and records which were acknowledged."""

    def __init__(self, world: DevCluster) -> None:
        self.clients = [world.client(node) for node in world.numbers]
        self.written: list[str] = []
        self.refused: list[str] = []

    def run(self, name: str, until: float) -> None:
        number = 0
        while time.monotonic() < until:
            time.sleep(WRITE_EVERY_S)  # repair must keep up, or no node can be restarted
            number += 1
            key = f"{name}/{number}"
            kept = any(self._put(key, number + attempt) for attempt in range(8))
            (self.written if kept else self.refused).append(key)

    def _put(self, key: str, attempt: int) -> bool:
        try:
            client = self.clients[attempt % len(self.clients)]
            client.put_object(Bucket="storm", Key=key, Body=key.encode())
        except BotoCoreError, ClientError:
            return False
        return True


def _renew(authority: CertAuthority, until: float) -> None:
    while time.monotonic() < until:
        time.sleep(RENEW_EVERY_S)
        authority.files()


def test_no_node_crashes(tmp_path: Path) -> None:
    authority = CertAuthority(tmp_path)
    files = authority.files()
    with DevCluster(
        drives=1,
        HOLDFAST_TLS_CERTIFICATE=files.certificate,
        HOLDFAST_TLS_KEY=files.key,
        HOLDFAST_TLS_CA=str(authority.ca),
    ) as world:
        writers = Writers(world)
        writers.clients[0].create_bucket(Bucket="storm")
        until = time.monotonic() + SECONDS
        ports = [int(m.environment["HOLDFAST_NODE"].rpartition(":")[2]) for m in world.members]
        threads = [
            *(threading.Thread(target=writers.run, args=(str(n), until)) for n in range(4)),
            *(threading.Thread(target=knock, args=(port, until, PAUSE_S)) for port in ports),
            threading.Thread(target=_renew, args=(authority, until)),
        ]
        for thread in threads:
            thread.start()
        rounds = 0
        while time.monotonic() < until:
            output = world.command("node", "restart", "--all")
            assert output.count("accepts writes again") == 4
            rounds += 1
        for thread in threads:
            thread.join()
        assert all(process.poll() is None for process in world.processes.values())
        for node in world.numbers:
            assert world.log(node).count('"node serving"') == rounds + 1
            assert "certificate reloaded" in world.log(node)
            assert "renewed certificate not yet active" not in world.log(node)
        print(f"{rounds} rounds, {len(writers.written)} objects, {len(writers.refused)} refused")
        assert writers.written and not writers.refused
        for key in writers.written:
            assert writers.clients[0].get_object(Bucket="storm", Key=key)["Body"].read()
