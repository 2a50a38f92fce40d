"""Buckets of a `ReplicatingCluster` whose rules replicate changes of replicas and deletions."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, replace

from node.base import limits
from node.base.errors import TargetFailed
from node.base.model.notifications import RequestOrigin, removal_event_name
from node.base.model.object_lock_rules import OBJECT_LOCK, ObjectLocked, RetentionMode
from node.base.model.objects import DeleteRequest, Subresource
from node.base.model.replication import REPLICATION
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from tests.fakes.replication_histories import Retention, Version
from tests.unit.services.replication.replicating_cluster import ReplicatingCluster

MODIFICATIONS = (
    "<SourceSelectionCriteria><ReplicaModifications><Status>Enabled</Status>"
    "</ReplicaModifications></SourceSelectionCriteria>"
)
DELETES = "<DeleteReplication><Status>Enabled</Status></DeleteReplication>"


def configuration(destinations: Sequence[str], options: str) -> str:
    rules = "".join(
        f"<Rule><Priority>1</Priority><Filter/><Status>Enabled</Status>{options}"
        f"<Destination><Bucket>arn:aws:s3:::{name}</Bucket></Destination>"
        "<DeleteMarkerReplication><Status>Enabled</Status></DeleteMarkerReplication></Rule>"
        for name in destinations
    )
    return f"<ReplicationConfiguration><Role>r</Role>{rules}</ReplicationConfiguration>"


def outage(method: str, url: str) -> None:
    raise TargetFailed("connection refused")


def no_fault(method: str, url: str) -> None:
    return None


async def settle(world: ReplicatingCluster) -> None:
    """Ends all faults, and delivers until nothing more is sent."""
    world.fault = no_fault
    await asyncio.sleep(limits.MAX_EVENTS_BACKOFF_S if has_problem(world) else 0)
    for _ in range(10):
        asked = len(world.requests)
        await world.run_delivery(4)
        if (
            len(world.requests) == asked
            and not world.up()[0].maintenance.replication.status.waiting
        ):
            return
    raise AssertionError(f"replication does not stop: {world.requests[-6:]}")


def has_problem(world: ReplicatingCluster) -> bool:
    return bool(world.up()[0].maintenance.replication.status.problem)


async def sweep(world: ReplicatingCluster, after_s: float = 0.0) -> None:
    await asyncio.sleep(after_s)
    node = world.up()[0]
    await world.spawn(node.process, node.maintenance.deletion_sweep.run_once())


def count_failures(world: ReplicatingCluster) -> int:
    noted = (node.objects.replication.new_failures.values() for node in world.up())
    return sum(reasons.total() for each in noted for reasons in each)


@dataclass
class Bucket:
    """Implements `Side` through node `at`."""

    world: ReplicatingCluster
    name: str
    at: int = 1

    async def create(self, *destinations: str, options: str = MODIFICATIONS + DELETES) -> Bucket:
        rules = {REPLICATION: configuration(destinations, options)} if destinations else {}
        await self.world.make(self.name, versioning="Enabled", **{OBJECT_LOCK: ""}, **rules)
        return self

    async def configure(self, **settings: str) -> None:
        await self.world.on(
            self.at,
            lambda o, d: o.configure_bucket(
                self.name, lambda now: now.update(settings), at_once=True, deadline=d
            ),
        )

    async def put(self, key: str, body: bytes | None) -> str:
        if body is not None:
            return (await self.world.write(key, body, to=self.name, at=self.at)).version_id

        async def add_marker(objects, deadline):
            marker = await objects.delete(self.name, key, deadline=deadline)
            event = removal_event_name(marker)
            await objects.publish_event(self.name, key, event, marker, RequestOrigin("root"))
            return marker.version_id

        return await self.world.on(self.at, add_marker)

    async def write(self, key: str = "k", body: bytes | None = b"1") -> Version:
        return Version(key, body, id=await self.put(key, body))

    async def find(self, version: Version) -> Record | None:
        return await self.world.on(
            self.at, lambda o, d: o.find_version(self.name, version.key, version.id, deadline=d)
        )

    async def has(self, version: Version) -> bool:
        return await self.find(version) is not None

    async def delete(self, versions: Sequence[Version]) -> None:
        async def work(objects, deadline):
            if len(versions) == 1:
                key, version = versions[0].key, versions[0].id
                return [await objects.delete(self.name, key, version=version, deadline=deadline)]
            requests = [DeleteRequest(key=one.key, version=one.id) for one in versions]
            return await objects.delete_batch(self.name, requests, deadline=deadline)

        results = await self.world.on(self.at, work)
        assert all(isinstance(one, Record) for one in results), results

    async def tag(self, version: Version, tags: dict[str, str]) -> None:
        await self.world.on(
            self.at,
            lambda o, d: o.update_metadata(
                self.name,
                version.key,
                lambda record: records.replace(record, tags=tags),
                version=version.id,
                sets_tags=True,
                deadline=d,
            ),
        )

    async def _protect(self, version: Version, aspect: Subresource, change) -> None:
        await self.world.on(
            self.at,
            lambda o, d: o.update_object_lock_state(
                self.name, version.key, change, aspect=aspect, version=version.id, deadline=d
            ),
        )

    async def hold(self, version: Version, is_on: bool) -> None:
        await self._protect(
            version, Subresource.LEGAL_HOLD, lambda now: replace(now, legal_hold=is_on)
        )

    async def retain(self, version: Version, retention: Retention) -> bool:
        mode, until_s = (RetentionMode(retention[0]), retention[1]) if retention else (None, 0)
        now_ns = int(self.world.clock.now() * 1e9)
        try:
            await self._protect(
                version,
                Subresource.RETENTION,
                lambda now: now.with_retention(mode, until_s * 10**9, now_ns, bypass=True),
            )
        except ObjectLocked:
            return False
        return True

    async def list_versions(self) -> list[Version]:
        async def work(objects, deadline):
            found = []
            for one in (await objects.list_versions(self.name, deadline=deadline)).versions:
                record = await objects.find_version(
                    self.name, one.key, one.version_id, deadline=deadline
                )
                version = Version(one.key, None, id=one.version_id)
                if record.kind == RecordKind.OBJECT:
                    reader = await objects.get(
                        self.name, one.key, version=one.version_id, deadline=deadline
                    )
                    version.body = b"".join([bytes(chunk) async for chunk in reader.chunks()])
                    await reader.close()
                    lock = await objects.get_object_lock_state(
                        self.name, one.key, record, deadline=deadline
                    )
                    version.tags, version.hold = dict(record.tags), bool(lock.legal_hold)
                    version.retention = (
                        (lock.mode.value, lock.until_ns // 10**9) if lock.mode else None
                    )
                found.append(version)
            return found

        return await self.world.on(self.at, work)
