"""Checks and prepares the remote side of `holdfast replication add`."""

from __future__ import annotations

import asyncio
from functools import partial

from node.api.admin import models
from node.api.s3.authorization.authorizer import get_object_ownership
from node.api.s3.bucket_access_rules import ENFORCED
from node.app.engine import NodeEngine
from node.app.status.cluster_status import ClusterStatusReporter
from node.app.status.interfaces import NodeStatusSource
from node.base.errors import ClientError, CodedError, TargetFailed
from node.base.model.buckets import MIGRATION, RESTORING, BucketInfo
from node.base.model.copy_coverage import find_own_targets, get_enabled_rules
from node.base.model.encryption import DEFAULT_ENCRYPTION
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.replication import REPLICATION, parse_stored_destinations
from node.services.replication.remote_uses import iter_buckets
from node.services.replication.target_permissions import PermissionCheck
from node.services.replication.target_setup import (
    OTHER_NAME,
    RemoteBucketSetup,
    SetupReport,
    SourceFeatures,
    describe_same_store,
    identify_server_kind,
)

_LOCAL_STEPS_S = 10.0  # of the request's time, kept for storing the rule


class ReplicationTargetAdmin:
    def __init__(self, node: NodeStatusSource, status: ClusterStatusReporter) -> None:
        self._node, self._status = node, status

    def list_own_targets(self) -> list[str]:
        settings = self._node.core.settings
        if not settings.replication_targets:
            return []
        nodes = self._status.cluster_status().nodes
        return find_own_targets(settings, (each.address or each.name for each in nodes))

    async def prepare_destination(
        self, info: BucketInfo, destination: str, *, merge: bool, dry_run: bool, deadline: float
    ) -> models.ReplicationSetup:
        engine, report = self._node.require_engine(), SetupReport()
        target = destination.partition("/")[0]
        if target not in engine.remote_targets.names:
            raise _make_unknown_target_error(target, engine.remote_targets.names)
        await engine.remote_owners.check_destination(info.owner, destination, deadline=deadline)
        if target in self.list_own_targets():
            report.refusals.append(describe_same_store(destination))
        elif _is_migration_source(engine, info, destination):
            report.refusals.append(
                f"{info.name} is being migrated from {destination}. Finish the migration first"
            )
        elif alias := _find_alias(engine, info, destination):
            report.refusals.append(f"{info.name} already replicates to that bucket, as {alias}")
        else:
            timeout_s = deadline - self._node.core.clock.monotonic() - _LOCAL_STEPS_S
            try:
                async with asyncio.timeout(timeout_s):
                    await self._set_up(engine, info, destination, report, merge, dry_run, deadline)
            except (TargetFailed, TimeoutError) as error:
                problem = str(error) or f"did not respond within {timeout_s:.0f} s"
                raise CodedError("TargetUnusable", f"The target {target} {problem}") from None
        return models.ReplicationSetup(
            bucket=info.name,
            destination=destination,
            changes=tuple(report.changes),
            warnings=tuple(dict.fromkeys(report.warnings)),
            refusals=tuple(report.refusals),
            missing_actions=tuple(report.missing),
            policy_actions=tuple(report.actions),
        )

    async def _set_up(
        self,
        engine: NodeEngine,
        info: BucketInfo,
        destination: str,
        report: SetupReport,
        merge: bool,
        dry_run: bool,
        deadline: float,
    ) -> None:
        setup = await self._open_setup(engine, info, destination, report, deadline)
        state = await setup.read_state()
        setup.describe(state)
        await setup.check_permissions()
        if not (merge or report.refusals or destination in _list_destinations(info)):
            if state.has_objects:
                report.refusals.append(
                    f"{destination} already has objects. Those with the same keys would get newer versions, and a "
                    f"restore would bring back the others. If that is intended, add --merge. {OTHER_NAME}"
                )
            elif await _has_other_source(engine, destination, deadline):
                report.refusals.append(
                    f"another bucket replicates to {destination}, and equal keys would hide each other there. "
                    f"If that is intended, add --merge. {OTHER_NAME}"
                )
        if dry_run:
            return
        report.changes.clear()  # from here on it lists what was done
        if report.is_refused:
            return
        await engine.remote_owners.claim_destinations(info.owner, [destination], deadline=deadline)
        target = await engine.remote_targets.get_current_config(destination.partition("/")[0])
        assert target is not None
        await setup.prepare(state, target.region)
        # Servers report a missing bucket or Object Lock before they check some permissions.
        if report.changes:
            await setup.check_permissions()

    async def _open_setup(
        self,
        engine: NodeEngine,
        info: BucketInfo,
        destination: str,
        report: SetupReport,
        deadline: float,
    ) -> RemoteBucketSetup:
        core, (target, _, bucket) = self._node.core, destination.partition("/")
        remote = engine.remote_targets.open_bucket(target, bucket)
        kind = await identify_server_kind(remote)
        source = SourceFeatures(
            object_lock=OBJECT_LOCK in info.settings,
            encryption=DEFAULT_ENCRYPTION in info.settings,
            acls=get_object_ownership(info.settings) not in ("", ENFORCED),
        )

        def make_check() -> PermissionCheck:
            is_local = partial(_is_local_upload, engine, deadline, bucket)
            return PermissionCheck(remote, kind, core.rng.bytes(16), core.clock.now(), is_local)

        return RemoteBucketSetup(remote, destination, kind, source, make_check, report)


def _make_unknown_target_error(target: str, known: frozenset[str]) -> CodedError:
    names = f"The targets are: {', '.join(sorted(known))}" if known else "None is defined"
    return CodedError(
        "NoSuchTarget",
        f"There is no target {target}. {names}. To define it, set "
        f'HOLDFAST_REPLICATION_TARGETS="{target}=https://ACCESSKEY:SECRET@HOST:PORT" on every node, with spaces '
        "between several targets, and restart the nodes.",
    )


def _list_destinations(info: BucketInfo) -> tuple[str, ...]:
    text = info.settings.get(REPLICATION)
    return parse_stored_destinations(text) if text else ()


def _is_same_bucket(engine: NodeEngine, one: str, other: str) -> bool:
    """Compares two TARGET/BUCKET names. Two targets may be one server."""
    (first, bucket), (second, other_bucket) = one.partition("/")[::2], other.partition("/")[::2]
    servers = engine.remote_targets.servers
    return bucket == other_bucket and servers.get(first, first) == servers.get(second, second)


def _find_alias(engine: NodeEngine, info: BucketInfo, destination: str) -> str:
    """Returns another name under which a rule sends to the same remote bucket, or ""."""
    names = {rule.destination for rule in get_enabled_rules(info.settings)}
    same = {name for name in names if _is_same_bucket(engine, name, destination)}
    return "" if destination in same else min(same, default="")


def _is_migration_source(engine: NodeEngine, info: BucketInfo, destination: str) -> bool:
    """A migration would copy the replicas back. A restore reads from its own copy by design."""
    is_migrating = MIGRATION in info.settings and RESTORING not in info.settings
    return is_migrating and _is_same_bucket(engine, info.settings[MIGRATION], destination)


async def _has_other_source(engine: NodeEngine, destination: str, deadline: float) -> bool:
    """Every rule claims its remote bucket, so a new destination costs no listing of all buckets."""
    bucket = destination.partition("/")[2]
    if not (await engine.remote_owners.claims.read(bucket, deadline=deadline)).claims:
        return False
    async for info in iter_buckets(engine.data_path.buckets, REPLICATION, lambda: deadline):
        rules = get_enabled_rules(info.settings)
        if any(_is_same_bucket(engine, rule.destination, destination) for rule in rules):
            return True
    return False


async def _is_local_upload(
    engine: NodeEngine, deadline: float, bucket: str, key: str, upload_id: str
) -> bool:
    try:
        await engine.objects.list_parts(bucket, key, upload_id, deadline=deadline)
    except ClientError:
        return False
    return True
