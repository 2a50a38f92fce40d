"""Makes one directory's rows equal to another's, at a cost that depends on how much they differ.

Rows are copied as they are stored, with their indexes, so all ids stay the same. The copy keeps two things of its own:
master keys, without which its objects would be lost, and the MFA codes that it has accepted.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence

import msgspec

from . import rows as layout
from .entities import ACCOUNT_ID, MasterKey, MfaDevice, account_display_name
from .row_map import ROWS_PER_STEP, RowChanges, RowMap, Steps
from .rows import SEPARATOR, Header, Index, RowEditor, read_header, scan_table

type Range = tuple[bytes, bytes]  # the first key and the end; an empty end means none
_DIGEST_BYTES = 16
_NOUNS = {
    layout.USERS.table: "user",
    layout.GROUPS.table: "group",
    layout.ROLES.table: "role",
    layout.POLICIES.table: "policy",
    layout.PROVIDERS.table: "OpenID provider",
    layout.MFA_DEVICES.table: "MFA device",
    layout.ACCOUNTS.table: "account",
}


def _scan_range(rows: RowMap, span: Range) -> Iterator[tuple[bytes, bytes]]:
    start, end = span
    for row in rows.scan(start):
        if end and row[0] >= end:
            return
        yield row


def split_into_ranges(rows: RowMap, size_bytes: int) -> Steps[list[Range]]:
    """Returns ranges of about this size that cover all possible keys."""
    starts, left = [b""], size_bytes
    for number, (key, value) in enumerate(rows.scan()):
        if left <= 0:
            starts.append(key)
            left = size_bytes
        left -= len(key) + len(value)
        if number % ROWS_PER_STEP == 0:
            yield
    return list(zip(starts, [*starts[1:], b""], strict=True))


def digest_ranges(rows: RowMap, ranges: Sequence[Range]) -> Steps[list[bytes]]:
    digests, encode = [], msgspec.msgpack.Encoder().encode
    for span in ranges:
        digest = hashlib.sha256()
        for number, row in enumerate(_scan_range(rows, span)):
            digest.update(encode(row))
            if number % ROWS_PER_STEP == 0:
                yield
        digests.append(digest.digest()[:_DIGEST_BYTES])
    return digests


def read_ranges(
    rows: RowMap, ranges: Sequence[Range], max_bytes: int
) -> Steps[tuple[dict[bytes, bytes], list[Range]]]:
    """Returns about `max_bytes` of the first rows in the ranges, and the ranges that these rows fill."""
    found: dict[bytes, bytes] = {}
    for number, span in enumerate(ranges):
        for key, value in _scan_range(rows, span):
            if max_bytes <= 0:
                return found, [*ranges[:number], (span[0], key)]
            found[key] = value
            max_bytes -= len(key) + len(value)
            if len(found) % ROWS_PER_STEP == 0:
                yield
    return found, list(ranges)


def list_unread(ranges: Sequence[Range], read: Sequence[Range]) -> list[Range]:
    """Returns what remains of `ranges` after `read_ranges` has returned `read`."""
    reached, end = read[-1][1], ranges[len(read) - 1][1]
    return [*([(reached, end)] if reached != end else []), *ranges[len(read) :]]


def replace_ranges(rows: RowMap, ranges: Sequence[Range], new: dict[bytes, bytes]) -> Steps[RowMap]:
    changes: dict[bytes, bytes | None] = dict(new)
    for span in ranges:
        for number, (key, value) in enumerate(_scan_range(rows, span)):
            if changes.setdefault(key, None) == value:
                del changes[key]
            if number % ROWS_PER_STEP == 0:
                yield
    return (yield from rows.update_in_steps(changes))


def measure_changes(changes: RowChanges) -> Steps[int]:
    total = 0
    for number, (key, value) in enumerate(changes.items(), 1):
        total += len(key) + len(value or b"")
        if number % ROWS_PER_STEP == 0:
            yield
    return total


def _iter_replaced(
    own: RowMap, changes: RowChanges, tables: str
) -> Iterator[tuple[str, str, str, bytes] | None]:
    """Yields the account, table, name and value of each changed row that `own` has, and None for a pause."""
    for number, key in enumerate(changes, 1):
        account, _, rest = key.decode().partition(SEPARATOR)
        if rest[0] in tables and (value := own.get(key)) is not None:
            yield account, rest[0], rest[1:], value
        if number % ROWS_PER_STEP == 0:
            yield None


def merge(own: RowMap, source: RowMap) -> Steps[RowMap]:
    """Returns `source` with the master keys and the used MFA codes of `own`."""
    editor, changes = RowEditor(source), (yield from source.changes_since_in_steps(own))
    for row in _iter_replaced(own, changes, layout.MASTER_KEYS.table + layout.MFA_DEVICES.table):
        yield
        if row is None:
            continue
        account, table, name, value = row
        theirs = source.get(layout.row_key(account, table, name))
        if table == layout.MASTER_KEYS.table and account == ACCOUNT_ID:
            key = layout.MASTER_KEYS.decode(value)
            editor.put(
                account, _merge_keys(key, layout.MASTER_KEYS.decode(theirs)) if theirs else key
            )
        elif table == layout.MFA_DEVICES.table and theirs:
            decode = layout.MFA_DEVICES.decode
            editor.put(account, _merge_devices(decode(value), decode(theirs)))
    return (yield from editor.finish_in_steps())


def _merge_keys(own: MasterKey, theirs: MasterKey) -> MasterKey:
    """The source's versions keep their numbers, and its newest one still wraps new keys."""
    known = set(theirs.versions)
    extra = tuple(dict.fromkeys(each for each in own.versions if each not in known))
    versions = (*theirs.versions, *extra, theirs.versions[-1]) if extra else theirs.versions
    return MasterKey(name=own.name, versions=versions)


def _merge_devices(own: MfaDevice, theirs: MfaDevice) -> MfaDevice:
    if own.secret != theirs.secret:
        return theirs
    return msgspec.structs.replace(theirs, used_step=max(own.used_step, theirs.used_step))


def describe_replaced(own: RowMap, new: RowMap, changes: RowChanges) -> Steps[list[str]]:
    """Names, without secrets, what `own` has and `new` lacks or has in another form."""
    names = []
    for row in _iter_replaced(own, changes, "".join((*_NOUNS, Index.USER_GROUPS, Index.HEADER))):
        yield
        if row is None:
            continue
        account, table, name, _ = row
        header = read_header(own, account) or Header()
        where = f" of account {account_display_name(header.owner)}" if header.owner else ""
        if table == Index.USER_GROUPS:
            user, _, group = name.partition(SEPARATOR)
            names.append(f"user {user} in group {group}{where}")
        elif table != Index.HEADER:
            shown = account_display_name(name) if table == layout.ACCOUNTS.table else name
            names.append(f"{_NOUNS[table]} {shown}{where}")
        elif header.alias and header.alias != (read_header(new, account) or Header()).alias:
            names.append(f"alias {header.alias}{where}")
    return sorted(names)


def has_identities(rows: RowMap) -> bool:
    """Returns whether the directory has anything but master keys."""
    has_alias = bool((read_header(rows, ACCOUNT_ID) or Header()).alias)
    return has_alias or any(any(scan_table(rows, ACCOUNT_ID, table)) for table in _NOUNS)
