"""`holdfast account`: manages additional accounts."""

from __future__ import annotations

from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    print_json,
    print_rows,
    quote_path_segment,
)
from node.cli.client import decode_response
from node.cli.terminal_output import print_line

AccountName = Annotated[str, typer.Argument(help="Name of the account.")]


def _list_accounts(api: AdminApi, as_json: AsJson = False) -> None:
    """List all accounts except the default account."""
    response = api.request("GET", "/accounts")
    if as_json:
        print_json(response)
        return
    accounts = decode_response(responses.Accounts, response).accounts
    print_rows(
        ("display_name", "account_id", "access_keys"),
        [(each.display_name, each.account_id, each.access_keys) for each in accounts],
    )


def _add_account(api: AdminApi, name: AccountName, as_json: AsJson = False) -> None:
    """Create an account and an access key with full access to it. The secret key is shown only once."""
    response = api.request("POST", "/accounts", {"name": name})
    if as_json:
        print_json(response)
        return
    account = decode_response(responses.CreatedAccount, response)
    print_line(f"canonical id  {account.id}")
    print_line(f"account id    {account.account_id}")
    print_line(f"display name  {account.display_name}")
    print_line(f"access key    {account.access_key}")
    print_line(f"secret key    {account.secret_key}")


def _remove_account(api: AdminApi, name: AccountName) -> None:
    """Remove an account that has no users, groups, roles or policies. Its buckets are kept."""
    api.request("DELETE", f"/accounts/{quote_path_segment(name)}")
    print_line(f"removed account {name}")


COMMANDS: dict[str, Command] = {
    "list": _list_accounts,
    "create": _add_account,
    "delete": _remove_account,
}
