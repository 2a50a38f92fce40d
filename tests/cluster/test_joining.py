"""Joins real nodes with tokens. tests/unit/app/joining covers the refusals and interruptions."""

from __future__ import annotations

import secrets
import socket

import pytest

from tests.cluster import growing_data as data
from tests.cluster.growing_clients import read_or_none
from tests.cluster.growing_nodes import PlainNode
from tests.servers.process import Servers, free_port, until


def run_refused(node: PlainNode, *words: str, code: int = 2, **env: str) -> str:
    node.launch(*words, **env)
    assert node.process.wait(120) == code, node.servers.log(node.name)
    return node.servers.log(node.name).splitlines()[-1]


def test_token_admits_one_machine_over_tls() -> None:
    with Servers() as servers:
        tls = servers.tls
        env = {
            "HOLDFAST_TLS_CERTIFICATE": tls.crt,
            "HOLDFAST_TLS_KEY": tls.key,
            "HOLDFAST_TLS_CA": tls.ca,
            "HOLDFAST_AUDIT": servers.dir / "audit.log",
            "HOLDFAST_LOG_LEVEL": "debug",
        }
        first, second, third = (PlainNode(servers, name, **env) for name in "abc")
        s3, iam = first.start().client(), first.client("iam")
        s3.create_bucket(Bucket="photos")
        s3.put_object(Bucket="photos", Key="a", Body=b"a", ServerSideEncryption="AES256")
        keys, _ = data.create_identities(iam)
        iam.put_user_policy(UserName="app", PolicyName="all", PolicyDocument=data.policy("*"))
        admin = {"HOLDFAST_ROOT_USER": keys[0], "HOLDFAST_ROOT_PASSWORD": keys[1]}
        assert "only root" in first.command("node", "invite", code=1, **admin)
        with socket.create_server(("127.0.0.1", port := free_port())):
            taken = ("--address", f"127.0.0.1:{port}")
            assert "cannot be opened" in first.command("node", "invite", *taken, code=1)
        assert "HOLDFAST_TLS_CA, HOLDFAST_AUDIT" in first.command("node", "invite", *taken)
        token = first.invite("--address", first.address)

        (file := servers.dir / "token").write_bytes(f"{token}\r\n".encode("utf-16"))
        second.start(HOLDFAST_JOIN_FILE=file)
        until("its drive", lambda: first.read_layout().drives_of(second.address))
        assert "already used" in run_refused(third, "--join", token)
        assert "already is" in second.command("secrets", "separate", second.path)

        for node in (first, second):
            node.stop()
        second.launch("--join", token)  # left in its unit file, while the inviter is offline
        first.start()
        second.wait_until_ready()
        assert read_or_none(second.client("s3", keys), "photos", "a") == b"a"
        assert second.address in second.command("status")
        assert "node ready" not in servers.log("b") and "InviteNode" in servers.log("audit")
        assert not any(token[-60:] in servers.log(name) for name in ("a", "b", "c", "audit"))


@pytest.mark.full
def test_remedy_for_weak_secret_and_removal_of_abandoned_join() -> None:
    with Servers() as servers:
        weak, strong = "correct-horse-123", {"HOLDFAST_CLUSTER_SECRET": secrets.token_hex(32)}
        first = PlainNode(servers, "a").start(HOLDFAST_CLUSTER_SECRET=weak)
        keys, _ = data.create_identities(first.client("iam"))
        assert "easy to guess" in first.command("node", "invite", code=1)
        first.stop()
        first.start(**strong, HOLDFAST_CLUSTER_SECRET_PREVIOUS=weak)
        assert "unset" in first.command("node", "invite", code=1)
        assert first.read_layout().members[0].address == "local:9002"
        until(
            "re-encryption", lambda: "not yet" not in first.command("status", "--check", code=None)
        )
        first.stop()
        token = first.start(**strong).invite()

        second = PlainNode(servers, "b")
        first.stop()
        assert "run this command again" in run_refused(second, "--join", token, code=1)
        assert "has begun to join" in run_refused(second)
        first.start(**strong)
        (obstacle := second.path / "holdfast.env.new").mkdir()  # the secrets cannot be stored
        assert "Correct this" in run_refused(second, "--join", token)
        assert second.address in first.read_layout().nodes
        first.stop()
        first.start(**strong).client("s3", keys).create_bucket(Bucket="photos")
        first.command("node", "remove", second.address, "--yes", "--wait")

        obstacle.rmdir()
        assert "already used" in run_refused(second, "--join", token)
        second.start("--join", first.invite())
        assert second.read_layout().node == second.address.replace(":", "-2:")
        second.stop()
        second.start().client("s3", keys).put_object(Bucket="photos", Key="a", Body=b"a")
        first.stop()
        first.start(**strong)
        second.wait_until_ready()
        assert read_or_none(second.client(), "photos", "a") == b"a"
