"""Joins folders to an inviting node over loopback, and launches them."""

from __future__ import annotations

import itertools
import os
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from node.app.joining.addresses import choose_peer_address
from node.app.joining.protocol import decode_token, encode_token
from node.app.joining.shared_settings import hash_settings, list_conflicts, select_inheritance
from node.base.config.declarations import OPTIONS
from node.base.config.options import Scope
from node.base.config.sources import resolve_settings
from node.base.errors import ClientError, ConfigError, OutcomeUnknown, Unavailable
from node.cluster.drives.format_file import BootstrapState, StepState, encode_format
from tests.servers.process import free_port
from tests.unit.app.joining.inviting import InvitingNode, join, make_layout
from tests.unit.app.launching import OWN, serve, server, snapshot

SHARED = {
    "HOLDFAST_BUCKET_METRICS": "public",
    "HOLDFAST_REGION": "eu-1",
    "HOLDFAST_WEBHOOKS": "a=http://127.0.0.1:1/'\"ä",
}
STRONG = {"HOLDFAST_CLUSTER_SECRET": "5f0c1e9ab3d2478866c7e1d40b9a2f35"}


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


@pytest.fixture
async def first(in_own_folder):
    async with InvitingNode(serve("first", **SHARED)) as node:
        yield node


def check_launch(first, *folders, **env):
    launch = serve(*folders, **env)
    assert launch.settings.node == first.cluster.nodes[-1] != "local:9002"
    assert launch.seed and not launch.is_first_start
    for name in (
        "root_user",
        "root_password",
        "cluster_secret",
        "region",
        "any_region",
        "public_bucket_metrics",
        "webhooks",
    ):
        assert getattr(launch.settings, name) == getattr(first.settings, name)


async def test_node_inherits_secrets_and_settings(first, tmp_path):
    token = await first.invite()
    assert await join(token, "a", "b") and not await join(token, "a", "b")
    check_launch(first, "a", "b")
    check_launch(first, HOLDFAST_VOLUMES=str(tmp_path / "a"))
    (tmp_path / "own.toml").write_text('webhooks = ""\nregion = ""')
    dropped = serve("a", "b", HOLDFAST_CONFIG="own.toml").settings
    assert (dropped.webhooks, dropped.region, dropped.any_region) == ({}, "us-east-1", True)
    assert "HOLDFAST_REGION, HOLDFAST_BUCKET_METRICS, HOLDFAST_WEBHOOKS" in str(
        serve("a", "b", **OWN, **STRONG).settings.warnings
    )
    with pytest.raises(ConfigError, match="already used"):
        await join(token, "c")


@pytest.mark.parametrize("password", ["operator-password", "both ' and \" # quotes"])
async def test_configured_secrets_stay_off_the_drives(password, capsys):
    own = OWN | STRONG | {"HOLDFAST_ROOT_PASSWORD": password}
    async with InvitingNode(serve("first", **own, **SHARED)) as first:
        if "'" in password:
            with pytest.raises(ConfigError, match=r"HOLDFAST_ROOT_PASSWORD .* cannot be copied"):
                await join(await first.invite(), "a")
        await join(await first.invite(), "a", **own)
    check_launch(first, "a", **own)
    stored = b"".join(snapshot(Path("a")).values())
    assert not any(value.encode() in stored for value in own.values())
    assert re.findall(r"HOLDFAST_\w+", capsys.readouterr().out) == ["HOLDFAST_WEBHOOKS"]


@pytest.mark.parametrize("folders", ["a", "ab"])
async def test_join_names_the_secrets_that_it_stores_and_their_files(
    first, folders, capsys, tmp_path
):
    await join(await first.invite(), *folders)
    notice, password = capsys.readouterr().out, first.settings.root_password.value
    assert re.findall(r"HOLDFAST_(\w+)", notice) == ["ROOT_PASSWORD", "CLUSTER_SECRET", "WEBHOOKS"]
    files = [file for folder in folders for file in (tmp_path / folder).iterdir()]
    revealing = {str(file) for file in files if password in file.read_text()}
    assert set(re.findall(r" (/\S+)[,.](?= )", notice)) == revealing and password not in notice


@pytest.mark.parametrize("option", OPTIONS, ids=lambda option: option.name)
def test_scope_decides_what_is_copied_and_refused(option):
    ours, theirs = (resolve_settings({option.name: text}, {}).values for text in ("ours", "theirs"))
    own_value = hash_settings(theirs)
    assert ("ours" in str(select_inheritance(ours, {}))) == (option.scope is not Scope.LOCAL)
    assert "ours" not in str(select_inheritance(ours, own_value))
    assert bool(list_conflicts(ours, "strict", own_value)) == (option.scope is Scope.EQUAL)
    assert bool(list_conflicts(ours, "strict", {})) == option.on_every_node


async def test_held_node_admits_no_node_that_is_too_old_for_the_shard_format():
    async with InvitingNode(serve("first", HOLDFAST_FEATURE_LEVEL="7")) as first:
        first.cluster = replace(first.cluster, piece_checksums=StepState.STARTING)
        with pytest.raises(ConfigError, match="feature level 7, but the cluster needs 8"):
            await join(await first.invite(), "a", HOLDFAST_FEATURE_LEVEL="7")


async def test_refusal_names_its_cause_and_changes_nothing(first):
    token = await first.invite()
    before = first.cluster
    for env, cause in (
        ({"HOLDFAST_REGION": "us-1"}, "HOLDFAST_REGION differs"),
        ({"HOLDFAST_COMPATIBILITY": "minio"}, "HOLDFAST_COMPATIBILITY differs"),
        ({"HOLDFAST_DURABILITY": "relaxed"}, "HOLDFAST_DURABILITY differs"),
        (OWN, "HOLDFAST_ROOT_PASSWORD differs"),
        ({"HOLDFAST_FEATURE_LEVEL": "6"}, "feature level 6"),
        ({"HOLDFAST_NODE": f"127.0.0.1:{free_port()}"}, "cannot reach this machine"),
        ({"HOLDFAST_NODE": first.address}, "is the address of the node"),
        ({"HOLDFAST_PEER_LISTEN": first.address}, "cannot be opened"),
    ):
        with pytest.raises(ConfigError, match=cause):
            await join(token, "a", **env)
        assert first.cluster == before and not os.listdir("a")
    expired = await first.invite(-1)
    with pytest.raises(ConfigError, match="expired"):
        await join(expired, "a")
    old = decode_token(expired)
    extended = replace(old.invitation, id=b"\xff" + old.invitation.id[1:])
    with pytest.raises(Unavailable, match="does not know"):
        await join(encode_token(replace(old, invitation=extended)), "a")
    assert await join(token, "a")


@pytest.mark.parametrize("name", ["photo.jpg", "format.json"])
async def test_folder_with_data_is_left_untouched(first, name, tmp_path):
    os.mkdir("b")
    (tmp_path / "b" / name).write_bytes(encode_format(make_layout(b"o" * 16)))
    before = snapshot(Path())
    with pytest.raises(ConfigError, match="left untouched"):
        await join(await first.invite(), "a", "b")
    assert snapshot(Path()) == before and len(first.cluster.nodes) == 1


async def test_joined_node_starts_with_a_list_of_new_addresses(first, tmp_path):
    await join(await first.invite(), "a")
    node = first.cluster.nodes[-1]
    formed = replace(first.cluster, node=node, state=BootstrapState.FORMED)
    (tmp_path / "a/format.json").write_bytes(encode_format(formed))
    settings = serve(HOLDFAST_VOLUMES=f"x:1/first y:1{tmp_path}/a", HOLDFAST_NODE="y:1").settings
    assert (settings.node, settings.root_password) == (node, first.settings.root_password)


def test_node_with_an_address_and_empty_drives_creates_no_store():
    with pytest.raises(ConfigError, match="node invite"):
        serve("a", HOLDFAST_NODE="node3:9002", **OWN)
    assert not os.path.exists("a")


async def test_lost_response_is_repeated(first):
    token = await first.invite()
    first.error_after_change = OutcomeUnknown()
    with pytest.raises(Unavailable):
        await join(token, "a")
    with pytest.raises(ConfigError, match="has begun to join"):
        serve("a")
    first.error_after_change = None
    assert await join(token, "a") and len(first.cluster.nodes) == 2
    check_launch(first, "a")


async def test_join_resumes_after_stopping_at_any_sync(first, monkeypatch):
    for point in itertools.count():
        token, folders = await first.invite(), (f"a{point}", f"b{point}")
        before, calls = len(first.cluster.nodes), itertools.count()

        def sync(_file, calls=calls, point=point):
            if next(calls) >= point:
                raise OSError(5, "no power")

        monkeypatch.setattr(os, "fsync", sync)
        try:
            await join(token, *folders)
            break
        except ConfigError:
            monkeypatch.setattr(os, "fsync", lambda _: None)
        if len(first.cluster.nodes) > before:
            try:
                check_launch(first, *folders)
            except ConfigError as error:
                assert "has begun to join" in str(error)
        await join(token, *folders)
        check_launch(first, *folders)
        assert len(first.cluster.nodes) == before + 1
    assert point >= 12  # a file and its folder, three times on two drives


@pytest.mark.parametrize(
    ("start", "env", "cause"),
    [
        (server, {}, "everybody knows"),
        (serve, {"HOLDFAST_CLUSTER_SECRET": "password" * 8}, "easy to guess"),
        (serve, {"HOLDFAST_CLUSTER_SECRET_PREVIOUS": "minioadmin"}, "previous cluster secret"),
    ],
)
async def test_peer_port_stays_closed_under_weak_secret(start, env, cause):
    async with InvitingNode(start("first", **env)) as first:
        with pytest.raises(ClientError, match=cause):
            await first.invite()
    assert first.cluster == make_layout()


@pytest.mark.parametrize(
    "given", ["host", ":9002", "[::]:1", "local:9002", "a:0", "a/b:1", "\x1b:1"]
)
def test_unusable_address_is_refused(given):
    with pytest.raises(ValueError, match="not an address"):
        choose_peer_address(given, serve("first").settings, None)


def test_default_address_is_that_of_the_default_route(monkeypatch):
    routes = [["Iface", "Destination"], ["other", "000011AC"], ["lo", "00000000"]]
    monkeypatch.setattr("node.runtime.network.own_address.read_table", lambda _: routes)
    assert choose_peer_address("", serve("first").settings, None) == "127.0.0.1:9002"
