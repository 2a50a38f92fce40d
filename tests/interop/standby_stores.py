"""Links two stores with the command line, and compares them with boto3. It imports nothing from the product."""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from botocore.exceptions import ClientError

from tests.interop.comparer import diff_snapshots, snapshot
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers, until

UNSENT = "holdfast-unsent"
CUSTOMER_KEYS = "sse-c/"  # a comparison lists these keys, but cannot read them
SETTINGS = """get_bucket_versioning get_object_lock_configuration get_bucket_tagging get_bucket_policy get_bucket_acl
get_bucket_lifecycle_configuration get_bucket_encryption get_bucket_cors get_bucket_website get_bucket_logging
get_bucket_ownership_controls get_public_access_block get_bucket_location get_bucket_request_payment
get_bucket_notification_configuration list_bucket_inventory_configurations""".split()  # noqa: SIM905
_names = itertools.count(1)


class Store(Protocol):
    s3: Any
    iam: Any

    def client(self, service: str, keys: Sequence[str], **config: Any) -> Any: ...
    def command(self, *words: Any, code: int | None = 0) -> str: ...


def start_store(servers: Servers, **env: Any) -> Holdfast:
    """Starts a node with one drive."""
    return Holdfast(servers, f"drive{next(_names)}", **env)


def start_pair(servers: Servers, **env: Any) -> tuple[Holdfast, Holdfast]:
    primary, standby = start_store(servers, **env), start_store(servers, **env)
    link(primary, standby)
    return primary, standby


def invite(primary: Store) -> str:
    return primary.command("standby", "invite").split()[0]


def link(primary: Store, standby: Store) -> None:
    standby.command("standby", "follow", invite(primary))


def read_json(store: Store, *words: Any) -> Any:
    return json.JSONDecoder().raw_decode(store.command(*words, "--json"))[0]


def read_status(store: Store) -> dict[str, Any]:
    return dict(read_json(store, "standby"))


def wait_for_status(store: Store, **wanted: Any) -> dict[str, Any]:
    status: dict[str, Any] = {}

    def has_all() -> bool:
        status.update(read_status(store))
        return wanted.items() <= status.items()

    try:
        until(str(wanted), has_all, 90, 0.25)
    except AssertionError as error:
        raise AssertionError(f"{error}: {status}") from None
    return status


def catch_up(standby: Store) -> None:
    standby.command("standby", "--wait", "--timeout", 120)


def list_unsent(store: Store) -> dict[tuple[str, str], set[str]]:
    """Returns the kinds of the entries for each bucket and key."""
    found: dict[tuple[str, str], set[str]] = {}
    for entry in read_json(store, "standby", "unsent")["entries"]:
        found.setdefault((entry["bucket"], entry["key"]), set()).add(entry["kind"])
    return found


def create_user(store: Store, name: str, actions: str = "s3:*") -> tuple[str, str]:
    """Returns the keys of a new user."""
    statement = {"Effect": "Allow", "Action": actions, "Resource": "*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    store.iam.create_user(UserName=name)
    store.iam.put_user_policy(UserName=name, PolicyName="app", PolicyDocument=policy)
    key = store.iam.create_access_key(UserName=name)["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


def create_bucket(s3: Any, bucket: str, *, versioned: bool = False, **params: Any) -> str:
    s3.create_bucket(Bucket=bucket, **params)
    if versioned:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return bucket


def find_error(call: Callable[..., Any], **params: Any) -> str:
    """Returns the error code of a request, or "" if it succeeds."""
    try:
        call(**params)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return ""


def read(s3: Any, bucket: str, key: str, **params: Any) -> bytes | None:
    try:
        return bytes(s3.get_object(Bucket=bucket, Key=key, **params)["Body"].read())
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
            raise
        return None


def read_versions(s3: Any, bucket: str, key: str) -> list[bytes | None]:
    try:
        versions = s3.list_object_versions(Bucket=bucket, Prefix=key).get("Versions", [])
    except s3.exceptions.NoSuchBucket:
        return []
    return [read(s3, bucket, key, VersionId=v["VersionId"]) for v in versions if v["Key"] == key]


def read_unsent(s3: Any, bucket: str, key: str) -> list[bytes | None]:
    """Returns all versions of a key at a former primary, in place and moved."""
    return read_versions(s3, bucket, key) + read_versions(s3, UNSENT, f"{bucket}/{key}")


def list_buckets(s3: Any) -> dict[str, Any]:
    buckets = s3.list_buckets()["Buckets"]
    return {each["Name"]: each["CreationDate"] for each in buckets if each["Name"] != UNSENT}


def describe_bucket(s3: Any, bucket: str) -> dict[str, Any]:
    """Returns every setting and version of a bucket."""
    found: dict[str, Any] = {}
    for name in SETTINGS:
        try:
            found[name] = getattr(s3, name)(Bucket=bucket) | {"ResponseMetadata": None}
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] not in (404, 501):
                raise
            found[name] = error.response["Error"]["Code"]
    versions = snapshot(s3, bucket, True, lambda key, _: not key.startswith(CUSTOMER_KEYS))
    return found | {"versions": versions}


def describe_store(s3: Any) -> dict[str, Any]:
    return {name: (made, describe_bucket(s3, name)) for name, made in list_buckets(s3).items()}


def assert_equal(primary: Store, standby: Store, *buckets: str) -> None:
    """Compares the list of buckets, and everything in the named buckets or else in all."""
    names = list_buckets(primary.s3)
    assert list_buckets(standby.s3) == names
    for bucket in buckets or names:
        wanted, found = describe_bucket(primary.s3, bucket), describe_bucket(standby.s3, bucket)
        assert diff_snapshots(wanted.pop("versions"), found.pop("versions")) == [], bucket
        assert found == wanted, bucket
