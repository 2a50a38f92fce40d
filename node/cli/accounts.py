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
    """List the additional accounts. The root user's own account is not among them."""
    response = api.request("GET", "/accounts")
    if as_json:
        print_json(response)
        return
    accounts = decode_response(responses.Accounts, response).accounts
    print_rows(
        ("name", "account ID", "access keys"),
        [(each.display_name, each.account_id, each.access_keys) for each in accounts],
        if_empty="There are no additional accounts. Create one with `holdfast account create NAME`.",
    )


def _create_account(api: AdminApi, name: AccountName, as_json: AsJson = False) -> None:
    """Create an account with its own users and buckets.

    Use one for a team or customer that manages itself. The command prints an access key with full access to the new
    account. Its secret key is shown only once.
    """
    response = api.request("POST", "/accounts", {"name": name})
    if as_json:
        print_json(response)
        return
    account = decode_response(responses.CreatedAccount, response)
    print_line(
        f"Created account {account.display_name}. Save the secret key now: it is not shown again."
    )
    print_line(f"access key    {account.access_key}")
    print_line(f"secret key    {account.secret_key}")
    print_line(f"account ID    {account.account_id} (for policies)")
    print_line(f"canonical ID  {account.id} (for ACLs)")


def _delete_account(api: AdminApi, name: AccountName) -> None:
    """Delete an account. It must have no users, groups, roles or policies.

    Its buckets are kept, and pass to the root user's account. A new account with the same name inherits nothing.
    """
    api.request("DELETE", f"/accounts/{quote_path_segment(name)}")
    print_line(f"Deleted account {name}. Any buckets that it owned are kept.")


COMMANDS: dict[str, Command] = {
    "list": _list_accounts,
    "create": _create_account,
    "delete": _delete_account,
}
