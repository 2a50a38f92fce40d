"""Follows the procedures of docs/operate/upgrade.md with the released commits.

In a rolling upgrade, a client that retries on another node sees no failure, and each version reads what the other
stored. Nodes before 0.3.0 are refused.
"""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.servers import process

from .dev_cluster import CREDENTIALS, ROOT, DevCluster
from .ledger_client import LedgerClient
from .mixed_requests import alternate_requests
from .release import BUILDS_OF_0_1, LEVELS, OLDEST_PEER, RELEASE_0_2, unpack_release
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
TOO_OLD = "runs Holdfast 0.2.0 or older, which is too old"

full = partial(pytest.param, marks=pytest.mark.full)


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


def start_ledger(world: DevCluster, *options: str) -> LedgerClient:
    world.client(1).create_bucket(Bucket=LEDGER)
    ledger = LedgerClient(world, world.dir / "journal", *world.numbers)
    ledger.start("--failover", *options)
    return ledger


def stop_and_verify(world: DevCluster, ledger: LedgerClient) -> None:
    """Checks that no request failed at every node, and that every acknowledged write is fully redundant."""
    result = ledger.stop()
    assert result["failed"] == 0, f"{result['failures']}\n{logged_problems(world)}"
    assert result["ok"]["put"] > 100
    assert result["longest_stall_s"] < 15, f"{result['slowest']}\n{logged_problems(world)}"
    ledger.verify()
    world.wait_repaired()


def read_version(world: DevCluster, node: int) -> str:
    """Returns the node's version, once its status shows that it can decode the reports of all its peers."""

    def read_complete_status() -> Any:
        status = json.loads(world.run("status", "--json", node=node).stdout)
        drives = [drive for each in status["nodes"] for drive in each["drives"]]
        return sum(bool(drive["total_bytes"]) for drive in drives) == len(world.numbers) and status

    return str(world.until(read_complete_status, "the reports of all nodes")["version"])


@pytest.mark.parametrize("level", [full("2"), "7"])
def test_rolling_upgrade_and_downgrade(tmp_path: Path, level: str) -> None:
    installed = tmp_path / "installed"
    installed.symlink_to(unpack_release(OLDEST_PEER))
    with DevCluster(drives=1, program=installed, HOLDFAST_FEATURE_LEVEL=level) as world:
        ledger = start_ledger(world)
        replace(world, (1, 2), ROOT)
        exchange(world, 2, 3, "half-way")
        write_new_formats(world, 2, "half-way")
        assert upgrade_status(world)["finalized"] is (level == "7")
        current = read_version(world, 1)

        # The other two get the new files while they run, and restart themselves.
        for node in (3, 4):
            assert read_version(world, node) == "0.3.0" != current
        installed.unlink()
        installed.symlink_to(ROOT)
        world.command("node", "restart", world.name(3), world.name(4), node=4)
        for node in (3, 4):
            assert read_version(world, node) == current
        grant_access(world, 1, 4, "half-way")
        upgraded = snapshot(world, 1)

        replace(world, (4, 3, 2, 1), unpack_release(OLDEST_PEER))
        assert diff_snapshots(upgraded, snapshot(world, 3)) == []
        stop_and_verify(world, ledger)
        assert TOO_OLD not in logged_problems(world)


@pytest.mark.full
def test_layout_starts_under_load_beside_0_3_and_0_2_then_refuses_the_drives() -> None:
    with DevCluster(drives=1, program=unpack_release(RELEASE_0_2)) as world:
        ledger = start_ledger(world)
        replace(world, world.numbers, unpack_release(OLDEST_PEER))
        replace(world, (1, 2), ROOT)
        world.until(lambda: not upgrade_status(world)["layout_blockers"], "all nodes at level 7")
        world.command("upgrade", "finalize", "--yes")
        assert upgrade_status(world)["layout"] == "started"
        assert upgrade_status(world)["piece_checksums"] == "off"
        exchange(world, 2, 3, "finalized")
        stop_and_verify(world, ledger)

        assert world.stop(4) == 0
        before = read_files(world.drive(4, 1))
        world.programs[4] = unpack_release(RELEASE_0_2)
        world.start(4)
        world.until(lambda: "version 4" in world.log(4), "the released version to refuse")
        world.wait_ready(1, 2, 3)
        assert read_files(world.drive(4, 1)) == before


@pytest.mark.full
@pytest.mark.parametrize("commit", LEVELS)
def test_old_release_upgrades_through_0_3_at_its_feature_level(commit: str) -> None:
    with DevCluster(
        drives=1, program=unpack_release(commit), HOLDFAST_FEATURE_LEVEL=LEVELS[commit]
    ) as world:
        ledger = start_ledger(world)
        if commit in BUILDS_OF_0_1:
            replace(world, world.numbers, unpack_release(RELEASE_0_2))
        replace(world, world.numbers, unpack_release(OLDEST_PEER))
        replace(world, (1, 2), ROOT)
        exchange(world, 2, 3, "half-way")
        replace(world, (3, 4), ROOT)
        write_new_formats(world, 2, "half-way")
        stop_and_verify(world, ledger)
        assert TOO_OLD not in logged_problems(world)

        # The held level has kept everything readable for the old release.
        upgraded = snapshot(world, 1)
        restart_all(world, unpack_release(commit))
        assert diff_snapshots(snapshot(world, 3), upgraded) == []
        ledger.verify()


def restart(world: DevCluster, nodes: tuple[int, ...], program: Path, **settings: str) -> None:
    """Stops all of `nodes`, and then starts them with `program`."""
    for node in nodes:
        assert world.stop(node) == 0
    for node in nodes:
        world.programs[node] = program
        world.start(node, **settings)


def restart_all(world: DevCluster, program: Path) -> None:
    restart(world, tuple(world.numbers), program)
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


def can_finalize(world: DevCluster) -> bool:
    status = upgrade_status(world)
    return not any(status[f"{step}blockers"] for step in ("", "layout_", "piece_checksum_"))


def read_files(drive: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in drive.rglob("*") if file.is_file()}


def wait_for_refusal(world: DevCluster, old: Iterable[int], read: Callable[[], str]) -> None:
    messages = [f"{world.name(peer)} {TOO_OLD}" for peer in old]
    world.until(lambda: all(each in read() for each in messages), f"the messages {messages}")


def readiness(world: DevCluster, node: int) -> str:
    return process.request("GET", f"{world.s3_url(node)}/health/ready").body.decode()


def assert_isolated(world: DevCluster, node: int, bodies: dict[str, bytes]) -> None:
    """Checks that a node cannot read, and that its drive got no shard of `bodies`."""
    assert not world.ready(node, "ready")
    refusal = result_or_code(world.client(node).get_object, Bucket="small", Key="released/0")
    assert refusal in ("ServiceUnavailable", "SlowDown")
    assert world.stop(node) == 0
    stored = b"".join(read_files(world.drive(node, 1)).values())
    assert not any(body[:64] in stored for body in bodies.values())


@pytest.mark.full
@pytest.mark.parametrize(
    ("commit", "successor", "workers"),
    [("76d3550", RELEASE_0_2, "1"), ("ebd8a24", RELEASE_0_2, "2"), (RELEASE_0_2, OLDEST_PEER, "2")],
)
def test_old_release_is_refused_until_it_is_upgraded(
    commit: str, successor: str, workers: str
) -> None:
    with DevCluster(drives=1, program=unpack_release(commit)) as world:
        world.client(1).create_bucket(Bucket="small")
        bodies = write_small_objects(world, "released")

        # The command cannot know which version a node will start, so it warns while it waits.
        assert "which is too old" in " ".join(
            world.command("node", "restart", world.name(4)).split()
        )

        # One new node: the old ones continue without it.
        restart(world, (4,), ROOT, HOLDFAST_WORKERS=workers)
        world.wait_ready(4, what="live")
        wait_for_refusal(world, (1, 2, 3), partial(readiness, world, 4))
        wait_for_refusal(world, (1,), partial(world.log, 1))
        bodies |= (missed := write_small_objects(world, "old majority"))
        assert not world.ready(1, "cluster?maintenance=true")
        assert_isolated(world, 4, missed)
        assert world.log(4).count(TOO_OLD) == 3

        # With the next release it rejoins them.
        world.programs[4] = unpack_release(successor)
        world.start(4)
        world.wait_ready(4)
        assert_readable(world, 4, bodies)

        # One old node: the new ones continue without it.
        restart(world, (1, 2, 4), ROOT)
        world.wait_ready(1, 2, 4)
        wait_for_refusal(world, (3,), lambda: " ".join(world.run("status").stdout.split()))
        assert world.name(3) in world.command("upgrade", "finalize", "--yes", code=1)
        bodies |= (missed := write_small_objects(world, "new majority"))
        assert_isolated(world, 3, missed)

        world.programs[3] = ROOT
        world.start(3)
        world.wait_ready(*world.numbers)
        assert_readable(world, 3, bodies)
        world.wait_repaired()
        assert TOO_OLD not in " ".join(world.run("status").stdout.split())


@pytest.mark.parametrize("commit", [full("76d3550"), "ebd8a24", full(RELEASE_0_2)])
def test_stopped_cluster_upgrades_and_downgrades_until_finalized(commit: str) -> None:
    released = unpack_release(commit)
    with DevCluster(drives=1, program=released) as world:
        world.client(1).create_bucket(Bucket="small")
        bodies = write_small_objects(world, "released")

        # Upgrading every node is not enough to change the format.
        restart_all(world, ROOT)
        world.until(lambda: can_finalize(world), "all nodes to be at level 8")
        bodies |= write_small_objects(world, "upgraded")
        assert upgrade_status(world)["finalized"] is (commit not in BUILDS_OF_0_1)
        restart_all(world, released)
        assert_readable(world, 2, bodies)

        restart_all(world, ROOT)
        world.until(lambda: can_finalize(world), "all nodes to be at level 8")
        world.command("upgrade", "finalize", "--yes")
        assert upgrade_status(world)["piece_checksums"] == "started"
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
        world.until(lambda: "version 5" in world.log(4), "the released version to refuse")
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
@pytest.mark.parametrize("level", ["3", "7"])
def test_mixed_versions_survive_random_restarts_and_kills(
    level: str, request: pytest.FixtureRequest
) -> None:
    """Switches versions in random order, killing the node every second time, and then upgrades permanently."""
    released = unpack_release(OLDEST_PEER)
    world = DevCluster(drives=1, program=released, HOLDFAST_FEATURE_LEVEL=level)
    request.addfinalizer(world.down)
    world.up()
    ledger = start_ledger(world, "--rate", "60", "--conns", "12", "--seconds", "1700")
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
