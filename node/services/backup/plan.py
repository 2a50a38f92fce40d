"""Compares a backup with the cluster that receives it, before anything changes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

import msgspec

from iam.backup_records import IdentityRecord, is_restored, list_access_key_ids, sort_records
from iam.entities import account_display_name
from node.base.limits import KIB
from node.base.model.buckets import MIGRATION, RESTORING
from node.base.model.copy_coverage import CopyGap, OtherStores, find_copy_gap
from node.base.model.remote_buckets import RemoteClaim
from node.services.backup.contents import Backup, BucketRecord

# For each request of a restore.
PAGE_IDENTITIES, PAGE_BUCKETS, PAGE_BYTES = 250, 32, 256 * KIB
_BUCKETS_NAMED = 10
_GAPS = {
    CopyGap.NO_RULE: "not replicated",
    CopyGap.SAME_STORE: "replicated only within the same store",
    CopyGap.PARTIAL: "replicated only in part, because the rules leave out some objects",
}


@dataclass
class RestorePlan:
    """What the cluster is missing. Any conflict forbids the restore."""

    identities: list[IdentityRecord] = field(default_factory=list)
    buckets: list[BucketRecord] = field(default_factory=list)
    remote_claims: list[RemoteClaim] = field(default_factory=list)
    conflicts: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def iter_pages(self) -> Iterator[Backup]:
        """Buckets come last, because the rights to a bucket depend on its owner's account.

        Their rules would also claim the remote buckets that have no owner yet.
        """
        yield from (Backup(identities=some) for some in _split(self.identities, PAGE_IDENTITIES))
        yield from (Backup(remote_claims=some) for some in _split(self.remote_claims, PAGE_BUCKETS))
        yield from (Backup(buckets=some) for some in _split(self.buckets, PAGE_BUCKETS))


def plan_restore(backup: Backup, cluster: Backup, root_user: str) -> RestorePlan:
    plan = RestorePlan(warnings=describe_unfinished_migrations(backup))
    plan.warnings += [
        f"the original cluster had {each}, and this node does not"
        for each in backup.node_settings
        if each not in cluster.node_settings
    ]
    if root_user in list_access_key_ids(backup.identities):
        plan.conflicts.append(f"the root user {root_user} is also an access key in the backup")
    _plan_identities(plan, backup, cluster)
    _plan_buckets(plan, backup, cluster)
    _plan_remote_claims(plan, backup, cluster)
    return plan


def describe_unfinished_migrations(backup: Backup) -> list[str]:
    return [
        f"the backup omits the unfinished migration of {each.name}; "
        f"some objects may exist only at {each.settings[MIGRATION]}"
        for each in backup.buckets
        if MIGRATION in each.settings
    ]


def describe_buckets_without_copy(backup: Backup) -> list[str]:
    """Returns a line for each reason why a restore would not return all objects. Each names only a few buckets."""
    by_gap: dict[CopyGap | None, list[str]] = {}
    others = OtherStores(backup.own_targets, backup.has_standby)
    for bucket in backup.buckets:
        by_gap.setdefault(find_copy_gap(bucket.settings, others), []).append(bucket.name)
    lines = []
    for gap, reason in _GAPS.items():
        if names := by_gap.get(gap):
            more = len(names) - _BUCKETS_NAMED
            rest = f" and {more:,} more" if more > 0 else ""
            lines.append(f"{reason}: {', '.join(names[:_BUCKETS_NAMED])}{rest}")
    return lines


def _plan_identities(plan: RestorePlan, backup: Backup, cluster: Backup) -> None:
    existing = {record.key: record for record in cluster.identities}
    for record in sort_records(backup.identities):
        found = existing.pop(record.key, None)
        if found is None:
            plan.identities.append(record)
        elif is_restored(record, found):
            continue
        elif record.kind == "master_keys":
            # The first encrypted upload creates a key, and keys cannot be deleted, so this must not be a conflict.
            plan.warnings.append(
                f"this cluster keeps its own master key {record.name}; "
                "objects that are copied back are encrypted with it"
            )
        else:
            plan.conflicts.append(f"{record} differs from the backup")
    # They could have rights to the restored buckets.
    plan.conflicts += [
        f"{each} is not in the backup" for each in existing.values() if each.kind != "master_keys"
    ]


def _plan_buckets(plan: RestorePlan, backup: Backup, cluster: Backup) -> None:
    existing = {bucket.name: bucket for bucket in cluster.buckets}
    for bucket in backup.buckets:
        settings, found = _without_migration(bucket.settings), existing.pop(bucket.name, None)
        if found is None:
            plan.buckets.append(msgspec.structs.replace(bucket, settings=settings))
        elif (found.created_s, found.owner) != (bucket.created_s, bucket.owner):
            plan.conflicts.append(f"another bucket has the name {bucket.name}")
        elif _without_migration(found.settings) != settings:
            plan.warnings.append(f"{bucket.name} keeps its settings, which differ from the backup")
    if existing and plan.identities:
        plan.warnings.append(
            f"the restored policies also apply to this cluster's other buckets, such as {min(existing)}"
        )


def _plan_remote_claims(plan: RestorePlan, backup: Backup, cluster: Backup) -> None:
    owners = {(each.server, each.bucket): each.owner for each in cluster.remote_claims}
    for claim in backup.remote_claims:
        owner = owners.get((claim.server, claim.bucket))
        if owner is None:
            plan.remote_claims.append(claim)
        elif owner != claim.owner:
            plan.warnings.append(
                f"the remote bucket {claim.target}/{claim.bucket} stays with the account "
                f"{account_display_name(owner)}, although it belonged to {account_display_name(claim.owner)}"
            )


def _without_migration(settings: Mapping[str, str]) -> dict[str, str]:
    """Without the migration's job, a bucket with these settings would answer 503 for each missing key."""
    return {name: text for name, text in settings.items() if name not in (MIGRATION, RESTORING)}


def _split[T](items: list[T], max_items: int) -> Iterator[list[T]]:
    page: list[T] = []
    size = 0
    for item in items:
        page.append(item)
        size += len(msgspec.msgpack.encode(item))
        if len(page) == max_items or size >= PAGE_BYTES:
            yield page
            page, size = [], 0
    if page:
        yield page
