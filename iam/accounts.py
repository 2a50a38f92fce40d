"""Operations on additional accounts, and on the OpenID Connect identity providers of any account.

An account is stored under an owner name that no other account ever has. Its id and canonical id are derived from
that, so a later account with the same display name inherits nothing (decision 0017).
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable

import msgspec

from .directory import MAX_ACCESS_KEYS, USER_NAME, check_access_key, check_limit, check_name
from .entities import AccountRecord, account_display_name, unique_account_owner_name
from .errors import (
    AccessKeyExists,
    AccountExists,
    AccountInUse,
    InvalidName,
    LastAccessKey,
    LimitExceeded,
    NoSuchAccount,
    NoSuchProvider,
    ProviderExists,
)
from .ids import bind_trust_policies
from .model import ACCOUNT_ID, AccessKey, Account, Directory, KeyStatus, Provider
from .row_documents import write_document
from .row_map import run_steps
from .rows import Entity, Header, Index, row_key, scan_table

MAX_ACCOUNTS = 100_000
MAX_PROVIDERS = 100
MAX_CLIENTS = 100

# RFC 3986 without user, query and fragment, and without "*", which is a wildcard in the provider's ARN.
_URL = re.compile(
    r"https?://([\w.\-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?(/([\w.~!$&'()+,;=:@\-]|%[0-9A-Fa-f]{2})*)*",
    re.ASCII,
)


def derive_account_id(name: str) -> str:
    """Returns the 12-digit id for an account's owner name. It is never that of the default account."""
    digest = hashlib.sha256(b"holdfast-account:" + name.encode()).digest()
    return str(10**11 + int.from_bytes(digest[:8], "big") % (9 * 10**11))


def add_account(directory: Directory, name: str, key: AccessKey, *, now_s: float) -> Directory:
    check_name(USER_NAME, "account", name)
    owner = unique_account_owner_name(name, key, now_s)
    identifier = derive_account_id(owner)
    if (
        name in directory.list_owner_spellings(name)
        or identifier in directory.directories_by_account
    ):
        raise AccountExists(name)
    check_limit("account", name, len(directory.account_index), MAX_ACCOUNTS)
    check_access_key(key)
    if key.id in directory.all_access_key_ids:
        raise AccessKeyExists(key.id)
    editor = directory.start_next_version()
    editor.put(
        directory.account,
        AccountRecord(id=identifier, name=owner, access_keys=(key,), created_s=now_s),
    )
    editor.set_header(identifier, Header(owner=owner))
    return directory.with_rows(editor.finish())


def get_account(directory: Directory, name: str) -> Account:
    account = directory.find_account(name)
    if account is None:
        raise NoSuchAccount(account_display_name(name))
    return account


def remove_account(directory: Directory, name: str) -> Directory:
    """Removes an account and its keys. Its buckets and objects remain, in the default account."""
    account = get_account(directory, name)
    inside = account.identities
    if inside.user_index or inside.group_index or inside.role_index or inside.custom_policy_index:
        raise AccountInUse(account.display_name)
    editor = directory.start_next_version()
    editor.remove(directory.account, directory.account_records[account.name])
    left: tuple[Entity, ...] = (*inside.providers, *inside.mfa_devices, *inside.master_keys)
    for entity in left:
        editor.remove(account.id, entity)
    editor.set_header(account.id, None)
    return directory.with_rows(editor.finish())


def change_account_keys(
    directory: Directory,
    account: str,
    change: Callable[[tuple[AccessKey, ...]], tuple[AccessKey, ...]],
) -> Directory:
    """Changes an account's own access keys. One must stay active so that the account is not locked out."""
    found = _get_account_by_id(directory, account)
    keys = change(found.access_keys)
    if not any(key.status is KeyStatus.ACTIVE for key in keys):
        raise LastAccessKey(found.display_name)
    if len(keys) > MAX_ACCESS_KEYS:
        raise LimitExceeded("access key", found.display_name, MAX_ACCESS_KEYS)
    return directory.with_changes(msgspec.structs.replace(found, access_keys=keys))


def modify_account(
    directory: Directory, account: str, modify: Callable[[Directory], Directory]
) -> Directory:
    """Applies `modify`, such as a function of ``iam.directory``, to the identities of one account.

    Raises MalformedPolicy if a new trust policy names a principal that does not exist.
    """
    return bind_trust_policies(_modify_account_directory(directory, account, modify), refuse=True)


def _modify_account_directory(
    directory: Directory, account: str, modify: Callable[[Directory], Directory]
) -> Directory:
    if account == directory.account:
        return modify(directory)
    before = directory.directories_by_account.get(account)
    if before is None:
        raise NoSuchAccount(account)
    inside = modify(before)
    if inside is before:
        return directory
    rows = inside.rows
    own = (row_key(account, ""), row_key("", ""))
    if not all(key.startswith(own) for key in rows.changes_since(directory.rows)):
        # The result was not derived from `before`, and must not replace the rows of other accounts.
        document = msgspec.structs.replace(
            inside.to_document(), account=account, owner=before.owner
        )
        rows = run_steps(write_document(directory.rows, document))
    return directory.with_rows(rows).with_changes()


def set_alias(directory: Directory, account: str, alias: str) -> Directory:
    """Sets an account's alias, or removes it if `alias` is ""."""
    if alias and any(scan_table(directory.rows, "", Index.ALIASES, alias)):
        raise AccountExists(alias)
    return modify_account(
        directory,
        account,
        lambda inside: inside.with_rows(inside.start_next_version(alias=alias).finish()),
    )


def _get_account_by_id(directory: Directory, identifier: str) -> AccountRecord:
    inside = directory.directories_by_account.get(identifier)
    if inside is None or inside is directory:
        raise NoSuchAccount(identifier)
    return directory.account_records[inside.owner]


def add_provider(directory: Directory, provider: Provider) -> Directory:
    """Adds a provider. Nodes fetch from its URL, so other accounts must use HTTPS to protect the internal network."""
    known = provider.url.startswith("https://") or directory.account == ACCOUNT_ID
    if len(provider.url) > 255 or not _URL.fullmatch(provider.url) or not known:
        raise InvalidName("provider", provider.url, f"{provider.url!r} is not a valid issuer URL")
    if provider.name in directory.provider_index:
        raise ProviderExists(provider.name)
    check_limit("provider", provider.name, len(directory.provider_index), MAX_PROVIDERS)
    _check_client_id_count(provider)
    return directory.with_changes(provider)


def change_provider(directory: Directory, provider: Provider) -> Directory:
    find_provider(directory, provider.name)
    _check_client_id_count(provider)
    return directory.with_changes(provider)


def remove_provider(directory: Directory, name: str) -> Directory:
    return directory.with_changes(remove=(find_provider(directory, name),))


def find_provider(directory: Directory, name: str) -> Provider:
    provider = directory.provider_index.get(name)
    if provider is None:
        raise NoSuchProvider(name)
    return provider


def _check_client_id_count(provider: Provider) -> None:
    if len(provider.clients) > MAX_CLIENTS:
        raise LimitExceeded("client id", provider.name, MAX_CLIENTS)


# Former names, kept for code that imports them.
within = modify_account
account_id = derive_account_id
change_keys = change_account_keys
