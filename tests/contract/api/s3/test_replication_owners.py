"""Real nodes refuse and report replication into another account's remote bucket, also after a restore."""

from __future__ import annotations

import json

from botocore.credentials import Credentials

from tests.authorization.server import ROOT, Server, run_server
from tests.servers.process import free_port, until
from tests.unit.services.replication.replicating_cluster import TO_COPY

VERSIONED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def add_account(node, name):
    found = node.admin("/accounts", json.dumps({"name": name}).encode())
    return Credentials(found["access_key"], found["secret_key"])


def add_bucket(node, key, name):
    node.s3(key, "PUT", f"/{name}").checked()
    node.s3(key, "PUT", f"/{name}?versioning", VERSIONED).checked()


def put_rule(node, key, name, to):
    return node.s3(key, "PUT", f"/{name}?replication", (TO_COPY % to).encode())


def as_target(port, key):
    return f"default=http://{key.access_key}:{key.secret_key}@127.0.0.1:{port}"


def list_collisions(node):
    problems = json.loads(node.command("status", "--json"))["problems"]
    return [each for each in problems if each["code"] == "ReplicationCollision"]


def test_another_account_cannot_overwrite_the_off_site_copy(tmp_path, monkeypatch):
    monkeypatch.setattr("node.api.admin.routes.backup.EXPORT_PAGE_BUCKETS", 1)
    (tmp_path / "passphrase").write_text("a long passphrase")
    backup = (tmp_path / "backup", "--passphrase-file", tmp_path / "passphrase")
    with run_server() as offsite:
        key = add_account(offsite, "backup")
        add_bucket(offsite, key, "copy")
        settings = {"HOLDFAST_REPLICATION_TARGETS": as_target(offsite.port, key)}
        with run_server(**settings) as node:
            tenant = add_account(node, "tenant")
            add_bucket(node, tenant, "theirs")
            add_bucket(node, ROOT, "photos")
            node.s3(tenant, "PUT", "/unversioned").checked()
            assert put_rule(node, tenant, "unversioned", "copy").status == 400  # and claims nothing
            put_rule(node, ROOT, "photos", "copy").checked()
            refused = put_rule(node, tenant, "theirs", "copy")
            assert refused.field("Code") == "AccessDenied" and b"photos" not in refused.body
            assert node.s3(tenant, "GET", "/theirs?replication").status == 404

            node.s3(ROOT, "PUT", "/photos/a", b"original").checked()
            until("the copy", lambda: offsite.s3(key, "GET", "/copy/a").body == b"original")
            node.s3(ROOT, "DELETE", "/photos?replication").checked()
            assert put_rule(node, tenant, "theirs", "copy").status == 403
            put_rule(node, tenant, "theirs", "another").checked()
            node.command("backup", "create", *backup)
        with run_server(**settings) as restored:
            restored.command("backup", "restore", *backup)
            assert put_rule(restored, tenant, "theirs", "copy").status == 403
            put_rule(restored, ROOT, "photos", "copy").checked()


def test_a_target_that_is_this_store_gives_no_access_to_other_accounts_buckets(monkeypatch):
    port = free_port(2)
    monkeypatch.setattr("tests.authorization.server.free_port", lambda _count: port)
    settings = {"HOLDFAST_REPLICATION_TARGETS": as_target(port, ROOT)}
    with run_server(**settings) as node:
        tenant = add_account(node, "tenant")
        for key, name in ((tenant, "theirs"), (tenant, "mirror"), (ROOT, "photos")):
            add_bucket(node, key, name)
        assert put_rule(node, tenant, "theirs", "photos").status == 403
        put_rule(node, tenant, "theirs", "mirror").checked()

        put_rule(node, tenant, "theirs", "later").checked()
        add_bucket(node, ROOT, "later")
        node.s3(tenant, "PUT", "/theirs/a", b"the tenant's").checked()
        until("the problem", lambda: list_collisions(node))
        (problem,) = list_collisions(node)
        assert problem["needs_action"] and "theirs" in problem["summary"]
        assert node.s3(ROOT, "GET", "/later/a").status == 404

        node.stop()
        shared = Server(
            node.folder, **settings, HOLDFAST_REMOTE_BUCKET_OWNERS="default/later=tenant"
        )
        try:
            shared.start()
            until("the copy", lambda: shared.s3(ROOT, "GET", "/later/a").status == 200)
            assert list_collisions(shared) == []
        finally:
            shared.stop()
