"""Implements `holdfast config apply`.

Steps are generated only for differences, so applying a file is idempotent and an interrupted run can be repeated.
Their order ensures that, wherever a run stops, every right existed before it or is in the file.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from iam.document import DIALECT
from iam.foreign_policies import as_list
from node.base.errors import ConfigError
from node.cli import responses
from node.cli.admin_requests import AdminApi, quote_path_segment
from node.cli.archive_import import DryRun
from node.cli.arguments import duration_option
from node.cli.client import RequestFailed, probe_http_status
from node.cli.declare.account_ids import translate_account_ids
from node.cli.declare.bucket_settings import BucketClient, Table, produce_same_xml
from node.cli.declare.config_file import DeclaredQuota, DesiredState, read_config_file
from node.cli.declare.identities import (
    PlannedChange,
    fetch_identities,
    keep_disabled,
    plan_identity_changes,
    require_same_secrets,
)
from node.cli.terminal_output import print_line
from node.services.identity.declarations import KINDS, list_granted_buckets
from node.services.identity.portable_policies import drop_deleted_principals

_POLL_S = 0.5
_POLICY_LIMITS = {"ownership", "public_access", "request_payment"}  # limit what a policy grants
_BLOCK_PUBLIC_POLICY = "BlockPublicPolicy"  # refuses new policies, but limits no stored one


def apply_config(
    api: AdminApi,
    file: Annotated[Path, typer.Argument(help='TOML or JSON file, or "-" for standard input.')],
    dry_run: DryRun = False,
    wait_ready: Annotated[
        int | None,
        duration_option(help="First wait up to this long until the node accepts writes."),
    ] = None,
    check_keys: Annotated[
        bool,
        typer.Option(
            "--check-keys",
            help="Fail afterwards if an existing key has another secret than the file.",
        ),
    ] = False,
) -> None:
    """Create or update the users, policies and buckets in a file. Whatever it does not name is left unchanged."""
    wanted = read_config_file(file)
    if wait_ready:
        _wait_until_writable(api.config.s3, wait_ready)
    changes = plan_changes(api, wanted, file)
    done, total = 0, sum(len(change.descriptions) for change in changes)
    for change in changes:
        if not dry_run:
            try:
                change.apply()
            except RequestFailed as error:
                first, *others = change.descriptions
                what = f"{first}, and {len(others)} more" if others else first
                left = (
                    f"{done} of {total} steps were applied; fix the error and apply the file again"
                )
                raise RequestFailed(f"{what}: {error} ({left})", error.status) from error
        for description in change.descriptions:
            print_line(description)
        done += len(change.descriptions)
    if not changes:
        print_line("No changes are needed.")
    elif dry_run:
        print_line(f"Dry run: nothing was changed. These {total} steps would be applied.")
    if check_keys and not dry_run:
        require_same_secrets(api, wanted.identities, file)


def _wait_until_writable(endpoint: str, seconds: int) -> None:
    deadline, is_announced = time.monotonic() + seconds, False
    while (status := probe_http_status(endpoint, "/health/ready/write")) != 200:
        if time.monotonic() >= deadline:
            state = "does not accept writes" if status else "does not respond"
            raise RequestFailed(
                f"the node at {endpoint} still {state} after {seconds} s. Nothing was changed: "
                "look at the node's log, and apply the file again"
            )
        if not is_announced:
            print_line(f"Waiting until {endpoint} accepts writes.", err=True)
            is_announced = True
        time.sleep(_POLL_S)


def plan_changes(api: AdminApi, wanted: DesiredState, file: Path) -> list[PlannedChange]:
    """Returns the requests in a safe order. New keys come last, when everything that restricts them is in place."""
    kinds = [kind for kind in KINDS if getattr(wanted.identities, kind)]
    current = fetch_identities(
        api, kinds or (["policies"] if wanted.account or wanted.store else [])
    )
    translate_account_ids(api, wanted, current.account, current.store, file)
    declared = keep_disabled(wanted, current.declarations)
    identities = plan_identity_changes(api, declared, current.declarations, file)
    client = BucketClient(api.config)
    names = set(client.list_buckets())
    has_quotas = any(bucket.limits != DeclaredQuota() for bucket in wanted.buckets.values())
    rows = api.fetch_all(responses.Bucket, "buckets") if has_quotas else []
    quotas = {each.name: (each.quota_bytes, each.quota_objects) for each in rows}
    restrictions, settings = list[PlannedChange](), list[PlannedChange]()
    # A bucket key is bound to the bucket that exists when its policy is stored.
    granted, first_buckets = list_granted_buckets(declared), list[PlannedChange]()
    for name, bucket in wanted.buckets.items():
        new = bucket.settings
        old = {each: client.get_setting(name, each) if name in names else {} for each in new}
        changed = {each for each in new if not produce_same_xml(old[each], new[each])}
        is_staged = identities.updates or (old.get("policy") and changed & _POLICY_LIMITS)
        if name not in names:
            create = PlannedChange((f"create bucket {name}",), partial(client.create_bucket, name))
            (first_buckets if name in granted else restrictions).append(create)
        if is_staged:
            both = _intersect_access(name, old, {each: new[each] for each in changed})
            restrictions += _plan_settings(client, name, old, both, "restrict")
            old |= both
        first = _defer_public_policy_block(old, new)
        settings += _plan_settings(client, name, old, first, "set")
        settings += _plan_settings(client, name, first, new, "complete")
        settings += _plan_quota(api, name, bucket.limits, quotas.get(name, (0, 0)))
    return [
        *first_buckets,
        *identities.creations,
        *restrictions,
        *identities.updates,
        *settings,
        *identities.new_keys,
    ]


def _intersect_access(
    bucket: str, old: dict[str, Table], new: dict[str, Table]
) -> dict[str, Table]:
    """Returns settings that allow only what the old and the new ones both allow.

    A bucket has them while something else that decides access changes, because the two cannot change at once.
    """
    both = {}
    if "policy" in new:
        try:
            both["policy"] = _intersect_policies(
                drop_deleted_principals(old["policy"]), new["policy"]
            )
        except ValueError as error:
            raise ConfigError(f"the current policy of {bucket}: {error}") from None
    if "public_access" in new:
        blocked = {k: True for k, v in new["public_access"].items() if produce_same_xml(v, True)}
        blocked.pop(_BLOCK_PUBLIC_POLICY, None)
        both["public_access"] = old["public_access"] | blocked
    return both


def _defer_public_policy_block(old: dict[str, Table], new: dict[str, Table]) -> dict[str, Table]:
    """Returns `new` without a newly enabled BlockPublicPolicy, which would refuse a policy that predates it."""

    def blocks(settings: dict[str, Table]) -> bool:
        return produce_same_xml(settings.get("public_access", {}).get(_BLOCK_PUBLIC_POLICY), True)

    sets_policy = new.get("policy") and not produce_same_xml(old["policy"], new["policy"])
    if not sets_policy or blocks(old) or not blocks(new):
        return new
    return new | {"public_access": new["public_access"] | {_BLOCK_PUBLIC_POLICY: False}}


def _intersect_policies(old: Table, new: Table) -> Table:
    before, after = (as_list(each.get("Statement", [])) for each in (old, new))
    denials = [each for each in before if not _is_allow(each)]
    if old and new and any(old.get(each) != new.get(each) for each in (DIALECT, "Version")):
        if denials:
            raise ValueError("it has another version or dialect: first apply the new policy alone")
        before = []
    kept = [each for each in after if each in before or not _is_allow(each)]
    # Statement ids must be unique.
    kept += [{k: v for k, v in each.items() if k != "Sid"} for each in denials if each not in after]
    return (new or old) | {"Statement": kept} if kept else {}


def _is_allow(statement: object) -> bool:
    return isinstance(statement, dict) and statement.get("Effect") == "Allow"


def _plan_settings(
    client: BucketClient, bucket: str, old: dict[str, Table], new: dict[str, Table], verb: str
) -> Iterator[PlannedChange]:
    for setting, table in new.items():
        if not produce_same_xml(table, old[setting]):
            yield PlannedChange(
                (f"{verb if table else 'remove'} {setting} of bucket {bucket}",),
                partial(client.put_setting, bucket, setting, table),
            )


def _plan_quota(
    api: AdminApi, bucket: str, wanted: DeclaredQuota, before: tuple[int, int]
) -> Iterator[PlannedChange]:
    size, objects = wanted.size_bytes, wanted.max_objects
    after = (before[0] if size is None else size, before[1] if objects is None else objects)
    if after != before:
        path = f"/buckets/{quote_path_segment(bucket)}/quota"
        put = partial(api.request, "PUT", path, {"size_bytes": after[0], "objects": after[1]})
        yield PlannedChange((f"set quota of bucket {bucket}",), put)
