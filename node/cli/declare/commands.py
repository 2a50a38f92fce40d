"""Implements `holdfast config apply` and `holdfast config export`.

Each step is an ordinary request, which the cluster validates and authorizes. Steps are generated only for
differences, so applying a file is idempotent and an interrupted run can be repeated.
"""

from __future__ import annotations

import zipfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from io import BytesIO
from pathlib import Path
from typing import Annotated

import msgspec
import tomli_w
import typer

from node.cli.admin_requests import AdminApi, quote_path_segment
from node.cli.archive_import import DryRun
from node.cli.client import ClientConfig, RequestFailed, send_signed_request
from node.cli.declare.bucket_settings import SETTINGS, BucketClient, Table, produce_same_xml
from node.cli.declare.config_file import (
    DeclaredBucket,
    DeclaredKey,
    DeclaredUser,
    DesiredState,
    read_config_file,
    resolve_secret,
)
from node.errors import ConfigError


@dataclass(frozen=True, slots=True)
class PlannedChange:
    description: str
    apply: Callable[[], object]


class CurrentState:
    """A snapshot of the cluster's policies, users and quotas, with the clients that change them."""

    def __init__(self, api: AdminApi) -> None:
        self.api = api
        self.buckets = BucketClient(api.load_config())
        self.policies = {each["name"]: each for each in api.fetch_all_pages("policies")}
        self.users = {each["name"]: each for each in api.fetch_all_pages("users")}
        self.quotas = {each["name"]: each for each in api.fetch_all_pages("buckets")}

    def make_planned_change(
        self, description: str, method: str, path: str, body: object = None
    ) -> PlannedChange:
        return PlannedChange(description, partial(self.api.request, method, path, body))

    def fetch_access_key_states(self, user: str) -> dict[str, bool]:
        rows = self.api.request("GET", f"/users/{quote_path_segment(user)}/keys")["keys"]
        return {each["access_key"]: each["enabled"] for each in rows}


# ---- apply -----------------------------------------------------------------------------------------------
def apply_config(
    api: AdminApi,
    file: Annotated[Path, typer.Argument(help='TOML file, or "-" for standard input.')],
    dry_run: DryRun = False,
) -> None:
    """Create or update the users, keys, policies and buckets in a file. Everything else is left unchanged."""
    desired = read_config_file(file)
    cluster = CurrentState(api)
    steps = list(plan_changes(desired, cluster, file))
    for number, step in enumerate(steps):
        if not dry_run:
            try:
                step.apply()
            except RequestFailed as error:
                left = f"{number} of {len(steps)} steps were applied; fix the error and apply the file again"
                raise RequestFailed(f"{step.description}: {error}\n{left}", error.status) from error
        typer.echo(step.description)
    if not steps:
        typer.echo("No changes are needed.")
    elif dry_run:
        typer.echo(f"Dry run: nothing was changed. These {len(steps)} steps would be applied.")


def plan_changes(
    wanted: DesiredState, cluster: CurrentState, file: Path
) -> Iterator[PlannedChange]:
    """Yields the necessary steps in dependency order. Raises ConfigError if a new key has no secret."""
    for name, document in wanted.policies.items():
        existing = cluster.policies.get(name)
        if existing is None or existing["document"] != document:
            body = {"name": name, "document": document}
            action = "update" if existing else "create"
            yield cluster.make_planned_change(f"{action} policy {name}", "POST", "/policies", body)
    for name, user in wanted.users.items():
        yield from _plan_user_changes(name, user, cluster, file)
    names = set(cluster.buckets.list_buckets())
    for name, bucket in wanted.buckets.items():
        yield from _plan_bucket_changes(name, bucket, cluster, name in names)


def _plan_user_changes(
    name: str, user: DeclaredUser, cluster: CurrentState, file: Path
) -> Iterator[PlannedChange]:
    existing, path = cluster.users.get(name), f"/users/{quote_path_segment(name)}"
    if existing is None:
        yield cluster.make_planned_change(f"create user {name}", "POST", "/users", {"name": name})
    keys = cluster.fetch_access_key_states(name) if existing else {}
    for key in user.keys:
        if key.id not in keys:
            secret = resolve_secret(key, file)
            if not secret:
                raise ConfigError(
                    f"{file}: the access key {key.id} of {name} does not exist, and the file "
                    "has no secret for it. Set `secret` or `secret_file`, or export the "
                    "secrets with `holdfast config export --with-keys`"
                )
            body = {"access_key": key.id, "secret_key": secret}
            yield cluster.make_planned_change(
                f"create access key {key.id} of {name}", "POST", f"{path}/keys", body
            )
        if keys.get(key.id, True) is not key.enabled:
            yield cluster.make_planned_change(
                f"{'enable' if key.enabled else 'disable'} access key {key.id} of {name}",
                "PATCH",
                f"{path}/keys/{quote_path_segment(key.id)}",
                {"enabled": key.enabled},
            )
    attached = set((existing or {}).get("policies") or ())
    for policy in user.policies or ():
        if policy not in attached:
            target = f"{path}/policies/{quote_path_segment(policy)}"
            yield cluster.make_planned_change(f"attach policy {policy} to {name}", "PUT", target)
    for policy in sorted(attached - set(user.policies)) if user.policies is not None else ():
        target = f"{path}/policies/{quote_path_segment(policy)}"
        yield cluster.make_planned_change(f"detach policy {policy} from {name}", "DELETE", target)
    if (existing or {"enabled": True})["enabled"] is not user.enabled:
        action = "enable" if user.enabled else "disable"
        yield cluster.make_planned_change(
            f"{action} user {name}", "PATCH", path, {"enabled": user.enabled}
        )


def _plan_bucket_changes(
    name: str, bucket: DeclaredBucket, cluster: CurrentState, exists: bool
) -> Iterator[PlannedChange]:
    if not exists:
        yield PlannedChange(f"create bucket {name}", partial(cluster.buckets.create_bucket, name))
    for setting, table in bucket.settings.items():
        current = cluster.buckets.get_setting(name, setting) if exists else {}
        if not produce_same_xml(table, current):
            yield PlannedChange(
                f"{'set' if table else 'remove'} {setting} of bucket {name}",
                partial(cluster.buckets.put_setting, name, setting, table),
            )
    row = cluster.quotas.get(name, {})
    before = (row.get("quota_bytes") or 0, row.get("quota_objects") or 0)
    size, objects = bucket.limits.size_bytes, bucket.limits.max_objects
    after = (before[0] if size is None else size, before[1] if objects is None else objects)
    if after != before:
        body = {"size_bytes": after[0], "objects": after[1]}
        yield cluster.make_planned_change(
            f"set quota of bucket {name}", "PUT", f"/buckets/{quote_path_segment(name)}/quota", body
        )


# ---- export ----------------------------------------------------------------------------------------------
def export_config(
    api: AdminApi,
    with_keys: Annotated[
        bool, typer.Option("--with-keys", help="Include secret keys. Store the output securely.")
    ] = False,
) -> None:
    """Print users, keys, policies and buckets as a file for `holdfast config apply`."""
    cluster = CurrentState(api)
    known = _fetch_secret_keys(api.load_config()) if with_keys else {}
    tables = {
        "policies": {
            name: each["document"]
            for name, each in cluster.policies.items()
            if not each["built_in"]
        },
        "users": {name: _export_user(cluster, name, known) for name in cluster.users},
        "buckets": {name: _export_bucket(cluster, name) for name in cluster.buckets.list_buckets()},
    }
    typer.echo(tomli_w.dumps({name: table for name, table in tables.items() if table}), nl=False)


def _export_user(cluster: CurrentState, name: str, secrets: dict[str, str]) -> Table:
    existing = cluster.users[name]
    user = DeclaredUser(
        enabled=existing["enabled"],
        policies=existing["policies"],
        keys=[
            DeclaredKey(id=key, secret=secrets.get(key, ""), enabled=enabled)
            for key, enabled in cluster.fetch_access_key_states(name).items()
        ],
    )
    found: Table = msgspec.to_builtins(user)
    return found


def _export_bucket(cluster: CurrentState, name: str) -> Table:
    found = {setting: cluster.buckets.get_setting(name, setting) for setting in SETTINGS}
    row = cluster.quotas.get(name, {})
    limits = {"quota": row.get("quota_bytes"), "max_objects": row.get("quota_objects")}
    return {name: value for name, value in {**limits, **found}.items() if value}


def _fetch_secret_keys(config: ClientConfig) -> dict[str, str]:
    """Returns the secret of every access key, using the API and permissions of `mc admin cluster iam export`."""
    # Clients of the MinIO admin API sign without a region.
    without_region = replace(config, region="")
    status, response = send_signed_request(
        without_region, config.s3, "GET", "/minio/admin/v3/export-iam"
    )
    if status >= 300:
        raise RequestFailed(f"{config.s3} returned {status}: {response.decode(errors='replace')}")
    with zipfile.ZipFile(BytesIO(response)) as archive:
        users, keys = (
            msgspec.json.decode(archive.read(f"iam-assets/{name}.json"))
            for name in ("users", "svcaccts")
        )
    return {name: each["secretKey"] for name, each in {**users, **keys}.items()}
