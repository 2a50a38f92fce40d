"""Generates identities from a seed, and creates them in a real MinIO."""

from __future__ import annotations

import json
import random
import zipfile
from dataclasses import dataclass, field

SECRET = "the-same-secret"
ARN = "arn:aws:s3:::"

_OBJECT_ACTIONS = """
    GetObject GetObjectVersion PutObject DeleteObject DeleteObjectVersion GetObjectTagging PutObjectTagging
    DeleteObjectTagging GetObjectVersionTagging PutObjectVersionTagging DeleteObjectVersionTagging GetObjectAttributes
    GetObjectVersionAttributes GetObjectRetention PutObjectRetention GetObjectLegalHold PutObjectLegalHold
    BypassGovernanceRetention AbortMultipartUpload ListMultipartUploadParts
"""
_BUCKET_ACTIONS = """
    ListBucket ListBucketVersions ListBucketMultipartUploads ListAllMyBuckets GetBucketLocation HeadBucket CreateBucket
    DeleteBucket GetBucketPolicy PutBucketPolicy DeleteBucketPolicy GetBucketVersioning PutBucketVersioning
    GetBucketTagging PutBucketTagging PutLifecycleConfiguration PutBucketObjectLockConfiguration GetBucketCors
    PutBucketCors
"""
_WILDCARDS = "* * * Get* Put* List* Delete* *Object GetObject* *Version* *Tagging ?etObject *Bucket* GetObjectV*"
_COMMON = "GetObject PutObject DeleteObject ListBucket"
_ACTIONS = (
    f"{_OBJECT_ACTIONS} {_BUCKET_ACTIONS} {_WILDCARDS} {_WILDCARDS} {_COMMON} {_COMMON}".split()
)
_RESOURCES = """
    * * * data data/* data/* data* data/ data? data-* d?ta/* */pub/* data/pub/* data/pub data/pub/tagged data/*/new-*
    data/?/* data/??/* data/home/${aws:username}/* data/home/${aws:userid}/* data/home/${jwt:sub}/* data-eu data-eu/*
""".split()  # noqa: SIM905
_CONDITIONS = (
    ("StringLike", "s3:prefix", ["pub/*", "home/${aws:username}/*"]),
    ("StringNotLike", "s3:prefix", ["pub/*"]),
    ("StringEquals", "s3:prefix", ["", "pub/"]),
    ("StringEquals", "s3:delimiter", ["/"]),
    ("Null", "s3:prefix", [True]),
    ("NumericLessThanEquals", "s3:max-keys", [10]),
    ("NumericNotEquals", "s3:max-keys", [10]),
    ("NumericGreaterThanIfExists", "s3:max-keys", [10]),
    ("StringEquals", "s3:ExistingObjectTag/team", ["red"]),
    ("StringNotEquals", "s3:ExistingObjectTag/team", ["red"]),
    ("StringEqualsIgnoreCase", "s3:RequestObjectTag/team", ["BLUE", "green"]),
    ("ForAllValues:StringEquals", "s3:RequestObjectTagKeys", ["team"]),
    ("ForAllValues:StringNotEquals", "s3:RequestObjectTagKeys", ["team"]),
    ("ForAnyValue:StringNotLike", "s3:RequestObjectTagKeys", ["co*"]),
    ("StringEquals", "s3:versionid", [""]),
    ("StringNotEquals", "s3:versionid", ["null"]),
    ("Null", "s3:versionid", [False]),
    ("StringLike", "aws:Referer", ["https://example.com/*"]),
    ("StringLike", "aws:Referer", ["*"]),
    ("Null", "aws:Referer", [True]),
    ("StringLike", "aws:UserAgent", ["probe/?"]),
    ("StringEquals", "aws:principaltype", ["User"]),
    ("StringNotEquals", "aws:principaltype", ["AssumedRole"]),
    ("StringLike", "aws:userid", ["*1", "*2", "*3"]),
    ("StringNotLike", "ldap:username", ["*4", "*5"]),
    ("StringNotEquals", "jwt:preferred_username", ["ann"]),
    ("IpAddress", "aws:SourceIp", ["127.0.0.0/8", "192.0.2.0/24"]),
    ("NotIpAddress", "aws:SourceIp", ["127.0.0.0/8"]),
    ("Bool", "aws:SecureTransport", ["false"]),
    ("DateLessThan", "aws:CurrentTime", ["2100-01-01T00:00:00Z"]),
    ("StringEquals", "s3:authType", ["REST-HEADER"]),
    ("StringEquals", "s3:signatureversion", ["AWS4-HMAC-SHA256"]),
    ("Null", "s3:x-amz-server-side-encryption", [True]),
    ("StringLike", "s3:x-amz-copy-source", ["/data/pub/*"]),
    ("StringEquals", "s3:object-lock-mode", ["GOVERNANCE"]),
    ("StringEquals", "s3:object-lock-legal-hold", ["ON", "OFF"]),
    ("NumericGreaterThan", "s3:object-lock-remaining-retention-days", [30]),
    ("DateNotEquals", "s3:object-lock-retain-until-date", ["2030-01-01T00:00:00Z"]),
)


def statement(effect, actions, resources="*", condition=None, *, element="Action"):
    """`actions` and `resources` are separated by blanks, without the prefixes of S3."""
    found = {
        "Effect": effect,
        element: [each if ":" in each else f"s3:{each}" for each in actions.split()],
        "Resource": [ARN + each for each in resources.split()],
    }
    return found | ({"Condition": condition} if condition else {})


def policy(*statements):
    return {"Version": "2012-10-17", "Statement": list(statements)}


class PolicyGenerator:
    """Makes random policies. `accepts` returns whether MinIO takes one: it ties each condition key to some actions."""

    def __init__(self, seed, accepts):
        self.random, self.accepts = random.Random(seed), accepts

    def policy(self, *, not_action=False, principal=None):
        pick = self.random
        effects = ["Allow", *pick.choices(("Allow", "Deny"), k=pick.randint(1, 3))]
        statements = [self._statement(each, not_action, principal) for each in effects]
        if pick.random() < 0.4:
            statements[0] = statement("Allow", "*", "data data/*" if principal else "*")
        return policy(
            *(each | ({"Principal": principal} if principal else {}) for each in statements)
        )

    def _statement(self, effect, not_action, principal):
        pick = self.random
        for _ in range(200):
            actions = " ".join(pick.sample(_ACTIONS, pick.randint(1, 4)))
            resources = " ".join(pick.sample(_RESOURCES, pick.randint(1, 3)))
            conditions = pick.sample(_CONDITIONS, pick.choice((0, 0, 1, 1, 2)))
            if conditions and pick.random() < 0.6:
                actions = "*"
            element = "NotAction" if not_action and pick.random() < 0.6 else "Action"
            condition = {operator: {key: values} for operator, key, values in conditions}
            found = statement(effect, actions, resources, condition, element=element)
            if not principal and pick.random() < 0.1:
                found["NotResource"] = found.pop("Resource")
            if self.accepts(policy(found | ({"Principal": principal} if principal else {}))):
                return found
        raise AssertionError("MinIO accepts none of the generated statements")


@dataclass
class Identities:
    """IAM test data by name: policies, users' policies, groups as (members, policies), keys as (user, policy)."""

    policies: dict = field(default_factory=dict)
    users: dict = field(default_factory=dict)
    groups: dict = field(default_factory=dict)
    keys: dict = field(default_factory=dict)

    def add_user(self, name, *statements):
        self.policies[name], self.users[name] = policy(*statements), [name]

    def generate(self, generator, users):
        pick = generator.random
        names = [f"random{number}" for number in range(users)]
        self.policies |= {name: generator.policy() for name in names}
        others = [*names, "readonly", "readwrite", "writeonly"]
        self.users |= {name: [name, *pick.sample(others, pick.choice((0, 0, 1)))] for name in names}
        for number in range(users // 5):
            self.groups[f"group{number}"] = (pick.sample(names, 2), pick.sample(others, 1))
        for name in pick.sample(names, users // 3):
            self.keys[f"key-of-{name}"] = (
                name,
                generator.policy() if pick.random() < 0.7 else None,
            )

    def create(self, minio):
        """Loads them through MinIO's own import, which takes one call where `mc admin user add` takes one each."""

        def mapping(names):
            return {"version": 1, "policy": ",".join(dict.fromkeys(names))}

        files = {
            "policies": self.policies,
            "users": {name: {"secretKey": SECRET, "status": "enabled"} for name in self.users},
            "groups": {
                name: {"version": 1, "status": "enabled", "members": members}
                for name, (members, _) in self.groups.items()
            },
            "svcaccts": {
                name: {"parent": user, "accessKey": name, "secretKey": SECRET, "status": "on", "sessionPolicy": own,
                       "claims": {"accessKey": name, "parent": user}}
                for name, (user, own) in self.keys.items()
            },
            "user_mappings": {name: mapping(each) for name, each in self.users.items() if each},
            "group_mappings": {name: mapping(each) for name, (_, each) in self.groups.items() if each},
        }  # fmt: skip
        with zipfile.ZipFile(minio.servers.dir / "generated.zip", "w") as archive:
            for name, content in files.items():
                archive.writestr(f"iam-assets/{name}.json", json.dumps(content))
        minio.mc("admin", "cluster", "iam", "import", "old", "generated.zip")


def export_archive(minio, name, kind="iam"):
    """Exports identities or buckets with `mc`, and returns the archive's path."""
    minio.mc("admin", "cluster", kind, "export", "old")
    written = "old-iam-info.zip" if kind == "iam" else "old-bucket-metadata.zip"
    return (minio.servers.dir / written).rename(minio.servers.dir / name)
