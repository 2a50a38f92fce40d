"""Assembles the /admin/v1 router and defines its routes for status, repair, pools, nodes, master keys and accounts.

Requests are authenticated by SigV4, or by a console session with its CSRF token. Each route requires an IAM action:
the AWS one if it exists, otherwise an `admin:` action. The root user is allowed all of them.
"""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter, Request

from iam.model import MasterKey as StoredMasterKey
from iam.model import canonical_id
from node import limits
from node.admin_api import models
from node.admin_api.access import AccessControl
from node.admin_api.routes.buckets import add_bucket_routes
from node.admin_api.routes.groups import add_group_routes, add_role_routes
from node.admin_api.routes.identities import add_identity_routes, paginate
from node.admin_api.routes.migrations import add_migration_routes
from node.admin_api.routes.policy_tools import add_policy_tools
from node.admin_api.runbooks import runbook
from node.admin_api.services import Services, request_deadline
from node.errors import CodedError

PREFIX = "/admin/v1"

ERROR_RESPONSES: dict[int | str, dict[str, Any]] = {
    status: {"model": models.ErrorResponse} for status in (400, 401, 403, 404, 409, 503)
}


def admin_router(services: Services, access: AccessControl) -> APIRouter:
    router = APIRouter(prefix=PREFIX, responses=ERROR_RESPONSES)
    _add_cluster(router, services, access)
    _add_recent(router, services, access)
    _add_repair(router, services, access)
    _add_replication(router, services, access)
    add_migration_routes(router, services, access)
    _add_locks_and_drives(router, services, access)
    _add_pools(router, services, access)
    _add_nodes(router, services, access)
    add_identity_routes(router, services, access)
    add_group_routes(router, access)
    add_role_routes(router, access)
    add_policy_tools(router, services, access)
    _add_master_keys(router, services, access)
    _add_accounts(router, services, access)
    add_bucket_routes(router, services, access)
    return router


def cluster_status(services: Services) -> models.Cluster:
    """Returns the cluster status, with notices about identity problems added."""
    facts = services.view.cluster()
    notices = list(facts.notices)
    if facts.ready:  # the identity service has started
        if services.identity.problem:
            notices.append(services.identity.problem)
        if services.identity.lag_s > limits.IDENTITY_CATCH_UP_TIMEOUT_S:
            notices.append(
                f"identities are {services.identity.lag_s:.0f} s out of date: only the root user can authenticate"
            )
    return facts.model_copy(update={"notices": tuple(notices)})


# ---- the cluster ------------------------------------------------------------------------------------
def _add_cluster(router: APIRouter, services: Services, access: AccessControl) -> None:
    @router.get("/cluster", dependencies=access.require("GetCluster"))
    async def get_cluster() -> models.Cluster:
        """Returns this node's view of nodes, drives, erasure sets, circuit breakers and repair."""
        return cluster_status(services)

    @router.get("/config", dependencies=access.require("GetConfig"))
    async def get_config() -> models.Config:
        """Returns this node's effective settings and their sources."""
        return models.Config(values=services.view.config())


def active_alerts(services: Services) -> models.Alerts:
    """Returns the active and pending alerts with their runbooks."""
    found = services.view.alerts()
    alerts, pending = (
        tuple(each.model_copy(update={"runbook": runbook(each.name)}) for each in some)
        for some in (found.alerts, found.pending)
    )
    return found.model_copy(update={"alerts": alerts, "pending": pending})


def _add_recent(router: APIRouter, services: Services, access: AccessControl) -> None:
    view = services.view

    @router.get("/alerts", dependencies=access.require("GetCluster"))
    async def list_alerts() -> models.Alerts:
        """Returns the alerts of alerts.yml, which each node evaluates against its own metrics."""
        return active_alerts(services)

    @router.get("/history", dependencies=access.require("GetCluster"))
    async def get_history(request: Request, node: str = "", hours: bool = False) -> models.History:
        """Returns requests, errors, latency and throughput for the last 30 minutes, or 12 hours with `hours`."""
        return await view.history(node, coarse=hours, deadline=request_deadline(request))

    @router.get("/logs", dependencies=access.require("GetLogs"))
    async def get_logs(
        request: Request, node: str = "", after: int | None = None, level: models.LogLevel = "debug"
    ) -> models.Log:
        """Returns recent log lines of a node (default: this one) at `level` or above."""
        return await view.log(node, after, level, deadline=request_deadline(request))

    @router.get("/trace", dependencies=access.require("GetTrace"))
    async def get_trace(
        request: Request,
        node: str = "",
        after: int | None = None,
        failed: bool = False,
        slow: bool = False,
    ) -> models.Trace:
        """Returns recent S3 requests of a node. `failed` and `slow` select requests that match either filter."""
        return await view.trace(
            node, after, failed=failed, slow=slow, deadline=request_deadline(request)
        )


def _add_repair(router: APIRouter, services: Services, access: AccessControl) -> None:
    view = services.view

    @router.get("/heal", dependencies=access.require("GetRepair"))
    async def get_repair() -> models.Repair:
        """Returns the repair backlog and progress."""
        return view.repair()

    @router.post("/heal", dependencies=access.require("PauseRepair"))
    async def pause_repair(request: Request, wanted: models.Pause) -> models.Repair:
        """Pauses or resumes repair on all nodes."""
        return await view.pause_repair(wanted.paused, deadline=request_deadline(request))

    @router.get("/heal/census", dependencies=access.require("GetCensus"))
    async def run_scan(request: Request) -> models.RedundancyScan:
        """Runs a redundancy scan and waits for it. It reads every catalog, so use POST on large clusters."""
        return await view.census(deadline=request_deadline(request))

    @router.post("/heal/census", dependencies=access.require("StartCensus"))
    async def start_scan() -> models.RedundancyScan:
        """Starts a redundancy scan in the background on this node and returns the previous result."""
        return view.start_scan()

    @router.get("/heal/census/progress", dependencies=access.require("GetCensus"))
    async def get_scan_progress() -> models.RedundancyScan:
        """Returns the progress of this node's redundancy scan and its last result."""
        return view.scan_progress()

    @router.post("/heal/scrub", dependencies=access.require("StartScrub"))
    async def start_scrub(request: Request) -> models.Scrub:
        """Starts a background scrub, which reads all data on all drives and repairs any corruption."""
        return await view.start_scrub(deadline=request_deadline(request))

    @router.get("/heal/scrub", dependencies=access.require("GetScrub"))
    async def get_scrub() -> models.Scrub:
        """Returns the scrub progress and fault count of each drive."""
        return view.scrub()


def _add_replication(router: APIRouter, services: Services, access: AccessControl) -> None:
    view = services.view

    @router.get("/replication/{bucket}", dependencies=access.require("GetReplication"))
    async def get_replication(request: Request, bucket: str) -> models.Replication:
        """Returns a bucket's replication backlog and resync progress."""
        return await view.replication(bucket, deadline=request_deadline(request))

    @router.post("/replication/{bucket}/resync", dependencies=access.require("StartResync"))
    async def start_resync(request: Request, bucket: str) -> models.Replication:
        """Starts replicating all matching versions that the destinations are missing. Does not wait for it."""
        await view.replication(bucket, deadline=request_deadline(request))  # fails without rules
        await services.store.resync(bucket, deadline=request_deadline(request))
        return await view.replication(bucket, deadline=request_deadline(request))


def _add_locks_and_drives(router: APIRouter, services: Services, access: AccessControl) -> None:
    view = services.view

    @router.get("/locks", dependencies=access.require("ListLocks"))
    async def list_locks(after: str = "") -> models.Locks:
        """Lists this node's lock table by name. To get the next page, pass the last name as `after`."""
        return models.Locks(locks=view.locks(after))

    @router.delete("/locks", status_code=204, dependencies=access.require("ReleaseLock"))
    async def delete_lock(request: Request, resource: str) -> None:
        """Force-releases a lock. This cannot corrupt data, because commits do not rely on locks."""
        if not await view.release_lock(resource, deadline=request_deadline(request)):
            raise CodedError("NoSuchLock", f"no lock is held on {resource}")

    @router.post("/locks/release", status_code=204, dependencies=access.require("ReleaseLock"))
    async def release_lock(request: Request, wanted: models.ResourceToRelease) -> None:
        """Force-releases the lock named in the body."""
        await delete_lock(request, wanted.resource)

    @router.post("/drives/accept", status_code=204, dependencies=access.require("AcceptDrive"))
    async def accept_drive(request: Request, wanted: models.DriveToAccept) -> None:
        """Accepts an empty directory as a drive and starts rebuilding it."""
        await view.accept_drive(wanted.node, wanted.path, deadline=request_deadline(request))

    @router.post("/drives/rebuild", status_code=204, dependencies=access.require("RebuildDrive"))
    async def rebuild_drive(request: Request, wanted: models.DriveToAccept) -> None:
        """Rebuilds a drive whose catalog is corrupt or missing. Its old contents are moved aside."""
        await view.accept_drive(
            wanted.node, wanted.path, rebuild=True, deadline=request_deadline(request)
        )


def _add_pools(router: APIRouter, services: Services, access: AccessControl) -> None:
    view = services.view

    @router.get("/pools", dependencies=access.require("ListPools"))
    async def list_pools() -> models.Pools:
        """Lists pools with their capacity and share of objects, and the progress of any pool change."""
        return view.pools()

    @router.post("/pools", dependencies=access.require("AddPool"))
    async def add_pool(request: Request, wanted: models.NewPool) -> models.Pools:
        """Adds the first configured pool that is not yet in the cluster. Objects are rebalanced in the background."""
        return await view.add_pool(wanted.parity, deadline=request_deadline(request))

    @router.post("/pools/{number}/drain", dependencies=access.require("DrainPool"))
    async def drain_pool(
        request: Request, number: int, wanted: models.PoolToDrain | None = None
    ) -> models.Pools:
        """Moves all objects of a pool to the other pools."""
        force = wanted is not None and wanted.force
        return await view.drain_pool(number, force=force, deadline=request_deadline(request))

    @router.delete("/pools/{number}", dependencies=access.require("RemovePool"))
    async def remove_pool(request: Request, number: int) -> models.Pools:
        """Removes a drained, empty pool."""
        return await view.remove_pool(number, deadline=request_deadline(request))


def _add_nodes(router: APIRouter, services: Services, access: AccessControl) -> None:
    view = services.view

    @router.get("/nodes/standing", dependencies=access.require("GetStanding"))
    async def get_readiness(request: Request, node: str) -> models.NodeReadiness:
        """Returns a node's incarnation and whether it accepts writes, as reported by that node."""
        return await view.readiness(node, deadline=request_deadline(request))

    @router.get("/nodes/diagnosis", dependencies=access.require("GetDiagnosis"))
    async def get_support_bundle(request: Request, node: str) -> models.SupportBundle:
        """Returns a node's support bundle, with secrets redacted."""
        return await view.diagnosis(node, deadline=request_deadline(request))

    @router.post("/nodes/restart", status_code=202, dependencies=access.require("RestartNode"))
    async def restart_node(request: Request, wanted: models.NodeToStop) -> models.NodeReadiness:
        """Restarts a node gracefully. It has restarted when its incarnation differs from the one returned."""
        return await view.stop_node(
            wanted.node, restart=True, force=wanted.force, deadline=request_deadline(request)
        )

    @router.post("/nodes/stop", status_code=202, dependencies=access.require("StopNode"))
    async def stop_node(request: Request, wanted: models.NodeToStop) -> models.NodeReadiness:
        """Stops a node gracefully, as SIGTERM does, with exit code 0."""
        return await view.stop_node(
            wanted.node, restart=False, force=wanted.force, deadline=request_deadline(request)
        )

    @router.post("/nodes/replace", dependencies=access.require("ReplaceNode"))
    async def replace_node(request: Request, wanted: models.NodeToReplace) -> models.Pools:
        """Assigns the slots of an offline node to a new node and starts rebuilding its drives."""
        return await view.replace_node(wanted.old, wanted.new, deadline=request_deadline(request))


# ---- master keys and accounts ---------------------------------------------------------------------
def _add_master_keys(router: APIRouter, services: Services, access: AccessControl) -> None:

    def to_model(key: StoredMasterKey) -> models.MasterKey:
        return models.MasterKey(name=key.name, versions=len(key.versions))

    @router.get("/master-keys", dependencies=access.require("kms:ListKeys"))
    async def list_master_keys(request: Request) -> models.MasterKeys:
        directory = await services.identity.directory(deadline=request_deadline(request))
        return models.MasterKeys(master_keys=tuple(map(to_model, directory.master_keys)))

    @router.post("/master-keys", status_code=201, dependencies=access.require("kms:CreateKey"))
    async def create_master_key(request: Request, new: models.MasterKey) -> models.MasterKey:
        """Creates a master key. An existing key of the same name is left unchanged."""
        changes, deadline = services.identity.changes, request_deadline(request)
        return to_model(await changes.create_master_key(new.name, deadline=deadline))

    @router.post("/master-keys/rotate", dependencies=access.require("kms:RotateKeyOnDemand"))
    async def rotate_master_key(request: Request, wanted: models.MasterKey) -> models.MasterKey:
        """Adds a key version for new objects. Existing objects remain readable."""
        changes, deadline = services.identity.changes, request_deadline(request)
        return to_model(await changes.rotate_master_key(wanted.name, deadline=deadline))

    @router.get("/master-keys/vault", dependencies=access.require("kms:ListKeys"))
    async def list_vault_keys() -> models.VaultKeys:
        """Lists the keys of Vault's transit engine."""
        return await services.view.vault_keys()

    @router.post("/master-keys/usage", dependencies=access.require("kms:DescribeKey"))
    async def count_key_usage(
        request: Request, wanted: models.KeyScanRequest
    ) -> models.KeyScanResult:
        """Counts the next objects under a Vault key by key version. Repeat it until `next` is null."""
        return await services.view.key_step(
            wanted, rewrap=False, deadline=request_deadline(request)
        )

    @router.post("/master-keys/rewrap", dependencies=access.require("kms:ReEncryptFrom"))
    async def rewrap_objects(
        request: Request, wanted: models.KeyScanRequest
    ) -> models.KeyScanResult:
        """Rewraps the next objects with the newest version of a Vault key. Repeat it until `next` is null."""
        return await services.view.key_step(wanted, rewrap=True, deadline=request_deadline(request))


def _add_accounts(router: APIRouter, services: Services, access: AccessControl) -> None:

    @router.get("/accounts", dependencies=access.require("organizations:ListAccounts"))
    async def list_accounts(request: Request, after: str = "") -> models.Accounts:
        """Lists accounts by name, except the default account."""
        directory = await services.identity.directory(deadline=request_deadline(request))
        return models.Accounts(
            accounts=tuple(
                models.Account(
                    id=canonical_id(each.name),
                    account_id=each.id,
                    display_name=each.name,
                    access_keys=tuple(key.id for key in each.access_keys),
                    created_s=each.created_s,
                )
                for each in paginate(directory.accounts, after)
            )
        )

    @router.post(
        "/accounts", status_code=201, dependencies=access.require("organizations:CreateAccount")
    )
    async def create_account(request: Request, new: models.NewAccount) -> models.AccountKey:
        """Creates an account with an access key that has full access to it. The secret is returned only once."""
        made = await services.identity.changes.create_account(
            new.name, deadline=request_deadline(request)
        )
        key = made.access_keys[0]
        return models.AccountKey(
            id=canonical_id(made.name),
            account_id=made.id,
            display_name=made.name,
            access_key=key.id,
            secret_key=key.secret,
        )

    @router.delete(
        "/accounts/{name}",
        status_code=204,
        dependencies=access.require("organizations:CloseAccount"),
    )
    async def delete_account(request: Request, name: str) -> None:
        """Deletes an account and its keys. Its buckets remain accessible to root, and to the account if recreated."""
        await services.identity.changes.delete_account(name, deadline=request_deadline(request))
