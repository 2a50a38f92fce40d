"""Which buckets count as having a copy elsewhere, in the admin API, the console and a backup."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from node.api.admin import models
from node.base.model.copy_coverage import OtherStores, find_copy_gap, find_own_targets
from node.base.model.encryption import DEFAULT_ENCRYPTION
from node.base.model.replication import REPLICATION
from node.base.model.standby import Role
from node.services.backup.contents import Backup, BucketRecord
from node.services.backup.plan import describe_buckets_without_copy
from tests.fakes.console_server import Console
from tests.fakes.standby_status import make_status
from tests.unit.api.console.users import allow, user

KMS = (
    "<SourceSelectionCriteria><SseKmsEncryptedObjects><Status>Enabled</Status>"
    "</SseKmsEncryptedObjects></SourceSelectionCriteria>"
)
PREFIX, TAG = "<Prefix>a/</Prefix>", "<Tag><Key>a</Key><Value>b</Value></Tag>"
USES_KMS = {DEFAULT_ENCRYPTION: "aws:kms k"}


def rule(target="far", only="", status="Enabled", more="", priority=1):
    return (
        f"<Rule><Priority>{priority}</Priority><Filter>{only}</Filter><Status>{status}</Status>{more}"
        f"<Destination><Bucket>arn:aws:s3:{target}::copy</Bucket></Destination>"
        "<DeleteMarkerReplication/></Rule>"
    )


def with_rules(*rules):
    return {REPLICATION: f"<ReplicationConfiguration>{''.join(rules)}</ReplicationConfiguration>"}


@pytest.mark.parametrize(
    ("settings", "gap"),
    [
        ({}, "no_rule"),
        (with_rules(rule(status="Disabled")), "no_rule"),
        (with_rules(rule()), None),
        (with_rules(rule(only="<Prefix/>")), None),
        (with_rules(rule(only=PREFIX)), "partial"),
        (with_rules(rule(only=TAG)), "partial"),
        (with_rules(rule(only=f"<Not>{PREFIX}</Not>")), "partial"),
        (with_rules(rule(only=PREFIX, priority=2), rule()), None),
        (with_rules(rule("own")), "same_store"),
        (with_rules(rule("own"), rule(only=PREFIX)), "partial"),
        (with_rules(rule("own"), rule()), None),
        (with_rules(rule()) | USES_KMS, "partial"),
        (with_rules(rule(more=KMS)) | USES_KMS, None),
        (with_rules(rule(only=PREFIX, priority=2), rule(more=KMS)) | USES_KMS, "partial"),
    ],
    ids=lambda value: "settings" if isinstance(value, dict) else None,
)
def test_only_a_whole_copy_in_another_store_counts(settings, gap):
    assert find_copy_gap(settings, OtherStores(["own"])) == gap


def test_a_target_with_an_address_of_this_store_is_recognized():
    endpoints = {
        "loopback": "http://127.0.0.1:9000",
        "member": "https://NODE2:9000",
        "proxy": "https://s3.example.com:443",
        "other-port": "http://localhost:9100",
        "other-host": "http://node3:9000",
    }
    settings = SimpleNamespace(
        s3_listen=("0.0.0.0", 9000),
        s3_url="https://s3.example.com",
        replication_targets={name: SimpleNamespace(endpoint=e) for name, e in endpoints.items()},
    )
    assert find_own_targets(settings, ["node2:9002"]) == ["loopback", "member", "proxy"]


def test_a_backup_names_few_of_many_buckets():
    kinds = [{}, with_rules(rule("own")), with_rules(rule(only=PREFIX)), with_rules(rule())]
    buckets = [BucketRecord(f"b{n}", 0.0, "root", kinds[n % 4]) for n in range(10_000)]
    lines = describe_buckets_without_copy(Backup(buckets=buckets, own_targets=["own"]))
    assert [line.partition(": ")[2].split(", ")[0] for line in lines] == ["b0", "b1", "b2"]
    assert all(line.endswith(" and 2,490 more") and len(line) < 200 for line in lines)


@pytest.fixture
async def console():
    found = Console()
    root = await found.logged_in()
    for name, settings in {
        "bare": {},
        "copied": with_rules(rule()),
        "loop": with_rules(rule("own")),
    }.items():
        await root.post("/api/buckets", json={"name": name})
        await found.store.configure_bucket(
            name, lambda s, new=settings: s.update(new), deadline=1e9
        )
    return found


async def test_the_lists_mark_the_buckets_without_a_copy(console):
    root = await console.logged_in()
    assert (await root.get("/admin/v1/replication?after=bare")).json()["buckets"] == [
        {"name": "copied", "destinations": ["far/copy"], "gap": ""},
        {"name": "loop", "destinations": ["own/copy"], "gap": "same_store"},
    ]
    rows = (await root.get("/buckets")).text.split('<th scope="row">')[1:]
    assert ["No copy elsewhere" in row for row in rows] == [True, False, True]
    for name, is_advised in {"bare": True, "copied": False, "loop": True}.items():
        page = await root.get(f"/buckets/{name}/summary")
        assert (f"replication add {name} --to" in page.text) == is_advised


async def test_only_those_who_can_add_replication_are_advised_to(console):
    async def list_advising(client):
        paths = ("/buckets", "/buckets/bare/summary", "/cluster")
        pages = [(await client.get(path)).raise_for_status().text for path in paths]
        return ["replication add" in page or "data-may-replicate" in page for page in pages]

    reads = allow(["s3:List*", "admin:Get*"])
    owner = await user(console, "owner", reads, allow("s3:*", "arn:aws:s3:::*"))
    assert await list_advising(owner) == [True] * 3
    assert await list_advising(await user(console, "viewer", reads)) == [False] * 3
    console.view.link = make_status(Role.STANDBY)
    assert await list_advising(owner) == [False] * 3


@pytest.mark.parametrize(
    ("found", "label"),
    [
        ({}, "Verified"),
        ({"waiting": 1}, "Catching up"),
        ({"verified_s": None}, "Not verified"),
        ({"verified_s": 1.0}, "Not verified lately"),
        ({"problem": "no response"}, "Not verified"),
        ({"is_bucket_absent": True}, "Incomplete"),
        ({"failed": 1, "verified_s": None}, "Incomplete"),
        *(({name: 1}, "Incomplete") for name in ("missing", "unsent", "different", "superseded")),
    ],
    ids=str,
)
async def test_a_copy_is_verified_only_if_the_comparison_found_everything(console, found, label):
    async def get_status(bucket, *, deadline):
        recent = {"verified_s": console.clock.now() - 86400}
        there = models.DestinationBacklog(name="far/copy", **recent | found)
        return models.ReplicationStatus(bucket=bucket, destinations=(there,))

    console.view.replication_status = get_status
    root = await console.logged_in()
    for path in ("/buckets/copied/summary", "/migrations"):
        page = (await root.get(path)).text
        assert f">{label}<" in page and (">Verified<" in page) == (label == "Verified")


async def test_the_summary_shows_destinations_only_with_the_admin_permission(console):
    reader = await user(console, "reader", allow("s3:ListBucket"))
    page = await reader.get("/buckets/copied/summary")
    assert page.status_code == 200 and "default/there" not in page.text
    root = await console.logged_in()
    assert "default/there" in (await root.get("/buckets/copied/summary")).text
