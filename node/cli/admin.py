"""Registers the administration commands, and implements status, account, user, key, policy, locks and drive."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import typer

from iam.actions import text_warnings
from node.cli import buckets, identities, migrate, nodes, pools, replication
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    add_commands,
    print_json,
    quote_segment,
    response_rows,
)
from node.cli.heal import heal_app
from node.cli.logs import logs, trace
from node.cli.rewrap import rewrap, usage
from node.cli.status import print_status
from node.cli.support import support
from node.cli.terminal_output import borderless_table, plain_console
from node.config import text_files
from node.errors import ConfigError

Drive = Annotated[str, typer.Argument(metavar="NODE:PATH", help="Such as node2:9002/data/disk3.")]


def register(app: typer.Typer) -> None:
    add_commands(app, {"status": status, "logs": logs, "trace": trace, "support": support})
    app.add_typer(heal_app(), name="heal")
    groups = (
        ("bucket", "List buckets, set quotas and import bucket settings.", buckets.COMMANDS),
        ("iam", "Import identities from MinIO or RustFS.", identities.COMMANDS),
        ("pool", "Add, drain and remove pools of nodes without downtime.", pools.COMMANDS),
        ("node", "Restart, stop and replace nodes.", nodes.COMMANDS),
        (
            "replication",
            "Monitor and resync bucket replication to remote targets.",
            replication.COMMANDS,
        ),
        (
            "migrate",
            "Migrate buckets with all versions from another S3 endpoint while applications run.",
            migrate.COMMANDS,
        ),
        ("account", "Manage additional accounts, each with its own users and buckets.", _ACCOUNT),
        ("user", "Manage users.", _USER),
        ("key", "Manage the access keys of users.", _KEY),
        ("policy", "Manage policies and attach them to users.", _POLICY),
        ("encryption", "Manage the master keys for server-side encryption.", _ENCRYPTION),
        ("locks", "List and release locks.", _LOCKS),
        ("drive", "Accept and rebuild drives.", _DRIVE),
    )
    for name, text, commands in groups:
        group = typer.Typer(no_args_is_help=True, help=text, pretty_exceptions_enable=False)
        add_commands(group, commands)
        app.add_typer(group, name=name)


def status(api: AdminApi, as_json: AsJson = False) -> None:
    """Show the state of nodes, drives and erasure sets. Exits with code 1 if the cluster rejects writes."""
    answer = api.request("GET", "/cluster")
    if as_json:
        print_json(answer)
    else:
        print_status(answer, plain_console())
    raise typer.Exit(0 if answer.get("write_ready", True) else 1)


# ---- accounts ------------------------------------------------------------------------------------------
def _account_list(api: AdminApi, as_json: AsJson = False) -> None:
    """List all accounts except the default account."""
    answer = api.request("GET", "/accounts")
    columns = ("display_name", "account_id", "access_keys")
    _show(answer if as_json else None, columns, response_rows(answer, "accounts"))


def _account_add(api: AdminApi, name: str, as_json: AsJson = False) -> None:
    """Create an account and an access key with full access to it. The secret key is shown only once."""
    answer = api.request("POST", "/accounts", {"name": name})
    if as_json:
        print_json(answer)
        return
    for title, member in (
        ("canonical id", "id"),
        ("account id", "account_id"),
        ("display name", "display_name"),
        ("access key", "access_key"),
        ("secret key", "secret_key"),
    ):
        typer.echo(f"{title:<13} {answer.get(member)}")


def _account_remove(api: AdminApi, name: str) -> None:
    """Remove an account that has no users, groups, roles or policies. Its buckets are kept."""
    api.request("DELETE", f"/accounts/{quote_segment(name)}")
    typer.echo(f"removed account {name}")


# ---- users ---------------------------------------------------------------------------------------------
def _user_list(api: AdminApi, as_json: AsJson = False) -> None:
    """List users with their policies and access keys."""
    rows = api.list_all("users")
    columns = ("name", "enabled", "policies", "keys")
    _show({"users": rows} if as_json else None, columns, rows)


def _user_add(api: AdminApi, name: str) -> None:
    """Create a user. Use `holdfast key create` to add an access key."""
    api.request("POST", "/users", {"name": name})
    typer.echo(f"created user {name}")


def _user_remove(api: AdminApi, name: str) -> None:
    """Remove a user and its access keys."""
    api.request("DELETE", f"/users/{quote_segment(name)}")
    typer.echo(f"removed user {name}")


# ---- keys ----------------------------------------------------------------------------------------------
def _key_list(api: AdminApi, user: str, as_json: AsJson = False) -> None:
    """List a user's access keys and when each was last used (accurate to 15 minutes)."""
    answer = api.request("GET", f"/users/{quote_segment(user)}/keys")
    rows = [
        {
            **row,
            "created": _format_time(row.get("created_s")),
            "last used": _format_time(row.get("used_s")),
        }
        for row in response_rows(answer, "keys")
    ]
    columns = ("access_key", "enabled", "created", "last used")
    _show(answer if as_json else None, columns, rows)


def _key_create(api: AdminApi, user: str, as_json: AsJson = False) -> None:
    """Create an access key for a user. The secret key is shown only once."""
    answer = api.request("POST", f"/users/{quote_segment(user)}/keys", {})
    if as_json:
        print_json(answer)
        return
    typer.echo(f"access key  {answer.get('access_key')}\nsecret key  {answer.get('secret_key')}")


def _key_remove(api: AdminApi, user: str, access_key: str) -> None:
    """Remove an access key of a user."""
    path = f"/users/{quote_segment(user)}/keys/{quote_segment(access_key)}"
    api.request("DELETE", path)
    typer.echo(f"removed access key {access_key}")


# ---- policies ------------------------------------------------------------------------------------------
def _policy_list(api: AdminApi, as_json: AsJson = False) -> None:
    """List policies."""
    rows = api.list_all("policies")
    _show({"policies": rows} if as_json else None, ("name",), rows)


def _policy_put(api: AdminApi, name: str, document: Path) -> None:
    """Create or replace a policy from a JSON file, or from standard input if DOCUMENT is "-"."""
    try:
        piped = str(document) == "-"
        content = json.loads(text_files.read_input() if piped else text_files.read(document))
    except (OSError, ValueError) as error:
        raise ConfigError(f"{document} is not a valid policy document: {error}") from error
    body = {"name": name, "document": content}
    api.request("POST", "/policies", body)
    typer.echo(f"saved policy {name}")
    for warning in text_warnings(json.dumps(content)):
        typer.echo(f"warning: {warning}", err=True)


def _policy_remove(api: AdminApi, name: str) -> None:
    """Remove a policy."""
    api.request("DELETE", f"/policies/{quote_segment(name)}")
    typer.echo(f"removed policy {name}")


def _policy_attach(api: AdminApi, policy: str, user: str) -> None:
    """Attach a policy to a user."""
    path = f"/users/{quote_segment(user)}/policies/{quote_segment(policy)}"
    api.request("PUT", path)
    typer.echo(f"attached policy {policy} to {user}")


def _policy_detach(api: AdminApi, policy: str, user: str) -> None:
    """Detach a policy from a user."""
    path = f"/users/{quote_segment(user)}/policies/{quote_segment(policy)}"
    api.request("DELETE", path)
    typer.echo(f"detached policy {policy} from {user}")


# ---- encryption ----------------------------------------------------------------------------------------
def _encryption_list(api: AdminApi, as_json: AsJson = False) -> None:
    """List master keys. Key material is never shown."""
    answer = api.request("GET", "/master-keys")
    _show(answer if as_json else None, ("name", "versions"), response_rows(answer, "master_keys"))


def _encryption_create(api: AdminApi, name: str) -> None:
    """Create a named master key for SSE-KMS."""
    api.request("POST", "/master-keys", {"name": name})
    typer.echo(f"master key {name} is available")


def _encryption_rotate(api: AdminApi, name: str) -> None:
    """Add a new version of a master key for new objects. Existing objects stay readable."""
    answer = api.request("POST", "/master-keys/rotate", {"name": name})
    typer.echo(f"rotated master key {name}; it now has {answer['versions']} versions")


# ---- locks, drives -----------------------------------------------------------------------------
def _locks_list(api: AdminApi, as_json: AsJson = False) -> None:
    """List held locks, oldest first."""
    rows = api.list_all("locks", "resource")
    rows.sort(key=lambda row: -row["age_s"])
    columns = ("resource", "holder", "age_s", "waiters")
    _show({"locks": rows} if as_json else None, columns, rows)


def _locks_release(api: AdminApi, resource: str) -> None:
    """Force the release of a lock. This cannot corrupt data, because commits do not rely on locks."""
    query = (("resource", resource),)
    api.request("DELETE", "/locks", query=query)
    typer.echo(f"released {resource}")


def _drive_accept(api: AdminApi, drive: Drive) -> None:
    """Put a drive into service that the node has refused as a precaution.

    An empty directory that is not a mount point may be an unmounted disk. If accepted, it is formatted and rebuilt.

    A drive that lost recent writes (an old snapshot, for example) is refused if too few drives remain to rebuild it.
    If accepted, its old contents are used: recent writes can be lost, and deleted objects can reappear.
    """
    node, path = split_drive(drive)
    api.request("POST", "/drives/accept", {"node": node, "path": path})
    typer.echo(f"{node} accepted {path}; repair will restore its missing shards")


def _drive_rebuild(api: AdminApi, drive: Drive) -> None:
    """Rebuild a drive whose catalog is damaged or missing. Its old contents are moved to retired/."""
    node, path = split_drive(drive)
    api.request("POST", "/drives/rebuild", {"node": node, "path": path})
    typer.echo(
        f"{node} is rebuilding {path}. The old contents are in {path}/retired. Delete that "
        "directory when `holdfast heal --scan` reports that all objects are healthy, or "
        "earlier if you need the space."
    )


def split_drive(text: str) -> tuple[str, str]:
    """Splits 'node2:9002:/data/disk3' or 'node2:9002/data/disk3' into the node and the path."""
    node, slash, path = text.partition("/")
    if not slash or not node.rstrip(":"):
        raise ConfigError(f"{text!r}: expected NODE:PATH, for example node2:9002:/data/disk3")
    return node.rstrip(":").lower(), f"/{path.rstrip('/')}"


_ACCOUNT: dict[str, Command] = {
    "list": _account_list,
    "add": _account_add,
    "remove": _account_remove,
}
_USER: dict[str, Command] = {"list": _user_list, "add": _user_add, "remove": _user_remove}
_KEY: dict[str, Command] = {"list": _key_list, "create": _key_create, "remove": _key_remove}
_POLICY: dict[str, Command] = {
    "list": _policy_list,
    "put": _policy_put,
    "remove": _policy_remove,
    "attach": _policy_attach,
    "detach": _policy_detach,
}
_ENCRYPTION: dict[str, Command] = {
    "list": _encryption_list,
    "create": _encryption_create,
    "rotate": _encryption_rotate,
    "rewrap": rewrap,
    "usage": usage,
}
_LOCKS: dict[str, Command] = {"list": _locks_list, "release": _locks_release}
_DRIVE: dict[str, Command] = {"accept": _drive_accept, "rebuild": _drive_rebuild}


# ---- formatting ----
def _show(as_json: Any, columns: tuple[str, ...], rows: list[dict[str, Any]]) -> None:
    if as_json is not None:
        print_json(as_json)
        return
    shown = borderless_table(*columns)
    for row in rows:
        shown.add_row(*(_cell(row.get(column, "")) for column in columns))
    plain_console().print(shown)


def _format_time(seconds: float | None) -> str:
    """Formats a Unix timestamp to the minute."""
    if seconds is None:
        return "never"
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M UTC")


def _cell(value: Any) -> str:
    if value is None:
        return "?"  # unknown, or the caller may not see it
    if isinstance(value, list):
        return ", ".join(str(item) for item in value)
    if isinstance(value, bool):
        return "yes" if value else "no"
    return f"{value:.1f}" if isinstance(value, float) else str(value)
