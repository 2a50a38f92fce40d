"""The spellings of a DN, and the mappings that are stored under it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from iam import directory as ops
from iam import ldap_mappings, ldap_users, policies, stored
from iam.backup_records import add_records, read_records, sort_records
from iam.distinguished_names import fold_dn, is_dn, is_within, normalize_dn
from iam.errors import GroupExists, InvalidName
from iam.ldap_mappings import MappingKind, derive_mapping_name
from iam.model import Directory
from iam.row_map import RowMap, run_steps

DN = "cn=Staff,dc=example"
NAME = derive_mapping_name(MappingKind.GROUP, DN)
VALUES = st.text(' ,+\\#="<;aé日\n', min_size=1, max_size=6)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("CN=Doe\\, Jane,DC=Example", "cn = doe\\2C jane , dc=example"),
        ("cn=Jos\\C3\\A9,dc=a", "cn=JOSE\u0301,dc=a"),
        ("cn=a+uid=b,dc=a", "UID=b+CN=a,dc=a"),
    ],
)
def test_spellings_of_one_dn_are_equal(one, other):
    assert fold_dn(one) == fold_dn(other)


@pytest.mark.parametrize(
    "text", ["", "ann", "ann@example.com", "cn=a,", "cn=a\\", "cn=\\ff", "=a", "cn=" + "a" * 3000]
)
def test_other_text_is_no_dn(text):
    assert not is_dn(text)


@given(st.lists(VALUES, min_size=1, max_size=3), st.lists(VALUES, min_size=1, max_size=3))
def test_different_entries_never_share_a_spelling(first, second):
    def spell(values):
        return ",".join("cn=" + "".join(f"\\{b:02x}" for b in v.encode()) for v in values)

    one, other = normalize_dn(spell(first)), normalize_dn(spell(second))
    assert normalize_dn(one) == one
    assert (fold_dn(one) == fold_dn(other)) == (first == second)
    assert is_within(one, other) == (first[-len(second) :] == second)


def mapped():
    directory = ldap_mappings.ensure_mapping(
        Directory.from_rows(RowMap()), MappingKind.GROUP, DN, 1.0
    )
    return policies.attach(directory, "readonly", group=NAME)


def test_a_mapping_keeps_its_name_and_has_no_members():
    directory = ops.add_user(mapped(), "ann", now_s=1.0)
    with pytest.raises(InvalidName, match="cannot have members"):
        ops.add_member(directory, NAME, "ann")
    with pytest.raises(InvalidName, match="cannot be renamed"):
        ops.change_group(directory, NAME, new="other", path="/")


def test_an_ordinary_group_with_the_name_of_a_mapping_grants_nothing():
    directory = policies.attach(ops.add_group(Directory(), NAME, now_s=1.0), "admin", group=NAME)
    assert not ldap_mappings.list_user_mappings(directory, "uid=ann", [DN])
    with pytest.raises(GroupExists):
        ldap_mappings.ensure_mapping(directory, MappingKind.GROUP, DN, 1.0)


def test_mappings_and_revoked_users_survive_storing_and_a_backup():
    user = ldap_users.LdapUser(dn="uid=ann,dc=example", username="ann", unique_id="1", groups=(DN,))
    directory = ldap_users.confirm_user(mapped(), user, 1.0, 0.0)
    directory = ldap_users.revoke_user(directory, user.holder_name, 2.0)
    assert stored.oldest_sufficient_format(directory) == 6
    records, _ = run_steps(read_records(directory.rows, b"", 10**6))
    restored = add_records(Directory.from_rows(RowMap()), sort_records(records))
    checked = ldap_users.confirm_user(restored, user, 3.0, 0.0)
    assert add_records(checked, records) is checked  # a restore can be repeated
    for copy in (restored, stored.decode(stored.encode(directory))):
        (record,) = ldap_users.iter_records(copy)
        assert record.is_revoked and record.revocations == 1
        assert [each.policies for each in ldap_users.list_mappings(copy, record)] == [("readonly",)]
