"""A copy that reads only what the change log names stays equal to what clients see."""

from __future__ import annotations

import asyncio
import random
import re
from functools import partial

import pytest

from node.base.errors import QuorumLost
from node.base.limits import MIB
from node.base.model.standby import ALL_VERSIONS, Change, Role
from node.base.model.versions import NULL_SUFFIX
from node.services.documents.store import DocumentStore
from node.services.events import event_outbox
from node.services.standby import change_log
from tests.sim.linked_primary import (
    allow_forms,
    cut_all_power,
    open_reader,
    send,
    set_role,
    start_primary,
    take_changes,
)
from tests.sim.world import simulate

pytestmark = pytest.mark.system

BUCKETS = ("plain", "versioned", "locked", "fleeting")
KEYS = ("a", "b/c", "ü d")
TAGS = "<Tagging><TagSet><Tag><Key>k</Key><Value>{}</Value></Tag></TagSet></Tagging>"
VERSIONING = "<VersioningConfiguration><Status>{}</Status></VersioningConfiguration>"
EXPIRY = (
    "<LifecycleConfiguration><Rule><Prefix>a</Prefix><Status>Enabled</Status>"
    "<Expiration><Date>2000-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>"
)


def find(name, body):
    return re.findall(f"<{name}>(.*?)</{name}>", body if isinstance(body, str) else body.decode())


async def read_state(world):
    """Returns all that clients see by (bucket, key, version). The current version also has the entry ""."""
    state, get = {}, partial(send, world, "GET")
    for bucket in find("Name", (await get("/")).body):
        state[bucket, "", ""] = [
            find("(?:Value|Status)", (await get(f"/{bucket}", name)).body)
            for name in ("tagging", "versioning")
        ]
        for entry in find("(?:Version|DeleteMarker)", (await get(f"/{bucket}", "versions")).body):
            (key,), (version,) = find("Key", entry), find("VersionId", entry)
            seen = [version, find("ETag", entry)]
            for name in ("tagging", "legal-hold")[: 1 + (bucket == "locked")]:
                response = await get(f"/{bucket}/{key}", f"{name}&versionId={version}")
                seen.append(find("(?:Value|Status)", response.body))
            state[bucket, key, "" if find("IsLatest", entry) == ["true"] else version] = seen
    return state


def is_named(name, values, changes, marked):
    bucket, key, version = name
    named = {each.version for each in changes if (each.bucket, each.key) == (bucket, key)}
    named |= {"null" for each in named if each.endswith(NULL_SUFFIX)}
    # A lock document has the id of its version, which may be the current one.
    ids = {value[0] for value in values if value and key}
    return bucket in marked or bool(named & {version, ALL_VERSIONS, *ids})


async def change_something(world, rng, state):
    ask = partial(send, world, via=rng.choice(list(world.boxes)))
    bucket, key, text = rng.choice(BUCKETS), rng.choice(KEYS), str(rng.random())
    path = f"/{bucket}/{key}"
    ids = [value[0] for name, value in state.items() if name[:2] == (bucket, key)]
    version = rng.choice([*ids, ""])
    of_version = f"&versionId={version}" if version else ""
    match rng.choice("PPPPCMFDDBTHtVXN"):
        case "P":
            return await ask("PUT", path, body=text)
        case "C":
            return await ask("PUT", path, x_amz_copy_source=f"/{rng.choice(BUCKETS)}/a")
        case "M":
            if not (upload := find("UploadId", (await ask("POST", path, "uploads")).body)):
                return None
            query = f"uploadId={upload[0]}"
            etag = (await ask("PUT", path, f"partNumber=1&{query}", text)).headers["etag"]
            part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
            document = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
            return await ask("POST", path, query, document)
        case "F":
            field = '--x\r\nContent-Disposition: form-data; name="{}\r\n\r\n{}\r\n'
            form = field.format('key"', key) + field.format('file"; filename="f"', text) + "--x--"
            kind = "multipart/form-data; boundary=x"
            return await ask("POST", f"/{bucket}", body=form, content_type=kind)
        case "D":
            return await ask("DELETE", path, of_version)
        case "B":
            named = f"<VersionId>{version}</VersionId>" * bool(version)
            entries = f"<Object><Key>{key}</Key>{named}</Object><Object><Key>a</Key></Object>"
            return await ask("POST", f"/{bucket}", "delete", f"<Delete>{entries}</Delete>")
        case "T":
            return await ask("PUT", path, f"tagging{of_version}", TAGS.format(text))
        case "H":
            hold = f"<LegalHold><Status>{rng.choice(('ON', 'OFF'))}</Status></LegalHold>"
            held = [(name[1], v[0]) for name, v in state.items() if name[0] == "locked" and name[1]]
            key, version = rng.choice(held or [(key, "null")])
            return await ask("PUT", f"/locked/{key}", f"legal-hold&versionId={version}", hold)
        case "t":
            return await ask("PUT", f"/{bucket}", "tagging", TAGS.format(text))
        case "V":
            status = rng.choice(("Enabled", "Suspended"))
            return await ask("PUT", "/versioned", "versioning", VERSIONING.format(status))
        case "X":
            return await ask("DELETE", rng.choice(("/fleeting", path)), x_minio_force_delete="true")
    return await allow_forms(world, "fleeting")


def shrink_log(monkeypatch):
    monkeypatch.setattr(event_outbox, "EVENTS_DOCUMENTS", 1)
    monkeypatch.setattr(event_outbox, "EVENTS_TRIES", 2)
    monkeypatch.setattr(event_outbox, "EVENTS_DOCUMENT_BYTES", 1)


@pytest.mark.ci_cases("cluster-1", "power_cuts-1", "full_log-1", "full_queue-1")
@pytest.mark.parametrize("seed", range(1, 9))
@pytest.mark.parametrize("case", ["cluster", "power_cuts", "full_log", "full_queue"])
def test_each_acknowledged_change_is_logged_or_its_bucket_is_marked(case, seed, monkeypatch):
    if case == "full_log":
        shrink_log(monkeypatch)
    elif case == "full_queue":
        monkeypatch.setattr(change_log, "MAX_QUEUED_CHANGES", 1)

    async def scenario(world):
        rng, differences, marks = random.Random(f"{case}{seed}"), 0, 0
        await start_primary(world)
        for bucket in BUCKETS:
            is_locked = str(bucket == "locked").lower()
            await allow_forms(world, bucket, x_amz_bucket_object_lock_enabled=is_locked)
        await send(world, "PUT", "/versioned", "versioning", VERSIONING.format("Enabled"))
        before = {}
        for turn in range(25):
            for _ in range(rng.choice((1, 2, 6))):
                response = await change_something(world, rng, before)
                assert response is None or 200 <= response.status < 500, response.reason
            if case == "power_cuts" and turn % 4 == 0:
                await cut_all_power(world)
            changes, marked = await take_changes(world)
            after = await read_state(world)
            for name in before.keys() | after.keys():
                values = before.get(name), after.get(name)
                if values[0] != values[1]:
                    differences += 1
                    assert is_named(name, values, changes, marked), (name, values, changes)
            before, marks = after, marks + len(marked)
        assert differences > 20 and bool(marks) == case.startswith("full")

    shape = {"nodes": 3, "workers": 2} if case == "cluster" else {"nodes": 1}
    assert simulate(scenario, seed=seed, drives=1, **shape).anomalies == []


def run_on_one_drive(scenario, **options):
    assert simulate(scenario, seed=1, nodes=1, drives=1, **options).anomalies == []


def intercept_log_writes(monkeypatch, before):
    write = DocumentStore.write

    async def intercepted(store, name, *arguments, **options):
        if name.startswith(("standby/changes/", "standby/overflow/")):
            before(name)
        return await write(store, name, *arguments, **options)

    monkeypatch.setattr(DocumentStore, "write", intercepted)


@pytest.mark.parametrize("is_bulk", [False, True])
def test_a_repeated_delete_is_logged_although_it_finds_nothing(is_bulk, monkeypatch):
    def refuse(_name):
        raise QuorumLost("planted")

    async def scenario(world):
        await start_primary(world)
        await send(world, "PUT", "/bucket")
        await send(world, "PUT", "/bucket", "versioning", VERSIONING.format("Enabled"))
        version = (await send(world, "PUT", "/bucket/key")).headers["x-amz-version-id"]
        await take_changes(world)
        request = ("DELETE", "/bucket/key", f"versionId={version}")
        if is_bulk:
            entry = f"<Object><Key>key</Key><VersionId>{version}</VersionId></Object>"
            request = ("POST", "/bucket", "delete", f"<Delete>{entry}</Delete>")
        with monkeypatch.context() as patch:
            intercept_log_writes(patch, refuse)
            assert (await send(world, *request)).status == 503
            world.power_off(1)
        world.power_on(1)
        await world.wait_healthy(60)
        assert (await send(world, "HEAD", "/bucket/key")).status == 404
        assert await take_changes(world) == (set(), set())
        assert (await send(world, *request)).status in (200, 204)
        changes = {Change("bucket", "key"), Change("bucket", "key", version)}
        assert await take_changes(world) == (changes, set())

    run_on_one_drive(scenario)


def test_a_full_log_costs_no_write_and_only_a_missing_marker_fails_a_request(monkeypatch):
    shrink_log(monkeypatch)
    written, refused = [], set()

    def watch(name):
        written.append(name)
        if name.split("/")[1] in refused:
            raise QuorumLost("planted")

    intercept_log_writes(monkeypatch, watch)

    async def scenario(world):
        await start_primary(world)
        for path in ("/bucket", "/bucket/1", "/bucket/2"):
            assert (await send(world, "PUT", path)).status == 200
        written.clear()
        for number in range(10):
            await asyncio.sleep(1)
            assert (await send(world, "PUT", f"/bucket/{number}")).status == 200
        assert written == [] and (await take_changes(world))[1] == {"bucket"}
        await send(world, "PUT", "/bucket/logged")
        assert await take_changes(world) == ({Change("bucket", "logged")}, set())

        refused.add("changes")
        assert (await send(world, "PUT", "/bucket/marked")).status == 200
        assert await take_changes(world) == (set(), {"bucket"})
        refused.add("overflow")
        assert (await send(world, "PUT", "/bucket/failed")).status == 503
        refused.clear()
        await asyncio.sleep(5)
        assert await take_changes(world) == (set(), {"bucket"})

    run_on_one_drive(scenario)


def test_a_full_drive_still_deletes_and_logs_it():
    async def scenario(world):
        world.drive(1, 1).disk.limit(16 * MIB)
        await start_primary(world)
        await send(world, "PUT", "/bucket")
        keys = [f"{number:0200}" for number in range(150)]
        for key in keys:
            await send(world, "PUT", f"/bucket/{key}")
        for size in (MIB, 10_000):
            number = 0
            while (
                await send(world, "PUT", f"/bucket/{size}-{number}", body=bytes(size))
            ).status == 200:
                number += 1
        assert (await send(world, "PUT", "/bucket/more", body=bytes(10_000))).status == 507
        await take_changes(world)
        for key in keys:
            assert (await send(world, "DELETE", f"/bucket/{key}")).status == 204
        changes, marked = await take_changes(world)
        assert marked or changes == {Change("bucket", key) for key in keys}

    run_on_one_drive(scenario)


def test_a_document_never_returns_with_the_same_version_and_other_contents():
    async def scenario(world):
        await start_primary(world)
        await send(world, "PUT", "/bucket")
        seen, notes = {}, []
        for pause_s in (0, 0, 900, 0, 900, 0):  # until the tombstones are collected
            await asyncio.sleep(pause_s)
            await send(world, "PUT", "/bucket/key")
            reader = open_reader(world)
            page = await world.on(1, reader.read({}, deadline=world.now + 9))
            for name, (version, logged) in page.documents.items():
                assert seen.setdefault((name, version), logged) == logged
                notes += logged
            again = await world.on(1, reader.read(page.versions, deadline=world.now + 9))
            assert (again.versions, again.documents) == (page.versions, {})
            await send(world, "PUT", "/bucket/later")
            await world.on(1, reader.acknowledge(page.versions, {}, deadline=world.now + 9))
            assert Change("bucket", "later") in (await take_changes(world))[0]
        assert len(set(notes)) == len(notes) == 7
        await send(world, "PUT", "/bucket/key")
        assert not await world.on(1, reader.clear(deadline=world.now + 9))
        assert await take_changes(world) == (set(), set())

    run_on_one_drive(scenario)


def test_an_upload_that_began_before_the_link_and_a_job_are_logged():
    async def scenario(world):
        await world.start()
        for path in ("/bucket", "/bucket/a"):
            await send(world, "PUT", path)
        slow = world.client.request(1, "PUT", "/bucket/slow", body=bytes(MIB), bytes_per_s=MIB / 4)
        upload = asyncio.ensure_future(slow)
        await asyncio.sleep(1)
        await set_role(world, Role.PRIMARY, peer_id="")
        await send(world, "PUT", "/bucket/invited")
        await asyncio.sleep(1)
        await set_role(world, Role.PRIMARY)
        assert (await upload).status == 200
        assert await take_changes(world) == ({Change("bucket", "slow")}, set())
        await send(world, "PUT", "/bucket", "lifecycle", EXPIRY)
        await asyncio.sleep(400)
        assert await take_changes(world) == ({Change("bucket"), Change("bucket", "a")}, set())

    run_on_one_drive(scenario)
