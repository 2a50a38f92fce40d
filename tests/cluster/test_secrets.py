"""A real node keeps its users and encrypted objects through the procedures of docs/operate/secrets.md."""

from __future__ import annotations

import pytest

from node.base.config.env_files import read_env_file
from node.services.identity.directory_encryption import extract_document, read_kek_ids
from tests.cluster.dev_cluster import DevCluster, run_cli
from tests.servers.holdfast import PASSWORD, ROOT_SETTINGS, USER, Holdfast
from tests.servers.process import Servers, aws_client, until

pytestmark = pytest.mark.light


@pytest.fixture
def servers():
    with Servers() as started:
        yield started


def fill(node):
    node.iam.create_user(UserName="alice")
    node.s3.create_bucket(Bucket="data")
    node.s3.put_object(Bucket="data", Key="key", Body=b"text", ServerSideEncryption="AES256")


def check(node):
    keys = USER, node.env["HOLDFAST_ROOT_PASSWORD"]
    assert node.client("s3", keys).get_object(Bucket="data", Key="key")["Body"].read() == b"text"
    assert node.client("iam", keys).get_user(UserName="alice")["User"]["UserName"] == "alice"


def test_secrets_follow_a_replaced_drive_are_repaired_and_are_found_on_late_drives(servers):
    node = Holdfast(servers, drives=2)
    fill(node)
    assert "new, empty store" in node.log()
    first, second = node.dir / "disk1", node.dir / "disk2"
    good = (first / "holdfast.env").read_bytes()
    node.stop()
    second.rename(servers.dir / "failed")
    second.mkdir()
    node.dir.rename(servers.dir / "unmounted")

    node.launch()
    until("the node to wait", lambda: "waiting for drives" in node.log())
    (servers.dir / "unmounted").rename(node.dir)
    until("the restart", lambda: "node serving" in node.log().partition("waiting for drives")[2])
    assert not (second / "holdfast.env").exists()
    (first / "holdfast.env").write_bytes(good[:-9])
    node.command("drive", "accept", f"{node.env['HOLDFAST_NODE']}:{second}")
    assert (second / "holdfast.env").read_bytes() == good
    assert (second / "root_is_configured").exists()
    until("the repair", lambda: (first / "holdfast.env").read_bytes() == good)
    until("the copy of the identities", (second / "identity").exists)
    check(node)


def test_a_secret_is_separated_from_the_password_and_then_moved_off_the_drive(servers):
    # This leaves the drive as earlier releases did without a secret.
    node = Holdfast(servers, "data", HOLDFAST_CLUSTER_SECRET=PASSWORD)
    fill(node)
    node.command("secrets", "separate", "data")
    node.iam.create_user(UserName="bob")  # still under the password
    copy = node.path / "identity"

    def restart_and_wait_for_rewrap(**env):
        node.stop()
        before = read_kek_ids(copy.read_bytes())
        node.restart(**env)
        check(node)
        until("the new secret to be used", lambda: read_kek_ids(copy.read_bytes()) != before)

    restart_and_wait_for_rewrap(HOLDFAST_CLUSTER_SECRET=None, HOLDFAST_ROOT_PASSWORD="new-password")
    restart_and_wait_for_rewrap(HOLDFAST_CLUSTER_SECRET="a-secret-that-no-drive-has")
    for file in node.path.glob("holdfast.env*"):
        file.unlink()
    node.restart()
    check(node)
    assert not list(node.path.glob("holdfast.env*"))


def test_a_cluster_separates_its_secret_in_an_env_file(tmp_path):
    file = tmp_path / "holdfast.env"
    file.write_text(f"HOLDFAST_ROOT_PASSWORD={PASSWORD}\n")
    with DevCluster(nodes=3, drives=1, HOLDFAST_CLUSTER_SECRET="") as world:

        def restart_each():
            for node in world.numbers:
                assert world.stop(node) == 0
                world.start(node)
                world.wait_ready(*world.numbers)

        at = {"Bucket": "data", "Key": "key"}
        world.client().create_bucket(Bucket="data")
        world.client().put_object(**at, Body=b"text", ServerSideEncryption="AES256")
        world.command("secrets", "separate", "--env-file", str(file))
        world.settings = read_env_file(file)
        restart_each()
        world.until(lambda: world.run("status", "--check").returncode == 0, "the check", step_s=0.5)
        del world.settings["HOLDFAST_CLUSTER_SECRET_PREVIOUS"]
        world.settings["HOLDFAST_ROOT_PASSWORD"] = "new-password"
        restart_each()
        s3 = aws_client("s3", world.s3_url(2), (USER, "new-password"))
        assert s3.get_object(**at)["Body"].read() == b"text"


def test_the_check_fails_for_as_long_as_the_previous_secret_is_needed(servers):
    node = Holdfast(servers, "disk{1...2}")
    fill(node)
    node.stop()
    (servers.dir / "disk2").rename(servers.dir / "unmounted")
    node.env["HOLDFAST_CLUSTER_SECRET"] = "a-secret-that-no-drive-has"
    node.launch()

    def run_check():
        return run_cli(ROOT_SETTINGS, "status", "--check", "--endpoint", node.url)

    until("the warning", lambda: "keep the previous secret" in run_check().stdout, step_s=0.3)
    assert "status --check" in node.log()
    node.stop()
    (servers.dir / "unmounted").rename(servers.dir / "disk2")
    node.start()
    until("the check to pass", lambda: run_check().returncode == 0, step_s=0.3)
    for drive in ("disk1", "disk2"):
        (servers.dir / drive / "holdfast.env").unlink()
    node.restart()
    check(node)


def test_the_log_and_the_status_ask_for_a_lost_file(servers):
    node = Holdfast(servers, "data")
    fill(node)
    until("the copy of the identities", (node.path / "identity").exists)
    node.stop()
    (node.path / "holdfast.env").rename(servers.dir / "saved")
    (node.path / "holdfast.env.copy").unlink()
    node.launch()
    until("the error", lambda: "IAM directory cannot be opened" in node.log())
    actions = node.command("status", "--check", code=1)
    assert "holdfast.env is missing" in actions and "not loaded yet" not in actions
    assert "secrets separate" not in node.log()
    (servers.dir / "saved").rename(node.path / "holdfast.env")
    node.restart()
    check(node)


@pytest.mark.parametrize(
    "fault", ["flip", *(pytest.param(each, marks=pytest.mark.full) for each in ("cut", "delete"))]
)
def test_a_damaged_identity_document_is_repaired_from_its_copy(servers, fault):
    node = Holdfast(servers, "data", HOLDFAST_WORKERS="2")
    fill(node)
    for number in range(30):  # enough to move the document from the catalog to a segment file
        node.iam.create_user(UserName=f"user{number}")
        node.iam.create_access_key(UserName=f"user{number}")
    node.stop()
    sample = extract_document((node.path / "identity").read_bytes())[-64:]
    (segment,) = (file for file in node.path.glob("segments/*") if sample in file.read_bytes())
    data = bytearray(segment.read_bytes())
    position = data.rindex(sample)
    data[position] ^= 1
    segment.write_bytes(data[:position] if fault == "cut" else data)
    if fault == "delete":
        segment.unlink()
    node.start()
    until("the repair", lambda: "restored from copy" in node.log(), 30)
    node.iam.create_user(UserName="bob")
    assert len(node.iam.list_access_keys(UserName="user29")["AccessKeyMetadata"]) == 1
    check(node)
