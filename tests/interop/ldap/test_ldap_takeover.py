"""Holdfast takes over the folder of a real MinIO that used slapd, and the same credentials get the same results."""

import json
import re
import shutil
from types import SimpleNamespace
from urllib.parse import urlencode

import pytest
from botocore.exceptions import ClientError

from node.migration.minio_drives.state import read_state
from tests.servers.ldap_server import LOOKUP_PASSWORD, PASSWORD, Slapd
from tests.servers.minio import mc
from tests.servers.process import aws_client, request, until
from tests.servers.takeover import MinioFolders, Successor

SECRET = "key-secret-1"
JO = "müller, jo/x"
KEYS = ("ann-admin", "ann-own", "ann-narrow", "ann-off", "jo-key", "bob-key", "built-in")
CONDITION_KEYS = [
    "aws:username",
    "aws:userid",
    "aws:groups",
    "aws:principaltype",
    "ldap:user",
    "ldap:username",
    "ldap:groups",
]


def allow(path, effect="Allow", **more):
    return {
        "Effect": effect,
        "Action": "s3:PutObject",
        "Resource": f"arn:aws:s3:::data/{path}",
        **more,
    }


def log_in(url, name):
    query = {"Action": "AssumeRoleWithLDAPIdentity", "Version": "2011-06-15"}
    query |= {"LDAPUsername": name, "LDAPPassword": PASSWORD}
    text = request("POST", f"{url}/?{urlencode(query)}").body.decode()
    tags = ("AccessKeyId", "SecretAccessKey", "SessionToken")
    return tuple(re.search(f"<{tag}>(.*?)<", text)[1] for tag in tags)


def list_writable(url, credentials, paths):
    s3 = aws_client("s3", url, credentials)

    def is_writable(path):
        try:
            s3.put_object(Bucket="data", Key=path)
        except ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 403
            return False
        return True

    return set(filter(is_writable, paths))


def probe(url, paths):
    callers = {key: (key, SECRET) for key in KEYS} | {"session": log_in(url, "ann")}
    return {name: list_writable(url, each, paths) for name, each in callers.items()}


@pytest.fixture(scope="module")
def site(servers):
    """MinIO has stopped, and `expected` has the paths that it let each caller write."""
    slapd = Slapd(servers)
    ann, jo, bob = map(slapd.add_user, ("Ann", JO, "bob"))
    devs, temps = slapd.add_group("Devs", [ann, jo, bob]), slapd.add_group("Süd, Ost/2", [jo])
    escaped = [dn.replace("ü", r"\c3\bc") for dn in (jo, temps)]  # as MinIO spells them
    values = ("ann", ann, devs, "AssumedRole", jo, temps, *escaped)
    statements = [allow("shared/*"), allow("home/${ldap:username}/*")]
    paths = ["shared/a", "shared/secret", "personal", "home/ann/a", f"home/{JO}/a", "other"]
    for key in CONDITION_KEYS:
        for number, value in enumerate(values):
            paths.append(f"{key}/{number}")
            statements.append(
                allow(paths[-1], Condition={"ForAnyValue:StringEquals": {key: value}})
            )
    statements.append(allow("aws:username/${aws:username}/*"))
    paths.append("aws:username/ann/a")
    documents = {
        "devs": statements,
        "temps": [allow("shared/secret", "Deny")],
        "personal": [allow("personal")],
        "narrow": [allow("shared/a"), allow("other")],
    }
    for name, each in documents.items():
        (servers.dir / name).write_text(json.dumps({"Version": "2012-10-17", "Statement": each}))

    with MinioFolders(servers, servers.dir / "minio", 1) as minio:
        minio.s3.create_bucket(Bucket="data")
        minio.mc("admin", "user", "add", "old", "built-in", SECRET)
        minio.mc("admin", "policy", "attach", "old", "readwrite", "--user", "built-in")
    minio.env = slapd.minio_variables()
    with minio:
        for name in ("devs", "temps", "personal"):
            minio.mc("admin", "policy", "create", "old", name, name)
        attach = ("idp", "ldap", "policy", "attach", "old")
        minio.mc(*attach, "devs", "--group", devs.upper())
        minio.mc(*attach, "temps", "--group", temps)
        minio.mc(*attach, "personal", "--user", jo)
        own = minio.url.replace("://", f"://{':'.join(log_in(minio.url, 'ann'))}@")
        for key, *words in (
            ("ann-admin", "old", "ann"),
            ("ann-own", "own"),
            ("ann-narrow", "old", "ann", "--policy", "narrow", "--expiry-duration", "24h"),
            ("ann-off", "old", "ann"),
            ("jo-key", "old", JO),
            ("bob-key", "old", "bob"),
        ):
            words += ["--access-key", key, "--secret-key", SECRET]
            mc(servers, "idp", "ldap", "accesskey", "create", *words, old=minio.target, own=own)
        minio.mc("idp", "ldap", "accesskey", "disable", "old", "ann-off")
        expected = probe(minio.url, paths)
    return SimpleNamespace(slapd=slapd, minio=minio, bob=bob, paths=paths, expected=expected)


def copy_folders(site, name):
    shutil.copytree(site.minio.drives[0], site.minio.servers.dir / name / "d1")
    return MinioFolders(site.minio.servers, site.minio.servers.dir / name, 1)


def read_notes(folders):
    return "\n".join(read_state(map(str, folders.drives)).notes)


@pytest.fixture(scope="module")
def node(site):
    folders = copy_folders(site, "same")
    with Successor(folders, **site.minio.env, HOLDFAST_LDAP_CHECK_INTERVAL="1s") as started:
        yield started


@pytest.fixture(scope="module")
def found(site, node):
    return probe(node.url, site.paths)


def select(results, key):
    """Returns the paths that test a condition key, or the others."""

    def get_key(path):
        return path.partition("/")[0] if ":" in path else ""

    return {name: {p for p in paths if get_key(p) == key} for name, paths in results.items()}


def test_keys_and_sessions_keep_their_policies(site, node, found):
    ann = {"shared/a", "shared/secret", "home/ann/a"}
    assert select(site.expected, "") == {
        **dict.fromkeys(("ann-admin", "ann-own", "session"), ann),
        "ann-off": set(),
        "built-in": set(),
        "ann-narrow": {"shared/a"},
        "jo-key": {"shared/a", "personal", f"home/{JO}/a"},
        "bob-key": {"shared/a", "shared/secret"},
    }
    assert select(found, "") == select(site.expected, "")
    assert re.fullmatch(r"the access of the built-in users \(1\).*", read_notes(node.minio))


@pytest.mark.parametrize("key", CONDITION_KEYS)
def test_a_condition_key_has_minios_value(site, found, key):
    assert select(site.expected, key)["session"]
    assert key.endswith("username") or select(site.expected, key)["jo-key"]
    assert select(found, key) == select(site.expected, key)


def test_a_removed_user_loses_access(site, node, found):
    site.slapd.remove_user(site.bob)
    until("the check", lambda: not list_writable(node.url, ("bob-key", SECRET), ["shared/a"]), 20)
    assert list_writable(node.url, ("jo-key", SECRET), ["shared/a"])


@pytest.mark.full
def test_a_stored_configuration_is_named_and_the_keys_wait_for_it(site):
    folders, variables = copy_folders(site, "stored"), site.minio.env
    with folders:
        prefix = "MINIO_IDENTITY_LDAP_"
        words = [f"{name.removeprefix(prefix).lower()}={text}" for name, text in variables.items()]
        folders.mc("idp", "ldap", "add", "old", *words)
    with Successor(folders) as node:
        for key in ("jo-key", "built-in"):
            assert not list_writable(node.url, (key, SECRET), ["shared/a"])
    notes = read_notes(folders)
    assert all(f"{name}=" in notes for name in variables) and LOOKUP_PASSWORD not in notes
    assert "have no effect until" in notes
    with Successor(folders, **variables) as node:
        assert list_writable(node.url, ("jo-key", SECRET), site.paths[:3]) == {
            "shared/a",
            "personal",
        }
    assert "MINIO_IDENTITY_LDAP" not in read_notes(folders)


@pytest.mark.full
def test_an_older_feature_level_takes_over_the_rest(site):
    folders = copy_folders(site, "older")
    with Successor(folders, **site.minio.env, HOLDFAST_FEATURE_LEVEL="7") as node:
        node.s3.head_object(Bucket="data", Key="personal")
        assert not list_writable(node.url, ("jo-key", SECRET), ["shared/a"])
    notes = read_notes(folders)
    assert "'jo-key' of an LDAP user: this needs feature level 8" in notes and "cn=Devs" in notes
