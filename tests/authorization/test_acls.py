"""Compares ACL decisions with a reference, for every combination of caller, owner, grantee and bucket policy.

AWS, "How Amazon S3 authorizes a request for an object operation" and "Access control list (ACL) overview".
"""

import itertools
import json
from typing import NamedTuple

import pytest
from botocore.credentials import Credentials

from tests.authorization.server import run_server

ACCOUNTS = ("host", "guest", "third")  # "host" owns the buckets
GROUPS = {
    "everyone": "http://acs.amazonaws.com/groups/global/AllUsers",
    "signed-in": "http://acs.amazonaws.com/groups/global/AuthenticatedUsers",
}
GRANTEES = (*ACCOUNTS, *GROUPS)
EVERYTHING = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
UNRELATED = {"Effect": "Allow", "Action": "s3:GetBucketCors", "Resource": "*"}


class Caller(NamedTuple):
    account: str  # "" if anonymous
    kind: str  # "owner", or a user: "plain" has no policy, "allowed" has s3:*, "bounded" also a narrow boundary


CALLERS = [
    Caller("", "anonymous"),
    *map(Caller._make, itertools.product(ACCOUNTS, ("owner", "plain", "allowed", "bounded"))),
]


def is_allowed(caller, owner, grantees, *, has_public_policy=False):
    """`owner` is the account of the object, or of the bucket for a write."""
    if caller.kind == "anonymous":
        return "everyone" in grantees or has_public_policy
    to_group = bool(GROUPS.keys() & grantees)
    # The user context: a user needs the consent of its own account, which may give it on its own resources.
    by_own_resource = caller.account == owner and (
        to_group or (has_public_policy and owner == "host")
    )
    if caller.kind == "bounded" or (caller.kind == "plain" and not by_own_resource):
        return False
    # The bucket or object context. Deviation: at AWS, a bucket policy grants nothing on another account's object.
    return caller.account in (owner, *grantees) or to_group or has_public_policy


def document(statement):
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


class Tenants:
    def __init__(self, server):
        self.server, self.keys, self.ids = server, {CALLERS[0]: None}, {}
        for account in ACCOUNTS:
            created = server.admin("/accounts", json.dumps({"name": account}).encode())
            owner = Credentials(created["access_key"], created["secret_key"])
            self.keys[Caller(account, "owner")] = owner
            self.ids[account] = server.s3(owner, "GET", "/").checked().field("ID")
            self._create_users(account, owner)

    def _create_users(self, account, owner):
        def iam(action, **parameters):
            return self.server.query(owner, "iam", action, **parameters).checked()

        narrow = iam("CreatePolicy", PolicyName="narrow", PolicyDocument=document(UNRELATED))
        for kind in ("plain", "allowed", "bounded"):
            boundary = narrow.field("Arn") if kind == "bounded" else None
            iam("CreateUser", UserName=kind, PermissionsBoundary=boundary)
            if kind != "plain":
                text = document(EVERYTHING)
                iam("PutUserPolicy", UserName=kind, PolicyName="all", PolicyDocument=text)
            self.keys[Caller(account, kind)] = iam("CreateAccessKey", UserName=kind).credentials()

    def grant(self, permission, *grantees):
        names = (f"uri={GROUPS[g]}" if g in GROUPS else f"id={self.ids[g]}" for g in grantees)
        return {f"x-amz-grant-{permission}": ",".join(names)}

    def put(self, account, target, body=b"", headers=None):
        owner = self.keys[Caller(account, "owner")]
        return self.server.s3(owner, "PUT", target, body, headers).checked()

    def create_bucket(self, name, *writers):
        headers = {"x-amz-object-ownership": "ObjectWriter", **self.grant("write", *writers)}
        self.put("host", f"/{name}", headers=headers)

    def list_allowed(self, method, target, headers=None):
        send = self.server.s3
        statuses = {c: send(self.keys[c], method, target, b"", headers).status for c in CALLERS}
        assert set(statuses.values()) <= {200, 204, 403}
        return {caller for caller, status in statuses.items() if status != 403}


@pytest.fixture(scope="module")
def tenants():
    with run_server() as server:
        yield Tenants(server)


@pytest.mark.parametrize("has_public_policy", [False, True])
@pytest.mark.parametrize("owner", ["host", "guest"])
def test_reading_an_object(tenants, owner, has_public_policy):
    bucket = f"read-{owner}-{int(has_public_policy)}"
    tenants.create_bucket(bucket, "guest")
    tenants.create_bucket(f"{bucket}-copies", "everyone")
    writers = tenants.list_allowed("PUT", f"/{bucket}-copies/k")
    if has_public_policy:
        public = {**EVERYTHING, "Principal": "*", "Resource": f"arn:aws:s3:::{bucket}/*"}
        tenants.put("host", f"/{bucket}?policy", document(public).encode())
    for grantee in GRANTEES:
        tenants.put(owner, f"/{bucket}/{grantee}", headers=tenants.grant("read", grantee))
        readers = {
            caller
            for caller in CALLERS
            if is_allowed(caller, owner, [grantee], has_public_policy=has_public_policy)
        }
        assert tenants.list_allowed("GET", f"/{bucket}/{grantee}") == readers, grantee
        source = {"x-amz-copy-source": f"{bucket}/{grantee}"}
        copiers = tenants.list_allowed("PUT", f"/{bucket}-copies/k", source)
        assert copiers == readers & writers, grantee


@pytest.mark.parametrize("grantee", GRANTEES)
def test_writing_to_a_bucket(tenants, grantee):
    """A grant of WRITE lets only the bucket's owner delete versions."""
    bucket = f"write-{grantee}"
    tenants.create_bucket(bucket, grantee)
    enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    tenants.put("host", f"/{bucket}?versioning", enabled)
    writers = {caller for caller in CALLERS if is_allowed(caller, "host", [grantee])}
    assert tenants.list_allowed("PUT", f"/{bucket}/k") == writers
    assert tenants.list_allowed("DELETE", f"/{bucket}/k") == writers
    assert tenants.list_allowed("DELETE", f"/{bucket}/k?versionId=null") == {
        caller for caller in CALLERS if is_allowed(caller, "host", [])
    }
