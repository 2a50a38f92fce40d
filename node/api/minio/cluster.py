"""Implements `mc admin info`, `heal`, `service` and `quota`: cluster status and control in MinIO's formats."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from itertools import takewhile
from typing import Annotated, Any, Literal

import msgspec

from iam.canonical import format_iso_date
from node.api.admin import models
from node.api.minio.types import MinioAdminError, MinioAdminRequest
from node.base.errors import ClientError, Unavailable
from node.base.model.buckets import Quota
from node.base.model.names import check_bucket_name
from node.services.buckets.quota import get_quota, set_quota

_ONLINE = "online"
_Size = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class _Quota(msgspec.Struct):
    """A bucket quota. `quota` is the older name of `size`."""

    quota: _Size = 0
    size: _Size = 0
    quotatype: Literal["", "hard"] = ""
    rate: int = 0
    requests: int = 0


# ---- nodes and drives -------------------------------------------------------------------------------
def _render_drives(status: models.ClusterStatus, node: models.Node) -> list[dict[str, Any]]:
    # mc adds up the first k drives of each set, so it needs their positions there, not their numbers on the node.
    # Sets may share drives, which MinIO cannot express. Counting all drives in turn then gives a similar sum.
    is_shared = any(drive.sets[1:] for each in status.nodes for drive in each.drives)

    def find_group(drive: models.Drive) -> int | None:
        return 0 if is_shared and drive.sets else drive.set

    earlier = takewhile(lambda other: other.name != node.name, status.nodes)
    positions = Counter(find_group(drive) for other in earlier for drive in other.drives)
    found = []
    for drive in node.drives:
        position = positions[find_group(drive)]
        positions[find_group(drive)] += 1
        index = position % status.sets[0].n if is_shared else position
        found.append(_render_drive(status, node, drive) | {"disk_index": index})
    return found


def _render_drive(
    status: models.ClusterStatus, node: models.Node, drive: models.Drive
) -> dict[str, Any]:
    total, free = drive.total_bytes or 0, drive.free_bytes or 0
    filled = any((fill.node, fill.path) == (node.name, drive.path) for fill in status.repair.fills)
    return {
        "endpoint": f"{node.name}{drive.path}",
        "path": drive.path,
        "state": "ok" if drive.state == _ONLINE and node.state in ("up", "suspect") else "offline",
        "uuid": drive.drive_id,
        "totalspace": total,
        "usedspace": total - free,
        "availspace": free,
        "utilization": 100 * (total - free) / total if total else 0.0,
        "healing": filled,
        "scanning": drive.scrubbing,
        "local": node.this,
        "pool_index": -1 if drive.set is None and status.sets else 0,
        "set_index": next((at for at, s in enumerate(status.sets) if s.index == drive.set), -1),
    }


def _render_erasure_summary(status: models.ClusterStatus) -> dict[str, Any]:
    drives = [drive for node in status.nodes for drive in _render_drives(status, node)]
    online = sum(drive["state"] == "ok" for drive in drives)
    return {
        "backendType": "Erasure",
        "onlineDisks": online,
        "offlineDisks": len(drives) - online,
        "standardSCParity": status.parity,
        "rrSCParity": status.parity,
        "totalSets": [len(status.sets)],
        "totalDrivesPerSet": [status.sets[0].n if status.sets else 0],
    }


def _uptime_s(node: models.Node, now_s: float) -> int:
    """Returns a node's uptime. Its incarnation is its start time in milliseconds."""
    is_running = node.state in ("up", "suspect") and node.incarnation > 0
    return max(0, int(now_s - node.incarnation / 1000)) if is_running else 0


async def _fetch_usage_totals(call: MinioAdminRequest) -> dict[str, Any]:
    """Returns usage totals. A failure is reported inline, because node status matters most in an outage."""
    try:
        total = await call.services.store.get_total_usage(deadline=call.deadline)
    except Unavailable as error:
        return {member: {"error": str(error)} for member in ("objects", "versions", "usage")}
    return {
        "objects": {"count": total.objects},
        "versions": {"count": total.objects + total.older_versions},
        "usage": {"size": total.size_bytes + total.older_bytes},
    }


async def get_server_info(call: MinioAdminRequest) -> Any:
    call.require_cluster_permission("admin:GetCluster")
    status = call.services.view.cluster_status()
    buckets = await call.services.store.count_buckets(deadline=call.deadline)
    states = {node.name: _ONLINE if node.state == "up" else "offline" for node in status.nodes}
    return {
        "mode": _ONLINE if status.ready else "initializing",
        "region": call.services.region,
        "deploymentID": status.cluster_id,
        "buckets": {"count": buckets},
        **await _fetch_usage_totals(call),
        "backend": _render_erasure_summary(status),
        "servers": [
            {
                "state": states[node.name],
                "endpoint": node.name,
                "uptime": _uptime_s(node, call.services.clock.now()),
                "version": status.version,
                "network": states,
                "drives": _render_drives(status, node),
                "poolNumber": 1,
                "poolNumbers": [1],
            }
            for node in status.nodes
        ],
    }


async def get_storage_info(call: MinioAdminRequest) -> Any:
    call.require_cluster_permission("admin:GetCluster")
    status = call.services.view.cluster_status()
    drives = {node.name: _render_drives(status, node) for node in status.nodes}

    def count(state: str) -> dict[str, int]:
        return {name: sum(d["state"] == state for d in there) for name, there in drives.items()}

    return {
        "Disks": [drive for there in drives.values() for drive in there],
        "Backend": {
            **render_backend(status),
            "OnlineDisks": count("ok"),
            "OfflineDisks": count("offline"),
        },
    }


def render_backend(status: models.ClusterStatus) -> dict[str, Any]:
    width = status.sets[0].n if status.sets else 0
    data = [max(0, width - (status.parity or 0))]
    return {
        "Type": 2,
        "StandardSCData": data,
        "StandardSCParity": status.parity,
        "RRSCData": data,
        "RRSCParity": status.parity,
        "TotalSets": [len(status.sets)],
        "DrivesPerSet": [width],
    }


async def get_data_usage(call: MinioAdminRequest) -> Any:
    call.require_cluster_permission("admin:ListBuckets")
    store, status = call.services.store, call.services.view.cluster_status()
    names = await store.list_bucket_names(deadline=call.deadline)
    found = await store.get_usage(names, deadline=call.deadline) if names else {}
    drives = [
        drive
        for node in status.nodes
        for drive in node.drives
        if drive.role in ("active", "leaving")
    ]
    total = sum(drive.total_bytes or 0 for drive in drives)
    free = sum(drive.free_bytes or 0 for drive in drives)

    return {
        "lastUpdate": format_iso_date(call.services.clock.now()),
        "objectsCount": sum(each.objects for each in found.values()),
        "versionsCount": sum(each.objects + each.older_versions for each in found.values()),
        "objectsTotalSize": sum(each.size_bytes + each.older_bytes for each in found.values()),
        "bucketsCount": len(names),
        "bucketsUsageInfo": {
            name: {
                "size": each.size_bytes + each.older_bytes,
                "objectsCount": each.objects,
                "versionsCount": each.objects + each.older_versions,
            }
            for name, each in found.items()
        },
        "bucketsSizes": {name: each.size_bytes + each.older_bytes for name, each in found.items()},
        "capacity": total,
        "freeCapacity": free,
        "usedCapacity": total - free,
    }


async def get_heal_status(call: MinioAdminRequest) -> Any:
    call.require_cluster_permission("admin:GetRepair")
    status = call.services.view.cluster_status()
    drives = [drive for node in status.nodes for drive in _render_drives(status, node)]
    sets = {f"{n.name}{d.path}": d.sets or (d.set,) for n in status.nodes for d in n.drives}
    census = status.repair.census
    objects = {each.index: each.objects for each in census.sets} if census else {}
    return {
        "offline_nodes": [node.name for node in status.nodes if node.state == "dead"],
        "ScannedItemsCount": sum(objects.values()),
        "HealDisks": [drive["endpoint"] for drive in drives if drive["healing"]],
        "sets": [
            {
                "id": f"{each.index}",
                "pool_index": 0,
                "set_index": position,
                "heal_status": "Healing" if status.repair.queue else "",
                "total_objects": objects.get(each.index, 0),
                "disks": [drive for drive in drives if each.index in sets[drive["endpoint"]]],
            }
            for position, each in enumerate(status.sets)
        ],
        "mrf": {status.node: {"bytes_healed": 0, "items_healed": status.repair.repaired}},
        "sc_parity": {"STANDARD": status.parity},
    }


async def restart_cluster(call: MinioAdminRequest) -> Any:
    """Starts a rolling restart. This node coordinates it and therefore restarts last."""
    action = call.get_parameter("action")
    if action != "restart":
        raise MinioAdminError(
            "NotImplemented",
            f"the action {action[:32]!r} is not supported; use `holdfast node stop` to stop a node",
        )
    call.require_cluster_permission("admin:RestartNode")
    status = call.services.view.cluster_status()
    online = (node.name for node in status.nodes if node.state not in ("dead", "unknown"))
    names = sorted(online, key=status.node.__eq__)
    dry_run = call.get_parameter("dry-run") == "true"
    if not dry_run:
        await call.services.restarts.start(tuple(names), deadline=call.deadline)
    results = [{"host": name} for name in names]
    offline = (node.name for node in status.nodes if node.name not in names)
    results += ({"host": name, "err": "the node is offline"} for name in offline)
    return {"action": action, "dryRun": dry_run, "results": results}


# ---- quotas -----------------------------------------------------------------------------------------


async def get_bucket_quota(call: MinioAdminRequest) -> Any:
    call.require_cluster_permission("admin:ListBuckets")
    bucket = call["bucket"]
    try:
        check_bucket_name(bucket)
        found = await call.services.store.head_bucket(bucket, deadline=call.deadline)
    except ClientError:
        raise MinioAdminError("NoSuchBucket", "The specified bucket does not exist") from None
    return render_quota(found.settings)


def render_quota(settings: Mapping[str, str]) -> dict[str, Any]:
    size = get_quota(settings).size_bytes
    kind = "hard" if size else ""
    return {"quota": size, "size": size, "rate": 0, "requests": 0, "quotatype": kind}


async def put_bucket_quota(call: MinioAdminRequest) -> None:
    call.require_cluster_permission("admin:SetBucketQuota")
    wanted = call.parse_body(_Quota)
    if wanted.rate or wanted.requests:
        raise MinioAdminError(
            "NotImplemented", "quotas on bandwidth and request counts are not supported"
        )
    size = wanted.size or wanted.quota

    def change(settings: dict[str, str]) -> None:
        set_quota(settings, Quota(size_bytes=size, objects=get_quota(settings).objects))

    async with call.changing_buckets():
        await call.services.store.configure_bucket(call["bucket"], change, deadline=call.deadline)
