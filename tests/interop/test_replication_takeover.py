"""A frozen sender's request reaches a real target after those of the node that took over."""

from __future__ import annotations

import asyncio
import time
import uuid

import httpx
import pytest

from node.base.config.options import RemoteTargetConfig, Secret
from node.base.model.notifications import NotificationEvent
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.objects import Subresource
from node.runtime.network.http_client import HttpResponse
from node.services.replication import deletion_sweep
from tests.fakes.in_process_cluster import simulate_with
from tests.fakes.virtual_time import LoopClock
from tests.servers.holdfast import Holdfast
from tests.servers.minio import Minio
from tests.unit.services.replication.replicating_cluster import (
    ReplicatingCluster,
    bucket,
    protect,
    put,
    state,
    tag,
)
from tests.unit.services.replication.two_way import Bucket, count_failures, settle, sweep


class RealWallClock(LoopClock):
    now = staticmethod(time.time)  # for signatures


class SourceCluster(ReplicatingCluster):
    overtake = None

    async def request(self, method, url, headers, body, **_):
        data = body if isinstance(body, bytes) else b"".join([bytes(c) async for c in body])
        overtake, self.overtake = (
            (self.overtake, None) if method == "PUT" else (None, self.overtake)
        )
        if overtake:
            await overtake()
        # Blocks, so that virtual time stands still.
        sent = self.http.request(method, url, headers=dict(headers), content=data)
        if overtake and self.loses_response:
            asyncio.current_task().cancel()
            await asyncio.sleep(0)
        return HttpResponse(sent.status_code, dict(sent.headers), sent.content)

    async def deliver_late(self, name, record, changes):
        """Node 2 sends a version, but its request arrives after node 1 has replicated `changes`."""

        async def overtake():
            await changes()
            await self.run_delivery()
            assert await state(self, "k") == "COMPLETED"

        self.overtake, node = overtake, self.node(2)
        event = NotificationEvent(f"default/{name}", "here", "k", "", 0, record.version_id)
        await asyncio.wait([self.spawn(node.process, node.maintenance.replicator.deliver(event))])
        assert self.overtake is None
        await self.run_delivery(4)
        assert await state(self, "k") == "COMPLETED"


def simulate(target, scenario, loses_response):
    def build(**options):
        world = SourceCluster(clock=RealWallClock(), **options)
        key, secret = httpx.URL(target.target).userinfo.decode().split(":")
        world.replication_targets = {
            "default": RemoteTargetConfig(
                endpoint=target.url, region="us-east-1", access_key=key, secret=Secret(secret)
            )
        }
        world.http, world.loses_response = http, loses_response
        return world

    with httpx.Client(trust_env=False, timeout=60) as http:
        simulate_with(build, scenario, drives=1)


@pytest.fixture(scope="module", params=[Minio, Holdfast])
def target(request, servers):
    return request.param(servers)


@pytest.mark.parametrize("loses_response", [False, True])
@pytest.mark.parametrize("late", ["hold", "data", "older data"])
def test_late_request_undoes_no_change_at_the_target(target, late, loses_response):
    name = uuid.uuid4().hex
    target.s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)

    async def scenario(world):
        async def changes():
            if late == "older data":
                await put(world, "k", b"new")
            await tag(world, "k", keep="yes")
            await protect(world, "k", Subresource.LEGAL_HOLD, legal_hold=True)

        await bucket(world, "here", to=name, **{OBJECT_LOCK: ""})
        record = await put(world, "k", b"old")
        if late == "hold":
            await world.run_delivery()
            await tag(world, "k", keep="no")
            await protect(world, "k", Subresource.LEGAL_HOLD, legal_hold=False)
        await world.deliver_late(name, record, changes)

    simulate(target, scenario, loses_response)
    at = {"Bucket": name, "Key": "k"}
    assert target.s3.get_object(**at)["Body"].read() == (b"new" if "older" in late else b"old")
    assert target.s3.get_object_tagging(**at)["TagSet"] == [{"Key": "keep", "Value": "yes"}]
    assert target.s3.get_object_legal_hold(**at)["LegalHold"] == {"Status": "ON"}


@pytest.mark.parametrize("loses_response", [False, True])
def test_upload_that_a_deletion_overtakes_is_deleted_or_reported(
    target, loses_response, monkeypatch
):
    """Only MinIO's response tells the id of the copy, and no request may guess it."""
    name, is_unknown = uuid.uuid4().hex, loses_response and isinstance(target, Minio)
    target.s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    monkeypatch.setattr(deletion_sweep, "SETTLE_S", -1.0)

    async def scenario(world):
        here = await Bucket(world, "here").create(name)
        await here.write(body=b"old")
        await settle(world)
        late = await here.write(body=b"new")
        await world.deliver_late(name, await here.find(late), lambda: here.delete([late]))
        await sweep(world)
        await settle(world)
        assert count_failures(world) == is_unknown

    simulate(target, scenario, loses_response)
    assert len(target.s3.list_object_versions(Bucket=name)["Versions"]) == 1 + is_unknown
