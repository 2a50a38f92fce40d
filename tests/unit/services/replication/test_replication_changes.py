"""Tests that metadata changes to a replicated version are replicated once and without its data."""

from __future__ import annotations

import asyncio
from typing import Any

import httpx
import pytest

from node.api.s3.authorization.acl import ALL_USERS
from node.api.s3.authorization.authorizer import OWNERSHIP
from node.api.s3.bucket_access_rules import WRITER
from node.base import limits
from node.base.errors import Unavailable
from node.base.model.grants import ACL
from node.base.model.object_lock_rules import OBJECT_LOCK, ObjectLockState, RetentionMode
from node.base.model.objects import Subresource
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.runtime.network.http_client import HttpResponse
from node.services.replication.destination import PROBE_KEEP_S
from tests.unit.services.replication.replicating_cluster import (
    ReplicatingCluster,
    bucket,
    protect,
    put,
    run,
    state,
    tag,
    third_party_target,
    versions,
)


async def there(
    world: ReplicatingCluster, key: str, version: str = ""
) -> tuple[Record, ObjectLockState]:
    async def read(objects: Any, deadline: float) -> tuple[Record, ObjectLockState]:
        record = await objects.head("there", key, version=version, deadline=deadline)
        return record, await objects.get_object_lock_state("there", key, record, deadline=deadline)

    return await world.on(3, read)


def test_tags_retention_legal_hold_and_acl_are_replicated() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        settings = {OBJECT_LOCK: "", OWNERSHIP: WRITER}
        await bucket(world, "here", to="there", **settings)
        await bucket(world, "there", **settings)
        old = await put(world, "k", b"old", tags={"a": "1"})
        await put(world, "k", b"new", tags={"a": "1"})
        await world.run_delivery()
        world.requests.clear()

        await tag(world, "k", old.version_id, a="<2>", b="ü")
        await tag(world, "k")
        until_ns = int(world.clock.now() + 86400) * 10**9
        await protect(
            world, "k", Subresource.RETENTION, mode=RetentionMode.GOVERNANCE, until_ns=until_ns
        )
        await protect(world, "k", Subresource.LEGAL_HOLD, legal_hold=True)
        public = {ACL: f"READ {ALL_USERS}"}
        await world.on(
            4,
            lambda o, d: o.update_metadata(
                "here",
                "k",
                lambda r: records.replace(r, system=r.system | public),
                deadline=d,
            ),
        )
        assert await state(world, "k") == await state(world, "k", old.version_id) == "PENDING"
        await world.run_delivery()
        assert await state(world, "k") == await state(world, "k", old.version_id) == "COMPLETED"
        current, protection = await there(world, "k")
        assert current.tags == {} and ALL_USERS in current.system[ACL]
        assert protection == ObjectLockState(
            mode=RetentionMode.GOVERNANCE, until_ns=until_ns, legal_hold=True
        )
        assert (await there(world, "k", old.version_id))[0].tags == {"a": "<2>", "b": "ü"}
        assert all("versionId" in path for _, path in world.requests if path != "/there"), (
            world.requests
        )

        await protect(world, "k", Subresource.RETENTION, mode=None, until_ns=0)
        await protect(world, "k", Subresource.LEGAL_HOLD, legal_hold=False)
        await world.run_delivery()
        assert (await there(world, "k"))[1] == ObjectLockState(legal_hold=False)
        asked = len(world.requests)
        await tag(world, "k")  # no change
        await world.run_delivery()
        assert len(world.requests) == asked
        assert await versions(world, "there") == await versions(world, "here")

    run(scenario)


def test_change_during_transfer_is_replicated() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there")
        await put(world, "k", tags={"n": "0"})
        changes = []

        def change(method: str, url: str) -> None:
            if method == "PUT" and len(changes) < 2:  # after the sender has read the record
                changes.append(asyncio.ensure_future(tag(world, "k", n=str(len(changes) + 1))))

        world.fault = change  # type: ignore[assignment]
        await world.run_delivery(8)
        assert len(changes) == 2 and await state(world, "k") == "COMPLETED"
        assert (await there(world, "k"))[0].tags == {"n": "2"}
        sent = [path for method, path in world.requests if (method, path) == ("PUT", "/there/k")]
        assert len(sent) == 1

    run(scenario)


def test_change_before_completion_is_recorded_is_replicated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The version is sent again, and the target already has it with the old tags."""

    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there")
        await put(world, "k", tags={"n": "0"})

        async def lost(*_: Any, **__: Any) -> None:
            raise Unavailable("power is gone")

        with monkeypatch.context() as patched:
            patched.setattr(world.node(1).objects, "update_replication_metadata", lost)
            await world.run_delivery()
        assert (await there(world, "k"))[0].tags == {"n": "0"}
        assert await state(world, "k") == "PENDING"
        await tag(world, "k", n="1")
        await asyncio.sleep(limits.MAX_EVENTS_BACKOFF_S)
        await world.run_delivery()
        assert await state(world, "k") == "COMPLETED"
        assert (await there(world, "k"))[0].tags == {"n": "1"}

    run(scenario)


def test_acknowledged_changes_are_replicated_after_power_off() -> None:
    acknowledged = 0
    for moment in range(10, 400, 80):

        async def scenario(world: ReplicatingCluster, moment: int = moment) -> None:
            nonlocal acknowledged
            await bucket(world, "here", to="there")
            await bucket(world, "there")
            await put(world, "k")
            await world.run_delivery()
            sure = [0]

            async def change() -> None:
                for n in range(1, 7):
                    await tag(world, "k", n=str(n))
                    sure.append(n)

            await world.lose_power_at(moment, change)
            here = await world.on(2, lambda o, d: o.head("here", "k", deadline=d))
            assert int(here.tags.get("n", 0)) >= sure[-1]
            # Otherwise an unacknowledged change, which a resync finds.
            if here.tags.get("n") == str(sure[-1]):
                assert (await there(world, "k"))[0].tags == here.tags, moment
            acknowledged += len(sure) - 1

        run(scenario)
    assert acknowledged > 5


def test_rejected_change_blocks_only_its_key() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there")
        gone = await put(world, "gone")
        for key in ("refused", "other"):
            await put(world, key)
        await world.run_delivery()
        await world.on(
            1, lambda o, d: o.delete("there", "gone", version=gone.version_id, deadline=d)
        )
        denied = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")
        world.fault = lambda method, url: denied if "refused?tagging" in url else None
        for key in ("gone", "refused", "other"):
            await tag(world, key, a="1")
        await put(world, "gone", b"2")
        await world.run_delivery(4)
        found = [await state(world, key) for key in ("refused", "other", "gone")]
        assert found == ["PENDING", "COMPLETED", "COMPLETED"]
        assert await state(world, "gone", gone.version_id) == "FAILED"
        assert "AccessDenied" in world.node(1).maintenance.replication.status.problem
        world.fault = lambda method, url: None
        await asyncio.sleep(limits.MAX_EVENTS_BACKOFF_S)
        await world.run_delivery()
        assert await state(world, "refused") == "COMPLETED"

    run(scenario)


def test_third_party_target_gets_changes_of_current_version_only() -> None:
    """Such a target assigns its own version ids."""

    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there")
        old = await put(world, "k")
        await put(world, "k", b"2")
        await world.run_delivery()
        world.fault = third_party_target
        await asyncio.sleep(PROBE_KEEP_S)
        world.requests.clear()
        await tag(world, "k", a="1")
        await tag(world, "k", old.version_id, a="1")
        await world.run_delivery()
        assert await state(world, "k") == "COMPLETED"
        assert await state(world, "k", old.version_id) == "FAILED"
        puts = [httpx.URL(path).query for method, path in world.requests if method == "PUT"]
        assert puts == [b"tagging="]
        assert (await there(world, "k"))[0].tags == {"a": "1"}

    run(scenario)
