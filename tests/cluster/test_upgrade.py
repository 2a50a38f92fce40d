"""Upgrades a cluster of each released commit node by node under load, and downgrades it the same way.

A client that retries on another node sees no failure, and each version reads what the other stored. A downgrade
remains possible until the upgrade is finalized.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from .dev_cluster import CREDENTIALS, ROOT, DevCluster
from .ledger_client import LedgerClient
from .mixed_requests import alternate_requests
from .release import LEVELS, RELEASED, unpack_release
from .snapshots import (
    Snapshot,
    account_snapshot,
    diff_snapshots,
    identity_snapshot,
    make_client,
    result_or_code,
)

pytestmark = pytest.mark.timeout(600)
LEDGER = "ledger"
ROOT_KEY = (CREDENTIALS.user, CREDENTIALS.password)


@pytest.fixture(scope="module", params=LEVELS)
def commit(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def released(commit: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_release(tmp_path_factory.mktemp("released"), commit)


@pytest.fixture
def world(commit: str, released: Path) -> Iterator[DevCluster]:
    """A cluster in which every node runs the released commit."""
    # Holding the older feature level keeps the downgrade possible.
    with DevCluster(drives=1, program=released, HOLDFAST_FEATURE_LEVEL=LEVELS[commit]) as world:
        yield world


def replace(world: DevCluster, nodes: Iterable[int], program: Path, *, kill: bool = False) -> None:
    """Restarts the nodes with `program` one at a time, each as soon as the cluster can tolerate its loss."""
    for node in nodes:
        world.wait_ready(node, what="cluster?maintenance=true")
        if kill:
            world.kill(node)
        else:
            assert world.stop(node) == 0
        world.programs[node] = program
        # Half of the upgraded nodes use workers, which must make no difference to the other nodes.
        workers = {"HOLDFAST_WORKERS": "2"} if program == ROOT and node % 2 else {}
        world.start(node, **workers)
        world.wait_ready(*world.numbers)


def exchange(world: DevCluster, one: int, other: int, bucket: str) -> None:
    alternate_requests(
        make_client(world.s3_url(one), ROOT_KEY), make_client(world.s3_url(other), ROOT_KEY), bucket
    )
    for by, at in ((one, other), (other, one)):
        grant_access(world, by, at, bucket)


def grant_access(world: DevCluster, by: int, at: int, bucket: str) -> None:
    """Creates a user and a bucket policy at node `by`, and checks that node `at` applies both."""
    iam, name = make_client(world.s3_url(by), ROOT_KEY, "iam"), f"guest-{bucket}-{by}"
    arn = iam.create_user(UserName=name)["User"]["Arn"]
    made = iam.create_access_key(UserName=name)["AccessKey"]
    guest = make_client(world.s3_url(at), (made["AccessKeyId"], made["SecretAccessKey"]))
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": arn},
        "Action": "s3:GetObject",
        "Resource": f"arn:aws:s3:::{bucket}/turns",
    }
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    make_client(world.s3_url(by), ROOT_KEY).put_bucket_policy(Bucket=bucket, Policy=policy)
    reads = partial(result_or_code, guest.get_object, Bucket=bucket, Key="turns")
    world.until(lambda: isinstance(reads(), dict), f"{name} to get access", 15)
    assert result_or_code(guest.get_object, Bucket=bucket, Key="held") == "AccessDenied"


def write_new_formats(world: DevCluster, node: int, bucket: str) -> None:
    """Writes with checksums that 76d3550 lacks. Each write must be refused or be readable by the older version."""
    s3 = make_client(world.s3_url(node), ROOT_KEY)
    for algorithm in ("SHA512", "XXHASH3", "XXHASH64", "XXHASH128"):
        at = {"Bucket": bucket, "Key": f"new/{algorithm}"}
        result_or_code(s3.put_object, **at, Body=b"new", ChecksumAlgorithm=algorithm)


def snapshot(world: DevCluster, node: int) -> Snapshot:
    url = world.s3_url(node)
    return account_snapshot(url, "root", ROOT_KEY, without=LEDGER) | identity_snapshot(
        url, ROOT_KEY
    )


def logged_problems(world: DevCluster) -> str:
    """Returns the nodes' warnings and errors. The end of a log does not explain a request that failed minutes ago."""
    lines = (line for node in world.numbers for line in world.log(node).splitlines())
    return "\n".join(line for line in lines if '"warning"' in line or '"error"' in line)


def stop_and_verify(world: DevCluster, ledger: LedgerClient) -> None:
    """Checks that no request failed at every node, and that every acknowledged write is fully redundant."""
    result = ledger.stop()
    assert result["failed"] == 0, f"{result['failures']}\n{logged_problems(world)}"
    assert result["ok"]["put"] > 100 and result["longest_stall_s"] < 15
    ledger.verify()
    world.wait_repaired()


def test_rolling_upgrade_and_downgrade(world: DevCluster, released: Path, tmp_path: Path) -> None:
    world.client(1).create_bucket(Bucket=LEDGER)
    ledger = LedgerClient(world, tmp_path / "journal", *world.numbers)
    ledger.start("--failover")

    replace(world, (1, 2), ROOT)
    exchange(world, 2, 3, "half-way")
    write_new_formats(world, 2, "half-way")
    halfway = snapshot(world, 3)
    assert diff_snapshots(halfway, snapshot(world, 2)) == []

    replace(world, (3, 4), ROOT)
    exchange(world, 1, 4, "upgraded")
    upgraded = snapshot(world, 1)
    assert diff_snapshots(halfway, {name: upgraded[name] for name in halfway}) == []

    replace(world, (4, 3, 2, 1), released)
    assert diff_snapshots(upgraded, snapshot(world, 3)) == []
    stop_and_verify(world, ledger)


def restart_all(world: DevCluster, programs: dict[int, Path]) -> None:
    """Restarts nodes together, which is quicker than a rolling restart."""
    for node in programs:
        assert world.stop(node) == 0
    world.programs |= programs
    for node in programs:
        world.start(node)
    world.wait_ready(*world.numbers)


def write_small_objects(world: DevCluster, prefix: str) -> dict[str, bytes]:
    """Writes objects whose shards belong in segment files, and returns them by key."""
    chance, s3 = random.Random(prefix), world.client(1)
    bodies = {f"{prefix}/{n}": chance.randbytes((256 if n % 2 else 64) << 10) for n in range(12)}
    for key, body in bodies.items():
        s3.put_object(Bucket="small", Key=key, Body=body)
    return bodies


def assert_readable(world: DevCluster, node: int, bodies: dict[str, bytes]) -> None:
    s3 = world.client(node)
    for key, body in bodies.items():
        assert s3.get_object(Bucket="small", Key=key)["Body"].read() == body, key


def upgrade_status(world: DevCluster) -> Any:
    return json.loads(world.command("upgrade", "status", "--json"))


def read_files(drive: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in drive.rglob("*") if file.is_file()}


@pytest.mark.parametrize(
    "commit", [pytest.param(RELEASED, marks=pytest.mark.full), "ebd8a24"], indirect=True
)
def test_downgrade_is_possible_until_the_upgrade_is_finalized(released: Path) -> None:
    with DevCluster(drives=1, program=released) as world:
        world.client(1).create_bucket(Bucket="small")
        bodies = write_small_objects(world, "released")

        restart_all(world, dict.fromkeys((1, 2, 3), ROOT))
        assert world.name(4) in world.command("upgrade", "finalize", "--yes", code=1)

        def reported_drives() -> list[Any]:
            drives = json.loads(world.command("drive", "list", "--json"))["drives"]
            return drives if all(drive["state"] == "online" for drive in drives) else []

        *new, old = world.until(reported_drives, "a report of every drive")
        assert (old["live_bytes"], old["reclaimable_bytes"]) == (None, None)
        assert all(drive["live_bytes"] > 0 for drive in new)

        # Upgrading every node is not enough to change the format.
        restart_all(world, {4: ROOT})
        world.until(lambda: not upgrade_status(world)["blockers"], "all nodes to be at level 5")
        bodies |= write_small_objects(world, "upgraded")
        assert upgrade_status(world)["finalized"] is False
        restart_all(world, dict.fromkeys(world.numbers, released))
        assert_readable(world, 2, bodies)

        restart_all(world, dict.fromkeys(world.numbers, ROOT))
        world.until(lambda: not upgrade_status(world)["blockers"], "all nodes to be at level 5")
        world.command("upgrade", "finalize", "--yes")
        bodies |= write_small_objects(world, "converting")
        world.until(lambda: upgrade_status(world)["converted_drives"] == 4, "the conversion")
        assert_readable(world, 3, bodies)
        world.wait_repaired()

        # The released version refuses a converted drive, and leaves it as it is.
        assert world.stop(4) == 0
        before = read_files(world.drive(4, 1))
        assert any(file.parent.name == "segments" and data for file, data in before.items())
        world.programs[4] = released
        world.start(4)
        world.until(lambda: "version 3" in world.log(4), "the released version to refuse")
        assert not world.ready(4, "ready")
        world.wait_ready(1, 2, 3)
        assert world.stop(4) == 0
        assert read_files(world.drive(4, 1)) == before

        # With two nodes off, every read needs that drive.
        world.programs[4] = ROOT
        world.start(4)
        world.wait_ready(*world.numbers)
        world.wait_redundant()
        for node in (1, 2):
            assert world.stop(node) == 0
        assert_readable(world, 4, bodies)


@pytest.mark.full
@pytest.mark.timeout(1800)
def test_mixed_versions_survive_random_restarts_and_kills(
    world: DevCluster, released: Path, tmp_path: Path
) -> None:
    """Switches versions in random order, killing the node every second time, and then upgrades permanently."""
    world.client(1).create_bucket(Bucket=LEDGER)
    ledger = LedgerClient(world, tmp_path / "journal", *world.numbers)
    ledger.start("--failover", "--rate", "60", "--conns", "12", "--seconds", "1700")
    chance, held = random.Random(7), {}
    for step in range(24):
        node = chance.choice(world.numbers)
        program = released if world.programs[node] == ROOT else ROOT
        replace(world, (node,), program, kill=step % 2 == 1)
        if step % 4 == 3:
            one, other = chance.sample(world.numbers, 2)
            exchange(world, one, other, f"turn-{step}")
            write_new_formats(world, one, f"turn-{step}")
            now = snapshot(world, one)
            assert diff_snapshots(held, {name: now[name] for name in held}) == []
            assert diff_snapshots(now, snapshot(world, other)) == []
            held = now
    # Release the feature level.
    world.settings = {}
    replace(world, world.numbers, ROOT)
    assert diff_snapshots(held, snapshot(world, 1)) == []
    exchange(world, 1, 4, "for-good")
    stop_and_verify(world, ledger)
