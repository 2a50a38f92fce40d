"""Every policy condition key is either set by some request, or rejected in a Deny that could never apply.

The tests send real S3, IAM and STS requests over TLS and compare their contexts with `iam.condition_keys`.
"""

from __future__ import annotations

import json
import ssl
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import boto3
import httpx
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from iam import decide
from iam.bucket_grants import BUCKET_CREATED
from iam.condition_keys import CONDITION_KEYS, KeySource
from iam.document import PolicyKind
from iam.errors import MalformedPolicy
from iam.evaluate import Decision
from iam.evaluate import Request as Asked
from iam.patterns import normalize_condition_key
from iam.strict_validation import parse_submitted_policy
from node.api.s3.authorization.authorizer import S3Authorizer
from node.base.model.versions import SOURCE_ID
from node.base.protocol import record as records
from node.runtime.network.tls import CertificateStore
from tests.fakes.certificate_authority import CertAuthority
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, error_of, serve_s3

DENIED = ("AccessDenied", 403)
ADMIN = "arn:aws:iam::aws:policy/AdministratorAccess"
TRUST_ALL = {"Effect": "Allow", "Principal": "*", "Action": ["sts:AssumeRole", "sts:TagSession"]}


class Clients:
    """Clients of a TLS server. `s3`, `iam` and `sts` belong to an administrator user."""

    def __init__(self, world: S3TestServer, ca: Path) -> None:
        self.world, self._ca = world, str(ca)
        self.trusted = ssl.create_default_context(cafile=self._ca)
        root = self.client("iam", ROOT, ROOT_SECRET)
        root.create_user(UserName="ann", Tags=[{"Key": "team", "Value": "red"}])
        root.attach_user_policy(UserName="ann", PolicyArn=ADMIN)
        self.key = root.create_access_key(UserName="ann")["AccessKey"]
        self.s3, self.iam, self.sts = (
            self.client(service, self.key["AccessKeyId"], self.key["SecretAccessKey"])
            for service in ("s3", "iam", "sts")
        )

    def client(self, service: str, key: str, secret: str, token: str | None = None) -> Any:
        return boto3.client(
            service,
            endpoint_url=f"https://127.0.0.1:{self.world.port}",
            aws_access_key_id=key,
            aws_secret_access_key=secret,
            aws_session_token=token,
            region_name="us-east-1",
            verify=self._ca,
            config=Config(
                retries={"max_attempts": 0},
                connect_timeout=10,
                read_timeout=30,
                signature_version="s3v4" if service == "s3" else None,
            ),
        )


@pytest.fixture(scope="module")
def clients(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clients]:
    authority = CertAuthority(tmp_path_factory.mktemp("tls"))
    with serve_s3(S3TestServer(), CertificateStore(authority.files()).context) as world:
        yield Clients(world, authority.ca)


def objects(clients: Clients) -> None:
    s3, name = clients.s3, {"Bucket": "asked", "Key": "k"}
    until = datetime.now(UTC) + timedelta(days=3)
    s3.create_bucket(
        Bucket="asked",
        ObjectOwnership="ObjectWriter",
        ObjectLockEnabledForBucket=True,
        CreateBucketConfiguration={
            "LocationConstraint": "us-east-1",
            "Tags": [{"Key": "team", "Value": "red"}],
        },
    )
    written = s3.put_object(
        **name, Body=b"x", Tagging="open=yes", ServerSideEncryption="AES256", StorageClass="STANDARD",
        WebsiteRedirectLocation="/elsewhere", IfNoneMatch="*", ObjectLockMode="GOVERNANCE",
        ObjectLockRetainUntilDate=until, ObjectLockLegalHoldStatus="OFF",
    )  # fmt: skip
    s3.get_object(**name, VersionId=written["VersionId"])
    s3.list_objects_v2(Bucket="asked", Prefix="k", Delimiter="/", MaxKeys=5)
    s3.copy_object(**name, CopySource=name, MetadataDirective="REPLACE")
    url = s3.generate_presigned_url("get_object", Params=name)
    httpx.get(url, headers={"referer": "https://example.org"}, verify=clients.trusted)
    for more in (
        {"ACL": "private"},
        {"SSEKMSKeyId": "main", "ServerSideEncryption": "aws:kms"},
        {"SSECustomerKey": "k" * 32, "SSECustomerAlgorithm": "AES256"},
        {"IfMatch": written["ETag"]},
        *({f"Grant{kind}": "id=x"} for kind in ("Read", "ReadACP", "WriteACP", "FullControl")),
    ):
        with suppress(ClientError):  # only the request context matters here
            s3.put_object(**name, Body=b"x", **more)
    with suppress(ClientError):
        s3.put_bucket_acl(Bucket="asked", GrantWrite="id=x")


def identities(clients: Clients) -> None:
    iam, sts, tags = clients.iam, clients.sts, [{"Key": "team", "Value": "red"}]
    iam.create_user(UserName="new", PermissionsBoundary=ADMIN, Tags=tags)
    iam.attach_user_policy(UserName="new", PolicyArn=ADMIN)
    iam.untag_user(UserName="new", TagKeys=["team"])
    trust = json.dumps({"Version": "2012-10-17", "Statement": TRUST_ALL})
    role = iam.create_role(RoleName="app", AssumeRolePolicyDocument=trust, Tags=tags)["Role"]["Arn"]
    iam.attach_role_policy(RoleName="app", PolicyArn=ADMIN)
    given = sts.assume_role(
        RoleArn=role,
        RoleSessionName="web",
        ExternalId="partner",
        Tags=tags,
        TransitiveTagKeys=["team"],
    )["Credentials"]
    session = (given["AccessKeyId"], given["SecretAccessKey"], given["SessionToken"])
    clients.client("s3", *session).list_buckets()


# Keys that other tests cover.
ELSEWHERE = {
    "aws:multifactorauthage",  # test_sts_sessions.py
    "aws:federatedprovider",  # test_sts_sessions.py
    "iam:passedtoservice",  # test_replication_role.py
    *("ldap:user", "ldap:username", "ldap:groups"),  # test_ldap_takeover.py
}


def test_every_key_of_the_table_is_set(clients: Clients, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: set[str] = set()
    evaluate = decide.evaluate

    def noting(policies: Any, request: Asked) -> Decision:
        for name in request.context:
            head, slash, _ = normalize_condition_key(name).partition("/")
            seen.add(head + slash)
        return evaluate(policies, request)

    monkeypatch.setattr(decide, "evaluate", noting)
    objects(clients)
    identities(clients)
    table = {key for key, setter in CONDITION_KEYS.items() if setter is not KeySource.NOBODY}
    assert table - seen - ELSEWHERE == set()
    assert seen - set(CONDITION_KEYS) == {BUCKET_CREATED}, "no policy could name another key"


def test_deny_on_unsupported_key_is_rejected() -> None:
    def policy(effect: str, operator: str, key: str, **more: str) -> str:
        statement = {"Effect": effect, "Action": "s3:*", "Resource": "arn:aws:s3:::b/*", **more}
        condition = {"Condition": {operator: {key: "123456789012"}}}
        return json.dumps({"Version": "2012-10-17", "Statement": statement | condition})

    never = [key for key, setter in CONDITION_KEYS.items() if setter is KeySource.NOBODY]
    assert "aws:sourcevpc" in never
    for key in never:
        with pytest.raises(MalformedPolicy, match=key):
            parse_submitted_policy(policy("Deny", "StringEquals", key))
        parse_submitted_policy(
            policy("Deny", "StringNotEquals", key)
        )  # denies all requests, as in AWS
        parse_submitted_policy(policy("Allow", "StringEquals", key))  # allows no request
    with pytest.raises(MalformedPolicy, match="iam:PolicyARN"):
        parse_submitted_policy(
            policy("Deny", "ArnLike", "iam:PolicyARN", Principal="*"), PolicyKind.RESOURCE
        )


@pytest.mark.parametrize(
    ("condition", "denied", "allowed"),
    [
        ({"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": "10"}}, 11, 10),
        ({"StringEquals": {"s3:object-lock-mode": "GOVERNANCE"}}, 5, None),
        ({"DateGreaterThan": {"s3:object-lock-retain-until-date": "2100-01-01"}}, 40_000, 5),
    ],
)
def test_retention_conditions(
    clients: Clients, condition: dict[str, Any], denied: int, allowed: int | None
) -> None:
    root, name = clients.client("s3", ROOT, ROOT_SECRET), {"Bucket": "locked", "Key": "k"}
    with suppress(ClientError):
        root.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    root.put_object(**name, Body=b"x")
    deny(root, "locked", condition)

    def keep(days: int) -> None:
        until = datetime.now(UTC) + timedelta(days=days)
        retention = {"Mode": "GOVERNANCE", "RetainUntilDate": until}
        clients.s3.put_object_retention(**name, Retention=retention, BypassGovernanceRetention=True)

    def write(days: int) -> None:
        until = datetime.now(UTC) + timedelta(days=days)
        clients.s3.put_object(
            **name, Body=b"x", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=until
        )

    for ask in (keep, write):
        assert error_of(ask, days=denied) == DENIED
        if allowed is not None:
            ask(allowed)


def deny(root: Any, bucket: str, condition: dict[str, Any]) -> None:
    statement = {
        "Effect": "Deny", "Principal": "*", "Action": "s3:*", "Condition": condition,
        "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"],
    }  # fmt: skip
    text = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    root.put_bucket_policy(Bucket=bucket, Policy=text)


def test_legal_hold_account_and_tls_conditions(clients: Clients) -> None:
    root, name = clients.client("s3", ROOT, ROOT_SECRET), {"Bucket": "held", "Key": "k"}
    root.create_bucket(Bucket="held", ObjectLockEnabledForBucket=True)
    root.put_object(**name, Body=b"x")
    deny(root, "held", {"StringEquals": {"s3:object-lock-legal-hold": "ON"}})
    held = {"LegalHold": {"Status": "ON"}}
    assert error_of(clients.s3.put_object_legal_hold, **name, **held) == DENIED
    clients.s3.put_object_legal_hold(**name, LegalHold={"Status": "OFF"})
    for key, value in (
        ("aws:ResourceAccount", "000000000000"),
        ("s3:ResourceAccount", "000000000000"),
        ("s3:TlsVersion", "1.3"),
        ("aws:ViaAWSService", "false"),
    ):
        deny(root, "held", {"StringEquals": {key: value}})
        assert error_of(clients.s3.get_object, **name) == DENIED, key
        deny(root, "held", {"StringEquals": {key: "other"}})
        clients.s3.get_object(**name)


def test_copy_source_condition_is_normalized(clients: Clients) -> None:
    root = clients.client("s3", ROOT, ROOT_SECRET)
    root.create_bucket(Bucket="sources")
    root.put_object(Bucket="sources", Key="secret", Body=b"x")
    deny(root, "sources", {"StringEquals": {"s3:x-amz-copy-source": "sources/secret"}})
    for source in (
        "sources/secret",
        "/sources/secret",
        "sources/secret?versionId=null",
    ):
        found = error_of(clients.s3.copy_object, Bucket="sources", Key="k", CopySource=source)
        assert found == DENIED, source


@pytest.mark.parametrize("way", ["get", "head", "attributes", "copy", "part copy"])
def test_object_that_is_replaced_after_authorization_is_judged_itself(clients, way, monkeypatch):
    root, store = clients.client("s3", ROOT, ROOT_SECRET), clients.world.store
    name, copy = {"Bucket": "raced", "Key": "k"}, {"Bucket": "raced", "Key": "copy"}
    root.create_bucket(Bucket="raced")
    root.put_object(**name, Body=b"open")
    deny(root, "raced", {"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}})
    upload = {"UploadId": root.create_multipart_upload(**copy)["UploadId"], "PartNumber": 1}
    read = {
        "get": lambda: clients.s3.get_object(**name),
        "head": lambda: clients.s3.head_object(**name),
        "attributes": lambda: clients.s3.get_object_attributes(**name, ObjectAttributes=["ETag"]),
        "copy": lambda: clients.s3.copy_object(**copy, CopySource=name, TaggingDirective="REPLACE"),
        "part copy": lambda: clients.s3.upload_part_copy(**copy, **upload, CopySource=name),
    }[way]
    read()
    before = clients.world.in_loop(store.head("raced", "k", deadline=clients.world.deadline()))
    root.put_object(**name, Body=b"withheld", Tagging="secret=yes")

    async def head_before_the_write(*_):
        return before

    monkeypatch.setattr(S3Authorizer, "_head_object", head_before_the_write)
    assert error_of(read)[1] == 403


def test_deny_on_one_id_of_a_migrated_version_covers_the_others(clients):
    root, world, source_id = clients.client("s3", ROOT, ROOT_SECRET), clients.world, str(uuid4())
    name = {"Bucket": "migrated", "Key": "k"}
    root.create_bucket(Bucket="migrated", ObjectLockEnabledForBucket=True)
    own_id = root.put_object(**name, Body=b"x")["VersionId"]

    def mark(record):
        return records.replace(record, system={**record.system, SOURCE_ID: source_id})

    world.in_loop(world.store.update_metadata("migrated", "k", mark, deadline=world.deadline()))
    for denied, asked in ((source_id, own_id), (own_id, source_id), (source_id, source_id.upper())):
        deny(root, "migrated", {"StringEquals": {"s3:VersionId": denied}})
        assert error_of(clients.s3.delete_object, **name, VersionId=asked) == DENIED
    deny(root, "migrated", {"StringNotEquals": {"s3:VersionId": source_id}})
    clients.s3.get_object(**name, VersionId=own_id)
