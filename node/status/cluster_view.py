"""Implements the admin API's cluster status and operations, using local state and the peers' status reports."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from importlib.metadata import version
from typing import Any

import msgspec

from locks.messages import ForceRelease, Reply
from node.admin_api import models
from node.cluster.pools import LEVEL
from node.config.feature_levels import OLDEST
from node.errors import Unavailable
from node.limits import ADMIN_PAGE, LOCK_ATTEMPT_S
from node.model.buckets import BucketUsage
from node.quorum.fan_out import FanOut
from node.status import alerts as alert_status
from node.status import encryption as encryption_status
from node.status import history as history_status
from node.status import members as member_status
from node.status import node_logs, safe_shutdown
from node.status import pools as pool_status
from node.status import repair as repair_status
from node.status import replication as replication_status
from node.status.interfaces import Engine, Node
from node.status.notices import notices
from node.status.reports import (
    AcceptDrive,
    NodeReport,
    PauseRepair,
    ReadLog,
    ReadTrace,
    ScrubNow,
    StatusExchange,
    scan_report,
)
from node.status.safe_shutdown import GetReadiness, NodeReadiness, Shutdown

_standing = msgspec.msgpack.Decoder(NodeReadiness)


class ClusterView:
    """Reports cluster status and runs administrative actions. It is loaded lazily, with the console."""

    def __init__(self, node: Node, exchange: StatusExchange) -> None:
        self._node = node
        self._exchange = exchange

    def _engine(self) -> Engine:
        engine = self._node.engine
        if engine is None:
            raise Unavailable("the node is waiting for its cluster")
        return engine

    # ---- status ---------------------------------------------------------------------------------
    def cluster(self) -> models.Cluster:
        node = self._node
        self._exchange.mark_viewed()
        engine = node.engine
        topology = engine.topology if engine is not None else None
        ready, details = self._node.health.ready()
        now = node.clock.monotonic()
        facts = {name: (now - at, report) for name, (at, report) in self._exchange.cached.items()}
        facts[node.settings.node] = (0.0, self._exchange.own())
        online = self._exchange.online_reports().values()
        durability: Any = topology.durability if topology else node.settings.durability or "strict"
        return models.Cluster(
            cluster_id=topology.cluster_id.hex() if topology else "",
            node=node.settings.node,
            version=version("holdfast"),
            parity=topology.parity if topology else 0,
            durability=durability,
            ready=ready,
            write_ready=self._node.health.ready_write()[0],
            notices=notices(
                node,
                details.get("reasons", ()),
                replication=self._replication_problem(),
                inventory=max(report.inventory_problem for report in online),
            ),
            nodes=member_status.nodes(node, facts),
            sets=member_status.sets(engine.cluster) if engine is not None else (),
            placement=self.pools(),
            repair=self.repair(),
            lifecycle=repair_status.lifecycle(online),
            holds=_holds(engine.usages.total) if engine is not None else None,
        )

    def repair(self) -> models.Repair:
        """Returns the repair status: the longest queue of any online node, and the sum of their repairs."""
        self._exchange.mark_viewed()
        facts = self._exchange.online_reports()
        every = list(facts.values())
        queue = max(f.queue for f in every)
        repaired = sum(f.repaired for f in every)
        rate = self._exchange.rate(repaired)
        return models.Repair(
            queue=queue,
            oldest_s=max(f.oldest_s for f in every) if queue else 0.0,
            undecided=max(f.undecided for f in every),
            undecided_oldest_s=max(f.undecided_oldest_s for f in every),
            repaired=repaired,
            rate_per_s=rate,
            eta_s=queue / rate if queue and rate > 0 else None,
            paused=any(f.paused for f in every),
            fills=tuple(
                repair_status.rebuild(name, fill) for name, f in facts.items() for fill in f.fills
            ),
            census=repair_status.newest_scan(facts),
        )

    # ---- actions --------------------------------------------------------------------------------
    async def pause_repair(self, paused: bool, *, deadline: float) -> models.Repair:
        """Stores the setting first, so that it survives restarts and nodes that miss the notification read it."""
        await self._engine().pause.store(paused, deadline=deadline)
        await self._exchange.broadcast(PauseRepair(paused), deadline=deadline)
        return self.repair()

    def _replication_problem(self) -> str:
        return max(each.replication_problem for each in self._exchange.online_reports().values())

    async def replication(self, bucket: str, *, deadline: float) -> models.Replication:
        return await replication_status.replication(
            self._engine(), bucket, self._replication_problem(), deadline=deadline
        )

    async def census(self, *, deadline: float) -> models.RedundancyScan:
        await self._engine().census.take(deadline=deadline)
        return self.scan_progress()

    def start_scan(self) -> models.RedundancyScan:
        self._engine().census.request()
        return self.scan_progress()

    def scan_progress(self) -> models.RedundancyScan:
        """Returns this node's last redundancy scan and the progress of a running one."""
        report = scan_report(self._engine().census, self._node.clock.monotonic())
        return repair_status.redundancy_scan(self._node.settings.node, report)

    async def start_scrub(self, *, deadline: float) -> models.Scrub:
        self._engine().scrubber.request()
        await self._exchange.broadcast(ScrubNow(), deadline=deadline)
        return self.scrub()

    def scrub(self) -> models.Scrub:
        self._exchange.mark_viewed()
        return repair_status.scrub(self._exchange.online_reports())

    async def vault_keys(self) -> models.VaultKeys:
        return await encryption_status.vault_keys(self._engine())

    async def key_step(
        self, wanted: models.KeyScanRequest, *, rewrap: bool, deadline: float
    ) -> models.KeyScanResult:
        return await encryption_status.scan_key_versions(
            self._engine(), wanted, rewrap=rewrap, deadline=deadline
        )

    def locks(self, after: str | None = None) -> tuple[models.Lock, ...]:
        table, now = self._engine().locks.table, self._node.clock.monotonic()
        found = (
            table.snapshot(now, limit=ADMIN_PAGE)
            if after is None
            else table.list_by_name(now, after and after + "\0", limit=ADMIN_PAGE)
        )
        return tuple(
            models.Lock(
                resource=entry.resource,
                holder=entry.owner.node,
                age_s=entry.age_s,
                waiters=entry.waiters,
                mode=entry.mode.name.lower(),
            )
            for entry in found
        )

    async def release_lock(self, resource: str, *, deadline: float) -> bool:
        locks, membership = self._engine().locks, self._node.membership
        held = locks.table.list_by_name(self._node.clock.monotonic(), resource, limit=1)
        if not held or held[0].resource != resource:
            return False
        await locks.ask(ForceRelease(resource))
        fan_out: FanOut[str, Reply] = FanOut()
        for server in membership.alive():
            call = locks.transport.call(server, ForceRelease(resource), LOCK_ATTEMPT_S)
            task = asyncio.ensure_future(call)
            fan_out.add(server, task)
        await fan_out.until_only_quiet_pending(membership.is_quiet)
        return True

    async def accept_drive(
        self, node: str, path: str, *, rebuild: bool = False, deadline: float
    ) -> None:
        if node == self._node.settings.node:
            await self._exchange.accept(path, rebuild=rebuild)
            return
        node_logs.check_node_name(self._node, node)
        await self._exchange.send(node, AcceptDrive(path, rebuild), deadline=deadline)

    # ---- pools ----------------------------------------------------------------------------------
    def pools(self) -> models.Pools:
        node, engine = self._node, self._node.engine
        cluster = node.bootstrap.cluster
        peers = node.membership.states()
        drives = {name: facts.drives for name, (_, facts) in self._exchange.cached.items()}
        drives[node.settings.node] = self._exchange.own().drives
        return models.Pools(
            pools=pool_status.pools(cluster, node.settings.pools, drives),
            revision=cluster.revision if cluster else 0,
            feature_level=min(
                [node.settings.feature_level, *(p.versions.get(LEVEL, OLDEST) for p in peers)]
            ),
            change=pool_status.pool_change_phase(cluster),
            awaited=engine.pools.awaited if engine else (),
            move=pool_status.rebalance_progress(self._exchange.online_reports())
            if cluster and cluster.former_weights
            else None,
        )

    async def add_pool(self, parity: int | None, *, deadline: float) -> models.Pools:
        await self._engine().pools.add(parity, deadline=deadline)
        return self.pools()

    async def drain_pool(self, number: int, *, force: bool, deadline: float) -> models.Pools:
        await self._engine().pools.drain(number - 1, force=force, deadline=deadline)
        return self.pools()

    async def remove_pool(self, number: int, *, deadline: float) -> models.Pools:
        await self._engine().pools.remove(number - 1, deadline=deadline)
        return self.pools()

    async def replace_node(self, old: str, new: str, *, deadline: float) -> models.Pools:
        await self._engine().pools.replace(old, new, deadline=deadline)
        return self.pools()

    # ---- nodes ------------------------------------------------------------------------------------
    async def readiness(self, node: str, *, deadline: float) -> models.NodeReadiness:
        return await self._readiness(node, GetReadiness(), deadline)

    async def stop_node(
        self, node: str, *, restart: bool, force: bool, deadline: float
    ) -> models.NodeReadiness:
        return await self._readiness(node, Shutdown(restart, force), deadline)

    async def _readiness(
        self, name: str, request: GetReadiness | Shutdown, deadline: float
    ) -> models.NodeReadiness:
        if name == self._node.settings.node:
            report = await safe_shutdown.handle(self._node, request, deadline=deadline)
        else:
            report = _standing.decode(
                await node_logs.call_node(self._node, self._exchange, name, request, deadline)
            )
        return models.NodeReadiness(
            node=name,
            incarnation=report.incarnation,
            takes_writes=not report.reasons,
            hindrances=report.reasons,
        )

    # ---- logs, metrics and alerts -----------------------------------------------------------------
    async def log(
        self, node: str, after: int | None, level: models.LogLevel, *, deadline: float
    ) -> models.Log:
        return await node_logs.log(
            self._node, self._exchange, node, ReadLog(after, level), deadline=deadline
        )

    async def trace(
        self, node: str, after: int | None, *, failed: bool, slow: bool, deadline: float
    ) -> models.Trace:
        request = ReadTrace(after, failed, slow)
        return await node_logs.trace(self._node, self._exchange, node, request, deadline=deadline)

    async def diagnosis(self, node: str, *, deadline: float) -> models.SupportBundle:
        return await node_logs.fetch_support_bundle(
            self._node, self._exchange, node, deadline=deadline
        )

    async def history(self, node: str, *, coarse: bool, deadline: float) -> models.History:
        return await history_status.history(
            self._node, self._exchange, node, coarse=coarse, deadline=deadline
        )

    def alerts(self) -> models.Alerts:
        self._exchange.mark_viewed()
        online = self._exchange.online_reports()
        silent = tuple(
            models.MissingNode(node=name, reason=reason)
            for name in self._node.settings.node_names
            if (reason := self._not_reporting_reason(name, online))
        )
        return alert_status.alerts(online, silent)

    def _not_reporting_reason(self, name: str, reports: Mapping[str, NodeReport]) -> str:
        """Returns why a node's current alerts are unknown, or "" if they are known."""
        membership = self._node.membership
        if name == self._node.settings.node:
            return ""
        if name not in membership.alive():
            return "offline"
        if membership.is_suspect(name):
            return "not responding"
        return "" if name in reports else "no status report yet"

    def config(self) -> tuple[models.ConfigValue, ...]:
        return tuple(
            models.ConfigValue(name=name, value=value, origin=origin)
            for name, value, origin in self._node.settings.shown
        )


def _holds(total: BucketUsage | None) -> models.ClusterUsage | None:
    if total is None:
        return None
    return models.ClusterUsage(
        objects=total.objects + total.older_versions,
        size_bytes=total.size_bytes + total.older_bytes,
    )
