"""Exports and restores identities that need many pages."""

import random

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from iam.backup_records import IdentityRecord, sort_records
from iam.entities import User
from iam.errors import AccessKeyExists
from iam.model import ACCOUNT_ID
from node.base.errors import CodedError
from node.services.backup import plan
from node.services.backup.contents import Backup, BucketRecord, InvalidBackup, check_restorable
from tests.fakes.console_server import Identities
from tests.unit.services.backup.samples import BACKUP, key
from tests.unit.services.identity.identity_cluster import ROOT_USER


def user(name, *keys):
    entity = User(name=name, access_keys=tuple(map(key, keys)), created_s=1.0)
    return IdentityRecord(ACCOUNT_ID, "users", name, msgpack.encode(entity))


@pytest.fixture
async def cluster(monkeypatch):
    monkeypatch.setattr("node.base.limits.IDENTITY_READ_MIN_INTERVAL_S", 0.0)
    monkeypatch.setattr("node.services.identity.directory_backup.EXPORT_PAGE_BYTES", 700)
    return Identities()


async def restore(cluster, records):
    await cluster.identity().backup.restore_page(records, deadline=cluster.by(30))


async def export(cluster, cursor="", node=1):
    records, cursor = await cluster.identity(node).backup.export_page(
        cursor, deadline=cluster.by(30)
    )
    return records + (await export(cluster, cursor, node) if cursor else [])


@pytest.mark.parametrize("seed", range(5))
async def test_an_interrupted_restore_has_only_complete_identities_and_continues(
    cluster, seed, monkeypatch
):
    rng = random.Random(seed)
    monkeypatch.setattr(plan, "PAGE_IDENTITIES", seed + 1)
    for _ in BACKUP.identities:
        found = Backup(identities=await export(cluster))
        assert {*found.identities} <= {*BACKUP.identities}
        check_restorable(found)
        rest = plan.plan_restore(BACKUP, found, ROOT_USER)
        assert not rest.conflicts
        for _ in range(rng.randint(1, 2)):
            await restore(cluster, next(rest.iter_pages()).identities)
    assert await export(cluster) == BACKUP.identities


async def test_an_export_never_mixes_versions(cluster):
    await restore(cluster, sort_records(BACKUP.identities))
    first, cursor = await cluster.identity().backup.export_page("", deadline=cluster.by(30))
    await restore(cluster, [user("zoe")])
    assert first + await export(cluster, cursor) == BACKUP.identities
    with pytest.raises(CodedError) as error:
        await export(cluster, cursor, node=2)
    assert error.value.code == "OperationAborted"


@pytest.mark.parametrize(
    "record",
    [
        user("bob"),
        user("eve", "main-bob"),
        user("eve", ROOT_USER),
        replace(user("bob"), name="eve"),
        replace(user("eve"), groups=("missing",)),
        replace(user("eve"), account="9" * 12),
        replace(user("eve"), kind="robots"),
        IdentityRecord(
            ACCOUNT_ID,
            "master_keys",
            "holdfast",
            msgpack.encode({"name": "holdfast", "versions": [bytes(32)]}),
        ),
    ],
)
async def test_a_page_with_a_conflicting_or_invalid_record_changes_nothing(cluster, record):
    await restore(cluster, sort_records(BACKUP.identities))
    with pytest.raises((CodedError, AccessKeyExists)):
        await restore(cluster, [user("valid"), record])
    assert await export(cluster) == BACKUP.identities


def test_an_incomplete_backup_is_refused_before_its_first_page():
    with pytest.raises(InvalidBackup):
        check_restorable(Backup(identities=[r for r in BACKUP.identities if r.kind != "policies"]))


def test_an_unfinished_migration_is_reported_and_not_restored():
    bucket = BucketRecord("moving", 1.0, "root", {"migration": "old/moving", "acl": "a"})
    found = plan.plan_restore(Backup(buckets=[bucket]), Backup(), ROOT_USER)
    assert found.buckets[0].settings == {"acl": "a"} and "old/moving" in found.warnings[0]
