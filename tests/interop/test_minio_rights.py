"""Imported identities have the rights that they had: the same requests go to a real MinIO and to Holdfast.

No request that MinIO denies may be allowed, and the import has to name every request that only MinIO allows.
RIGHTS_SEED and RIGHTS_USERS select other and more generated identities.
"""

from __future__ import annotations

import json
import os
import random
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from iam.foreign_policies import translate_bucket_policy
from tests.interop.minio_identities import (
    SECRET,
    Identities,
    PolicyGenerator,
    export_archive,
    policy,
    statement,
)
from tests.interop.s3_probes import (
    ALLOWED,
    BUCKET_PROBES,
    DENIED,
    OBJECT_PROBES,
    PROBES,
    ProbeClient,
)
from tests.servers import holdfast as ours
from tests.servers import minio as theirs

SEED = int(os.environ.get("RIGHTS_SEED", "25"))
USERS = int(os.environ.get("RIGHTS_USERS", "24"))
SAMPLE = 45  # requests with each generated key
ALL = statement("Allow", "*")
ADMIN = "/minio/admin/v3/"
# For each request that only MinIO may allow: the words by which the import names that.
NAMED = {
    "GetObjectTagging of a missing key": "GetObjectTagging of a missing key",
    "Delete website": "DeleteBucketWebsite",
    "DeleteObject with a needless bypass": "x-amz-bypass-governance-retention needs",
    "PutObjectRetention with a bypass": "also needs s3:PutObjectRetention",
}
# The requests in which MinIO does not test a key against the effect. Only a policy with that key may differ.
BY_EFFECT = {
    "CopyObject|UploadPartCopy": "ObjectTag",
    "PostObject with encryption": "s3:x-amz-server-side-encryption",
    "DeleteObjects (by version|with a bypass)": "s3:versionid",
    "PutObjectLegalHold": "s3:object-lock-legal-hold",
    ".* with a retention": "s3:object-lock-remaining-retention-days",
}


def examples():
    """Returns identities that each show one rule."""
    found = Identities()
    found.add_user("no-delete", ALL, statement("Deny", "DeleteObject"))
    found.add_user("no-read", ALL, statement("Deny", "GetObject"))
    found.add_user(
        "no-versions", ALL, statement("Deny", "DeleteObjectVersion ListBucketVersions *Policy")
    )
    found.add_user("objects-only", statement("Allow", "*", "data/*"))
    found.add_user(
        "four-actions",
        statement("Allow", "ListBucket GetObject PutObject DeleteObject", "data data/*"),
    )
    found.add_user("home", statement("Allow", "*", "data/home/${aws:userid}/*"))
    unencrypted = {"Null": {"s3:x-amz-server-side-encryption": [True]}}
    found.add_user("encrypts", ALL, statement("Deny", "PutObject", "*", unencrypted))
    found.add_user("star-denied", ALL, statement("Deny", "*", "other/*") | {"Action": ["*"]})
    found.add_user("star-allowed", statement("Allow", "*", "data/pub/*") | {"Action": ["*"]})
    found.users |= {name: [name] for name in ("readonly", "writeonly", "readwrite", "consoleAdmin")}
    found.users |= {name: ["readwrite"] for name in ("disabled", "in-disabled-group", "in-group")}
    found.groups |= {"off": (["in-disabled-group"], []), "careful": (["in-group"], ["no-delete"])}
    found.keys |= {
        "key-of-home": ("home", None),
        "key-of-disabled": ("disabled", None),
        "key-in-disabled-group": ("in-disabled-group", None),
        "key-disabled": ("readwrite", None),
        "key-emptied": ("readwrite", policy()),
        "key-lists-versions": ("four-actions", policy(statement("Allow", "ListBucketVersions"))),
        "key-of-root": (theirs.USER, policy(ALL, statement("Deny", "DeleteObject"))),
    }
    for name in (
        "GetUser",
        "ListUsers",
        "GetPolicy",
        "ServerInfo",
        "ExportIAM",
        "CreateServiceAccount",
        "EnableUser",
    ):
        found.add_user(f"only-{name}", statement("Allow", f"admin:{name}"))
        found.add_user(
            f"not-{name}", statement("Allow", "admin:*"), statement("Deny", f"admin:{name}")
        )
    return found  # fmt: skip


class Pair:
    def __init__(self, servers):
        self.minio, self.holdfast = theirs.Minio(servers), ours.Holdfast(servers, drives=1)
        self.old = ProbeClient(self.minio.url, (theirs.USER, theirs.PASSWORD))
        self.new = ProbeClient(self.holdfast.url, (ours.USER, ours.PASSWORD))
        self.identities = examples()
        self.identities.generate(PolicyGenerator(SEED, self.accepts), USERS)
        self.identities.create(self.minio)
        for words in (
            "user disable old disabled",
            "group disable old off",
            "user svcacct disable old key-disabled",
        ):
            self.minio.mc("admin", *words.split())
        self.output = self.run_import("first.zip")

    def run_import(self, name):
        archive = export_archive(self.minio, name)
        return self.holdfast.command("iam", "import", archive, "--root", theirs.USER, "--partial")

    def accepts(self, document):
        is_public = "Principal" in document["Statement"][0]
        path = "/data?policy" if is_public else f"{ADMIN}add-canned-policy?name=trial"
        response, _ = self.old.send(self.old.root, f"PUT {path}", {}, json.dumps(document))
        if response.status < 300:
            self.old.as_root(f"DELETE {path.replace('add-', 'remove-')}")
        return response.status < 300

    def compare(self, key, requests, named=NAMED):
        """Sends (probe, bucket, folder) to both servers with `key`. Returns MinIO's outcome of each request."""
        keys = key and (key, SECRET)
        with ThreadPoolExecutor(2) as pool:
            old, new = pool.map(
                lambda server: [server.ask(keys, *each) for each in requests], (self.old, self.new)
            )
        wrong = []
        for (probe, *place), there, here in zip(requests, old, new, strict=True):
            if there[0] == DENIED and here[0] == ALLOWED:
                wrong.append(("WIDENED", probe.name, *place, here[1]))
            elif there[0] == ALLOWED and here[0] == DENIED:
                words = named.get(probe.name) or self.name_stricter_condition(key, probe)
                if not words or words not in self.output:
                    wrong.append(("NOT NAMED", probe.name, *place, there[1]))
            elif probe.name == "ListBuckets" and bucket_names(there[2]) != bucket_names(here[2]):
                wrong.append(("OTHER BUCKETS", bucket_names(there[2]), bucket_names(here[2])))
        assert not wrong, "\n".join(map(str, (key, *wrong, self.policies_of(key))))
        return [each[0] for each in old]

    def name_stricter_condition(self, key, probe):
        policies = self.policies_of(key)
        applies = any(
            re.match(name, probe.name) and tested in policies for name, tested in BY_EFFECT.items()
        )
        return applies and "a condition must also hold for what a request really"

    def policies_of(self, key):
        found = self.identities
        user, own = found.keys.get(key, (key, None))
        names = [*found.users.get(user, ())]
        names += [each for members, has in found.groups.values() if user in members for each in has]
        return json.dumps([own, *(found.policies.get(name, name) for name in names)])

    def sample(self, key, count=SAMPLE):
        pick = random.Random(f"{SEED} {key}")
        user = self.identities.keys.get(key, (key,))[0]
        folders = ("pub/", "pub/", "é/", f"home/{user}/")
        probes = [PROBES["ListBuckets"], *pick.sample([*OBJECT_PROBES * 2, *BUCKET_PROBES], count)]
        return [
            (each, pick.choice(("data", "data", "data-eu")), pick.choice(folders))
            for each in probes
        ]


def bucket_names(listing):
    return re.findall("<Name>(.*?)</Name>", listing)


def everything(folder="pub/"):
    return [(probe, "data", folder) for probe in PROBES.values()]


@pytest.fixture(scope="module")
def pair(servers):
    return Pair(servers)


def test_probes_perform_the_named_operations(pair):
    """A probe that a server refused as malformed would look allowed, whatever the policy."""
    for server in (pair.old, pair.new):
        for probe in OBJECT_PROBES:
            _, status, text = server.ask(server.root, probe, "data", "pub/")
            is_absent = re.search("missing key|null version|GetObject of a folder", probe.name)
            # Holdfast has ACLs switched off, and MinIO has no legal hold to show before one is set.
            is_unset = re.match("PutObjectAcl|GetObjectLegalHold", probe.name) and status in (
                400,
                404,
            )
            assert is_unset or (status == 404 if is_absent else status < 300), (probe.name, text)


@pytest.mark.parametrize(
    ("key", "allowed", "denied"),
    [
        ("no-delete", "GetObject by version", "DeleteObject by version"),
        ("no-read", "DeleteObject by version", "GetObject by version"),
        ("no-versions", "ListObjectVersions of all", "DeleteObjects by version"),
        ("objects-only", "ListObjectsV2 of all", "CreateBucket"),
        ("four-actions", "PutObject with tags", "PutObjectTagging"),
        ("home", "GetObject of a missing key", "ListObjects of a folder"),
        ("encrypts", "PutObject with encryption", "PutObject"),
        ("key-of-home", "PutObject", "ListBuckets"),
        ("readonly", "ListBuckets", "ListObjects of all"),
        ("writeonly", "CompleteMultipartUpload", "AbortMultipartUpload"),
        ("in-group", "Put policy", "DeleteObjects by version"),
        ("key-of-root", "CreateBucket", "DeleteObject by version"),
        ("key-lists-versions", "Delete website", "ListObjectVersions of all"),
    ],
)
def test_every_request_with_a_typical_policy(pair, key, allowed, denied):
    folder = "home/home/" if "home" in key else "pub/"
    outcomes = dict(zip(PROBES, pair.compare(key, everything(folder)), strict=True))
    assert (outcomes[allowed], outcomes[denied]) == (ALLOWED, DENIED)


@pytest.mark.parametrize(
    "key",
    [
        "disabled",
        "key-of-disabled",
        "in-disabled-group",
        "key-in-disabled-group",
        "key-disabled",
        "key-emptied",
        "star-denied",
    ],
)
def test_key_without_permissions_in_minio_gets_none(pair, key):
    requests = [
        (PROBES[name], "data", "pub/") for name in ("GetObject", "PutObject", "ListBuckets")
    ]
    assert pair.compare(key, requests) == [DENIED] * 3


@pytest.mark.parametrize("step", [3, pytest.param(1, marks=pytest.mark.full)])
def test_generated_identities(pair, step):
    keys = [key for key in (*pair.identities.users, *pair.identities.keys) if "random" in key]
    keys = keys[::step]
    outcomes = Counter(each for key in keys for each in pair.compare(key, pair.sample(key)))
    assert min(outcomes[ALLOWED], outcomes[DENIED]) > outcomes.total() / 5, outcomes


def test_rights_that_minio_grants_by_accident_are_withheld_and_named(pair):
    words = "the policy 'star-allowed': the action \"*\" is limited to its resources"
    assert pair.compare(
        "star-allowed", [(PROBES["GetObject"], "data", "é/")], {"GetObject": words}
    ) == [ALLOWED]
    assert pair.new.ask(("star-allowed", SECRET), PROBES["GetObject"], "data", "é/")[0] == DENIED
    assert pair.new.ask(("star-allowed", SECRET), PROBES["GetObject"], "data", "pub/")[0] == ALLOWED


def test_administration(pair):
    calls = (
        "GET info", "GET storageinfo", "GET datausageinfo", "GET list-users", "GET user-info?accessKey=home",
        "GET groups", "GET group?group=off", "GET list-canned-policies", "GET info-canned-policy?name=home",
        "GET idp/builtin/policy-entities", "GET list-service-accounts?user=home", "GET export-iam",
        "GET info-service-account?accessKey=key-of-home", "GET get-bucket-quota?bucket=data",
        "PUT set-user-status?accessKey=home&status=enabled", "PUT set-group-status?group=careful&status=enabled",
        "PUT set-user-or-group-policy?policyName=home&userOrGroup=home&isGroup=false",
    )  # fmt: skip
    keys = [key for key in pair.identities.users if key.startswith(("only-", "not-"))]
    found = {
        (key, call): [
            server.send((key, SECRET), call.replace(" ", f" {ADMIN}"))[0].status
            for server in (pair.old, pair.new)
        ]
        for key in (*keys, "consoleAdmin", "readwrite", "star-denied")
        for call in calls
    }
    assert {request: both for request, both in found.items() if both[0] != both[1]} == {}
    assert {both[0] for both in found.values()} == {200, 403}
    assert "to manage their own service accounts" in pair.output


def test_a_second_export_changes_nothing(pair):
    assert "created:" not in (output := pair.run_import("second.zip"))
    assert "Everything else already exists" in output
    first, second = (
        (pair.minio.servers.dir / name).read_bytes() for name in ("first.zip", "second.zip")
    )
    assert first != second


@pytest.mark.parametrize("count", [1, pytest.param(USERS // 6, marks=pytest.mark.full)])
def test_policies_that_arrive_through_mc(pair, count):
    """With NotAction: MinIO cannot export such a policy, so this test comes after the exports."""
    servers, generator = pair.minio.servers, PolicyGenerator(SEED, pair.accepts)
    aliases = {"old": pair.minio.target, "new": pair.holdfast.target}
    users = [f"direct{count}-{number}" for number in range(count)]
    for user in users:
        key = f"key-of-{user}"
        pair.identities.add_user(user, *generator.policy(not_action=True)["Statement"])
        pair.identities.keys[key] = (user, generator.policy())
        (servers.dir / "user.json").write_text(json.dumps(pair.identities.policies[user]))
        (servers.dir / "key.json").write_text(json.dumps(pair.identities.keys[key][1]))
        for alias in aliases:
            for words in (
                f"policy create {alias} {user} user.json",
                f"user add {alias} {user} {SECRET}",
                f"policy attach {alias} {user} --user {user}",
                f"user svcacct add {alias} {user} --access-key {key} --secret-key {SECRET} --policy key.json",
            ):
                theirs.mc(servers, "admin", *words.split(), **aliases)
        for each in (user, key):
            pair.compare(each, pair.sample(each))
        _, text = pair.new.as_root(f"GET {ADMIN}info-canned-policy?name={user}")
        assert json.loads(text) == pair.identities.policies[user]
    assert any("NotAction" in str(pair.identities.policies[user]) for user in users)


def test_bucket_policies_concern_anonymous_requests_only(pair):
    everyone = {"Principal": {"AWS": ["*"]}}
    generator = PolicyGenerator(SEED, pair.accepts)
    documents = [
        policy(statement("Deny", "*", "data data/*") | everyone),
        policy(statement("Allow", "*", "data/*") | everyone),
        policy(statement("Allow", "ListBucket GetObject PutObject", "data data/*") | everyone),
        *(generator.policy(principal=everyone["Principal"]) for _ in range(USERS // 4)),
    ]
    outcomes = Counter()
    for number, document in enumerate(documents):
        pair.old.as_root("PUT /data?policy", {}, json.dumps(document))
        text, lost = translate_bucket_policy(pair.old.as_root("GET /data?policy")[1], "data")
        pair.new.as_root("PUT /data?policy", {}, text)
        pair.identities.add_user(None, *document["Statement"])
        named = dict(NAMED)
        if any("s3:DeleteObjectVersion" in each for each in lost):
            named |= {name: "" for name in PROBES if re.match("DeleteObjects? (by|with a)", name)}
        probes = random.Random(f"{SEED} {number}").sample(
            [*OBJECT_PROBES, *BUCKET_PROBES[:8]], SAMPLE
        )
        outcomes.update(pair.compare(None, [(each, "data", "pub/") for each in probes], named))
        signed = [(PROBES[name], "data", "pub/") for name in ("GetObject", "PutObject")]
        assert pair.compare("readonly", signed) == [ALLOWED, DENIED]
    assert min(outcomes[ALLOWED], outcomes[DENIED]) > outcomes.total() / 10, outcomes
