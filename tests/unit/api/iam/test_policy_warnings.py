"""Tests that policies with unknown actions are stored with a warning."""

from __future__ import annotations

import json
import re
from pathlib import Path

import boto3
import pytest
from structlog.testing import capture_logs

from iam import aliases, policies
from iam.actions import KNOWN, changed_policy_warnings, policy_text_warnings
from iam.model import Directory
from iam.policies import put_policy
from node.api.iam.actions import ACTIONS
from node.api.s3.operations.table import OPERATIONS
from tests import ROOT as REPOSITORY
from tests.fakes.s3_server import ROOT as ACCESS
from tests.fakes.s3_server import ROOT_SECRET as SECRET
from tests.fakes.s3_server import S3TestServer as S3World
from tests.fakes.s3_server import serve_s3
from tests.fakes.virtual_time import run_virtual
from tests.unit.cli.commands import ROOT, Node, node, run
from tests.unit.services.identity.identity_cluster import IdentityCluster, change

assert node  # a fixture


def policy(*actions: str) -> str:
    return json.dumps({"Statement": {"Effect": "Deny", "Action": actions, "Resource": "*"}})


@pytest.mark.parametrize(
    ("action", "meant"),
    [
        ("s3:GetObjekt", "s3:GetObject"),
        ("s3:getobjects", "s3:GetObject"),
        ("s3:GetObjekt*", "s3:GetObject"),
        ("iam:CreatUser", "iam:CreateUser"),
        ("admin:ListLock", "admin:ListLocks"),
    ],
)
def test_a_misspelt_action_names_the_nearest(action: str, meant: str) -> None:
    (warning,) = policy_text_warnings(policy("s3:PutObject", action))
    assert warning == f"unknown action {action}: did you mean {meant}?"


def test_known_actions_cause_no_warning() -> None:
    fine = ("*", "s3:*", "s3:Get*", "S3:GETOBJECT", "s3:?etObject", "ec2:RunInstances", "*:*")
    assert policy_text_warnings(policy(*fine)) == ()
    assert policy_text_warnings("no policy") == ()
    assert policy_text_warnings(policy("s3:Frobnicate")) == ("unknown action s3:Frobnicate",)


def test_every_action_in_use_is_known() -> None:
    asked = {operation.action for operation in OPERATIONS if operation.action}
    asked |= {f"{row.service}:{row.name}" for row in ACTIONS.values()}
    stands_for = {action for actions in aliases.STANDS_FOR.values() for action in actions}
    asked |= {action for action in stands_for if action.startswith("iam:")}
    for file in (REPOSITORY / "node").rglob("*.py"):
        text = file.read_text()
        asked |= {f"admin:{name}" for name in re.findall(r'\badmin\("(\w+)"\)', text)}
        asked |= set(re.findall(r'"(admin:[A-Z]\w+)"', text))
    assert not sorted(action for action in asked if action.lower() not in KNOWN)


def test_only_new_policies_cause_warnings() -> None:
    before = put_policy(Directory(), "old", policy("s3:GetObjekt"))
    after = put_policy(before, "new", policy("s3:PutObjekt"))
    assert changed_policy_warnings(before, after).keys() == {"new"}
    assert changed_policy_warnings(after, after) == {}


def test_identity_policy_warning_is_logged() -> None:
    async def scenario() -> None:
        world = IdentityCluster(1)
        identity = world.identity(1)
        with capture_logs() as logs:
            await change(
                identity, policies.put_policy, "reads", policy("s3:GetObject"), deadline=world.by(5)
            )
            assert not logs
            await change(
                identity, policies.put_policy, "typo", policy("s3:GetObjekt"), deadline=world.by(5)
            )
        (line,) = logs
        assert line["policy"] == "typo" and "did you mean s3:GetObject?" in line["doubts"][0]

    run_virtual(scenario())


def test_bucket_policy_warning_is_logged() -> None:
    statement = {
        "Effect": "Deny", "Principal": "*", "Action": "s3:GetObjekt", "Resource": "arn:aws:s3:::docs-1/*",
    }  # fmt: skip
    with serve_s3(S3World()) as world, capture_logs() as logs:
        s3 = boto3.client(
            "s3", endpoint_url=f"http://127.0.0.1:{world.port}", region_name="us-east-1",
            aws_access_key_id=ACCESS, aws_secret_access_key=SECRET,
        )  # fmt: skip
        s3.create_bucket(Bucket="docs-1")
        s3.put_bucket_policy(Bucket="docs-1", Policy=json.dumps({"Statement": [statement]}))
        assert "s3:GetObjekt" in s3.get_bucket_policy(Bucket="docs-1")["Policy"]
    (line,) = [each for each in logs if "doubts" in each]
    assert line["bucket"] == "docs-1" and "did you mean s3:GetObject?" in line["doubts"][0]


def test_cli_stores_the_policy_and_warns(tmp_path: Path, node: str) -> None:
    Node.answers = {"/admin/v1/policies": (201, {"name": "p"})}
    file = tmp_path / "policy.json"
    file.write_text(policy("s3:GetObjekt"))
    done = run("policy", "put", "p", str(file), "--console", node, **ROOT)
    assert done.exit_code == 0
    assert "Saved the policy p" in done.output
    assert "warning: unknown action s3:GetObjekt: did you mean" in done.output
