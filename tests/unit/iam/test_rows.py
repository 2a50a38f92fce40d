"""Seeded random changes: the incrementally maintained rows and indexes equal those built from scratch."""

from __future__ import annotations

import contextlib
import gc
import random

import msgspec
import pytest

from iam import accounts, ids, policies, row_map, stored
from iam import directory as ops
from iam.entities import DirectoryDocument
from iam.errors import AccessKeyExists, IamError, LimitExceeded, PolicyInUse
from iam.model import (
    ACCOUNT_ID,
    AccessKey,
    Directory,
    KeyStatus,
    User,
    canonical_id,
    iam_arn,
    principal_id,
)
from iam.row_map import RowMap, run_steps
from iam.rows import ATTACHED, BOUNDARY
from tests.unit.iam.directory_changes import NAMES, make_random_change, policy_text

EMPTY = Directory.from_rows(RowMap())


def check_indexes(directory: Directory, document: DirectoryDocument) -> None:
    """Compares each index with a search of the plain values."""
    documents = {ACCOUNT_ID: document} | {each.id: each.identities for each in document.accounts}
    secrets = {key.id: key.secret for each in document.accounts for key in each.access_keys}
    arns = {}
    assert directory.directories_by_account.keys() == documents.keys()
    for account, plain in documents.items():
        inside = directory.directories_by_account[account]
        holders = (*plain.users, *plain.groups, *plain.roles)
        names = sorted((user.name for user in plain.users), key=lambda name: (name.lower(), name))
        assert list(inside.user_index.iter_names_ignoring_case()) == names
        assert len(inside.user_index) == len(names) == len({name.lower() for name in names})
        assert len(inside.custom_policy_index) == len(plain.policies)
        assert set(inside.key_index) == {k.id for user in plain.users for k in user.access_keys}
        for name in NAMES:
            assert inside.count(ATTACHED, name) == sum(name in each.policies for each in holders)
            assert inside.count(BOUNDARY, name) == sum(u.boundary == name for u in plain.users)
            groups = tuple(group.name for group in plain.groups if name in group.members)
            assert inside.list_group_names(name) == groups
            devices = tuple(each for each in plain.mfa_devices if each.user == name)
            assert inside.list_mfa_devices(name) == devices
        for kind, entities in (("user", plain.users), ("role", plain.roles)):
            arns |= {
                principal_id(account, e): iam_arn(account, kind, e.name, e.path) for e in entities
            }
        for user in plain.users:
            active = [k for k in user.access_keys if user.enabled and k.status is KeyStatus.ACTIVE]
            secrets |= {key.id: key.secret for key in active}
    assert {key: each.secret for key, each in directory.credential_index.items()} == secrets
    assert dict(directory.arns_by_principal_id) == arns
    owners = {canonical_id(user.stable_name): user.name for user in document.users}
    owners |= {canonical_id(name): name for name in ("root", *(a.name for a in document.accounts))}
    assert dict(directory.names_by_canonical_id) == owners


@pytest.mark.ci_cases(0, 1)
@pytest.mark.parametrize("seed", range(6))
def test_incremental_rows_equal_those_built_from_scratch(seed: int) -> None:
    rng, directory, follower, changes = random.Random(seed), EMPTY, EMPTY, 0
    for number in range(1000):
        with contextlib.suppress(IamError):
            new = make_random_change(rng, 1000.0 + 100 * number)(directory)
            directory = ids.assign_owner_names(directory, new) if seed % 2 else new
            changes += 1
        if number % 25 == 24:
            raw = stored.encode(directory)
            follower = run_steps(stored.decode_in_steps(raw, follower))
            rows = list(directory.rows.scan())
            assert rows == list(stored.decode(raw).rows.scan()) == list(follower.rows.scan())
            check_indexes(directory, directory.to_document())
    assert changes > 150


@pytest.mark.parametrize("seed", range(4))
def test_row_map_behaves_like_a_sorted_dict(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_map, "LEAF_BYTES", 64)
    monkeypatch.setattr(row_map, "FANOUT", 3)
    rng, versions = random.Random(seed), [(RowMap(), dict[bytes, bytes]())]
    for number in range(300):
        rows, plain = versions[-1]
        deletes = 0.97 if number // 75 % 2 else 0.2  # the tree grows and shrinks in turn
        keys = [b"%d" % rng.randrange(200) for _ in range(rng.choice((1, 3, 100)))]
        changes = {
            k: None if rng.random() < deletes else rng.randbytes(rng.choice((0, 9, 90)))
            for k in keys
        }
        rows = rows.update(changes)
        plain = {key: value for key, value in (plain | changes).items() if value is not None}
        versions.append((rows, plain))
        start, prefix = rng.choice(keys), rng.choice(keys)[: rng.randrange(3)]
        wanted = [
            row for row in sorted(plain.items()) if row[0] >= start and row[0].startswith(prefix)
        ]
        assert list(rows.scan(start, prefix)) == wanted
        assert [rows.get(key) for key in keys] == [plain.get(key) for key in keys]
        assert rows.size_bytes == sum(len(key) + len(value) for key, value in plain.items())
        old_rows, old = rng.choice(versions)
        differing = [key for key in old | plain if old.get(key) != plain.get(key)]
        assert rows.changes_since(old_rows) == {key: plain.get(key) for key in differing}


def test_the_garbage_collector_does_not_see_the_identities() -> None:
    gc.collect()
    before = len(gc.get_objects())
    directory = EMPTY.with_changes(*(User(name=f"u{n}", created_s=1.0) for n in range(2000)))
    gc.collect()
    assert len(directory.user_index) == 2000 and len(gc.get_objects()) - before < 100


def _two_accounts() -> tuple[Directory, str]:
    directory = EMPTY
    for name in ("red", "blue"):
        key = AccessKey(id=name.upper(), secret="12345678", created_s=1.0)
        directory = accounts.add_account(directory, name, key, now_s=1.0)
    return directory, accounts.get_account(directory, "red").id


def test_an_account_sees_and_changes_nothing_of_another() -> None:
    directory, red = _two_accounts()
    stale = ops.add_user(directory.directories_by_account[red], "ann", now_s=1.0)
    directory = accounts.remove_account(ops.add_user(directory, "otto", now_s=1.0), "blue")
    for result in (stale, Directory(users=stale.users)):
        changed = accounts.modify_account(directory, red, lambda _, result=result: result)
        assert [each.id for each in changed.accounts] == [red] and [*changed.user_index] == ["otto"]
        inside = changed.directories_by_account[red]
        assert list(inside.user_index) == ["ann"] and list(inside.directories_by_account) == [red]
        assert list(inside.arns_by_principal_id.values()) == [iam_arn(red, "user", "ann")]
        assert not inside.credential_index and not inside.accounts
    with pytest.raises(AccessKeyExists):
        ops.add_access_key(stale, "ann", AccessKey(id="BLUE", secret="12345678", created_s=1.0))


def test_whole_fields_can_still_be_replaced() -> None:
    directory, _ = _two_accounts()
    ann = User(name="ann", created_s=1.0)
    changed = ops.changed(directory, users=(ann,), accounts=directory.accounts[:1])
    assert (changed.version, changed.users) == (directory.version + 1, (ann,))
    assert changed.taken_keys == {"BLUE"} and len(changed.identities) == 2
    renamed = msgspec.structs.replace(ann, path="/new/")
    assert ops.changed(changed, users=ops.replaced(changed.users, renamed)).users == (renamed,)


def test_limits_refuse_without_listing_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounts, "MAX_ACCOUNTS", 2)
    monkeypatch.setattr(policies, "MAX_HOLDERS_REPORTED", 2)
    directory = policies.put_policy(_two_accounts()[0], "p", policy_text("b"))
    key = AccessKey(id="GREEN", secret="12345678", created_s=1.0)
    with pytest.raises(LimitExceeded, match="limit of 2"):
        accounts.add_account(directory, "green", key, now_s=1.0)
    users = [User(name=name, policies=("p",), created_s=1.0) for name in "abc"]
    with pytest.raises(PolicyInUse, match="more than 2"):
        policies.remove_policy(directory.with_changes(*users), "p")
