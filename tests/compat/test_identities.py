"""IAM and STS commands of the AWS CLI against an in-memory server."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.compat.cli_client import AwsCli
from tests.contract.api.iam.documents import document, trust
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, serve_s3

pytestmark = pytest.mark.timeout(240)


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with serve_s3(S3TestServer()) as found:
        yield found


def test_user_assumes_a_role(
    world: S3TestServer, aws_forker: subprocess.Popen[str], tmp_path: Path
) -> None:
    def aws(
        *arguments: str,
        key: str = ROOT,
        secret: str = ROOT_SECRET,
        token: str = "",
        fails: bool = False,
    ) -> Any:
        keys = {"AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret}
        keys |= {"AWS_SESSION_TOKEN": token} if token else {}
        client = AwsCli(aws_forker, f"http://127.0.0.1:{world.port}", tmp_path, **keys)
        output = client("--output", "json", *arguments, fails=fails)
        return json.loads(output) if output.startswith("{") else output

    aws("iam", "create-user", "--user-name", "alice")
    policy = ("--policy-name", "jobs", "--policy-document", document("sts:AssumeRole"))
    aws("iam", "put-user-policy", "--user-name", "alice", *policy)
    key = aws("iam", "create-access-key", "--user-name", "alice")["AccessKey"]
    alice = {"key": key["AccessKeyId"], "secret": key["SecretAccessKey"]}
    me = aws("sts", "get-caller-identity", **alice)
    assert me["Arn"].endswith(":user/alice")
    assert "AccessDenied" in aws("s3", "mb", "s3://nightly", **alice, fails=True)

    trusted = trust({"AWS": f"arn:aws:iam::{me['Account']}:root"})
    role = aws(
        "iam", "create-role", "--role-name", "backup", "--assume-role-policy-document", trusted
    )["Role"]["Arn"]
    full = "arn:aws:iam::aws:policy/AmazonS3FullAccess"
    aws("iam", "attach-role-policy", "--role-name", "backup", "--policy-arn", full)
    given = aws("sts", "assume-role", "--role-arn", role, "--role-session-name", "night", **alice)[
        "Credentials"
    ]
    night = {
        "key": given["AccessKeyId"], "secret": given["SecretAccessKey"], "token": given["SessionToken"],
    }  # fmt: skip
    assert "make_bucket" in aws("s3", "mb", "s3://nightly", **night)
    (tmp_path / "dump").write_bytes(b"content")
    assert "upload" in aws("s3", "cp", str(tmp_path / "dump"), "s3://nightly/dump", **night)
