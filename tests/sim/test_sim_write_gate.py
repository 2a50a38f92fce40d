"""A store that is not the primary changes nothing, and a planned switch loses no acknowledged write."""

from __future__ import annotations

import asyncio
import json
import random
from dataclasses import replace

import pytest

from node.api.admin.gated_changes import needs_primary
from node.api.minio.routes import ROUTES
from node.api.s3.operations.table import CONTROL, IMPLEMENTED
from node.base.limits import MIB
from node.base.model.standby import ROLE_LEASE_S, Change, Role
from node.cluster.quorum.coordinator import WriteCoordinator
from node.services.standby.change_log import identify_change
from tests.sim.client import Client
from tests.sim.linked_primary import allow_forms, send, set_role, start_primary, take_changes
from tests.sim.sample_requests import CONSOLE_PORT, console_requests, s3_requests
from tests.sim.world import simulate

pytestmark = pytest.mark.system

PRIMARY_URL = "https://primary.invalid"
FORM = (
    b'--x\r\nContent-Disposition: form-data; name="key"\r\n\r\nk\r\n'
    b'--x\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n\r\nv\r\n--x--'
)
# The routes that are not GET and stay available, because they read or maintain this store alone.
ALLOWED = """
    alerts/test backup/buckets backup/identities clock/confirm drives/accept drives/rebuild heal heal/census
    heal/give-up heal/scrub identities/export jobs/{name} layout/cancel layout/code layout/drives/add
    layout/drives/remove layout/nodes/remove locks locks/release master-keys/usage nodes/invite nodes/replace
    nodes/restart nodes/stop pools pools/{number} pools/{number}/drain upgrade/finalize
"""
# These require no admin action. They read, or the check of the S3 operation or of the identities applies.
GATED_BELOW = """
    /admin/v1/users /admin/v1/groups /admin/v1/roles /admin/v1/policies /admin/v1/identities/apply
    /admin/v1/identities/import /admin/v1/identities/correct /admin/v1/replication/{bucket}/remove
    /admin/v1/keys /admin/v1/ldap/policies /api/login /api/logout /api/buckets /login /logout
"""
MINIO_OF_THIS_STORE = {"background-heal/status", "service"}
MINIO_OF_IDENTITIES = """
    add-user remove-user set-user-status update-group-members set-group-status add-canned-policy remove-canned-policy
    set-user-or-group-policy idp/builtin/policy/attach idp/builtin/policy/detach add-service-account
    update-service-account delete-service-account import-iam import-iam-v2
    idp/ldap/policy/attach idp/ldap/policy/detach idp/ldap/add-service-account
"""


def watch_writes(monkeypatch):
    """Returns the list to which each write of followed state is added."""
    changes, new_attempt = [], WriteCoordinator.new_attempt

    def watched(writer, view, key, *arguments):
        bucket, _, name = key.decode().partition("\0")
        changes.extend(filter(None, [identify_change((bucket, name))]))
        return new_attempt(writer, view, key, *arguments)

    monkeypatch.setattr(WriteCoordinator, "new_attempt", watched)
    return changes


@pytest.mark.parametrize("role", [Role.STANDBY, Role.PAUSED])
def test_every_operation_and_route_either_works_or_is_refused(role, monkeypatch):
    changes = watch_writes(monkeypatch)

    def is_refusal(response):
        if role is Role.PAUSED:
            return response.status == 503 and "retry-after" in response.headers
        return response.status == 403 and PRIMARY_URL.encode() in response.body

    async def scenario(world):
        async def ask(sample, client=world.client):
            options = {name: getattr(sample, name) for name in ("query", "headers", "body", "port")}
            return await client.request(1, sample.method, sample.path, timeout_s=9, **options)

        await world.start()
        for path in ("/bucket", "/empty", "/bucket/small", "/bucket/large"):
            assert (await send(world, "PUT", path)).status == 200
        await allow_forms(world, "open")
        keys = "/admin/v1/buckets/bucket/keys"
        key = json.loads((await world.client.request(1, "POST", keys, port=CONSOLE_PORT)).body)
        await world.engine(1).runner.stop()  # no job may call the other store
        await set_role(world, role, peer_urls=(PRIMARY_URL,))
        assert changes
        changes.clear()
        unauthorized, methods = Client(world, "nobody", "a wrong secret"), {}
        for sample in s3_requests("0" * 32, "etag"):
            if sample.name.startswith("PostObject"):
                kind = {"content-type": "multipart/form-data; boundary=x"}
                assert is_refusal(await ask(replace(sample, path="/open", body=FORM, headers=kind)))
                response = await ask(replace(sample, body=FORM, headers=kind))
                assert response.status == 403 and not is_refusal(response), "the form is anonymous"
            elif not sample.name.startswith("Listen"):
                methods[sample.name] = sample.method
                is_read = sample.name.startswith(("Get", "Head", "List", "Options"))
                assert is_refusal(await ask(sample)) != is_read, sample.name
                assert not is_refusal(await ask(sample, unauthorized)), sample.name
        assert len(methods) >= len(IMPLEMENTED) - 3
        for row in CONTROL:
            path, account = "/v20180820/tags/arn:aws:s3:::bucket", "0" * 12
            query = "tagKeys=k" * (row.method == "DELETE")
            response = await send(world, row.method, path, query, x_amz_account_id=account)
            assert is_refusal(response) != row.name.startswith("List"), row.name

        app, allowed = await world.boxes[1].served(CONSOLE_PORT)[1].load_app(), set()
        for sample in console_requests(app):
            route = sample.name.split()[1]
            if sample.method == "GET" or route.startswith("/admin/v1/standby"):
                assert not needs_primary(sample.method, sample.path)
            elif not needs_primary(sample.method, sample.path):
                allowed.add(route.removeprefix("/admin/v1/"))
            else:
                response = await ask(sample)
                assert is_refusal(response) or route.startswith((*GATED_BELOW.split(),)), route
                assert not is_refusal(await ask(sample, unauthorized)), route
        assert allowed == set(ALLOWED.split())
        assert (
            await world.client.request(1, "POST", "/admin/v1/heal/scrub", port=CONSOLE_PORT)
        ).status == 200
        for method, url in (("POST", keys), ("DELETE", f"/admin/v1/keys/{key['access_key']}")):
            assert is_refusal(await world.client.request(1, method, url, port=CONSOLE_PORT))
        url, query = "/api/buckets/bucket/object", [("key", "small")]
        assert is_refusal(
            await world.client.request(1, "DELETE", url, query=query, port=CONSOLE_PORT)
        )

        changing = {path for method, path in ROUTES if method != "GET"}
        assert changing == {"set-bucket-quota", *MINIO_OF_THIS_STORE, *MINIO_OF_IDENTITIES.split()}
        path = "/minio/admin/v3/set-bucket-quota"
        assert is_refusal(await send(world, "PUT", path, "bucket=bucket", json.dumps({"size": 1})))
        assert changes == []

    assert simulate(scenario, seed=1, nodes=1, drives=1, console=True).anomalies == []


@pytest.mark.ci_cases("1", "4")
@pytest.mark.parametrize("seed", range(1, 13))
def test_after_a_pause_and_the_lease_the_log_has_every_write_that_is_ever_acknowledged(seed):
    """Node 3 is frozen in the middle of its writes, and learns of the pause only afterwards."""

    async def scenario(world):
        rng, statuses = random.Random(seed), {}

        async def write(via, client):
            for number in range(10_000):
                key = f"{via}-{client}-{number}"
                statuses[key] = (await send(world, "PUT", f"/bucket/{key}", via=via)).status
                if statuses[key] != 200:
                    return
                await asyncio.sleep(rng.uniform(0, 0.02))

        await start_primary(world)
        await send(world, "PUT", "/bucket")
        writers = asyncio.gather(*(write(via, n) for via in world.boxes for n in range(6)))
        slow = world.client.request(2, "PUT", "/bucket/slow", body=bytes(MIB), bytes_per_s=MIB / 16)
        upload = asyncio.ensure_future(slow)
        await asyncio.sleep(rng.uniform(0.1, 0.2))
        world.freeze(3)
        await set_role(world, Role.PAUSED)
        await asyncio.sleep(ROLE_LEASE_S)
        changes, marked = await take_changes(world)
        await set_role(world, Role.STANDBY, term=2)
        world.thaw(3)
        await writers
        acknowledged = {Change("bucket", key) for key, status in statuses.items() if status == 200}
        assert len(acknowledged) > 20 and acknowledged <= changes and not marked
        assert set(statuses.values()) <= {200, 403, 503}
        assert (await upload).status == 503
        assert (await send(world, "HEAD", "/bucket/slow")).status == 404

    assert simulate(scenario, seed=seed, nodes=3, drives=1).anomalies == []


def test_jobs_that_change_data_wait_for_the_promotion(monkeypatch):
    changes = watch_writes(monkeypatch)
    settings = {
        "lifecycle": "<LifecycleConfiguration><Rule><Prefix>due</Prefix><Status>Enabled</Status>"
        "<Expiration><Days>2</Days></Expiration></Rule></LifecycleConfiguration>",
        "logging": "<BucketLoggingStatus><LoggingEnabled><TargetBucket>reports</TargetBucket>"
        "<TargetPrefix>log/</TargetPrefix></LoggingEnabled></BucketLoggingStatus>",
        "inventory&id=all": "<InventoryConfiguration><Id>all</Id><IsEnabled>true</IsEnabled><Destination>"
        "<S3BucketDestination><Bucket>arn:aws:s3:::reports</Bucket><Format>CSV</Format></S3BucketDestination>"
        "</Destination><IncludedObjectVersions>All</IncludedObjectVersions>"
        "<Schedule><Frequency>Daily</Frequency></Schedule></InventoryConfiguration>",
    }

    async def scenario(world):
        usual = world.settings
        world.settings = lambda box: replace(usual(box), lifecycle_day_s=20.0)
        await start_primary(world)
        for path in ("/bucket", "/reports", "/bucket/due"):
            await send(world, "PUT", path)
        for query, document in settings.items():
            assert (await send(world, "PUT", "/bucket", query, document)).status in (200, 204)
        await set_role(world, Role.STANDBY, term=2)
        changes.clear()
        assert (await send(world, "GET", "/bucket/due")).status == 200
        await asyncio.sleep(400)
        assert changes == []
        await set_role(world, Role.PRIMARY, term=3)
        await asyncio.sleep(100)
        assert (await send(world, "GET", "/bucket/due")).status == 404
        reports = (await send(world, "GET", "/reports")).body
        assert b"<Key>log/" in reports and b"manifest.json" in reports

    assert simulate(scenario, seed=1, nodes=1, drives=1, workers=2).anomalies == []
