"""Scale cases for identities: the cost of a change and of loading, by the number of users and accounts."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import threading
import time
import urllib.request
from collections.abc import AsyncIterator, Iterator
from functools import partial

from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.frame import Case, Figure, Sizes
from iam import accounts, policies
from iam import directory as ops
from iam.entities import AccountRecord
from iam.model import AccessKey, Directory, Policy, User
from iam.rows import Header
from node.base.model.archives import pack_archive
from tests.unit.services.identity.identity_cluster import IdentityCluster

USERS_PER_IMPORT = 2500
ACCOUNTS_PER_CHANGE = 1000
ROUNDS = 25  # of four changes each, which together fill the head of the log at least once
SECRET = "bench-secret-key"


def _build_policy(bucket: str) -> dict[str, object]:
    statement = {"Effect": "Allow", "Action": ["s3:*"], "Resource": [f"arn:aws:s3:::{bucket}/*"]}
    return {"Version": "2012-10-17", "Statement": [statement]}


def _iter_batches(count: int, size: int) -> Iterator[range]:
    return (range(first, min(first + size, count)) for first in range(0, count, size))


# ---- users, in a real cluster ---------------------------------------------------------------------
def _import_users(cluster: ScaleCluster, numbers: range) -> None:
    names = [f"user{number:06}" for number in numbers]
    files: dict[str, object] = {
        "users.json": {name: {"secretKey": SECRET, "status": "enabled"} for name in names},
        "policies.json": {name: _build_policy(name) for name in names},
        "user_mappings.json": {name: {"policy": name} for name in names},
        **{
            f"{name}.json": {}
            for name in ("groups", "svcaccts", "group_mappings", "stsuser_mappings")
        },
        "holdfast.json": {"version": 1},
    }
    archive = pack_archive({f"iam-assets/{name}": json.dumps(each) for name, each in files.items()})
    cluster.call_admin("POST", "/admin/v1/identities/import", archive)


@contextlib.contextmanager
def _probe_nodes(cluster: ScaleCluster) -> Iterator[list[float]]:
    """Collects the durations of liveness requests, which a blocked event loop delays."""
    durations_s, stop = [0.0], threading.Event()

    def probe() -> None:
        while not stop.wait(0.02):
            for endpoint in cluster.endpoints:
                began = time.monotonic()
                urllib.request.urlopen(f"{endpoint}/minio/health/live", timeout=30).close()
                durations_s.append(time.monotonic() - began)

    thread = threading.Thread(target=probe)
    thread.start()
    try:
        yield durations_s
    finally:
        stop.set()
        thread.join()


def measure_users(users: int) -> dict[str, float]:
    with start_cluster(nodes=2, drives=2) as cluster:
        for numbers in _iter_batches(users - ROUNDS, USERS_PER_IMPORT):
            _import_users(cluster, numbers)
        cluster.call_admin("POST", "/admin/v1/groups", {"name": "after-the-import"})
        with _probe_nodes(cluster) as waits_s, cluster.measure() as changes:
            for number in range(ROUNDS):
                name = f"new{number}"
                policy = {"name": name, "document": _build_policy(name)}
                cluster.call_admin("POST", "/admin/v1/users", {"name": name})
                cluster.call_admin("POST", "/admin/v1/policies", policy)
                cluster.call_admin("PUT", f"/admin/v1/users/{name}/policies/{name}")
                cluster.call_admin("PATCH", f"/admin/v1/users/user{number:06}", {"enabled": False})
        cluster.stop()
        began = time.monotonic()
        cluster.start()
        cluster.call_admin("GET", "/admin/v1/groups", node=2)
        start_s = time.monotonic() - began
    writer_s, peer_s = changes.cpu_s_by_node
    return {
        "CPU of a change, writer": writer_s * 1000 / (4 * ROUNDS),
        "CPU of a change, peer": peer_s * 1000 / (4 * ROUNDS),
        "longest liveness request": max(waits_s) * 1000,
        "restart": start_s,
    }


# ---- accounts, in this process --------------------------------------------------------------------
def _add_accounts(directory: Directory, numbers: range) -> Directory:
    """Adds accounts that each have a key, and a user with a key and a policy."""
    editor = directory.start_next_version()
    for number in numbers:
        name = f"account{number:06}"
        account = accounts.derive_account_id(name)
        own, of_user = (
            (AccessKey(id=f"{kind}{number:06}", secret=SECRET, created_s=1.0),) for kind in "AU"
        )
        editor.put(
            directory.account, AccountRecord(id=account, name=name, access_keys=own, created_s=1.0)
        )
        editor.set_header(account, Header(owner=name))
        editor.put(account, Policy(name="own", document=json.dumps(_build_policy(name))))
        editor.put(account, User(name="app", access_keys=of_user, policies=("own",), created_s=1.0))
    return directory.with_rows(editor.finish())


@contextlib.asynccontextmanager
async def _watch_event_loop() -> AsyncIterator[list[float]]:
    """Yields a list whose only item becomes the most CPU time that one iteration of the event loop took."""
    longest_s = [0.0]

    async def watch() -> None:
        while True:
            began = time.thread_time()
            await asyncio.sleep(0)
            longest_s[0] = max(longest_s[0], time.thread_time() - began)

    task = asyncio.create_task(watch())
    try:
        yield longest_s
    finally:
        task.cancel()


async def _measure_accounts(count: int) -> dict[str, float]:
    world = IdentityCluster(2)
    store, writer = world.store, world.identity().directory_writer
    store.delay_s = 0
    for numbers in _iter_batches(count - ROUNDS, ACCOUNTS_PER_CHANGE):
        await world.node(1).replica.update(
            partial(_add_accounts, numbers=numbers), deadline=world.by(60)
        )
    await writer.set_account_alias(Directory().account, "after-the-fill", deadline=world.by(60))

    began, written = time.process_time(), store.bytes_written
    for number in range(ROUNDS):
        account = (await writer.create_account(f"new{number}", deadline=world.by(10))).id
        for modify in (
            partial(ops.add_user, name="app", now_s=2.0),
            partial(policies.put_policy, name="own", document=json.dumps(_build_policy(account))),
            partial(policies.attach, policy="own", user="app"),
        ):
            await writer.modify_account(account, modify, deadline=world.by(10))
    change_s, written = time.process_time() - began, store.bytes_written - written

    began = time.process_time()
    async with _watch_event_loop() as longest_s:
        directory = await world.restart(world.names[1]).identity.get_directory(
            deadline=world.by(600)
        )
    load_s, began = time.process_time() - began, time.process_time()
    gc.collect()
    collect_s = time.process_time() - began
    assert len(directory.account_index) == count and "U000000" in directory.credential_index
    return {
        "CPU of a change, both nodes": change_s * 1000 / (4 * ROUNDS),
        "written per change": written / 1024 / (4 * ROUNDS),
        "CPU of loading": load_s,
        "longest pause while loading": longest_s[0] * 1000,
        "full garbage collection": collect_s * 1000,
        "size": directory.rows.size_bytes / 2**20,
    }


def measure_accounts(count: int) -> dict[str, float]:
    return asyncio.run(_measure_accounts(count))


CASES = [
    Case(
        name="users",
        counts="users with own policies",
        sizes=Sizes(small=100, default=1_000, full=10_000),
        measure=measure_users,
        figures=[
            Figure("CPU of a change, writer", "ms", max_ratio=1.5),
            Figure("CPU of a change, peer", "ms", max_ratio=1.5),
            Figure("longest liveness request", "ms", at_most=500),
            Figure("restart", "s"),
        ],
    ),
    Case(
        name="accounts",
        counts="accounts",
        sizes=Sizes(small=100, default=1_000, full=10_000),
        measure=measure_accounts,
        figures=[
            Figure("CPU of a change, both nodes", "ms", max_ratio=1.5),
            Figure("written per change", "KiB", max_ratio=1.5),
            Figure("CPU of loading", "s"),
            Figure("longest pause while loading", "ms", at_most=100),
            Figure("full garbage collection", "ms", max_ratio=1.5),
            Figure("size", "MiB"),
        ],
    ),
]
