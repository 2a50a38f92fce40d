"""Calls minio-py's admin client, and prints each outcome as JSON. It runs with the interpreter of the test clients.

Arguments: "compared", "refused" or "ldap", the server's address, and root's keys.
"""

import inspect
import json
import re
import sys
import tempfile
from datetime import UTC, datetime, timedelta

from minio import MinioAdmin
from minio.credentials import StaticProvider
from minio.datatypes import PeerInfo, PeerSite, SiteReplicationStatusOptions
from minio.error import MinioAdminException
from urllib3 import PoolManager

PART, ADDRESS, ROOT, PASSWORD = sys.argv[1:]
SECRET = "a-secret-key"
outcomes, called = {}, {}


def policy(*actions, resource="data/*", **more):
    statement = {"Effect": "Allow", "Action": actions, "Resource": [f"arn:aws:s3:::{resource}"]}
    return {"Version": "2012-10-17", "Statement": [statement | more]}


class Recorder:
    """`recorder("label").method(...)` records the call's result or error, and the arguments that it used."""

    def __init__(self, key, secret=SECRET, **options):
        keys, options["http_client"] = (
            StaticProvider(key, secret),
            PoolManager(retries=False, timeout=60),
        )
        self.client = MinioAdmin(endpoint=ADDRESS, credentials=keys, secure=False, **options)

    def __call__(self, label):
        self.label = label
        return self

    def __getattr__(self, name):
        def call(*arguments, **named):
            method, label = getattr(self.client, name), f"{name}: {self.label}"
            assert label not in outcomes, label
            used = inspect.signature(method).bind(*arguments, **named).arguments
            called.setdefault(name, set()).update(used)
            try:
                outcomes[label] = json.loads(method(*arguments, **named) or "null")
            except (MinioAdminException, UnboundLocalError) as error:
                # The configuration calls fail again while they clean up.
                cause = error if isinstance(error, MinioAdminException) else error.__context__
                status, code = re.search(r"Status: (\d+).*?Code\W+(\w+)", str(cause), re.S).groups()
                outcomes[label] = {"error": [int(status), code]}

        return call


root = Recorder(ROOT, PASSWORD)


def users_and_groups():
    root("none").user_list()
    root("none").group_list()
    for name in ("ann", "bob"):
        root(name).user_add(name, SECRET)
    root("short secret").user_add("cat", "short")
    root("short name").user_add("c", SECRET)
    root("root's name").user_add(ROOT, SECRET)
    root("bob").user_disable("bob")
    root("disabled").user_info("bob")
    Recorder("bob")("disabled").account_info()
    root("bob").user_enable("bob")
    for method in ("user_info", "user_enable", "user_disable", "user_remove"):
        getattr(root("unknown"), method)("nobody")
    root("new").group_add("team", ["ann", "bob"])
    root("no members").group_add("idle", [])
    root("unknown member").group_add("team", ["nobody"])
    root("team").group_enable("team")
    root("idle").group_disable("idle")
    root("with members").group_remove("team")
    root("a member").group_remove("team", ["bob"])
    root("not a member").group_remove("team", ["bob"])
    root("unknown member").group_remove("team", ["nobody"])
    root("empty").group_remove("idle")
    root("team").group_info("team")
    root("one").group_list()
    for method in ("group_info", "group_enable", "group_disable", "group_remove"):
        getattr(root("unknown"), method)("nothing")
    Recorder("ann")("without permission").user_list()
    Recorder("ann")("itself").user_info("ann")
    Recorder(ROOT, PASSWORD, region="eu-west-1")("with a region").group_list()


def policies(file):
    root("document").policy_add("list", policy=policy("s3:ListBucket", resource="data"))
    root("file").policy_add("write", policy_file=file)
    root("invalid").policy_add("bad", policy=policy("s3:GetObject", Effect="Perhaps"))
    twice = policy("s3:GetObject", Sid="a")
    twice["Statement"] += policy("s3:PutObject", Sid="a")["Statement"]
    lower = {"effect": "Allow", "action": ["s3:GetObject"], "resource": ["arn:aws:s3:::data/*"]}
    for name, document in {
        "team:read": policy("s3:GetObject"),
        "Büro Nord": policy("s3:GetObject"),
        "principal": policy("s3:GetObject", Principal={"AWS": ["*"]}),
        "repeated-sid": twice,
        "id": {"ID": "one", **policy("s3:GetObject")},
        "lower-case": {"version": "2012-10-17", "statement": [lower]},
    }.items():
        root(name).policy_add(name, policy=document)
        root(name).policy_info(name)
    root("all").policy_list()
    root("unknown").policy_info("nothing")
    root("unknown").policy_remove("nothing")
    root("unused").policy_remove("id")
    root("user").policy_set("list,team:read", user="ann")
    root("group").policy_set("write", group="team")
    root("unknown policy").policy_set("nothing", user="ann")
    root("unknown user").policy_set("list", user="nobody")
    root("in use").policy_remove("list")
    root("user").attach_policy(["write", "Büro Nord"], user="bob")
    root("again").attach_policy(["write"], user="bob")
    root("group").attach_policy(["readonly"], group="team")
    root("unknown").attach_policy(["nothing"], user="bob")
    root("all").get_policy_entities([], [], [])
    root("some").get_policy_entities(["ann"], ["team"], ["write"])
    root("user").detach_policy(["Büro Nord"], user="bob")
    root("group").detach_policy(["readonly"], group="team")
    root("user").policy_unset("team:read", user="ann")
    root("not attached").policy_unset(["list"], group="team")
    root("with policies").user_list()


def access_keys(file):
    root("a user who manages keys").user_add("app", SECRET)
    root("for keys").policy_set("consoleAdmin", user="app")
    app, soon = Recorder("app"), datetime.now(UTC).replace(microsecond=0) + timedelta(days=2)
    details = {"name": "nightly", "description": "backups", "expiration": soon.isoformat()}
    listing = policy("s3:ListBucket", resource="data")
    app("plain").add_service_account(access_key="plain", secret_key=SECRET, status="enabled")
    app("twice").add_service_account(access_key="plain", secret_key=SECRET)
    app("file").add_service_account(access_key="file", secret_key=SECRET, policy_file=file)
    app("all").add_service_account(access_key="full", secret_key=SECRET, policy=listing, **details)
    lower = {name.lower(): value for name, value in listing.items()}
    app("lower case").add_service_account(access_key="lower", secret_key=SECRET, policy=lower)
    for key in ("file", "full", "lower", "nothing"):
        app(key).get_service_account(key)
    Recorder("lower")("beyond the key's policy").group_list()
    app("all").update_service_account(
        access_key="plain", secret_key=SECRET * 2, policy=listing, status="off", **details
    )
    app("file").update_service_account(access_key="full", policy_file=file)
    app("unknown").update_service_account(access_key="nothing", name="name")
    for key in ("file", "lower", "nothing"):
        app(key).delete_service_account(key)
    root("updated").get_service_account("plain")
    root("app").list_service_account("app")
    root("without keys").list_service_account("ann")


def buckets_and_cluster():
    root("set").bucket_quota_set("data", 10**9)
    root("set").bucket_quota_get("data")
    root("unknown").bucket_quota_set("nothing", 1)
    root("negative").bucket_quota_set("data", -1)
    root("unknown").bucket_quota_get("nothing")
    root("root").account_info()
    root("by prefix").account_info(prefix_usage=True)
    Recorder("ann")("reads and writes").account_info()
    Recorder("bob")("writes").account_info()
    root("none").policy_set("", user="bob")
    Recorder("bob")("no policy").account_info()
    root("set").bucket_quota_clear("data")
    root("cleared").bucket_quota_get("data")
    root("all").get_data_usage_info()
    root("all").info()
    root("bob").user_remove("bob")


def accepted_only_by_minio():
    root("unknown element").policy_add("typo", policy=policy("s3:GetObject", Conditions={"a": 1}))
    root("a/b").policy_add("a/b", policy=policy("s3:GetObject"))
    root("a:b").user_add("a:b", SECRET)
    root("spaces").user_add("cat", "a secret with spaces")
    root("a:b").group_add("a:b", ["ann"])


def refused():
    """Only Holdfast gets these: MinIO would stop, or contact other hosts."""
    call = root("refused")
    for method in ("service_stop", "update", "config_history", "top_locks"):
        getattr(call, method)()
    call.config_get("api")
    call.config_set("api", {"requests_max": "10"})
    call.config_reset("notify_webhook", "hook")
    call.config_restore("id")
    call.profile_start(("cpu",))
    call.kms_key_create("key")
    call.kms_key_status("key")
    call.add_site_replication([PeerSite("site", f"http://{ADDRESS}", ROOT, PASSWORD)])
    call.get_site_replication_info()
    call.get_site_replication_status(SiteReplicationStatusOptions())
    call.edit_site_replication(PeerInfo("id", f"http://{ADDRESS}", "0", "0"))
    call.remove_site_replication("site", all_sites=True)


def ldap():
    """Expects the user bob in the group devs."""
    bob, devs = "uid=bob,ou=people,dc=example,dc=com", "cn=devs,ou=groups,dc=example,dc=com"
    root("user").attach_policy_ldap(["readonly"], user="bob")
    root("group").attach_policy_ldap(["readonly"], group=devs)
    root("bob").list_access_keys_ldap(bob, "sts-only")
    root("all").list_access_keys_ldap_bulk([], "sts-only", all_users=True)
    root("user").policy_set("writeonly", user=bob)
    root("name").policy_set("diagnostics", user="bob")
    root("group").policy_set("writeonly", group=devs)
    root("replaced").detach_policy_ldap(["readonly"], user=bob)
    root("user").detach_policy_ldap(["diagnostics"], user=bob)
    root("group").detach_policy_ldap(["writeonly"], group=devs)


if PART == "refused":
    refused()
elif PART == "ldap":
    ldap()
else:
    with tempfile.NamedTemporaryFile("w", buffering=1) as written:
        print(json.dumps(policy("s3:PutObject")), file=written)
        users_and_groups()
        policies(written.name)
        access_keys(written.name)
        buckets_and_cluster()
    accepted_only_by_minio()
    root("all").service_restart()
public = {
    name: list(inspect.signature(method).parameters)[1:]
    for name, method in inspect.getmembers(MinioAdmin, inspect.isfunction)
    if not name.startswith("_")
}
json.dump({"outcomes": outcomes, "called": called, "public": public}, sys.stdout, default=list)
