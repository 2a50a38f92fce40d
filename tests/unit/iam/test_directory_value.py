"""Tests that code which imports `iam` can use a Directory as a msgspec Struct, as in the released versions."""

from __future__ import annotations

import copy
import pickle

import msgspec
import pytest
from msgspec.structs import asdict, replace

from iam import accounts, stored
from iam import directory as ops
from iam.model import AccessKey, Directory, DirectoryView, Group, User
from tests.unit.services.identity.identity_cluster import IdentityCluster

KEY = AccessKey(id="ZOEKEY", secret="12345678", created_s=1.0)
ZOE, ANN = User(name="zoe", access_keys=(KEY,), created_s=1.0), User(name="ann", created_s=2.0)
TEAM = Group(name="team", members=("zoe", "ann"), created_s=3.0)
DIRECTORY = Directory(version=7, users=(ZOE, ANN), groups=(TEAM,))
WITH_RED = accounts.add_account(DIRECTORY, "red", replace(KEY, id="REDKEY"), now_s=4.0)
RED = accounts.get_account(WITH_RED, "red").id


def build_with_account() -> Directory:
    return accounts.within(WITH_RED, RED, lambda inside: ops.add_user(inside, "uma", now_s=5.0))


def test_fields_are_kept_as_given() -> None:
    assert (DIRECTORY.version, DIRECTORY.users, DIRECTORY.groups) == (7, (ZOE, ANN), (TEAM,))
    same = Directory(**asdict(DIRECTORY))
    assert same == DIRECTORY != replace(DIRECTORY, alias="other") and hash(same) == hash(DIRECTORY)


def test_operations_return_structs_and_keep_the_order() -> None:
    changed = ops.add_member(ops.add_user(DIRECTORY, "bob", now_s=4.0), "team", "bob")
    assert changed == Directory(
        version=9,
        users=(ZOE, ANN, User(name="bob", created_s=4.0)),
        groups=(replace(TEAM, members=("zoe", "ann", "bob")),),
    )
    assert ops.rename_user(changed, "zoe", "yan").users[0].name == "yan"


def test_a_replaced_field_takes_effect() -> None:
    assert "ZOEKEY" in DIRECTORY.credential_index
    assert "ZOEKEY" not in replace(DIRECTORY, users=(ANN,), groups=()).credential_index
    changed = accounts.within(
        build_with_account(), RED, lambda inside: replace(inside, users=(*inside.users, ANN))
    )
    assert {*changed.identities[RED].user_index} == {"uma", "ann"} and changed.users == (ZOE, ANN)
    assert changed.find_account("red") == changed.accounts[0]


def test_it_is_encoded_and_copied_without_loss() -> None:
    directory = build_with_account()
    raw = stored.encode(directory)
    assert raw == msgspec.msgpack.encode({"format": 2, "directory": directory})
    for again in (
        stored.decode(raw),
        msgspec.json.decode(msgspec.json.encode(directory), type=Directory),
        pickle.loads(pickle.dumps(directory)),
        copy.deepcopy(directory),
    ):
        assert again == directory and {*again.credential_index} == {"ZOEKEY", "REDKEY"}


def test_a_view_equals_its_directory_and_is_not_encoded_as_an_empty_one() -> None:
    directory = build_with_account()
    view = Directory.from_rows(directory.rows)
    assert view == directory == view and view != DIRECTORY
    with pytest.raises(TypeError):
        msgspec.msgpack.encode(view)


async def test_nodes_use_views() -> None:
    world = IdentityCluster(2)
    await world.node(1).replica.update(
        lambda directory: ops.add_user(directory, "ann", now_s=1.0), deadline=world.by(60)
    )
    for number in (1, 2):
        snapshot = await world.node(number).replica.read_fresh_snapshot(deadline=world.by(60))
        assert isinstance(snapshot.directory, DirectoryView)
