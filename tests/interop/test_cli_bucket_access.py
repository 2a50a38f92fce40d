"""Keys for one bucket, public folders and shared links on a real node, checked with boto3 and anonymous HTTP."""

from __future__ import annotations

import json
import random
from itertools import count
from urllib.parse import quote

import httpx
import pytest
from botocore.exceptions import ClientError

from node.cli import public_access
from tests.cluster.dev_cluster import run_cli
from tests.servers.holdfast import ROOT_SETTINGS, Holdfast
from tests.servers.process import request

EVERYONE = "uri=http://acs.amazonaws.com/groups/global/AllUsers"
NUMBERS = count()


@pytest.fixture(scope="module")
def node(servers):
    return Holdfast(servers, drives=1)


@pytest.fixture
def bucket(node):
    name = f"photos{next(NUMBERS)}"
    node.s3.create_bucket(Bucket=name)
    return name


def run_as(node, keys, *words):
    settings = dict(zip(ROOT_SETTINGS, keys, strict=True))
    return run_cli({"HOLDFAST_ENDPOINT": node.url, **settings}, *words)


def create_key(node, bucket, *options):
    key = json.loads(node.command("key", "create", "--bucket", bucket, "--json", *options))
    return key, node.client(keys=(key["access_key"], key["secret_key"]))


def error_of(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return ""


def user_names(node):
    return {user["UserName"] for user in node.iam.list_users()["Users"]}


def enable_acls(node, bucket):
    rules = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    node.s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=rules)


def allow(action, resource, **more):
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}


def to_policy(*statements, version="2012-10-17"):
    return json.dumps({"Version": version, "Statement": list(statements)})


def is_downloadable(node, bucket, key):
    return request("GET", f"{node.url}/{bucket}/{quote(key)}").status == 200


def is_listable(node, bucket, prefix):
    return request("GET", f"{node.url}/{bucket}?prefix={quote(prefix, safe='')}").status == 200


# ---- a key for one bucket ------------------------------------------------------------------------------
def test_the_printed_settings_let_an_application_work(node, bucket):
    done = run_as(node, ROOT_SETTINGS.values(), "key", "create", "--bucket", f"s3://{bucket}")
    settings = dict(line.split("=", 1) for line in done.stdout.splitlines())
    assert (settings["AWS_ENDPOINT_URL"], settings["S3_BUCKET"]) == (node.url, bucket)
    s3 = node.client(keys=(settings["AWS_ACCESS_KEY_ID"], settings["AWS_SECRET_ACCESS_KEY"]))
    node.command("bucket", "versioning", bucket, "on")
    s3.head_bucket(Bucket=bucket)
    s3.get_bucket_location(Bucket=bucket)
    assert error_of(s3.create_bucket, Bucket=bucket) == "BucketAlreadyOwnedByYou"
    first = s3.put_object(Bucket=bucket, Key="a", Body=b"1", Tagging="x=y", ACL="private")
    s3.copy_object(Bucket=bucket, Key="b", CopySource=f"{bucket}/a")
    assert s3.get_object_tagging(Bucket=bucket, Key="b")["TagSet"] == [{"Key": "x", "Value": "y"}]
    upload = {"Bucket": bucket, "Key": "a"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"2")["ETag"]}
    assert s3.list_parts(**upload)["Parts"] and s3.list_multipart_uploads(Bucket=bucket)["Uploads"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "a"}, {"Key": "b"}]})
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
    assert len(s3.list_object_versions(Bucket=bucket)["Versions"]) == 3
    assert (
        s3.get_object(Bucket=bucket, Key="a", VersionId=first["VersionId"])["Body"].read() == b"1"
    )


@pytest.mark.parametrize("has_acls", [False, True])
def test_a_leaked_key_reaches_nothing_else_and_destroys_no_version(node, has_acls):
    bucket = f"locked{next(NUMBERS)}"
    other = f"{bucket}-more"
    node.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    node.s3.create_bucket(Bucket=other)
    node.s3.put_object(Bucket=other, Key="a", Body=b"")
    if has_acls:
        enable_acls(node, bucket)
    key, s3 = create_key(node, bucket)
    here, own = {"Bucket": bucket}, {"Bucket": bucket, "Key": "a"}
    version = s3.put_object(**own, Body=b"", ACL="private")["VersionId"]
    public = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal="*")
    expiry = {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}
    retention = {"Mode": "COMPLIANCE", "RetainUntilDate": "2100-01-01"}
    iam = node.client("iam", keys=(key["access_key"], key["secret_key"]))
    denied = [
        (s3.list_buckets, {}),
        (s3.list_objects_v2, {"Bucket": other}),
        (s3.get_object, {"Bucket": other, "Key": "a"}),
        (s3.put_object, {"Bucket": other, "Key": "a"}),
        (s3.copy_object, own | {"CopySource": f"{other}/a"}),
        (s3.create_bucket, {"Bucket": f"{bucket}-new"}),
        (s3.delete_bucket, here),
        (s3.put_bucket_policy, here | {"Policy": to_policy(public)}),
        (s3.put_bucket_acl, here | {"ACL": "public-read"}),
        (s3.delete_bucket_ownership_controls, here),
        (s3.put_bucket_versioning, here | {"VersioningConfiguration": {"Status": "Suspended"}}),
        (s3.put_bucket_lifecycle_configuration, here | {"LifecycleConfiguration": expiry}),
        (s3.put_object_acl, own | {"ACL": "public-read"}),
        (s3.put_object_acl, own | {"GrantRead": EVERYONE, "VersionId": version}),
        (s3.delete_object, own | {"VersionId": version, "BypassGovernanceRetention": True}),
        (s3.put_object_retention, own | {"Retention": retention}),
        (s3.put_object_legal_hold, own | {"LegalHold": {"Status": "OFF"}}),
        (iam.create_access_key, {}),
    ]
    assert [
        call.__name__ for call, given in denied if error_of(call, **given) != "AccessDenied"
    ] == []
    for acl in ({"ACL": "public-read"}, {"GrantRead": EVERYONE}):
        assert error_of(s3.put_object, **own, **acl)
        assert error_of(s3.create_multipart_upload, **own, **acl)
    batch = s3.delete_objects(**here, Delete={"Objects": [{"Key": "a", "VersionId": version}]})
    assert [each["Code"] for each in batch["Errors"]] == ["AccessDenied"]
    assert not is_downloadable(node, bucket, "a")


def test_deleting_a_bucket_names_its_keys(node, bucket):
    node.s3.create_bucket(Bucket=f"{bucket}-more")
    (key, _), _ = create_key(node, bucket), create_key(node, f"{bucket}-more")
    lines = node.command("bucket", "delete", bucket).splitlines()
    assert lines[2:] == [f"  holdfast key delete {key['access_key']}"]


def test_a_key_and_a_link_end_with_their_bucket(node, bucket):
    node.s3.put_object(Bucket=bucket, Key="a", Body=b"old")
    key, s3 = create_key(node, bucket)
    link = run_as(node, (key["access_key"], key["secret_key"]), "share", f"{bucket}/a").stdout
    links = [link.strip(), node.command("share", f"{bucket}/a").splitlines()[0]]
    assert [request("GET", each).body for each in links] == [b"old", b"old"]
    node.command("bucket", "delete", bucket, "--force", "--yes")
    assert error_of(s3.create_bucket, Bucket=bucket) == "AccessDenied"
    node.command("bucket", "create", bucket)
    node.s3.put_object(Bucket=bucket, Key="a", Body=b"new")
    assert error_of(s3.get_object, Bucket=bucket, Key="a") == "AccessDenied"
    assert [request("GET", each).status for each in links] == [403, 403]
    assert f"none: the bucket {bucket} was deleted" in node.command("key", "list")
    node.command("key", "delete", key["access_key"])
    assert key["user"] not in user_names(node)


def test_a_read_only_key_changes_nothing(node, bucket):
    node.s3.put_object(Bucket=bucket, Key="a", Body=b"1")
    _, s3 = create_key(node, bucket, "--read-only")
    assert s3.get_object(Bucket=bucket, Key="a")["Body"].read() == b"1"
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 1
    for call in (s3.put_object, s3.delete_object, s3.create_multipart_upload):
        assert error_of(call, Bucket=bucket, Key="a") == "AccessDenied"


def test_keys_are_independent_and_leave_nothing_behind(node):
    bucket, before = "b" * 63, user_names(node)
    node.s3.create_bucket(Bucket=bucket)
    enable_acls(node, bucket)  # so that the key's user owns its objects
    (first, writer), (second, reader) = (
        create_key(node, bucket),
        create_key(node, bucket, "--read-only"),
    )
    writer.put_object(Bucket=bucket, Key="a", Body=b"1")
    listed = {
        row["access_key"]: row for row in json.loads(node.command("key", "list", "--json"))["keys"]
    }
    rows = [listed[key["access_key"]] for key in (first, second)]
    assert [(row["bucket"], row["read_only"]) for row in rows] == [(bucket, False), (bucket, True)]

    node.command("key", "delete", second["user"], first["access_key"], code=1)
    node.command("key", "delete", first["access_key"])
    assert error_of(writer.list_objects_v2, Bucket=bucket) == "InvalidAccessKeyId"
    assert reader.get_object(Bucket=bucket, Key="a")["Body"].read() == b"1"
    node.command("bucket", "public", bucket)
    assert is_downloadable(node, bucket, "a")
    node.command("key", "delete", second["user"], second["access_key"])
    assert user_names(node) == before
    assert "NoSuchAccessKey" in node.command("key", "delete", first["access_key"], code=1)


@pytest.mark.parametrize("how", ["key", "policy", "edit", "group", "tag", "bucket", "role"])
def test_a_user_that_was_extended_outlives_its_key(node, bucket, how):
    key, _ = create_key(node, bucket)
    iam, user = node.iam, {"UserName": key["user"]}
    named = {"Principal": {"AWS": iam.get_user(**user)["User"]["Arn"]}}
    reading = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*")
    if how == "key":
        iam.create_access_key(**user)
    elif how == "policy":
        node.command("policy", "attach", "readonly", key["user"])
    elif how == "edit":
        iam.put_user_policy(
            **user, PolicyName=f"{bucket}-read-write", PolicyDocument=to_policy(reading)
        )
    elif how == "group":
        iam.create_group(GroupName=bucket)
        iam.add_user_to_group(**user, GroupName=bucket)
    elif how == "tag":
        iam.tag_user(**user, Tags=[{"Key": "team", "Value": "web"}])
    elif how == "bucket":
        node.s3.put_bucket_policy(Bucket=bucket, Policy=to_policy(reading | named))
    else:
        trust = to_policy({"Effect": "Allow", "Action": "sts:AssumeRole", **named})
        iam.create_role(RoleName=bucket, AssumeRolePolicyDocument=trust)
    node.command("key", "delete", key["access_key"])
    remaining = iam.list_access_keys(**user)["AccessKeyMetadata"]
    assert key["access_key"] not in [each["AccessKeyId"] for each in remaining]


def test_each_part_needs_its_permission(node, bucket):
    node.iam.create_user(UserName="helper")
    made = node.iam.create_access_key(UserName="helper")["AccessKey"]
    keys, before = (made["AccessKeyId"], made["SecretAccessKey"]), user_names(node)

    def run_with(actions, *words):
        policy = to_policy(allow(sorted(actions), "arn:aws:iam::*:user/bucket-keys/*"))
        node.iam.put_user_policy(UserName="helper", PolicyName="p", PolicyDocument=policy)
        return run_as(node, keys, "key", *words)

    needed = {"iam:CreateUser", "iam:PutUserPolicy", "iam:CreateAccessKey"}
    for missing in needed:
        assert "AccessDenied" in run_with(needed - {missing}, "create", "--bucket", bucket).stderr
    assert user_names(node) == before
    key = json.loads(run_with(needed, "create", "--bucket", bucket, "--json").stdout)
    deletion = ("delete", key["user"], key["access_key"])
    assert "AccessDenied" in run_with(needed | {"iam:DeleteUser"}, *deletion).stderr
    assert "AccessDenied" in run_with(needed, "list").stderr
    assert run_with({"iam:DeleteAccessKey"}, *deletion).returncode == 0
    assert key["user"] in user_names(node)


def test_a_key_is_made_only_in_the_account_of_its_bucket(node, bucket):
    account = json.loads(node.command("account", "create", "tenant", "--json"))
    owner, before = (account["access_key"], account["secret_key"]), user_names(node)
    node.client(keys=owner).create_bucket(Bucket="rented")
    assert "another account" in node.command("key", "create", "--bucket", "rented", code=1)
    assert "another account" in run_as(node, owner, "key", "create", "--bucket", bucket).stderr
    assert "bucket create absent" in node.command("key", "create", "--bucket", "absent", code=1)
    node.command("key", "create", "--bucket", f"{bucket}/folder", code=2)
    node.command("key", "create", "--bucket", "*", code=1)

    key = json.loads(run_as(node, owner, "key", "create", "--bucket", "rented", "--json").stdout)
    node.client(keys=(key["access_key"], key["secret_key"])).put_object(Bucket="rented", Key="a")
    assert user_names(node) == before
    assert run_as(node, owner, "key", "delete", key["access_key"]).returncode == 0
    assert node.client("iam", keys=owner).list_users()["Users"] == []


def test_a_key_survives_every_way_of_copying_the_store(servers):
    primary, copy = Holdfast(servers, "primary"), Holdfast(servers, "copy")
    primary.s3.create_bucket(Bucket="photos")
    ended, _ = create_key(primary, "photos")
    primary.s3.delete_bucket(Bucket="photos")
    primary.s3.create_bucket(Bucket="photos")
    key, _ = create_key(primary, "photos")
    (servers.dir / "store.toml").write_text(primary.command("config", "export", "--with-keys"))
    (servers.dir / "passphrase").write_text("correct horse battery staple")
    backup = ("store.backup", "--passphrase-file", "passphrase")
    primary.command("backup", "create", *backup)
    assert "No changes" in primary.command("config", "apply", "store.toml")
    for words in (("backup", "restore", *backup), ("config", "apply", "store.toml")):
        copy.command(*words)
        s3 = copy.client(keys=(key["access_key"], key["secret_key"]))
        s3.put_object(Bucket="photos", Key="a")
        assert error_of(s3.list_buckets) == "AccessDenied"
        old = copy.client(keys=(ended["access_key"], ended["secret_key"]))
        assert error_of(old.get_object, Bucket="photos", Key="a") == "AccessDenied"
        assert "No changes" in copy.command("config", "apply", "store.toml")
        copy.command("bucket", "delete", "photos", "--force", "--yes")
        copy.s3.create_bucket(Bucket="photos")
        assert error_of(s3.put_object, Bucket="photos", Key="a") == "AccessDenied"
        refusal = copy.command("config", "apply", "store.toml", code=1)
        assert "delete the user first" in refusal
        assert error_of(s3.list_objects_v2, Bucket="photos") == "AccessDenied"
        copy.command("user", "delete", key["user"])
        copy.command("config", "apply", "store.toml")
        s3.list_objects_v2(Bucket="photos")
        copy.s3.delete_bucket(Bucket="photos")
        for each in (key, ended):
            copy.command("key", "delete", each["access_key"])
        assert user_names(copy) == set()


# ---- public folders ------------------------------------------------------------------------------------
def test_exactly_the_named_folder_becomes_public(node, bucket):
    pieces = [
        "pub",
        "*",
        "?",
        "$",
        "${",
        "${aws:username}",
        "${*}",
        " ",
        "ü",
        "%2F",
        "+",
        '"',
        "\\",
        "a/b",
    ]
    rng = random.Random(74)
    names = ["pub", "*", "p?b", *("".join(rng.choices(pieces, k=3)) for _ in range(6))]
    keys = {
        "pub-secret/a",
        "pub",
        "pxb/a",
        "a",
        *(f"{name}{end}" for name in names for end in ("/a", "x/a")),
    }
    for key in keys:
        node.s3.put_object(Bucket=bucket, Key=key, Body=b"")
    for name in names:
        node.command("bucket", "public", f"{bucket}/{name}/", "--list")
        assert {key for key in keys if is_downloadable(node, bucket, key)} == {
            key for key in keys if key.startswith(f"{name}/")
        }
        assert [each for each in ("", name, f"{name}/") if is_listable(node, bucket, each)] == [
            f"{name}/"
        ]
        node.command("bucket", "private", f"{bucket}/{name}")
        assert error_of(node.s3.get_bucket_policy, Bucket=bucket) == "NoSuchBucketPolicy"
    assert "holdfast share" in node.command("bucket", "public", f"{bucket}/pub", code=2)


def test_a_mistyped_folder_does_not_pass_for_the_intended_one(node, bucket):
    node.s3.put_object(Bucket=bucket, Key="pub/a", Body=b"")
    assert "no objects" not in node.command("bucket", "public", f"{bucket}/pub")
    for words in (["public"], ["private"], ["expire", "--old-versions", "1d"]):
        assert "not a wildcard" in node.command("bucket", *words, f"{bucket}/*", code=2)
    left = f"Still public in this bucket: {bucket}/pub/"
    assert left in node.command("bucket", "private", f"{bucket}/Pub")
    assert "no objects yet" in node.command("bucket", "public", f"{bucket}/nope")
    assert "Still public" not in node.command("bucket", "private", bucket)


def test_publishing_keeps_other_statements_and_allows_only_downloads(node, bucket):
    node.s3.put_object(Bucket=bucket, Key="pub/a", Body=b"")
    other = allow("s3:DeleteObject", f"arn:aws:s3:::{bucket}/*", Principal="*", Effect="Deny")
    node.s3.put_bucket_policy(Bucket=bucket, Policy=to_policy(other))
    for options in (["--list"], [], []):
        node.command("bucket", "public", f"{bucket}/pub", *options)
    assert len(json.loads(node.s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]) == 2
    assert is_downloadable(node, bucket, "pub/a") and not is_listable(node, bucket, "pub/")
    assert request("PUT", f"{node.url}/{bucket}/pub/b").status == 403
    assert f"download from {bucket}/pub/" in node.command("bucket", "show", bucket)

    assert f"private {bucket}/pub/`" in node.command("bucket", "private", f"{bucket}/pub/a", code=1)
    node.command("bucket", "private", f"{bucket}/pub-secret")
    assert is_downloadable(node, bucket, "pub/a")
    node.command("bucket", "private", bucket)
    assert json.loads(node.s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"] == [other]


def test_an_old_policy_version_keeps_its_meaning(node, bucket):
    literal = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/${{*}}/*", Principal="*", Effect="Deny")
    policy = to_policy(literal, version="2008-10-17")
    node.s3.put_bucket_policy(Bucket=bucket, Policy=policy)
    node.s3.put_object(Bucket=bucket, Key="*/a", Body=b"")
    node.command("bucket", "public", f"{bucket}/*", code=1)
    assert node.s3.get_bucket_policy(Bucket=bucket)["Policy"] == policy


@pytest.mark.parametrize(
    ("resource", "more"),
    [
        ("/p*", {}),
        ("/*/a", {}),
        ("/pub/a", {}),
        ("/pub/*", {"Action": "s3:Get*"}),
        ("*", {"Action": "s3:*"}),
        ("/pub/*", {"Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}}),
        ("", {"Action": "s3:ListBucket"}),
        ("", {"Action": "s3:List*", "Condition": {"StringLike": {"s3:prefix": ["x/*", "p*"]}}}),
    ],
)
def test_private_fails_while_another_statement_gives_access(node, bucket, resource, more):
    node.s3.put_object(Bucket=bucket, Key="pub/a", Body=b"")
    other = allow("s3:GetObject", f"arn:aws:s3:::{bucket}{resource}", Principal={"AWS": "*"}) | more
    node.s3.put_bucket_policy(Bucket=bucket, Policy=to_policy(other))
    node.command("bucket", "private", f"{bucket}/pub", code=1)
    assert is_downloadable(node, bucket, "pub/a") or is_listable(node, bucket, "pub/")


def test_private_fails_while_an_acl_may_give_access(node, bucket, monkeypatch):
    node.s3.delete_bucket_ownership_controls(Bucket=bucket)
    node.s3.put_object(Bucket=bucket, Key="own/a", Body=b"")
    node.s3.put_object(Bucket=bucket, Key="pub/a", Body=b"", ACL="public-read")
    assert "pub/a" in node.command("bucket", "private", bucket, code=1)
    node.command("bucket", "private", f"{bucket}/own")
    with monkeypatch.context() as patch:
        patch.setattr(public_access, "MAX_ACLS_CHECKED", 1)
        assert "first 1 " in node.command("bucket", "private", bucket, code=1)
    node.s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    node.command("bucket", "private", f"{bucket}/own", code=1)
    block = {"IgnorePublicAcls": True}
    node.s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)
    node.command("bucket", "private", bucket)
    assert not is_downloadable(node, bucket, "pub/a")


@pytest.mark.parametrize("setting", ["BlockPublicPolicy", "RestrictPublicBuckets"])
def test_block_public_access_is_respected(node, bucket, setting):
    node.s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={setting: True})
    assert setting in node.command("bucket", "public", bucket, code=1)
    assert error_of(node.s3.get_bucket_policy, Bucket=bucket) == "NoSuchBucketPolicy"


# ---- links ---------------------------------------------------------------------------------------------
def test_a_link_downloads_one_object(node, bucket):
    key = "ü b/+%41?#&.jpg"
    node.s3.put_object(Bucket=bucket, Key=key, Body=b"cat")
    done = run_as(node, ROOT_SETTINGS.values(), "share", f"{bucket}/{key}", "--expires", "7d")
    (link,) = done.stdout.splitlines()
    assert request("GET", link).body == b"cat" and "X-Amz-Expires=604800" in link
    node.command("share", f"{bucket}/{key}", "--expires", "8d", code=2)
    node.command("share", f"{bucket}/missing", code=1)
    node.command("share", bucket, code=2)


@pytest.mark.parametrize("key", ["../other/a", "a/./b", "a/.."])
def test_a_link_has_no_segment_that_a_browser_resolves(node, bucket, key):
    node.s3.put_object(Bucket=bucket, Key=key, Body=b"cat")
    link = run_as(node, ROOT_SETTINGS.values(), "share", f"{bucket}/{key}").stdout.strip()
    assert httpx.get(link, trust_env=False).content == b"cat"
