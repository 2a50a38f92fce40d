"""The calls of minio-py's admin client have the same outcome against a real MinIO and against Holdfast."""

from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.interop.minio_identities import policy, statement
from tests.servers import holdfast, minio
from tests.servers.ldap_server import Slapd
from tests.servers.process import ROOT, find_program

pytestmark = pytest.mark.timeout(400)

SCENARIO = Path(__file__).with_name("minio_admin_scenario.py")
NOT_CALLED = dict.fromkeys(("set_app_info", "trace_on", "trace_off"), "it sends no request")
# With Holdfast's error.
KNOWN_DIFFERENCES = {
    "user_add: root's name": [400, "XMinioIAMServiceAccountNotAllowed"],
    "group_disable: idle": [501, "NotImplemented"],
    "policy_add: unknown element": [400, "XMinioMalformedIAMPolicy"],
    "bucket_quota_set: negative": [400, "XMinioAdminInvalidArgument"],
    "account_info: by prefix": [501, "NotImplemented"],
    **{f"user_add: {name}": [400, "XMinioAdminInvalidArgument"] for name in ("a:b", "spaces")},
    "group_add: a:b": [400, "XMinioAdminInvalidArgument"],
    "policy_add: a/b": [400, "XMinioAdminInvalidArgument"],
}
TIME = re.compile(r"2\d{3}-\d\d-\d\dT[\d:.]+(Z|\+00:00)")
# MinIO returns "tags" without their content, and "size" or "quota" as it was given, while Holdfast returns both.
IGNORED = ("updatedAt", "tags", "size")
NEVER = ("0001-01-01T00:00:00Z", "1970-01-01T00:00:00Z")


def run_scenario(servers, part: str, server, user: str, password: str) -> dict[str, Any]:
    python = find_program("aws").with_name("python")
    done = servers.run([python, "-P", SCENARIO, part, f"127.0.0.1:{server.port}", user, password])
    return json.loads(done.stdout.replace(f'"{user}"', '"ROOT"'))


# In CI, `mc` calls the same API in test_mc_commands.
@pytest.fixture(scope="module", params=[pytest.param("minio-py", marks=pytest.mark.full)])
def runs(servers):
    old = minio.Minio(servers)
    new = holdfast.Holdfast(servers, drives=1, HOLDFAST_COMPATIBILITY="minio")
    for server in (old, new):
        server.s3.create_bucket(Bucket="data")
        server.s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    refused = run_scenario(servers, "refused", new, holdfast.USER, holdfast.PASSWORD)
    with ThreadPoolExecutor(2) as pool:
        there = pool.submit(run_scenario, servers, "compared", old, minio.USER, minio.PASSWORD)
        here = run_scenario(servers, "compared", new, holdfast.USER, holdfast.PASSWORD)
    return there.result(), here, refused


@pytest.fixture(scope="module")
def ldap_runs(servers, runs):
    slapd = Slapd(servers)
    slapd.add_group("devs", [slapd.add_user("bob")])
    old = minio.Minio(servers, **slapd.minio_variables())
    settings = {
        "HOLDFAST_COMPATIBILITY": "minio",
        "HOLDFAST_LDAP": json.dumps(slapd.plain_config()),
    }
    new = holdfast.Holdfast(servers, drives=1, **settings)
    return (
        run_scenario(servers, "ldap", old, minio.USER, minio.PASSWORD),
        run_scenario(servers, "ldap", new, holdfast.USER, holdfast.PASSWORD),
    )


def normalize(value: Any) -> Any:
    """Removes order, times, and the empty values that Go's decoder cannot tell from missing ones."""
    if isinstance(value, list):
        return sorted(map(normalize, value), key=json.dumps)
    if isinstance(value, dict):
        pairs = ((name, normalize(each)) for name, each in sorted(value.items()))
        return {name: each for name, each in pairs if each and name not in IGNORED}
    if isinstance(value, str) and value.startswith("{"):
        return normalize(json.loads(value))
    if isinstance(value, str):
        return "" if value in NEVER else ",".join(sorted(TIME.sub("TIME", value).split(",")))
    return value


def select_comparable(label: str, outcome: Any, reference: Any) -> Any:
    """Leaves out what describes the server itself, and the additions that docs/minio/client.md lists."""
    if not isinstance(outcome, dict) or "error" in outcome:
        return normalize(outcome) or None
    match label.partition(":")[0]:
        case "info":
            outcome = [outcome["mode"], len(outcome["servers"]), outcome["backend"]["onlineDisks"]]
        case "get_data_usage_info":  # MinIO knows no bucket before its first scan
            outcome = outcome["objectsCount"]
        case "policy_list" | "get_policy_entities" | "get_service_account" | "service_restart":
            outcome = {name: outcome.get(name) for name in reference or ()}
        case "bucket_quota_get":
            outcome = outcome["quota"]
    return normalize(outcome) or None


def test_only_the_known_calls_differ(runs):
    reference = runs[0]["outcomes"]
    there, here = (
        {
            name: select_comparable(name, run["outcomes"][name], each)
            for name, each in reference.items()
        }
        for run in runs[:2]
    )
    differing = [label for label in there if there[label] != here[label]]
    new = [
        f"{label}\n  MinIO:    {there[label]}\n  Holdfast: {here[label]}"
        for label in differing
        if label not in KNOWN_DIFFERENCES
    ]
    assert not new, "\n".join(new)
    errors = {label: (runs[1]["outcomes"][label] or {}).get("error") for label in differing}
    assert errors == KNOWN_DIFFERENCES


def test_calls_for_missing_features_are_refused(runs):
    outcomes = runs[2]["outcomes"]
    assert outcomes == {label: {"error": [501, "NotImplemented"]} for label in outcomes}


def test_the_ldap_calls_have_the_same_outcomes(ldap_runs):
    there, here = (normalize(run["outcomes"]) for run in ldap_runs)
    assert here == there and there["attach_policy_ldap: user"] == {"policiesAttached": ["readonly"]}


def test_every_public_method_is_called_with_every_argument(runs, ldap_runs):
    _, compared, refused = runs
    arguments = ldap_runs[1]["called"] | compared["called"] | refused["called"]
    called = {name: sorted(used) for name, used in arguments.items()}
    public = compared["public"].items()
    assert called == {name: sorted(names) for name, names in public if name not in NOT_CALLED}


def test_the_manual_lists_every_difference(runs):
    manual = (ROOT / "docs/minio/client.md").read_text()
    patterns = [
        name.replace("*", ".*") for name in re.findall(r"`([a-z_*]+)`", manual) if name != "*"
    ]
    methods = {label.partition(":")[0] for label in (*KNOWN_DIFFERENCES, *runs[2]["outcomes"])}
    assert [name for name in methods if not re.fullmatch("|".join(patterns), name)] == []


def test_a_policy_with_a_minio_name_survives_an_export_and_an_import(servers):
    first, second = (holdfast.Holdfast(servers, drives=1) for _ in range(2))
    name = "team: Büro"
    (servers.dir / "policy.json").write_text(json.dumps(policy(statement("Allow", "GetObject"))))
    aliases = {"first": first.target, "second": second.target}
    minio.mc(servers, "admin", "policy", "create", "first", name, "policy.json", **aliases)
    minio.mc(servers, "admin", "cluster", "iam", "export", "first", **aliases)
    second.command("iam", "import", "first-iam-info.zip")
    (found,) = second.iam.list_policies(Scope="Local")["Policies"]
    assert second.iam.get_policy(PolicyArn=found["Arn"])["Policy"]["PolicyName"] == name
