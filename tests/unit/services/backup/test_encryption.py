"""The backup file keeps its format, and no changed file is accepted."""

import hashlib

import msgspec
import pytest

from iam.backup_records import add_records, sort_records
from iam.model import Directory
from iam.row_map import RowMap
from node.services.backup import encryption
from node.services.backup.contents import InvalidBackup
from tests.unit.services.backup.samples import BACKUP, GOLDEN, PASSPHRASE

FILE = (GOLDEN / "format-2.backup").read_bytes()


def decrypt(data):
    return encryption.decrypt_file(data, lambda: PASSPHRASE)


def flip(data, at, bit=1):
    return data[:at] + bytes([data[at] ^ bit]) + data[at + 1 :]


def test_golden_file_opens():
    def decode(backup):  # an entity is now written with fields that it did not have then
        records = [(each.key, each.groups, each.decode()) for each in backup.identities]
        return msgspec.structs.replace(backup, identities=records)

    assert decode(decrypt(FILE)) == decode(BACKUP)


def test_format_1_opens():
    old = decrypt((GOLDEN / "format-1.backup").read_bytes())
    assert [each.key for each in old.identities] == [each.key for each in BACKUP.identities]
    restored = add_records(Directory.from_rows(RowMap()), sort_records(old.identities))
    assert restored.key_index["main-ann"][1].expires_s == 9.0 and old.buckets == BACKUP.buckets


def test_damage_is_never_taken_for_a_wrong_passphrase():
    for at in range(len(FILE)):
        for data in (flip(FILE, at, 1 << at % 8), FILE[:at]):
            with pytest.raises(InvalidBackup):
                encryption.decrypt_file(data, lambda: pytest.fail("asked for the passphrase"))


@pytest.mark.parametrize(
    ("at", "problem"),
    [(16, "upgrade"), (20, "passphrase"), (500, "passphrase")],
    ids=["newer format", "header", "contents"],
)
def test_a_changed_file_with_a_matching_checksum_is_refused(at, problem):
    body = flip(FILE[:-32], at)
    with pytest.raises(InvalidBackup, match=problem):
        decrypt(body + hashlib.sha256(body).digest())
