"""Assembles the /admin/v1 router and defines its routes for status, repair, pools, nodes, master keys and accounts.

Requests are authenticated by SigV4, or by a console session with its CSRF token. Each route requires an IAM action:
the AWS one if it exists, otherwise an `admin:` action. The root user is allowed all of them.
"""

from __future__ import annotations

from itertools import islice
from typing import Any

from fastapi import APIRouter, Request

from iam.model import MasterKey as StoredMasterKey
from iam.model import canonical_id
from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.routes.access_keys import add_key_routes
from node.api.admin.routes.backup import add_backup_routes
from node.api.admin.routes.buckets import add_bucket_routes
from node.api.admin.routes.clock import add_clock_routes
from node.api.admin.routes.groups import add_group_routes, add_role_routes
from node.api.admin.routes.identities import add_identity_routes
from node.api.admin.routes.invitations import add_invitation_routes
from node.api.admin.routes.jobs import add_job_routes
from node.api.admin.routes.layout import add_layout_routes
from node.api.admin.routes.migrations import add_migration_routes
from node.api.admin.routes.policy_audit import add_policy_audit_routes
from node.api.admin.routes.policy_editor import add_policy_editor_routes
from node.api.admin.routes.replication_setup import add_replication_setup_routes
from node.api.admin.routes.standby import add_standby_routes
from node.api.admin.runbooks import find_runbook
from node.api.admin.services import RouteServices, get_request_deadline
from node.base import limits
from node.base.errors import CodedError

PREFIX = "/admin/v1"

# With "model", FastAPI would build a validator for each status of each route. So only /cluster declares the model.
_ERROR_SCHEMA = {"$ref": f"#/components/schemas/{models.ErrorResponse.__name__}"}
ERROR_RESPONSES: dict[int | str, dict[str, Any]] = {
    status: {"content": {"application/json": {"schema": _ERROR_SCHEMA}}}
    for status in (400, 401, 403, 404, 409, 503)
}


def build_admin_router(services: RouteServices, access: AccessControl) -> APIRouter:
    router = APIRouter(prefix=PREFIX, responses=ERROR_RESPONSES)
    _add_status_routes(router, services, access)
    _add_monitoring_routes(router, services, access)
    _add_repair_routes(router, services, access)
    add_job_routes(router, services, access)
    add_clock_routes(router, services, access)
    _add_replication_routes(router, services, access)
    add_replication_setup_routes(router, services, access)
    add_standby_routes(router, services, access)
    add_migration_routes(router, services, access)
    add_invitation_routes(router, services, access)
    add_backup_routes(router, services, access)
    _add_lock_and_drive_routes(router, services, access)
    add_layout_routes(router, services, access)
    _add_pool_routes(router, services, access)
    _add_node_routes(router, services, access)
    _add_upgrade_routes(router, services, access)
    add_identity_routes(router, services, access)
    add_key_routes(router, services, access)
    add_group_routes(router, access)
    add_role_routes(router, access)
    add_policy_editor_routes(router, services, access)
    add_policy_audit_routes(router, services, access)
    _add_master_key_routes(router, services, access)
    _add_account_routes(router, services, access)
    add_bucket_routes(router, services, access)
    return router


async def get_cluster_status(services: RouteServices) -> models.ClusterStatus:
    await services.view.refresh_usage()
    return services.view.cluster_status()


# ---- the cluster ------------------------------------------------------------------------------------
def _add_status_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    requires = access.require_action

    @router.get(
        "/cluster",
        dependencies=requires("GetCluster"),
        responses={400: {"model": models.ErrorResponse}},
    )
    async def get_cluster() -> models.ClusterStatus:
        """Returns this node's view of nodes, drives, erasure sets, circuit breakers and repair."""
        return await get_cluster_status(services)

    @router.get("/config", dependencies=requires("GetConfig"))
    async def get_config() -> models.Config:
        """Returns this node's effective settings and their sources."""
        return models.Config(values=services.view.list_settings())


def list_active_alerts(services: RouteServices) -> models.Alerts:
    found = services.view.list_alerts()
    alerts, pending = (
        tuple(each.model_copy(update={"runbook": find_runbook(each.name)}) for each in some)
        for some in (found.alerts, found.pending)
    )
    return found.model_copy(update={"alerts": alerts, "pending": pending})


def _add_monitoring_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    admin, requires = services.admin, access.require_action

    @router.get("/alerts", dependencies=requires("GetCluster"))
    async def list_alerts() -> models.Alerts:
        """Returns the alerts of all nodes: those of alerts.yml, and the other problems that need action."""
        return list_active_alerts(services)

    @router.post("/alerts/test", dependencies=requires("TestAlerts"))
    async def send_test_alert() -> models.AlertTestResult:
        """Sends a test message from this node to each target in HOLDFAST_ALERT_URLS."""
        errors = await admin.monitoring.send_test_alert()
        targets = (models.AlertTarget(name=name, error=error) for name, error in errors.items())
        return models.AlertTestResult(targets=tuple(targets))

    @router.get("/history", dependencies=requires("GetCluster"))
    async def get_history(
        request: Request, node: str = "", hours: bool = False
    ) -> models.MetricsHistory:
        """Returns requests, errors, latency and throughput for the last 30 minutes, or 12 hours with `hours`."""
        return await admin.monitoring.fetch_metrics_history(
            node, coarse=hours, deadline=get_request_deadline(request)
        )

    @router.get("/logs", dependencies=requires("GetLogs"))
    async def get_logs(
        request: Request, node: str = "", after: int | None = None, level: models.LogLevel = "debug"
    ) -> models.RecentLogLines:
        """Returns recent log lines of a node (default: this one) at `level` or above."""
        return await admin.monitoring.fetch_log(
            node, after, level, deadline=get_request_deadline(request)
        )

    @router.get("/trace", dependencies=requires("GetTrace"))
    async def get_trace(
        request: Request,
        node: str = "",
        after: int | None = None,
        failed: bool = False,
        slow: bool = False,
    ) -> models.RecentRequests:
        """Returns recent S3 requests of a node. `failed` and `slow` select requests that match either filter."""
        return await admin.monitoring.fetch_recent_requests(
            node, after, failed=failed, slow=slow, deadline=get_request_deadline(request)
        )


def _add_repair_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    admin, requires = services.admin, access.require_action

    @router.get("/heal", dependencies=requires("GetRepair"))
    async def get_repair() -> models.RepairStatus:
        """Returns the repair backlog and progress."""
        return services.view.repair_status()

    @router.post("/heal", dependencies=requires("PauseRepair"))
    async def pause_repair(
        request: Request, wanted: models.PauseRepairRequest
    ) -> models.RepairStatus:
        """Pauses or resumes repair on all nodes."""
        return await admin.repair.set_repair_paused(
            wanted.paused, deadline=get_request_deadline(request)
        )

    @router.get("/heal/census", dependencies=requires("GetCensus"))
    async def run_scan(request: Request) -> models.RedundancyScan:
        """Runs a redundancy scan and waits for it. It reads every catalog, so use POST on large clusters."""
        return await admin.repair.run_redundancy_scan_and_wait(
            deadline=get_request_deadline(request)
        )

    @router.post("/heal/census", dependencies=requires("StartCensus"))
    async def start_scan() -> models.RedundancyScan:
        """Starts a redundancy scan in the background on this node and returns the previous result."""
        return admin.repair.start_redundancy_scan()

    @router.get("/heal/census/progress", dependencies=requires("GetCensus"))
    async def get_scan_progress() -> models.RedundancyScan:
        """Returns the progress of this node's redundancy scan and its last result."""
        return admin.repair.get_redundancy_scan_progress()

    @router.get("/heal/unreadable", dependencies=requires("ListUnreadable"))
    async def list_unreadable(request: Request, after: str = "") -> models.UnreadableObjects:
        """Lists the object versions of all accounts that are known to be unreadable."""
        return await admin.repair.list_unreadable(after, deadline=get_request_deadline(request))

    @router.post("/heal/give-up", dependencies=requires("RemoveDrive"))
    async def give_up_unreadable(request: Request, records: bool = False) -> models.RepairStatus:
        """Lets the running step of a layout change move unreadable versions without what is left of their data.

        With `records`, it instead replaces the internal records whose data is lost.
        """
        return await admin.repair.give_up_unreadable(
            records=records, deadline=get_request_deadline(request)
        )

    @router.post("/heal/scrub", dependencies=requires("StartScrub"))
    async def start_scrub(request: Request) -> models.ScrubStatus:
        """Starts a background scrub, which reads all data on all drives and repairs any corruption."""
        return await admin.repair.start_scrub(deadline=get_request_deadline(request))

    @router.get("/heal/scrub", dependencies=requires("GetScrub"))
    async def get_scrub() -> models.ScrubStatus:
        """Returns the scrub progress and fault count of each drive."""
        return admin.repair.scrub_status()


def _add_replication_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    admin, requires = services.admin, access.require_action

    @router.get("/replication/{bucket}", dependencies=requires("GetReplication"))
    async def get_replication(request: Request, bucket: str) -> models.ReplicationStatus:
        """Returns a bucket's replication backlog, the result of its last comparison, and the progress of a scan."""
        return await admin.replication.replication_status(
            bucket, deadline=get_request_deadline(request)
        )

    @router.post("/replication/{bucket}/resync", dependencies=requires("StartResync"))
    async def start_resync(
        request: Request, bucket: str, content: bool = False
    ) -> models.ReplicationStatus:
        """Starts a comparison that sends what the destinations lack. Does not wait for it."""
        return await admin.replication.start_comparison(
            bucket, send=True, content=content, deadline=get_request_deadline(request)
        )

    @router.post("/replication/{bucket}/verify", dependencies=requires("StartResync"))
    async def start_verification(
        request: Request, bucket: str, content: bool = False
    ) -> models.ReplicationStatus:
        """Starts comparing a bucket with its destinations' listings, or their `content`. Does not wait for it."""
        return await admin.replication.start_comparison(
            bucket, send=False, content=content, deadline=get_request_deadline(request)
        )


def _add_lock_and_drive_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    admin, requires = services.admin, access.require_action

    @router.get("/locks", dependencies=requires("ListLocks"))
    async def list_locks(after: str = "") -> models.Locks:
        """Lists this node's lock table by name. To get the next page, pass the last name as `after`."""
        return models.Locks(locks=admin.locks.list_locks(after))

    @router.delete("/locks", status_code=204, dependencies=requires("ReleaseLock"))
    async def delete_lock(request: Request, resource: str) -> None:
        """Force-releases a lock. This cannot corrupt data, because commits do not rely on locks."""
        if not await admin.locks.force_release_lock(
            resource, deadline=get_request_deadline(request)
        ):
            raise CodedError("NoSuchLock", f"no lock is held on {resource}")

    @router.post("/locks/release", status_code=204, dependencies=requires("ReleaseLock"))
    async def release_lock(request: Request, wanted: models.ReleaseLockRequest) -> None:
        """Force-releases the lock named in the body."""
        await delete_lock(request, wanted.resource)

    @router.post("/drives/accept", status_code=204, dependencies=requires("AcceptDrive"))
    async def accept_drive(request: Request, wanted: models.AcceptDriveRequest) -> None:
        """Accepts an empty directory as a drive and starts rebuilding it."""
        await admin.drives.put_drive_into_service(
            wanted.node, wanted.path, force=wanted.force, deadline=get_request_deadline(request)
        )

    @router.post("/drives/rebuild", status_code=204, dependencies=requires("RebuildDrive"))
    async def rebuild_drive(request: Request, wanted: models.AcceptDriveRequest) -> None:
        """Rebuilds a drive whose catalog is corrupt or missing. Its old contents are moved aside."""
        await admin.drives.put_drive_into_service(
            wanted.node,
            wanted.path,
            rebuild=True,
            force=wanted.force,
            deadline=get_request_deadline(request),
        )


def _add_pool_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    admin, requires = services.admin, access.require_action

    @router.get("/pools", dependencies=requires("ListPools"))
    async def list_pools() -> models.Pools:
        """Lists pools with their capacity and share of objects, and the progress of any pool change."""
        return services.view.list_pools()

    @router.post("/pools", dependencies=requires("AddPool"))
    async def add_pool(request: Request, wanted: models.NewPool) -> models.Pools:
        """Adds the first configured pool that is not yet in the cluster. Objects are rebalanced in the background."""
        return await admin.pools.add_pool(wanted.parity, deadline=get_request_deadline(request))

    @router.post("/pools/{number}/drain", dependencies=requires("DrainPool"))
    async def drain_pool(
        request: Request, number: int, wanted: models.DrainPoolRequest | None = None
    ) -> models.Pools:
        """Moves all objects of a pool to the other pools."""
        force = wanted is not None and wanted.force
        return await admin.pools.drain_pool(
            number, force=force, deadline=get_request_deadline(request)
        )

    @router.delete("/pools/{number}", dependencies=requires("RemovePool"))
    async def remove_pool(request: Request, number: int) -> models.Pools:
        """Removes a drained, empty pool."""
        return await admin.pools.remove_pool(number, deadline=get_request_deadline(request))


def _add_node_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    admin, requires = services.admin, access.require_action

    @router.get("/nodes/standing", dependencies=requires("GetStanding"))
    async def get_readiness(request: Request, node: str) -> models.NodeReadiness:
        """Returns a node's incarnation and whether it accepts writes, as reported by that node."""
        return await admin.nodes.fetch_readiness(node, deadline=get_request_deadline(request))

    @router.get("/nodes/diagnosis", dependencies=requires("GetDiagnosis"))
    async def get_support_bundle(request: Request, node: str) -> models.SupportBundle:
        """Returns a node's support bundle, with secrets redacted."""
        return await admin.monitoring.fetch_support_bundle(
            node, deadline=get_request_deadline(request)
        )

    @router.post("/nodes/restart", status_code=202, dependencies=requires("RestartNode"))
    async def restart_node(
        request: Request, wanted: models.StopNodeRequest
    ) -> models.NodeReadiness:
        """Restarts a node gracefully. It has restarted when its incarnation differs from the one returned."""
        return await admin.nodes.stop_node(
            wanted.node, restart=True, force=wanted.force, deadline=get_request_deadline(request)
        )

    @router.post("/nodes/stop", status_code=202, dependencies=requires("StopNode"))
    async def stop_node(request: Request, wanted: models.StopNodeRequest) -> models.NodeReadiness:
        """Stops a node gracefully, as SIGTERM does, with exit code 0."""
        return await admin.nodes.stop_node(
            wanted.node, restart=False, force=wanted.force, deadline=get_request_deadline(request)
        )

    @router.post("/nodes/replace", dependencies=requires("ReplaceNode"))
    async def replace_node(request: Request, wanted: models.ReplaceNodeRequest) -> models.Pools:
        """Assigns the slots of an offline node to a new node and starts rebuilding its drives."""
        return await admin.pools.replace_node(
            wanted.old, wanted.new, force=wanted.force, deadline=get_request_deadline(request)
        )


def _add_upgrade_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    admin, requires = services.admin, access.require_action

    @router.get("/upgrade", dependencies=requires("GetCluster"))
    async def get_upgrade() -> models.Upgrade:
        """Returns whether the upgrade is finalized, and how many drives are converted."""
        return services.view.upgrade_status()

    @router.post("/upgrade/finalize", dependencies=requires("FinalizeUpgrade"))
    async def finalize_upgrade(request: Request) -> models.Upgrade:
        """Takes each step that every node's level allows. Irreversible: older versions cannot read the drives."""
        return await admin.upgrade.finalize_upgrade(deadline=get_request_deadline(request))


# ---- master keys and accounts ---------------------------------------------------------------------
def _add_master_key_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:

    admin, requires = services.admin, access.require_action

    def to_model(key: StoredMasterKey) -> models.MasterKey:
        return models.MasterKey(name=key.name, versions=len(key.versions))

    @router.get("/master-keys", dependencies=requires("kms:ListKeys"))
    async def list_master_keys(request: Request) -> models.MasterKeys:
        directory = await services.identity.get_directory(deadline=get_request_deadline(request))
        return models.MasterKeys(master_keys=tuple(map(to_model, directory.master_keys)))

    @router.post("/master-keys", status_code=201, dependencies=requires("kms:CreateKey"))
    async def create_master_key(request: Request, new: models.MasterKey) -> models.MasterKey:
        """Creates a master key. An existing key of the same name is left unchanged."""
        changes, deadline = services.identity.directory_writer, get_request_deadline(request)
        return to_model(await changes.create_master_key(new.name, deadline=deadline))

    @router.post("/master-keys/rotate", dependencies=requires("kms:RotateKeyOnDemand"))
    async def rotate_master_key(request: Request, wanted: models.MasterKey) -> models.MasterKey:
        """Adds a key version for new objects. Existing objects remain readable."""
        changes, deadline = services.identity.directory_writer, get_request_deadline(request)
        return to_model(await changes.rotate_master_key(wanted.name, deadline=deadline))

    @router.get("/master-keys/vault", dependencies=requires("kms:ListKeys"))
    async def list_vault_keys() -> models.VaultKeys:
        """Lists the keys of Vault's transit engine."""
        return await admin.vault_keys.list_vault_keys()

    @router.post("/master-keys/usage", dependencies=requires("kms:DescribeKey"))
    async def count_key_usage(
        request: Request, wanted: models.KeyScanRequest
    ) -> models.KeyScanResult:
        """Counts the next objects under a Vault key by key version. Repeat it until `next` is null."""
        return await admin.vault_keys.scan_master_key_usage(
            wanted, rewrap=False, deadline=get_request_deadline(request)
        )

    @router.post("/master-keys/rewrap", dependencies=requires("kms:ReEncryptFrom"))
    async def rewrap_objects(
        request: Request, wanted: models.KeyScanRequest
    ) -> models.KeyScanResult:
        """Rewraps the next objects with the newest version of a Vault key. Repeat it until `next` is null."""
        return await admin.vault_keys.scan_master_key_usage(
            wanted, rewrap=True, deadline=get_request_deadline(request)
        )


def _add_account_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:

    requires = access.require_action

    @router.get("/accounts", dependencies=requires("organizations:ListAccounts"))
    async def list_accounts(request: Request, after: str = "") -> models.Accounts:
        """Lists accounts by name, except the default account."""
        directory = await services.identity.get_directory(deadline=get_request_deadline(request))
        return models.Accounts(
            accounts=tuple(
                models.Account(
                    id=canonical_id(each.name),
                    account_id=each.id,
                    display_name=each.display_name,
                    access_keys=tuple(key.id for key in each.access_keys),
                    created_s=each.created_s,
                )
                for each in islice(directory.iter_accounts_after(after), limits.ADMIN_PAGE)
            )
        )

    @router.post("/accounts", status_code=201, dependencies=requires("organizations:CreateAccount"))
    async def create_account(request: Request, new: models.NewAccount) -> models.CreatedAccount:
        """Creates an account with an access key that has full access to it. The secret is returned only once."""
        made = await services.identity.directory_writer.create_account(
            new.name, deadline=get_request_deadline(request)
        )
        key = made.access_keys[0]
        return models.CreatedAccount(
            id=canonical_id(made.name),
            account_id=made.id,
            display_name=made.display_name,
            access_key=key.id,
            secret_key=key.secret,
        )

    @router.delete(
        "/accounts/{name}", status_code=204, dependencies=requires("organizations:CloseAccount")
    )
    async def delete_account(request: Request, name: str) -> None:
        """Deletes an account and its keys. Its buckets pass to the default account; a namesake inherits nothing."""
        await services.identity.directory_writer.delete_account(
            name, deadline=get_request_deadline(request)
        )
