"""Implements `holdfast config export`, which refuses to write a file that would grant more than the cluster does."""

from __future__ import annotations

import contextlib
import sys
from datetime import datetime
from typing import Annotated

import msgspec
import tomli_w
import typer

from iam.model import ACCOUNT_ID, BUILT_IN_POLICIES
from node.base.config.file_modes import make_private
from node.cli import responses
from node.cli.admin_requests import AdminApi
from node.cli.client import RequestFailed
from node.cli.declare.account_ids import iter_documents, name_accounts
from node.cli.declare.bucket_settings import SETTINGS, BucketClient, Table
from node.cli.declare.identities import CurrentIdentities, fetch_identities, require_readable
from node.cli.terminal_output import print_document, print_line
from node.services.identity.declarations import KINDS
from node.services.identity.portable_policies import (
    describe_restricted_id,
    drop_deleted_principals,
    find_restricted_id,
)

_ATTEMPTS = 3


def export_config(
    api: AdminApi,
    with_keys: Annotated[
        bool, typer.Option("--with-keys", help="Include secret keys. Store the output securely.")
    ] = False,
) -> None:
    """Print users, policies and buckets as a file to apply. `holdfast config apply` reads it."""
    identities, account, _, store = _fetch_complete_identities(api, with_keys)
    buckets = _export_buckets(api, account)
    documents = []
    for where, document in iter_documents(identities, buckets):
        if identifier := find_restricted_id(document):
            raise RequestFailed(
                f"nothing was exported: {describe_restricted_id(where, identifier)}"
            )
        documents.append(document)
    policies = identities.policies.items()
    users = msgspec.to_builtins(identities.users, builtin_types=(datetime,))
    for user in users.values():
        for each in (user, *user.get("keys", ())):
            each.setdefault("enabled", True)  # without it, applying the file would not enable them
    accounts = name_accounts(api, documents)
    tables = {
        "account": account if account in str(documents) else "",
        "store": store if accounts else "",
        "accounts": accounts,
        "policies": {name: each.document for name, each in policies},
        "policy_paths": {name: each.path for name, each in policies if each.path != "/"},
        "groups": msgspec.to_builtins(identities.groups),
        "users": users,
        "buckets": buckets,
    }
    if with_keys:
        with contextlib.suppress(OSError):  # the stream has no descriptor
            make_private(sys.stdout.fileno())  # a shell creates the file with its own umask
    print_document(tomli_w.dumps({name: table for name, table in tables.items() if table}))


def _fetch_complete_identities(api: AdminApi, with_secrets: bool) -> CurrentIdentities:
    for _ in range(_ATTEMPTS):
        current = fetch_identities(api, KINDS, with_secrets=with_secrets)
        if current.is_consistent:
            break
    else:
        raise RequestFailed("identities kept changing during the export; run it again")
    for name in BUILT_IN_POLICIES:
        current.declarations.policies.pop(name, None)
    for kind in KINDS:
        for name, entity in getattr(current.declarations, kind).items():
            require_readable(f"{kind}.{name}", entity, entity.__struct_fields__)
    return current


def _export_buckets(api: AdminApi, account: str) -> dict[str, Table]:
    """Root also lists the buckets of other accounts, which a restore would hand to the users of this one."""
    client = BucketClient(api.config)
    # Only the default account manages quotas.
    rows = api.fetch_all(responses.Bucket, "buckets") if account == ACCOUNT_ID else []
    quotas, found = {each.name: each for each in rows}, {}
    for name in client.list_buckets():
        if not client.has_bucket(name, account=account) and client.has_bucket(name):
            print_line(
                f"warning: {name} is left out: export it with a key of the account that owns it",
                err=True,
            )
        else:
            found[name] = _export_bucket(client, name, quotas.get(name))
    return found


def _export_bucket(client: BucketClient, name: str, row: responses.Bucket | None) -> Table:
    found = {setting: client.get_setting(name, setting) for setting in SETTINGS}
    try:
        found["policy"] = drop_deleted_principals(found["policy"])
    except ValueError as error:
        raise RequestFailed(f"nothing was exported: the policy of {name}: {error}") from None
    limits = {"quota": row.quota_bytes, "max_objects": row.quota_objects} if row else {}
    return {name: value for name, value in {**limits, **found}.items() if value}
