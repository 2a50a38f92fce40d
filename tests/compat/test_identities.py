"""IAM and STS commands of the AWS CLI against an in-memory server."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.compat.cli_client import base_environ
from tests.contract.api.iam.documents import document, trust
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer, serve_s3
from tests.servers.process import find_program

pytestmark = pytest.mark.timeout(240)


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with serve_s3(S3TestServer()) as found:
        yield found


def test_user_assumes_a_role(world: S3TestServer, tmp_path: Path) -> None:
    def aws(
        *arguments: str,
        key: str = ROOT,
        secret: str = ROOT_SECRET,
        token: str = "",
        fails: bool = False,
    ) -> Any:
        done = subprocess.run(
            [
                find_program("aws"), "--endpoint-url", f"http://127.0.0.1:{world.port}",
                "--output", "json", *arguments,
            ],
            env={
                **base_environ(tmp_path),
                "AWS_ACCESS_KEY_ID": key,
                "AWS_SECRET_ACCESS_KEY": secret,
                **({"AWS_SESSION_TOKEN": token} if token else {}),
                "AWS_DEFAULT_REGION": "us-east-1",
                "AWS_MAX_ATTEMPTS": "1",
            },
            capture_output=True,
            text=True,
            timeout=60,
        )  # fmt: skip
        assert (done.returncode != 0) == fails, (arguments, done.stdout, done.stderr)
        if fails:
            return done.stderr
        return json.loads(done.stdout) if done.stdout.startswith("{") else done.stdout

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
