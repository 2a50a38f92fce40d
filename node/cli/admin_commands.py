"""Registers the administration commands, and implements status, account, user, policy, locks and drive."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Annotated

import typer

from iam.actions import policy_text_warnings
from node.base.config import text_files
from node.base.errors import ConfigError
from node.cli import (
    access_keys,
    alerts,
    backup,
    buckets,
    clock,
    groups,
    identities,
    migrate,
    nodes,
    pools,
    replication,
    responses,
    upgrade,
)
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    add_commands,
    get_response_list,
    print_json,
    print_rows,
    quote_path_segment,
)
from node.cli.client import RequestFailed, decode_response
from node.cli.drive_choice import choose_drive
from node.cli.heal import build_heal_app
from node.cli.jobs import build_jobs_app
from node.cli.layout.commands import add_drives, build_layout_app, remove_drive
from node.cli.logs import show_logs, show_recent_requests
from node.cli.nodes import ForceDataLoss
from node.cli.rewrap import rewrap_objects, show_key_usage
from node.cli.salvage import salvage_drive
from node.cli.standby.commands import build_standby_app
from node.cli.status_output import describe_passed_check, list_actions, print_drives, print_status
from node.cli.support_bundle import write_support_bundle
from node.cli.terminal_output import make_plain_console, print_line

Drive = Annotated[str, typer.Argument(metavar="NODE:PATH", help="Such as node2:9002/data/disk3.")]
User = Annotated[str, typer.Argument(help="Name of the user.", show_default=False)]
Group = Annotated[str, typer.Option(help="Name of a group, in place of the user.")]
AccountName = Annotated[str, typer.Argument(help="Name of the account.")]
Policy = Annotated[str, typer.Argument(help="Name of the policy.")]
MasterKey = Annotated[str, typer.Argument(help="Name of the master key.")]


def register_commands(app: typer.Typer) -> None:
    add_commands(
        app,
        {
            "status": show_status,
            "logs": show_logs,
            "trace": show_recent_requests,
            "support": write_support_bundle,
        },
    )
    app.add_typer(build_heal_app(), name="heal")
    app.add_typer(build_jobs_app(), name="jobs")
    app.add_typer(build_layout_app(), name="layout")
    app.add_typer(build_standby_app(), name="standby")
    command_groups = (
        (
            "bucket",
            "Create, list, rewind and delete buckets, set quotas and import settings.",
            buckets.COMMANDS,
        ),
        ("iam", "Import identities from MinIO or RustFS, and audit policies.", identities.COMMANDS),
        ("backup", "Save and restore identities, keys and bucket settings.", backup.COMMANDS),
        ("pool", "Add, drain and remove pools of nodes without downtime.", pools.COMMANDS),
        ("node", "Invite, restart, stop, remove and replace nodes.", nodes.COMMANDS),
        ("clock", "Show the trusted time, and confirm a jump of the clock.", clock.COMMANDS),
        ("upgrade", "Finalize an upgrade and follow the conversion of drives.", upgrade.COMMANDS),
        (
            "replication",
            "Copy buckets to remote targets, and check the copies.",
            replication.COMMANDS,
        ),
        (
            "migrate",
            "Migrate buckets with all versions from another S3 endpoint while applications run.",
            migrate.COMMANDS,
        ),
        ("account", "Manage additional accounts, each with its own users and buckets.", _ACCOUNT),
        ("user", "Manage users.", _USER),
        ("group", "Manage groups of users.", groups.COMMANDS),
        ("key", "Manage the access keys of users.", access_keys.COMMANDS),
        ("policy", "Manage policies and attach them to users and groups.", _POLICY),
        ("encryption", "Manage the master keys for server-side encryption.", _ENCRYPTION),
        ("alerts", "Test the delivery of alerts to e-mail, chat and webhooks.", alerts.COMMANDS),
        ("locks", "List and release locks.", _LOCKS),
        ("drive", "List, add, remove, accept, rebuild and salvage drives.", _DRIVE),
    )
    for name, text, commands in command_groups:
        group = typer.Typer(no_args_is_help=True, help=text, pretty_exceptions_enable=False)
        add_commands(group, commands)
        if name == "drive":
            group.command("salvage")(salvage_drive)  # these need no connection
            group.command("choose")(choose_drive)
        app.add_typer(group, name=name)


def show_status(
    api: AdminApi,
    as_json: AsJson = False,
    check: Annotated[
        bool,
        typer.Option(
            "--check",
            help="Print only what you have to do, and exit with code 1 if there is anything.",
        ),
    ] = False,
) -> None:
    """Show the state of nodes, drives and erasure sets. Exits with code 1 if the cluster rejects writes."""
    response = api.request("GET", "/cluster")
    if as_json:
        print_json(response)
    status = decode_response(responses.ClusterStatus, response)
    if check and status.actions is None:
        raise RequestFailed(
            "the response has no list of actions; check that the node runs the same version"
        )
    if check and not as_json:
        for line in list_actions(status) or [describe_passed_check(status)]:
            print_line(line)
    elif not as_json:
        print_status(status, make_plain_console())
    raise typer.Exit(0 if status.write_ready and not (check and status.actions) else 1)


# ---- accounts ------------------------------------------------------------------------------------------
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


# ---- users ---------------------------------------------------------------------------------------------
def _list_users(api: AdminApi, as_json: AsJson = False) -> None:
    """List users with their policies and access keys."""
    if as_json:
        print_json({"users": api.fetch_all_pages("users")})
        return
    users = api.fetch_all(responses.User, "users")
    print_rows(
        ("name", "enabled", "policies", "keys"),
        [(each.name, each.enabled, each.policies, each.keys) for each in users],
    )


def _add_user(api: AdminApi, name: User) -> None:
    """Create a user. Use `holdfast key create` to add an access key."""
    api.request("POST", "/users", {"name": name})
    print_line(f"created user {name}")


def _remove_user(api: AdminApi, name: User) -> None:
    """Remove a user and its access keys."""
    api.request("DELETE", f"/users/{quote_path_segment(name)}")
    print_line(f"removed user {name}")


# ---- policies ------------------------------------------------------------------------------------------
def _list_policies(api: AdminApi, as_json: AsJson = False) -> None:
    """List policies."""
    if as_json:
        print_json({"policies": api.fetch_all_pages("policies")})
        return
    policies = api.fetch_all(responses.Policy, "policies")
    print_rows(("name",), [(each.name,) for each in policies])


def _put_policy(
    api: AdminApi,
    name: Policy,
    document: Annotated[Path, typer.Argument(help="JSON file, or `-`.")],
) -> None:
    """Create or replace a policy from a JSON file, or from standard input if DOCUMENT is "-"."""
    try:
        piped = str(document) == "-"
        content = json.loads(text_files.read_stdin() if piped else text_files.read(document))
    except (OSError, ValueError) as error:
        raise ConfigError(f"{document} is not a valid policy document: {error}") from error
    body = {"name": name, "document": content}
    api.request("POST", "/policies", body)
    print_line(f"saved policy {name}")
    for warning in policy_text_warnings(json.dumps(content)):
        print_line(f"warning: {warning}", err=True)


def _remove_policy(api: AdminApi, name: Policy) -> None:
    """Remove a policy."""
    api.request("DELETE", f"/policies/{quote_path_segment(name)}")
    print_line(f"removed policy {name}")


def _attach_policy(api: AdminApi, policy: Policy, user: User = "", group: Group = "") -> None:
    """Attach a policy to a user or a group."""
    api.request("PUT", _attachment_path(policy, user, group))
    print_line(f"attached policy {policy} to {user or f'group {group}'}")


def _detach_policy(api: AdminApi, policy: Policy, user: User = "", group: Group = "") -> None:
    """Detach a policy from a user or a group."""
    api.request("DELETE", _attachment_path(policy, user, group))
    print_line(f"detached policy {policy} from {user or f'group {group}'}")


def _attachment_path(policy: str, user: str, group: str) -> str:
    if bool(user) == bool(group):
        raise ConfigError("name either a user, or a group with --group")
    collection = "groups" if group else "users"
    return (
        f"/{collection}/{quote_path_segment(user or group)}/policies/{quote_path_segment(policy)}"
    )


# ---- encryption ----------------------------------------------------------------------------------------
def _list_master_keys(api: AdminApi, as_json: AsJson = False) -> None:
    """List master keys. Key material is never shown."""
    response = api.request("GET", "/master-keys")
    if as_json:
        print_json(response)
        return
    keys = decode_response(responses.MasterKeys, response).master_keys
    print_rows(("name", "versions"), [(each.name, each.versions) for each in keys])


def _create_master_key(api: AdminApi, name: MasterKey) -> None:
    """Create a named master key for SSE-KMS."""
    api.request("POST", "/master-keys", {"name": name})
    print_line(f"master key {name} is available")


def _rotate_master_key(api: AdminApi, name: MasterKey) -> None:
    """Add a new version of a master key for new objects. Existing objects stay readable."""
    response = api.fetch(responses.MasterKey, "POST", "/master-keys/rotate", {"name": name})
    print_line(f"rotated master key {name}; it now has {response.versions} versions")


# ---- locks, drives -----------------------------------------------------------------------------
def _list_locks(api: AdminApi, as_json: AsJson = False) -> None:
    """List held locks, oldest first."""
    rows = api.fetch_all_pages("locks", "resource")
    rows.sort(key=lambda row: -decode_response(responses.Lock, row).age_s)
    if as_json:
        print_json({"locks": rows})
        return
    locks = decode_response(list[responses.Lock], rows)
    print_rows(
        ("resource", "holder", "age_s", "waiters"),
        [(each.resource, each.holder, each.age_s, each.waiters) for each in locks],
    )


def _release_lock(
    api: AdminApi,
    resource: Annotated[str, typer.Argument(help="As shown by `holdfast locks list`.")],
) -> None:
    """Force the release of a lock. This cannot corrupt data, because commits do not rely on locks."""
    query = (("resource", resource),)
    api.request("DELETE", "/locks", query=query)
    print_line(f"released {resource}")


def _list_drives(api: AdminApi, as_json: AsJson = False) -> None:
    """List drives with their state and their free, live and reclaimable space.

    Reclaimable space holds deleted data, and the drive frees it automatically.
    """
    nodes = get_response_list(api.request("GET", "/cluster"), "nodes")
    if as_json:
        rows = [
            {"node": node.get("name"), **drive}
            for node in nodes
            for drive in get_response_list(node, "drives")
        ]
        print_json({"drives": rows})
    else:
        print_drives(decode_response(list[responses.Node], nodes), make_plain_console())


def _accept_drive(api: AdminApi, drive: Drive, force: ForceDataLoss = False) -> None:
    """Make a node use a drive that it refused. There are three separate cases.

    Case 1: the path is empty and is not a whole file system, so the node suspects that a disk is not mounted. This
    command formats the directory as a drive and rebuilds it.

    Case 2: the drive lost recent writes (an old snapshot, for example), and too few other drives remain for a rebuild.
    This command uses the outdated data as it is: recent writes can be lost, and deleted objects can reappear.

    Case 3: the drive was replaced, evicted or declared lost, and too few other drives remain. This command uses its
    data again, with the same risks.
    """
    node, path = parse_drive_address(drive)
    body = {"node": node, "path": path} | ({"force": True} if force else {})
    api.request("POST", "/drives/accept", body)
    print_line(f"{node} accepted {path}; repair will restore its missing shards")
    print_line(
        "If it is a former or rolled-back drive, writes that it missed can be lost and deleted objects "
        "can reappear. Keep any drive that replaced it, and run `holdfast heal unreadable --scan`.",
        err=True,
    )


def _rebuild_drive(api: AdminApi, drive: Drive, force: ForceDataLoss = False) -> None:
    """Rebuild a drive from the other drives when its metadata database (catalog) is damaged or missing.

    The old files are moved to retired/ on the same drive, and are deleted a week after a complete rebuild.
    """
    node, path = parse_drive_address(drive)
    body = {"node": node, "path": path} | ({"force": True} if force else {})
    api.request("POST", "/drives/rebuild", body)
    print_line(
        f"{node} is rebuilding what is damaged on {path}. If {path}/retired holds the old contents, "
        "delete it when `holdfast heal --scan` reports that all objects are healthy."
    )


def parse_drive_address(text: str) -> tuple[str, str]:
    """Splits 'node2:9002:/data/disk3' or 'node2:9002/data/disk3' into the node and the path."""
    node, slash, path = text.partition("/")
    if not slash or not node.rstrip(":"):
        raise ConfigError(f"{text!r}: expected NODE:PATH, for example node2:9002:/data/disk3")
    return node.rstrip(":").lower(), f"/{path.rstrip('/')}"


_ACCOUNT: dict[str, Command] = {
    "list": _list_accounts,
    "add": _add_account,
    "remove": _remove_account,
}
_USER: dict[str, Command] = {"list": _list_users, "add": _add_user, "remove": _remove_user}
_POLICY: dict[str, Command] = {
    "list": _list_policies,
    "put": _put_policy,
    "remove": _remove_policy,
    "attach": _attach_policy,
    "detach": _detach_policy,
}
_ENCRYPTION: dict[str, Command] = {
    "list": _list_master_keys,
    "create": _create_master_key,
    "rotate": _rotate_master_key,
    "rewrap": rewrap_objects,
    "usage": show_key_usage,
}
_LOCKS: dict[str, Command] = {"list": _list_locks, "release": _release_lock}
_DRIVE: dict[str, Command] = {
    "list": _list_drives,
    "add": add_drives,
    "remove": remove_drive,
    "accept": _accept_drive,
    "rebuild": _rebuild_drive,
}
