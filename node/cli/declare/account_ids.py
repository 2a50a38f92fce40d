"""Records the accounts that an exported file names, and gives them their ids in the store that applies it."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Any

from iam.entities import ACCOUNT_ID
from node.base.errors import ConfigError
from node.cli import responses
from node.cli.admin_requests import AdminApi
from node.cli.client import RequestFailed
from node.cli.declare.config_file import DesiredState, Table
from node.services.identity.declarations import Declarations
from node.services.identity.portable_accounts import (
    AccountIds,
    MissingAccount,
    find_ids,
    map_ids,
    replace_ids,
)


def iter_documents(
    identities: Declarations, buckets: Mapping[str, Mapping[str, Any]]
) -> Iterator[tuple[str, Table]]:
    """Yields each document that can name an account, after a description of its place."""
    for name, policy in identities.policies.items():
        yield f"the policy {name}", policy.document or {}
    for name, holder in (*identities.groups.items(), *identities.users.items()):
        for title, document in (holder.inline_policies or {}).items():
            yield f"the inline policy {title} of {name}", document
    for user in identities.users.values():
        for key in user.keys or ():
            yield f"the policy of the access key {key.id}", key.policy or {}
    for name, bucket in buckets.items():
        yield f"the policy of the bucket {name}", bucket.get("policy", {})
        yield f"the replication of the bucket {name}", bucket.get("replication", {})


def name_accounts(api: AdminApi, documents: list[Table]) -> dict[str, str]:
    """Returns the names of the additional accounts in the documents by id, if the caller may list accounts."""
    named = find_ids(json.dumps(documents))
    try:
        accounts = _fetch_accounts(api) if named else {}
    except RequestFailed as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        return {}
    return {each: name for name, ids in accounts.items() for each in ids if each in named}


def translate_account_ids(
    api: AdminApi, wanted: DesiredState, own: str, store: str, file: Path
) -> None:
    """Puts this store's ids into the documents of `wanted`. `own` is the caller's account. Raises ConfigError."""
    new_ids: dict[str, str] = {}
    if wanted.account not in ("", own):
        if ACCOUNT_ID in (wanted.account, own):
            raise ConfigError(
                f"{file}: its policies name the account {wanted.account}, so they would not restrict "
                f"the users of this one: replace that number with {own} in the whole file"
            )
        new_ids[wanted.account] = own
    if wanted.accounts and not (store and wanted.store == store):
        try:
            new_ids |= map_ids(wanted.accounts, _fetch_accounts(api).get)
        except MissingAccount as error:
            raise ConfigError(f"{file}: {error}") from None
    settings = {name: bucket.settings for name, bucket in wanted.buckets.items()}
    for _, document in iter_documents(wanted.identities, settings) if new_ids else ():
        text = json.dumps(document, default=str)  # TOML also has dates
        if (translated := replace_ids(text, new_ids)) != text:
            document.update(json.loads(translated))


def _fetch_accounts(api: AdminApi) -> dict[str, AccountIds]:
    rows = api.fetch_all(responses.Account, "accounts", "display_name")
    return {each.display_name: AccountIds(each.account_id, each.id) for each in rows}
