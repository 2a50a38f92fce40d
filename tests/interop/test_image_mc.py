"""A set-up script has the same effect with the image's `mc` on Holdfast as with the real one on MinIO."""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import os
import random
import subprocess
import sys
from unittest import mock

import pytest
from botocore.exceptions import ClientError

from iam.foreign_policies import as_list
from node.cli.mc.__main__ import main
from node.cli.mc.objects import MAX_FILE_BYTES, PART_BYTES
from tests.interop.mc_client import start_both
from tests.servers import holdfast
from tests.servers.process import aws_client, find_program

REGION = "EU-west"
OURS = [sys.executable, "-m", "node.cli.mc"]
# A command that starts with ! must fail.
SCRIPT = f"""
! alias set s URL ROOT not-the-password
alias set s URL ROOT PASSWORD --api S3v4
ready s
ping s --count 1
admin info s
mb s/data s/site/assets s/europe
! mb s/data s/after-a-failure
--quiet mb -p --with-versioning s/data
mb --with-lock s/locked
version enable s/europe
retention set --default GOVERNANCE 1d s/locked
quota set s/data --size 1G
anonymous set public s/site
anonymous set download s/site
anonymous set download s/data/public
anonymous set upload s/data/inbox/
anonymous set public s/data/closed
anonymous set none s/data/closed
anonymous set public s/locked
anonymous set private s/locked
anonymous set-json denial.json s/europe
! anonymous set-json empty.json s/europe
anonymous set download s/europe/open
ilm rule add --expire-days 30 --prefix 007 s/data
ilm rule add --noncurrent-expire-days 7 --expire-delete-marker s/data/old/
event add s/site arn:minio:sqs:{REGION}:hook:webhook --event put --suffix .jpg
event add -p s/site arn:minio:sqs:{REGION}:hook:webhook --event put --suffix .jpg
cp -r seed s/data/named
cp -r seed/docs/. s/data/dot
cp --recursive seed/ s/data/contents/
cp seed/a.txt s/data/named
cp seed/a.txt s/data/renamed.txt
cp -r seed/a.txt s/data/single
cp seed/a.txt large.bin s/locked
! cp seed s/data
! cp missing s/data
cp policy.json s/site/a.txt
mirror seed s/site
cp policy.json s/europe/a.txt
mirror --overwrite seed s/europe
mirror --overwrite seed s/europe
! ls s/missing
! admin user info s app
admin user add s app app-secret-key
admin user info s app
alias set app URL app app-secret-key
admin group add s team app
admin policy create s app-policy policy.json
admin policy info s app-policy
admin policy attach s app-policy --user app
admin policy attach s app-policy --user=app
admin policy attach s writeonly --group team
! admin policy attach s missing --user app
admin user svcacct add s app --access-key app-key --secret-key app-key-secret --policy policy.json
admin user svcacct info s app-key
admin accesskey create s/ --access-key root-key --secret-key root-key-secret --name ci
"""
DENIAL = {
    "Effect": "Deny",
    "Principal": {"AWS": ["*"]},
    "Action": ["s3:GetObject"],
    "Resource": ["arn:aws:s3:::europe/open*"],
}


def run_real(client, command):
    return client.run_raw(command, [find_program("mc")])


def run_ours(client, command):
    """Runs the image's `mc` in this process, because starting Python takes longer than most commands."""
    words, output = ["mc", *client.split(command)], io.StringIO()
    with (
        mock.patch.dict(os.environ, client.env, clear=True),
        mock.patch.object(sys, "argv", words),
        contextlib.chdir(client.dir),
        contextlib.redirect_stdout(output),
        contextlib.redirect_stderr(output),
        pytest.raises(SystemExit) as end,
    ):
        main()
    return subprocess.CompletedProcess(words, end.value.code or 0, output.getvalue())


def run_script(client, run):
    (client.dir / "large.bin").write_bytes(random.Random(1).randbytes(2 * PART_BYTES + 1))
    (client.dir / "seed/docs/a b+é%.png").touch()
    (client.dir / "seed/link.txt").symlink_to("a.txt")
    (client.dir / "seed/loop").symlink_to(".")
    (client.dir / "empty.json").write_text("{}")
    policy = {"Version": "2012-10-17", "Statement": [DENIAL]}
    (client.dir / "denial.json").write_text(json.dumps(policy))
    for line in SCRIPT.strip().splitlines():
        done = run(client, line.removeprefix("! "))
        assert done.returncode == line.startswith("!"), f"{run.__name__}: {line}\n{done.stdout}"
        assert "Traceback" not in done.stdout


@pytest.fixture(scope="module")
def clients(servers):
    both = start_both(servers, REGION)
    node = both[1].server
    node.s3 = aws_client("s3", node.url, (holdfast.USER, holdfast.PASSWORD), REGION)
    run_script(both[0], run_real)
    run_script(both[1], run_ours)
    return both


def read_objects(s3):
    found = []
    for bucket in (each["Name"] for each in s3.list_buckets()["Buckets"]):
        found.append(bucket)
        for version in s3.list_object_versions(Bucket=bucket).get("Versions", []):
            key = version["Key"]
            got = s3.get_object(Bucket=bucket, Key=key, VersionId=version["VersionId"])
            kind = None if key.endswith("/") else got["ContentType"]
            found.append((key, kind, hashlib.sha256(got["Body"].read()).hexdigest()))
    return found


def read_permissions(s3, bucket):
    try:
        statements = json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]
    except ClientError as error:
        return error.response["Error"]["Code"]
    return {
        (each["Effect"], action, resource, str(each.get("Condition")))
        for each in statements
        for action in as_list(each["Action"])
        for resource in as_list(each["Resource"])
    }


def read_lifecycle_rules(s3):
    rules = s3.get_bucket_lifecycle_configuration(Bucket="data")["Rules"]
    return [rule | {"ID": None} for rule in rules]


def test_the_same_objects_are_stored(clients):
    there, here = (read_objects(client.server.s3) for client in clients)
    assert here == there


@pytest.mark.parametrize("bucket", ["data", "site", "locked", "europe"])
def test_the_same_anonymous_access_is_allowed(clients, bucket):
    there, here = (read_permissions(client.server.s3, bucket) for client in clients)
    assert here == there


def test_lifecycle_rules_are_the_same_and_are_not_repeated(clients):
    again = run_ours(clients[1], "ilm rule add --expire-days 30 --prefix 007 s/data")
    there, here = (read_lifecycle_rules(client.server.s3) for client in clients)
    assert (again.returncode, here) == (0, there)


@pytest.mark.parametrize(
    "query",
    [
        "version info s/data",
        "retention info --default s/locked",
        "quota info s/data",
        "anonymous get s/site",
        "event ls s/site",
        "admin user info s app",
        "admin group info s team",
        "admin user svcacct info s app-key",
        "admin user svcacct list s ROOT",
    ],
)
def test_the_real_client_finds_the_alias_and_the_same_settings(clients, query):
    there, here = (client.run(query) for client in clients)
    assert here == there and here[0] == 0


@pytest.mark.parametrize("path", ["s", "s/data", "s/data/named", "s/data/ren", "-r s/data/named/"])
def test_listings_have_the_same_sizes_and_names_in_the_same_columns(clients, path):
    real, ours = (
        [line.split()[3:] for line in run(clients[1], f"ls {path}").stdout.splitlines()]
        for run in (run_real, run_ours)
    )
    assert ours == real != []


@pytest.mark.parametrize(
    "command",
    [
        "rm s/site/a.txt",
        "mirror --remove seed/docs s/site",
        "cp s/site/a.txt s/data",
        "cp huge s/data",
        "version enable s/site/prefix",
        "--json mb s/new",
    ],
)
def test_anything_else_is_refused_and_changes_nothing(clients, command):
    here = clients[1]
    with (here.dir / "huge").open("wb") as sparse:
        sparse.truncate(MAX_FILE_BYTES + 1)
    before = read_objects(here.server.s3)
    done = run_ours(here, command)
    assert done.returncode == 2 and "/usr/bin/mc" in done.stdout
    assert read_objects(here.server.s3) == before


def test_a_command_waits_for_a_server_that_is_starting(servers, clients):
    node = clients[1].server
    node.stop()
    waiting = servers.start("early-mc", [*OURS, "ls", "early"], MC_HOST_early=node.target)
    node.start()
    assert waiting.wait(60) == 0 and "data/" in servers.log("early-mc")


def test_a_policy_comes_from_a_pipe_or_a_file_in_any_encoding(servers, clients):
    here = clients[1]
    text = (here.dir / "policy.json").read_text()
    (here.dir / "windows.json").write_bytes(f"{text}\r\n".encode("utf-16"))
    for name, source in (("piped", "/dev/stdin < policy.json"), ("windows", "windows.json")):
        assert here.run_raw(f"admin policy create s {name} {source}", OURS).returncode == 0
        stored = json.loads(run_ours(here, f"admin policy info s {name}").stdout)
        assert stored["Policy"] == json.loads(text)
    assert (here.dir / ".mc/config.json").stat().st_mode & 0o077 == 0
