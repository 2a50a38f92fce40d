"""Tests changes of address on real nodes. tests/sim/test_sim_addresses.py has the other cases."""

import os
import shutil
from pathlib import Path

import pytest

from node.app.launch.folders import read_drive_format
from tests.cluster.dev_cluster import DevCluster
from tests.fakes.certificate_authority import CertAuthority

pytestmark = [pytest.mark.light, pytest.mark.timeout(300)]


@pytest.mark.parametrize("workers", ["1", pytest.param("2", marks=pytest.mark.full)])
def test_all_nodes_move_and_one_then_loses_its_drive(workers: str, tmp_path: Path) -> None:
    authority = CertAuthority(tmp_path)
    files = authority.files()
    tls = {
        "HOLDFAST_TLS_CERTIFICATE": files.certificate,
        "HOLDFAST_TLS_KEY": files.key,
        "HOLDFAST_TLS_CA": str(authority.ca),
    }
    body = os.urandom(2_000_000)
    # The second pool only reserves ports.
    with DevCluster(nodes=2, drives=1, pools=2, HOLDFAST_WORKERS=workers, **tls) as world:
        world.client().create_bucket(Bucket="kept")
        world.client().put_object(Bucket="kept", Key="key", Body=body)
        moved = {node: world.name(node + 2) for node in (1, 2)}
        listed = " ".join(f"{at}{world.drive(node, 1)}" for node, at in moved.items())

        def start(node: int) -> None:
            at = moved[node]
            world.start(node, HOLDFAST_VOLUMES=listed, HOLDFAST_NODE=at, HOLDFAST_PEER_LISTEN=at)

        def is_stored() -> bool:
            layout = read_drive_format(str(world.drive(1, 1)))
            return [node.address for node in layout.members] == list(moved.values())

        assert [world.stop(node) for node in moved] == [0, 0]
        for node in moved:
            start(node)
        world.until(is_stored, "the new addresses to be stored")
        world.stop(2)
        shutil.rmtree(world.drive(2, 1))
        world.drive(2, 1).mkdir()
        start(2)
        accept = ("drive", "accept", f"{world.name(2)}{world.drive(2, 1)}")
        world.until(lambda: world.run(*accept).returncode == 0, "the drive to be accepted")
        world.wait_repaired()
        world.stop(1)
        world.start(
            1, HOLDFAST_VOLUMES=str(world.drive(1, 1)), HOLDFAST_NODE="", HOLDFAST_PEER_LISTEN=""
        )
        world.wait_ready(1, 2)
        for node in moved:
            assert world.client(node).get_object(Bucket="kept", Key="key")["Body"].read() == body
            world.client(node).put_object(Bucket="kept", Key="other", Body=body)
