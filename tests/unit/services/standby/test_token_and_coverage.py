"""Tests the invitation's token, a store's own URLs, and the comparison of two stores' settings."""

from __future__ import annotations

import json
import random
import shlex
from types import SimpleNamespace

import msgspec
import pytest

from node.base.config.settings import Settings, load_settings
from node.base.errors import CodedError
from node.services.standby import token
from node.services.standby.coverage import describe_store, list_uncovered
from node.services.standby.token import Invitation, decode_token, encode_token, list_own_urls

INVITATION = Invitation(random.Random(0).randbytes(32), ("https://a:9000", "http://[::1]:9"), "id")
TOKEN = encode_token(INVITATION)
PROVIDER = {"config_url": "https://idp/.well-known/openid-configuration", "client_id": "app"}


def configure(**variables: str) -> Settings:
    needed = {"VOLUMES": "/data", "ROOT_USER": "the-root-user", "ROOT_PASSWORD": "the-password"}
    return load_settings(environ={f"HOLDFAST_{k}": v for k, v in (needed | variables).items()})


def test_a_token_is_one_word_and_any_damage_is_reported() -> None:
    assert shlex.quote(TOKEN) == TOKEN and decode_token(f" {TOKEN}\n") == INVITATION
    for at in range(len(TOKEN) - 1):
        for damaged in (TOKEN[:at], TOKEN[:at] + "AB"[TOKEN[at] == "A"] + TOKEN[at + 1 :]):
            with pytest.raises(CodedError):
                decode_token(damaged)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (TOKEN[:-9], "incomplete"),
        (TOKEN + "é", "mistyped"),
        (f"{TOKEN[:40]}\n{TOKEN[40:]}", "line break"),
        ("hfjoin1-abc", "adds a node"),
        ("http://primary:9000", "not a standby token"),
        (TOKEN.replace("1-", "2-", 1), "newer release"),
    ],
)
def test_a_bad_token_gets_its_own_reason(text: str, reason: str) -> None:
    with pytest.raises(CodedError, match=reason) as caught:
        decode_token(text)
    assert TOKEN[12:30] not in str(caught.value)


def test_own_urls_of_a_single_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(token, "find_default_interface_address", lambda: "192.0.2.7")
    alone = SimpleNamespace(nodes=("me",), me="me")
    assert list_own_urls(configure(S3_LISTEN="127.0.0.1:80"), alone) == ("http://127.0.0.1:80",)
    settings = configure(S3_LISTEN="0.0.0.0:9000", S3_URL="https://s3.example")
    assert list_own_urls(settings, alone) == ("https://s3.example", "http://192.0.2.7:9000")


def test_own_urls_of_a_cluster_follow_the_peers_addresses() -> None:
    settings = configure(
        VOLUMES="n{1...4}:9002/d",
        NODE="n2:9002",
        S3_LISTEN="0.0.0.0:9000",
        CLUSTER_SECRET="s" * 32,
    )
    topology = SimpleNamespace(nodes=("n1:9002", "n2:9002", "n3:9002", "id"), me="n2:9002")
    urls = list_own_urls(settings, topology, {"n3:9002": "[fd00::3]:9012", "id": "n4:9002"})
    assert urls == ("http://n2:9000", "http://n1:9000", "http://[fd00::3]:9010", "http://n4:9000")


@pytest.mark.parametrize(
    ("variables", "matters_in_reverse"),
    [
        ({"ROOT_PASSWORD": "another-password"}, True),
        ({"ROOT_USER": "another-user"}, True),
        ({"REGION": "eu-west-1"}, True),
        ({"COMPATIBILITY": "minio"}, True),
        ({"DOMAIN": "s3.example"}, False),
        ({"WEBSITE_DOMAIN": "web.example"}, False),
        ({"WEBHOOKS": "app=https://hooks.example/another-secret"}, False),
        ({"REPLICATION_TARGETS": "far=https://key:another-secret@far.example"}, False),
        ({"VAULT": "https://vault.example/v1/transit", "VAULT_TOKEN_FILE": "/token"}, False),
        ({"OPENID_PROVIDERS": json.dumps({"idp": PROVIDER})}, False),
    ],
)
def test_each_difference_is_named_with_its_variable(variables, matters_in_reverse) -> None:
    plain, changed = describe_store(configure(), b"k"), describe_store(configure(**variables), b"k")
    assert list_uncovered(changed, describe_store(configure(**variables), b"k")) == []
    (sentence,) = list_uncovered(changed, plain)
    assert f"HOLDFAST_{next(iter(variables))}" in sentence
    assert bool(list_uncovered(plain, changed)) == matters_in_reverse
    assert b"another" not in msgspec.msgpack.encode(changed)
    assert changed.root != describe_store(configure(**variables), b"other link").root
