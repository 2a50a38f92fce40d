"""The admin API under /admin/v1: typed JSON for the console and the command line alike.

Authorised by an S3 signature or by a console session with its CSRF token; each route needs the action that it
names: AWS's where AWS has one, else one of `admin:`. The root may everything.
"""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter, Depends, Request

from iam.model import MasterKey as StoredMasterKey
from iam.model import canonical_id
from node import limits
from node.admin_api import models
from node.admin_api.access import Access
from node.admin_api.routes.buckets import add_bucket_routes
from node.admin_api.routes.groups import add_group_routes, add_role_routes
from node.admin_api.routes.identities import add_identity_routes, page
from node.admin_api.routes.migrations import add_migration_routes
from node.admin_api.routes.policy_tools import add_policy_tools
from node.admin_api.runbooks import runbook
from node.admin_api.services import Services, deadline_of
from node.errors import CodedError

PREFIX = "/admin/v1"

_FAULTS: dict[int | str, dict[str, Any]] = {
    status: {"model": models.Fault} for status in (400, 401, 403, 404, 409, 503)
}


def admin_router(services: Services, access: Access) -> APIRouter:
    router = APIRouter(prefix=PREFIX, responses=_FAULTS)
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


def cluster_facts(services: Services) -> models.Cluster:
    """The view's facts, and what identity has to complain about."""
    facts = services.view.cluster()
    identity = services.identity
    notices = list(facts.notices)
    if facts.ready:  # before that there is no identity to ask
        if identity.problem:
            notices.append(identity.problem)
        if identity.lag_s > limits.IDENTITY_CATCH_UP_TIMEOUT_S:
            notices.append(f"identities are {identity.lag_s:.0f} s behind: only the root gets in")
    return facts.model_copy(update={"notices": tuple(notices)})


# ---- the cluster ------------------------------------------------------------------------------------
def _add_cluster(router: APIRouter, services: Services, access: Access) -> None:
    @router.get("/cluster", dependencies=[Depends(access.admin("GetCluster"))])
    async def cluster() -> models.Cluster:
        """Nodes, drives, sets, breakers, margins and repair, as this node knows them."""
        return cluster_facts(services)

    @router.get("/config", dependencies=[Depends(access.admin("GetConfig"))])
    async def config() -> models.Config:
        """Effective settings of this node with the origin of each."""
        return models.Config(values=services.view.config())


def active_alerts(services: Services) -> models.Alerts:
    """What nodes say is wrong, with what to do."""
    found = services.view.alerts()
    alerts, pending = (
        tuple(each.model_copy(update={"runbook": runbook(each.name)}) for each in some)
        for some in (found.alerts, found.pending)
    )
    return found.model_copy(update={"alerts": alerts, "pending": pending})


def _add_recent(router: APIRouter, services: Services, access: Access) -> None:
    view = services.view

    @router.get("/alerts", dependencies=[Depends(access.admin("GetCluster"))])
    async def alerts() -> models.Alerts:
        """What is wrong now by the rules of alerts.yml, as far as nodes can judge them of themselves."""
        return active_alerts(services)

    @router.get("/history", dependencies=[Depends(access.admin("GetCluster"))])
    async def history(request: Request, node: str = "", hours: bool = False) -> models.History:
        """Requests, errors, latencies and bytes of the last half hour, with `hours` of the last twelve."""
        return await view.history(node, coarse=hours, deadline=deadline_of(request))

    @router.get("/logs", dependencies=[Depends(access.admin("GetLogs"))])
    async def logs(
        request: Request,
        node: str = "",
        after: int | None = None,
        level: models.LogLevel = "debug",
    ) -> models.Log:
        """The last log lines of a node, of this one where none is named; `level`: the lowest."""
        return await view.log(node, after, level, deadline=deadline_of(request))

    @router.get("/trace", dependencies=[Depends(access.admin("GetTrace"))])
    async def trace(
        request: Request,
        node: str = "",
        after: int | None = None,
        failed: bool = False,
        slow: bool = False,
    ) -> models.Trace:
        """The last S3 requests of a node; with `failed` or `slow` only those that were one of what is wanted."""
        return await view.trace(
            node, after, failed=failed, slow=slow, deadline=deadline_of(request)
        )


def _add_repair(router: APIRouter, services: Services, access: Access) -> None:
    view = services.view

    @router.get("/heal", dependencies=[Depends(access.admin("GetRepair"))])
    async def heal() -> models.Repair:
        """What repair has to do and how far it is."""
        return view.repair()

    @router.post("/heal", dependencies=[Depends(access.admin("PauseRepair"))])
    async def pause(request: Request, wanted: models.Pause) -> models.Repair:
        """Pause repair on every node, or let it go on."""
        return await view.pause_repair(wanted.paused, deadline=deadline_of(request))

    @router.get("/heal/census", dependencies=[Depends(access.admin("GetCensus"))])
    async def census(request: Request) -> models.Census:
        """Count the shards of every object now. Reads every catalog: for small clusters, others take it
        in the background."""
        return await view.census(deadline=deadline_of(request))

    @router.post("/heal/census", dependencies=[Depends(access.admin("StartCensus"))])
    async def start_census() -> models.Census:
        """Count in the background of this node; answers at once, with the last census."""
        return view.start_census()

    @router.get("/heal/census/progress", dependencies=[Depends(access.admin("GetCensus"))])
    async def progress() -> models.Census:
        """How far the background census of this node is, and the last one."""
        return view.own_census()

    @router.post("/heal/scrub", dependencies=[Depends(access.admin("StartScrub"))])
    async def start_scrub(request: Request) -> models.Scrub:
        """Read every byte on every drive now, in the background; what is wrong is repaired."""
        return await view.start_scrub(deadline=deadline_of(request))

    @router.get("/heal/scrub", dependencies=[Depends(access.admin("GetScrub"))])
    async def scrub() -> models.Scrub:
        """How far each drive is, and what was found on it."""
        return view.scrub()


def _add_replication(router: APIRouter, services: Services, access: Access) -> None:
    view = services.view

    @router.get("/replication/{bucket}", dependencies=[Depends(access.admin("GetReplication"))])
    async def replication(request: Request, bucket: str) -> models.Replication:
        """What waits for the bucket's other endpoints, and how far a resync is."""
        return await view.replication(bucket, deadline=deadline_of(request))

    @router.post(
        "/replication/{bucket}/resync", dependencies=[Depends(access.admin("StartResync"))]
    )
    async def resync(request: Request, bucket: str) -> models.Replication:
        """Have everything sent that the rules want and that is not there yet. Answers at once."""
        await view.replication(bucket, deadline=deadline_of(request))  # or there are no rules
        await services.store.resync(bucket, deadline=deadline_of(request))
        return await view.replication(bucket, deadline=deadline_of(request))


def _add_locks_and_drives(router: APIRouter, services: Services, access: Access) -> None:
    view = services.view

    @router.get("/locks", dependencies=[Depends(access.admin("ListLocks"))])
    async def locks(after: str = "") -> models.Locks:
        """Locks that this node's lock server knows, by name; `after` continues behind the last one of a full page."""
        return models.Locks(locks=view.locks(after))

    async def release(request: Request, resource: str) -> None:
        if not await view.release_lock(resource, deadline=deadline_of(request)):
            raise CodedError("NoSuchLock", f"nobody holds {resource}")

    @router.delete("/locks", status_code=204, dependencies=[Depends(access.admin("ReleaseLock"))])
    async def delete_lock(request: Request, resource: str) -> None:
        """Release a lock by force. Safe for data: no commit relies on its lock."""
        await release(request, resource)

    @router.post(
        "/locks/release", status_code=204, dependencies=[Depends(access.admin("ReleaseLock"))]
    )
    async def release_lock(request: Request, wanted: models.ResourceToRelease) -> None:
        """The same with the resource in the body."""
        await release(request, wanted.resource)

    @router.post(
        "/drives/accept", status_code=204, dependencies=[Depends(access.admin("AcceptDrive"))]
    )
    async def accept(request: Request, wanted: models.DriveToAccept) -> None:
        """Take an empty directory into the cluster as a drive; repair fills it."""
        await view.accept_drive(wanted.node, wanted.path, deadline=deadline_of(request))

    @router.post(
        "/drives/rebuild", status_code=204, dependencies=[Depends(access.admin("RebuildDrive"))]
    )
    async def rebuild(request: Request, wanted: models.DriveToAccept) -> None:
        """Take a drive whose catalog is damaged or gone as a new, empty one; its old content is moved aside."""
        await view.accept_drive(
            wanted.node, wanted.path, rebuild=True, deadline=deadline_of(request)
        )


def _add_pools(router: APIRouter, services: Services, access: Access) -> None:
    view = services.view

    @router.get("/pools", dependencies=[Depends(access.admin("ListPools"))])
    async def pools() -> models.Pools:
        """Pools with their room and share, and how far a change of them is."""
        return view.pools()

    @router.post("/pools", dependencies=[Depends(access.admin("AddPool"))])
    async def add(request: Request, wanted: models.NewPool) -> models.Pools:
        """Take in the first listed pool that is no part of the cluster yet; objects move there by and by."""
        return await view.add_pool(wanted.parity, deadline=deadline_of(request))

    @router.post("/pools/{number}/drain", dependencies=[Depends(access.admin("DrainPool"))])
    async def drain(
        request: Request, number: int, wanted: models.PoolToDrain | None = None
    ) -> models.Pools:
        """Move all objects of a pool to the others."""
        force = wanted is not None and wanted.force
        return await view.drain_pool(number, force=force, deadline=deadline_of(request))

    @router.delete("/pools/{number}", dependencies=[Depends(access.admin("RemovePool"))])
    async def remove(request: Request, number: int) -> models.Pools:
        """Take a pool out that was drained and is empty."""
        return await view.remove_pool(number, deadline=deadline_of(request))


def _add_nodes(router: APIRouter, services: Services, access: Access) -> None:
    view = services.view

    @router.get("/nodes/standing", dependencies=[Depends(access.admin("GetStanding"))])
    async def standing(request: Request, node: str) -> models.Standing:
        """Whether a node takes writes, and since which start of it, asked of itself."""
        return await view.standing(node, deadline=deadline_of(request))

    @router.get("/nodes/diagnosis", dependencies=[Depends(access.admin("GetDiagnosis"))])
    async def diagnosis(request: Request, node: str) -> models.Diagnosis:
        """What a node knows of itself, for a bug report: without secrets."""
        return await view.diagnosis(node, deadline=deadline_of(request))

    @router.post(
        "/nodes/restart", status_code=202, dependencies=[Depends(access.admin("RestartNode"))]
    )
    async def restart(request: Request, wanted: models.NodeToEnd) -> models.Standing:
        """Have a node end as at SIGTERM and start anew. It is back when its incarnation is another than answered."""
        return await view.end_node(
            wanted.node, anew=True, force=wanted.force, deadline=deadline_of(request)
        )

    @router.post("/nodes/stop", status_code=202, dependencies=[Depends(access.admin("StopNode"))])
    async def stop(request: Request, wanted: models.NodeToEnd) -> models.Standing:
        """Have a node end as at SIGTERM, with exit code 0."""
        return await view.end_node(
            wanted.node, anew=False, force=wanted.force, deadline=deadline_of(request)
        )

    @router.post("/nodes/replace", dependencies=[Depends(access.admin("ReplaceNode"))])
    async def replace(request: Request, wanted: models.NodeToReplace) -> models.Pools:
        """Give the slots of a dead node to a new one; repair fills its drives."""
        return await view.replace_node(wanted.old, wanted.new, deadline=deadline_of(request))


# ---- master keys and accounts ---------------------------------------------------------------------
def _add_master_keys(router: APIRouter, services: Services, access: Access) -> None:
    identity = services.identity

    def shown(key: StoredMasterKey) -> models.MasterKey:
        return models.MasterKey(name=key.name, versions=len(key.versions))

    @router.get("/master-keys", dependencies=[Depends(access.admin("kms:ListKeys"))])
    async def master_keys(request: Request) -> models.MasterKeys:
        directory = await identity.directory(deadline=deadline_of(request))
        return models.MasterKeys(master_keys=tuple(map(shown, directory.master_keys)))

    @router.post(
        "/master-keys", status_code=201, dependencies=[Depends(access.admin("kms:CreateKey"))]
    )
    async def create(request: Request, new: models.MasterKey) -> models.MasterKey:
        """A key for buckets and objects that name it. One that is there already stays as it is."""
        return shown(
            await identity.changes.create_master_key(new.name, deadline=deadline_of(request))
        )

    @router.post(
        "/master-keys/rotate", dependencies=[Depends(access.admin("kms:RotateKeyOnDemand"))]
    )
    async def rotate(request: Request, wanted: models.MasterKey) -> models.MasterKey:
        """New objects are wrapped by a new version; what the older ones wrapped opens as before."""
        return shown(
            await identity.changes.rotate_master_key(wanted.name, deadline=deadline_of(request))
        )

    @router.get("/master-keys/vault", dependencies=[Depends(access.admin("kms:ListKeys"))])
    async def vault_keys() -> models.VaultKeys:
        """Lists the keys of Vault's transit engine."""
        return await services.view.vault_keys()

    @router.post("/master-keys/usage", dependencies=[Depends(access.admin("kms:DescribeKey"))])
    async def usage(request: Request, wanted: models.KeyPass) -> models.KeyStep:
        """Counts the next objects under a Vault key by key version. Repeat it until `next` is null."""
        return await services.view.key_step(wanted, rewrap=False, deadline=deadline_of(request))

    @router.post("/master-keys/rewrap", dependencies=[Depends(access.admin("kms:ReEncryptFrom"))])
    async def rewrap(request: Request, wanted: models.KeyPass) -> models.KeyStep:
        """Rewraps the next objects with the newest version of a Vault key. Repeat it until `next` is null."""
        return await services.view.key_step(wanted, rewrap=True, deadline=deadline_of(request))


def _add_accounts(router: APIRouter, services: Services, access: Access) -> None:
    identity = services.identity

    @router.get("/accounts", dependencies=[Depends(access.admin("organizations:ListAccounts"))])
    async def accounts(request: Request, after: str = "") -> models.Accounts:
        """Owners beside the first account, in order of their names."""
        directory = await identity.directory(deadline=deadline_of(request))
        return models.Accounts(
            accounts=tuple(
                models.Account(
                    id=canonical_id(each.name),
                    account_id=each.id,
                    display_name=each.name,
                    access_keys=tuple(key.id for key in each.access_keys),
                    created_s=each.created_s,
                )
                for each in page(directory.accounts, after)
            )
        )

    @router.post(
        "/accounts",
        status_code=201,
        dependencies=[Depends(access.admin("organizations:CreateAccount"))],
    )
    async def create(request: Request, new: models.NewAccount) -> models.AccountKey:
        """An owner with an access key that may all in its account. The secret is in this answer and in no other."""
        made = await identity.changes.create_account(new.name, deadline=deadline_of(request))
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
        dependencies=[Depends(access.admin("organizations:CloseAccount"))],
    )
    async def delete(request: Request, name: str) -> None:
        """Its keys go. Its buckets stay, for root, or for the account when it is made again."""
        await identity.changes.delete_account(name, deadline=deadline_of(request))
