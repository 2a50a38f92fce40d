"""Checks that users stay known when a node starts without a quorum and when the secrets are changed."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from node.base.config.options import Secret
from node.cli.client import AdminClient, ClientConfig, default_console_endpoint
from node.cli.dev import Credentials

from .dev_cluster import DevCluster
from .snapshots import make_client

pytestmark = [pytest.mark.light, pytest.mark.timeout(400)]
# Unique to this module, because one test searches the command lines of all processes for them.
CREDENTIALS = Credentials(
    user="identity-root",
    password="identity-root-password",
    cluster_secret="first-secret-of-the-identity-cluster",
)
OLD, NEW = CREDENTIALS.cluster_secret, "another-secret-of-this-test-cluster"


@pytest.fixture(scope="module")
def world() -> Iterator[DevCluster]:
    with DevCluster(nodes=3, drives=2, credentials=CREDENTIALS) as world:
        yield world


@pytest.fixture(scope="module")
def key(world: DevCluster) -> tuple[str, str]:
    admin = AdminClient(
        ClientConfig(
            s3=world.s3_url(1),
            console=default_console_endpoint(world.s3_url(1)),
            user=CREDENTIALS.user,
            password=Secret(CREDENTIALS.password),
            region="us-east-1",
        )
    )
    admin.request("POST", "/admin/v1/users", body={"name": "ann"})
    made = admin.request("POST", "/admin/v1/users/ann/keys")
    admin.request("PUT", "/admin/v1/users/ann/policies/readwrite")
    return made["access_key"], made["secret_key"]


def listing(world: DevCluster, node: int, key: tuple[str, str]) -> str:
    """Calls ListBuckets with this key. Returns the error code, or "" on success."""
    try:
        make_client(world.s3_url(node), key).list_buckets()
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return ""


def health(world: DevCluster, node: int) -> dict[str, Any]:
    try:
        with urllib.request.urlopen(f"{world.s3_url(node)}/health/ready", timeout=5) as response:
            return dict(json.load(response))
    except urllib.error.HTTPError as error:
        return dict(json.load(error))
    except OSError:
        return {"reasons": ["no response"], "nodes": {"alive": 0}}


def copies(world: DevCluster, node: int) -> list[bytes]:
    return [
        path.read_bytes()
        for drive in (1, 2)
        if (path := world.drive(node, drive) / "identity").exists()
    ]


def _lacks_only_drives(reasons: list[str]) -> bool:
    return any("more drives" in reason for reason in reasons) and not any(
        "identities" in reason for reason in reasons
    )


def test_no_secret_is_in_process_lists_logs_or_metrics(
    world: DevCluster, key: tuple[str, str]
) -> None:
    assert listing(world, 1, key) == ""
    assert listing(world, 2, (key[0], key[1][::-1])) == "SignatureDoesNotMatch"
    secrets = {CREDENTIALS.password, CREDENTIALS.cluster_secret, key[1], key[1][::-1]}
    texts = {f"log {node}": world.log(node) for node in world.numbers}
    for commands in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):  # the process has exited
            texts[str(commands)] = commands.read_text(errors="replace")
    texts["metrics"] = world.metrics(1)
    assert not [place for place, text in texts.items() if any(each in text for each in secrets)]


def test_node_without_a_quorum_knows_its_users(world: DevCluster, key: tuple[str, str]) -> None:
    assert listing(world, 2, key) == ""
    # The six copies are identical once the last change has reached every drive.
    world.until(
        lambda: (
            len(found := [c for n in world.numbers for c in copies(world, n)]) == 6
            and len(set(found)) == 1
        ),
        "every drive to have the copy",
    )
    assert not any(text.encode() in copies(world, 2)[0] for text in (*key, "ann"))
    for node in world.numbers:
        world.kill(node)
    world.start(2)
    world.wait_ready(2, what="live")
    world.until(
        lambda: _lacks_only_drives(health(world, 2)["reasons"]),
        "node 2 to know the identities, and that it lacks drives",
    )
    # Only a node that knows the key can reject a wrong signature. Other requests fail for lack of a quorum.
    assert listing(world, 2, (key[0], "x" * len(key[1]))) == "SignatureDoesNotMatch"
    assert listing(world, 2, key) in ("ServiceUnavailable", "SlowDown")
    assert listing(world, 2, ("HFUNKNOWNKEY", key[1])) in ("ServiceUnavailable", "SlowDown")
    for node in (1, 3):
        world.start(node)
    world.wait_ready(*world.numbers)
    assert listing(world, 2, key) == ""


def _restart_each(world: DevCluster, key: tuple[str, str], **settings: str) -> None:
    """Restarts the nodes in turn. After each restart, all nodes must be online and accept the user."""
    world.settings = settings
    for node in world.numbers:
        world.stop(node)
        world.start(node)
        world.wait_ready(*world.numbers)
        world.until(
            lambda: all(health(world, n)["nodes"]["alive"] == 3 for n in world.numbers),
            "all nodes to be online",
        )
        for other in world.numbers:
            assert listing(world, other, key) == "", f"node {other} after node {node}"


def test_cluster_secret_and_root_password_are_changed_in_two_rolling_restarts(
    world: DevCluster, key: tuple[str, str]
) -> None:
    new = {"HOLDFAST_CLUSTER_SECRET": NEW}
    _restart_each(world, key, **new, HOLDFAST_CLUSTER_SECRET_PREVIOUS=OLD)
    new["HOLDFAST_ROOT_PASSWORD"] = password = "another-root-password"
    _restart_each(world, key, **new)
    for node in world.numbers:
        assert listing(world, node, (CREDENTIALS.user, password)) == ""
        assert (
            listing(world, node, (CREDENTIALS.user, CREDENTIALS.password))
            == "SignatureDoesNotMatch"
        )
    world.stop(1)
    world.settings = new | {"HOLDFAST_CLUSTER_SECRET": OLD}
    world.start(1)
    world.until(lambda: "HOLDFAST_CLUSTER_SECRET" in world.log(1), "node 1 to log the mismatch")
    world.until(lambda: health(world, 1)["nodes"]["alive"] == 1, "node 1 to be alone")
    assert not world.ready(1)
    world.stop(1)
    world.settings = new
    world.start(1)
    world.wait_ready(*world.numbers)
