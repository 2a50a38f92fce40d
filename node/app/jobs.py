"""Lists a node's background jobs and their intervals. Their timeouts are in node.runtime.guard.policy.JOBS."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from node.api.s3.authorization.principal_ids import PrincipalIdBackfill
from node.api.status.drive_metrics import update_drive_metrics
from node.app.engine import NodeEngine
from node.app.job_runner import PeriodicJob
from node.app.node_components import NodeComponents
from node.base.limits import (
    BOOTSTRAP_REPORT_S,
    COLLECT_INTERVAL_S,
    EVENTS_INTERVAL_S,
    GAUGES_INTERVAL_S,
    KEY_USE_STORE_INTERVAL_S,
    POOLS_STEP_S,
    REPAIR_INTERVAL_S,
    RESOLVE_INTERVAL_S,
    SHARD_KEEP_INTERVAL_S,
    STATUS_REPORT_INTERVAL_S,
)
from node.cluster.drives.monitored_drive import DriveState

LIFECYCLE_RUN_INTERVAL_S = 3.0
INVENTORY_RUN_INTERVAL_S = 3.0
RESYNC_INTERVAL_S = 3.0
MIGRATION_INTERVAL_S = 1.0
PAUSE_REFRESH_S = 30.0  # between reads of the operators' job settings
PAUSE_READ_S = 5.0
REDUNDANCY_SCAN_RUN_S = 50.0
REDUNDANCY_SCAN_INTERVAL_S = 1.0
REBUILD_INTERVAL_S = 0.5  # between checks whether a drive needs one
ROLLBACK_INTERVAL_S = 3.0
REBALANCE_INTERVAL_S = 3.0
SCRUB_INTERVAL_S = 5.0
SMART_INTERVAL_S = 3600.0  # between SMART health queries
SMART_CONCURRENCY = 16  # a full node finishes within the job's timeout even if every query hangs
USAGE_REFRESH_S = 10.0  # between usage refreshes and checks for drives to recount
UPLOAD_CLEANUP_CHECK_S = 30.0  # also the delay after a run that failed or is unfinished
BACKFILL_INTERVAL_S = 1.0
ACCESS_LOG_INTERVAL_S = 10.0
VAULT_TOKEN_READ_S = 1.0  # between reads of the token file

JobRun = Callable[[], Awaitable[object]]


def build_main_process_jobs(node: NodeComponents, engine: NodeEngine) -> tuple[PeriodicJob, ...]:
    backfill = PrincipalIdBackfill(engine.objects, engine.identity)
    now, token = node.clock.monotonic, engine.vault_token
    controls = engine.scheduler.controls
    exchange, pools = node.status_exchange, engine.pools
    events, replication = engine.delivery, engine.replication

    async def repair() -> None:
        if not controls.known:
            await controls.refresh(deadline=now() + PAUSE_READ_S)
        await engine.repairs.run_once()

    async def usage(deadline: float) -> None:
        total = await engine.usages.refresh_cluster_total(deadline=deadline)
        if total is not None:
            objects = total.objects + total.older_versions
            node.metrics.buckets.set_usage(objects, total.size_bytes + total.older_bytes)
        await engine.recounter.run_once()

    async def smart() -> None:
        permits = asyncio.Semaphore(SMART_CONCURRENCY)

        async def query_drive(path: str) -> None:
            async with permits:
                fails = await node.machine.smart(path)
            if fails is not None:
                node.metrics.condition.drives.set_smart_warning(path, fails)

        drives = node.dispatcher.local_drives()
        await asyncio.gather(*(query_drive(d.path) for d in drives if d.state is DriveState.ONLINE))

    async def review_drives() -> None:
        await node.bootstrap.recheck_drives(
            lambda index: node.dispatcher.local_drives()[index].saturated
        )
        node.upgrade.switch_local_drives()

    def has_settings() -> bool:
        """Whether the node has read which jobs are paused."""
        return controls.known

    has_served = False

    def once_serving(is_due: Callable[[], bool] = lambda: True) -> Callable[[], bool]:
        """Delays a job until the node first accepts writes, and knows whether the job is paused.

        Earlier, it would fail and warn the operator.
        """

        def check() -> bool:
            nonlocal has_served
            has_served = has_served or node.health.check_write_ready()[0]
            return has_served and controls.known and is_due()

        return check

    async def gauges() -> None:
        engine.publish_heartbeat_values()
        update_drive_metrics(node)
        node.history.close_finished_intervals()
        node.alerts.evaluate_if_due(exchange.median_peer_wall_clock)

    return (
        # cluster
        make_periodic_job("gauges", GAUGES_INTERVAL_S, gauges),
        PeriodicJob(
            "peer_facts", STATUS_REPORT_INTERVAL_S, exchange.poll_peers, exchange.is_poll_due
        ),
        make_periodic_job("drive_review", BOOTSTRAP_REPORT_S, review_drives),
        make_periodic_job("pools", POOLS_STEP_S, pools.run_once, pools.has_pending_pool_addition),
        make_periodic_job("smart", SMART_INTERVAL_S, smart),
        *([make_periodic_job("vault_token", VAULT_TOKEN_READ_S, token.run_once)] if token else []),
        # repair
        PeriodicJob("pause", PAUSE_REFRESH_S, lambda deadline: controls.refresh(deadline=deadline)),
        make_periodic_job("heal", REPAIR_INTERVAL_S, repair),
        make_periodic_job("settle", RESOLVE_INTERVAL_S, engine.resolver.run_once),
        make_periodic_job("collect", COLLECT_INTERVAL_S, engine.collector.run_once, has_settings),
        make_periodic_job(
            "fill",
            REBUILD_INTERVAL_S,
            engine.rebuilder.run_once,
            lambda: has_settings() and engine.rebuilder.is_due(),
        ),
        make_periodic_job("rollback", ROLLBACK_INTERVAL_S, engine.rollback_recovery.run_once),
        make_periodic_job(
            "census",
            REDUNDANCY_SCAN_INTERVAL_S,
            lambda: engine.completion_check.run_once(now() + REDUNDANCY_SCAN_RUN_S),
        ),
        make_periodic_job("scrub", SCRUB_INTERVAL_S, engine.scrubber.run_once),
        make_periodic_job("move", REBALANCE_INTERVAL_S, engine.rebalancer.run_once, has_settings),
        PeriodicJob(
            "upload_sweep",
            UPLOAD_CLEANUP_CHECK_S,
            lambda deadline: engine.upload_sweep.run_once(deadline=deadline),
            once_serving(engine.upload_sweep.is_due),
        ),
        # bucket features
        PeriodicJob("usage", USAGE_REFRESH_S, usage),
        make_periodic_job(
            "lifecycle", LIFECYCLE_RUN_INTERVAL_S, engine.lifecycle.run_once, once_serving()
        ),
        make_periodic_job("cold", LIFECYCLE_RUN_INTERVAL_S, engine.cold.run_once, once_serving()),
        make_periodic_job(
            "inventory", INVENTORY_RUN_INTERVAL_S, engine.inventories.run_once, once_serving()
        ),
        make_periodic_job(
            "events", EVENTS_INTERVAL_S, events.run_once, once_serving(events.should_poll_now)
        ),
        make_periodic_job(
            "replication",
            EVENTS_INTERVAL_S,
            replication.run_once,
            once_serving(replication.should_poll_now),
        ),
        make_periodic_job("resync", RESYNC_INTERVAL_S, engine.resync.run_once, once_serving()),
        make_periodic_job(
            "migrate",
            MIGRATION_INTERVAL_S,
            engine.migration.worker.run_once,
            has_settings,
        ),
        PeriodicJob(
            "identity_refresh",
            BACKFILL_INTERVAL_S,
            backfill.run_once,
            once_serving(backfill.is_due),
        ),
        *build_per_process_jobs(engine),
    )


def build_per_process_jobs(engine: NodeEngine) -> tuple[PeriodicJob, ...]:
    """Returns the jobs that every process runs for the requests that it has served."""
    reads = engine.data_path.sources.active_reads
    return (
        PeriodicJob(
            "readings", SHARD_KEEP_INTERVAL_S, reads.renew_shard_pins, reads.needs_pin_renewal
        ),
        make_periodic_job("access_log", ACCESS_LOG_INTERVAL_S, engine.objects.access_log.flush),
        PeriodicJob(
            "key_uses",
            KEY_USE_STORE_INTERVAL_S,
            lambda deadline: engine.identity.flush_key_usage(deadline=deadline),
            engine.identity.key_usage.needs_flush,
        ),
    )


def make_periodic_job(
    name: str, interval_s: float, run: JobRun, is_due: Callable[[], bool] = lambda: True
) -> PeriodicJob:
    """Returns a job whose run sets its own deadlines."""
    return PeriodicJob(name, interval_s, lambda _deadline: run(), is_due)
