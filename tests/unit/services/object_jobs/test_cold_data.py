"""Tests of lifecycle transitions to cold storage: data stays readable, and the remote target keeps no orphans."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from node.base.errors import CodedError, NoSuchKey, Unavailable
from node.base.model import cold_storage as cold
from node.base.model.lifecycle_rules import parse_stored_rules
from node.base.model.objects import ByteRange
from node.runtime.network.http_client import HttpResponse
from tests.fakes.in_process_cluster import simulate_with
from tests.fakes.mixed_pools import MixedPools
from tests.unit.services.object_jobs.cold_cluster import (
    ARCHIVE,
    BLOCK,
    DAY_S,
    GRACE_S,
    LARGE,
    RULES,
    ColdCluster,
    small_and_quick,  # noqa: F401
)
from tests.unit.services.rebalance.rebalancing import move
from tests.unit.services.replication.replicating_cluster import TO_COPY


def run(scenario: Callable[[ColdCluster], Awaitable[None]]) -> None:
    simulate_with(ColdCluster, scenario)  # type: ignore[arg-type]


def test_transitioned_object_stays_readable() -> None:
    async def scenario(world: ColdCluster) -> None:
        await world.begin()
        await world.write("k", LARGE, metadata={"a": "b"})
        await world.write("small", b"1")
        before = await world.record()
        await world.midnight()
        await world.work()
        record = await world.record()
        assert cold.storage_class(record) == "COLD" and cold.cold_location_of(record) is not None
        assert (record.etag, record.size, record.metadata) == (before.etag, before.size, {"a": "b"})
        assert cold.storage_class(await world.record("small")) == "STANDARD"
        page = await world.on(1, lambda o, d: o.list_objects("bucket", deadline=d))
        assert [one.storage_class for one in page.objects] == ["COLD", ""]
        assert await world.get("k") == LARGE

        async def middle(objects: Any, deadline: float) -> bytes:
            byte_range = ByteRange(first=BLOCK - 5, last=BLOCK + 4)
            reading = await objects.get("bucket", "k", byte_range=byte_range, deadline=deadline)
            return b"".join([bytes(chunk) async for chunk in reading.chunks()])

        assert await world.on(3, middle) == LARGE[BLOCK - 5 : BLOCK + 5]
        await world.on(1, lambda o, d: o.copy("bucket", "k", "bucket", "copy", deadline=d))
        assert cold.storage_class(await world.record("copy")) == "STANDARD"
        assert await world.get("copy") == LARGE

    run(scenario)


def test_target_failure_is_never_reported_as_missing_key() -> None:
    async def scenario(world: ColdCluster) -> None:
        await world.begin()
        await world.write("k", LARGE)
        await world.midnight()
        world.fault = lambda method, url: HttpResponse(503, {}, b"")
        await world.work()
        assert await world.get("k") == LARGE, "still local"
        world.fault = lambda method, url: None
        await world.midnight()
        await world.work()
        assert cold.storage_class(await world.record()) == "COLD"
        world.fault = lambda method, url: HttpResponse(404, {}, b"<Code>NoSuchKey</Code>")
        with pytest.raises(Unavailable):
            await world.get("k")
        world.fault = lambda method, url: None
        assert await world.get("k") == LARGE

    run(scenario)


class SeparateTarget(ColdCluster):
    """A cluster with separate cold storage, whose node 1 loses power a second after it first reads data back.

    Its commits during that second reach no other node.
    """

    kept: dict[str, bytes] | None = None
    read_back = False

    async def request(
        self, method: str, url: str, headers: Any, body: Any, *, max_bytes: int
    ) -> HttpResponse:
        kept = self.kept = self.kept or {}
        if method == "PUT":
            if self.read_back:
                return HttpResponse(507, {}, b"")
            kept[url] = b"".join([bytes(chunk) async for chunk in body])
        elif method == "DELETE":
            kept.pop(url, None)
        elif url not in kept:
            return HttpResponse(404, {}, b"<Code>NoSuchKey</Code>")
        elif method == "GET":
            if not self.read_back:
                self.read_back = True
                asyncio.get_running_loop().call_later(1, self.power_off, 1)
                self.lose = lambda sender, target, what: (
                    sender == self.names[0] != target and what in ("COMMIT", "FINISH")
                )
            span = headers["range"].removeprefix("bytes=")
            first, last = span.split("-")
            described = {"content-range": f"bytes {span}/{len(kept[url])}"}
            return HttpResponse(206, described, kept[url][int(first) : int(last) + 1])
        return HttpResponse(200, {}, b"")


@pytest.mark.parametrize("nodes", [2, 4])
def test_cold_data_referenced_only_by_offline_drives_is_kept(nodes: int) -> None:
    async def scenario(world: SeparateTarget) -> None:
        await world.begin()
        await world.write("k", LARGE)
        await world.midnight()
        await asyncio.wait(
            {world.spawn(world.node(1).process, world.node(1).engine.lifecycle.run_once())}
        )
        assert world.read_back
        world.lose = lambda sender, target, what: False
        await world.detect_failures()
        await asyncio.sleep(GRACE_S)
        await world.midnight()
        await world.work()
        await world.power_on(1)
        assert await world.get("k") == LARGE
        await world.midnight()
        await world.work()
        assert await world.get("k") == LARGE
        assert len(world.kept or {}) == (cold.storage_class(await world.record()) == "COLD")

    simulate_with(SeparateTarget, scenario, nodes=nodes)  # type: ignore[arg-type]


def test_lost_upload_response_leaves_no_orphan() -> None:
    """The target stores the data, but its response is lost."""

    class LostResponse(ColdCluster):
        taken = 0

        async def request(self, method: str, url: str, *what: Any, **how: Any) -> HttpResponse:
            answer = await super().request(method, url, *what, **how)
            if method == "PUT" and f"{ARCHIVE}/holdfast/" in url:
                self.taken += 1
                if self.taken == 1:
                    raise Unavailable("cannot be reached (ReadError)")
            return answer

    async def scenario(world: LostResponse) -> None:
        await world.begin()
        await world.write("k", LARGE)
        await world.midnight()
        await world.work(1)
        assert cold.storage_class(await world.record()) == "STANDARD"
        assert len(await world.keys(bucket=ARCHIVE)) == 1
        for _ in range(2):
            await world.midnight()
            await world.work()
        assert cold.storage_class(await world.record()) == "COLD"
        assert len(await world.keys(bucket=ARCHIVE)) == 1 and world.taken == 2
        assert await world.get("k") == LARGE

    simulate_with(LostResponse, scenario)


def test_deleted_versions_are_removed_from_target() -> None:
    async def scenario(world: ColdCluster) -> None:
        await world.begin(versioning="Enabled")
        for number in range(2):
            await world.write("k", LARGE[number:])
        await world.write("gone", LARGE)
        await world.midnight()
        await world.work()
        assert len(await world.keys(bucket=ARCHIVE)) == 3
        page = await world.on(1, lambda o, d: o.list_versions("bucket", deadline=d))
        by_key = {(one.key, one.is_latest): one.version_id for one in page.versions}
        for key, latest in (("gone", True), ("k", False)):
            version = by_key[key, latest]
            await world.on(
                1, lambda o, d, k=key, v=version: o.delete("bucket", k, version=v, deadline=d)
            )
        await asyncio.sleep(GRACE_S)
        await world.midnight()
        await world.work()
        assert len(await world.keys(bucket=ARCHIVE)) == 1
        assert await world.get("k") == LARGE[1:]
        with pytest.raises(NoSuchKey):
            await world.get("gone")

    run(scenario)


def test_a_copy_of_the_store_deletes_at_the_target_only_once_it_is_chosen() -> None:
    async def scenario(world: ColdCluster) -> None:
        await world.begin()
        await world.write("k", LARGE)
        await world.midnight()
        await world.work()
        await world.on(1, lambda o, d: o.delete("bucket", "k", deadline=d))
        await asyncio.sleep(GRACE_S)
        for is_chosen in (False, True):
            for node in world.up():
                node.engine.cold.may_change_targets = is_chosen
            await world.midnight()
            await world.work()
            assert len(await world.keys(bucket=ARCHIVE)) == (0 if is_chosen else 1)

    run(scenario)


def test_a_copy_of_the_store_uploads_to_the_target_only_once_it_is_chosen() -> None:
    async def scenario(world: ColdCluster) -> None:
        await world.begin()
        await world.write("k", LARGE)
        for is_chosen in (False, True):
            for node in world.up():
                node.engine.cold.may_change_targets = is_chosen
            await world.midnight()
            await world.work()
            assert len(await world.keys(bucket=ARCHIVE)) == (1 if is_chosen else 0)

    run(scenario)


def test_deleted_bucket_is_removed_from_target() -> None:
    async def scenario(world: ColdCluster) -> None:
        await world.begin()
        await world.write("k", LARGE)
        await world.midnight()
        await world.work()
        assert len(await world.keys(bucket=ARCHIVE)) == 1
        await world.delete("k")
        await world.on(1, lambda o, d: o.delete_bucket("bucket", deadline=d))
        await asyncio.sleep(GRACE_S)
        await world.midnight()
        await world.work()
        assert await world.keys(bucket=ARCHIVE) == []
        assert all(node.engine.cold.status.problem == "" for node in world.up())

    run(scenario)


def test_restored_copy_is_local_until_it_expires() -> None:
    async def scenario(world: ColdCluster) -> None:
        await world.begin()
        await world.write("k", LARGE)
        with pytest.raises(CodedError, match="storage class"):
            await world.on(
                1, lambda o, d: o.request_restore("bucket", "k", "null", 1e12, deadline=d)
            )
        await world.midnight()
        await world.work()
        until_s = world.clock.now() + DAY_S
        is_here = await world.on(
            1, lambda o, d: o.request_restore("bucket", "k", "null", until_s, deadline=d)
        )
        assert not is_here
        await asyncio.sleep(60)
        record = await world.record()
        assert 'ongoing-request="false"' in record.headers[cold.RESTORE_HEADER]
        world.fault = lambda method, url: HttpResponse(503, {}, b"")
        assert await world.get("k") == LARGE, "served from the restored copy"
        world.fault = lambda method, url: None
        await world.midnight()
        await world.midnight()
        await world.work()
        record = await world.record()
        assert cold.RESTORE_HEADER not in record.headers and cold.storage_class(record) == "COLD"
        assert await world.get("k") == LARGE

    run(scenario)


def test_overwrite_survives_expiry_of_restored_copy() -> None:
    class Overwriting(ColdCluster):
        armed = False

        async def request(self, method: str, url: str, *what: Any, **how: Any) -> HttpResponse:
            if self.armed and "/holdfast/" in url:
                self.armed = False
                await self.write("k", LARGE[::-1], at=2)
            return await super().request(method, url, *what, **how)

    async def scenario(world: Overwriting) -> None:
        await world.begin()
        await world.write("k", LARGE)
        await world.midnight()
        await world.work()
        until_s = world.clock.now() + 100
        await world.on(
            1, lambda o, d: o.request_restore("bucket", "k", "null", until_s, deadline=d)
        )
        await world.midnight()
        world.armed = True
        await world.spawn(world.node(1).process, world.node(1).engine.cold.run_once())
        assert not world.armed
        assert await world.get("k") == LARGE[::-1]

    simulate_with(Overwriting, scenario)


def test_failed_transition_is_reported_and_retried_the_same_day() -> None:
    async def scenario(world: ColdCluster) -> None:
        await world.begin()
        await world.write("k", LARGE)
        await world.midnight()
        denied = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")
        world.fault = lambda method, url: denied
        status = world.node(1).engine.lifecycle.status
        for _ in range(4):
            await world.work(1)
            assert "403 AccessDenied" in status.problem and status.cold_objects == 0
        world.fault = lambda method, url: None
        await world.work(4)
        assert (status.problem, status.cold_objects, status.cold_bytes) == ("", 1, len(LARGE))

    run(scenario)


def test_a_target_is_checked_while_it_holds_objects_even_without_a_class(monkeypatch) -> None:
    monkeypatch.setattr(ColdCluster, "storage_classes", dict(ColdCluster.storage_classes))

    async def scenario(world: ColdCluster) -> None:
        await world.begin()
        await world.write("k", LARGE)
        await world.midnight()
        await world.work()
        world.storage_classes.clear()
        for response in (HttpResponse(503, {}, b""), None):
            world.fault = lambda method, url, response=response: response
            await world.work(1)
            assert (ARCHIVE in world.node(1).engine.cold.status.problem) == (response is not None)

    run(scenario)


def test_a_version_does_not_expire_before_it_is_replicated() -> None:
    expiration = (
        "<LifecycleConfiguration><Rule><ID>r</ID><Filter/><Status>Enabled</Status>"
        "<Expiration><Days>1</Days></Expiration><NoncurrentVersionExpiration>"
        "<NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>"
    )

    async def scenario(world: ColdCluster) -> None:
        async def versions(bucket: str) -> list[bool]:
            page = await world.on(1, lambda o, d: o.list_versions(bucket, deadline=d))
            return [one.is_delete_marker for one in page.versions]

        await world.make("copy", versioning="Enabled")
        await world.make(
            "bucket", versioning="Enabled", lifecycle=expiration, replication=TO_COPY % "copy"
        )
        for data in (b"old", b"new"):
            await world.write("k", data)
        for _ in range(3):
            await world.midnight()
        await world.work()
        assert await versions("bucket") == [False, False]
        assert world.node(1).engine.lifecycle.status.protected == 2
        await world.run_delivery()
        await world.midnight()
        await world.work()
        assert await versions("copy") == [False, False]
        assert await versions("bucket") == [True, False]

    run(scenario)


def test_restored_copy_expires_after_a_move_to_a_wider_code() -> None:
    class MixedColdCluster(MixedPools, ColdCluster):
        pass

    async def scenario(world: MixedColdCluster) -> None:
        await world.begin()
        data = LARGE[:200_000]  # small enough to be inline at 2+1
        for key in ("k", "remote"):
            await world.write(key, data)
        await world.midnight()
        await world.work()
        until_s = world.clock.now() + DAY_S
        await world.on(
            1, lambda o, d: o.request_restore("bucket", "k", "null", until_s, deadline=d)
        )
        await asyncio.sleep(60)
        world.set_weights(0, 1)
        await move(world)
        assert (await world.record()).parts[0].data_id
        await world.midnight()
        await world.midnight()
        await world.work()
        for key in ("k", "remote"):
            record = await world.record(key)
            assert not record.parts[0].data_id and not record.inline
            assert await world.get(key) == data

    simulate_with(MixedColdCluster, scenario, codes=("1+0", "2+1"))


def test_cold_objects_survive_rebalance() -> None:
    async def scenario(world: ColdCluster) -> None:
        await world.begin()
        keys = [f"k{number}" for number in range(4)]
        for key in keys:
            await world.write(key, LARGE)
        await world.midnight()
        await world.work()
        assert await world.get("k0") == LARGE
        world.set_weights(0, 1)
        await move(world)
        await asyncio.sleep(GRACE_S)
        await world.midnight()
        await world.work()
        for key in keys:
            assert cold.storage_class(await world.record(key)) == "COLD"
            assert await world.get(key) == LARGE

    simulate_with(ColdCluster, scenario, nodes=4, drives=2, pools=(2, 2))  # type: ignore[arg-type]


def test_rules_name_the_class_of_a_transition() -> None:
    (rule,) = parse_stored_rules(RULES)
    assert [(each.storage_class, each.is_noncurrent) for each in rule.transitions] == [
        ("COLD", False),
        ("COLD", True),
    ]
