"""Binds each name in node.services.jobs.catalog to the code that it runs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from node.api.s3.authorization.principal_ids import PrincipalIdBackfill
from node.app.core import ProcessCore
from node.app.engine import NodeEngine
from node.app.job_runner import PeriodicJob
from node.app.maintenance import Maintenance
from node.app.status.drive_metrics import update_drive_metrics
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource
from node.app.status.set_metrics import SetMetricsUpdater
from node.app.status.sets import may_have_unreadable_keys
from node.base.limits import DRIVE_STATE_CHECK_S
from node.cluster.drives.monitored_drive import DriveState
from node.cluster.layout.voters import VoterChanger
from node.runtime.observe.log import get_logger
from node.services.identity.ldap_check import LdapCheck
from node.services.identity.ldap_peers import LdapPeers
from node.services.identity.ldap_unconfigured import UnconfiguredLdapCheck
from node.services.replication.reports import store_delivery_failures

PAUSE_READ_S = 5.0
REDUNDANCY_SCAN_RUN_S = 50.0
SMART_CONCURRENCY = 16  # a full node finishes within the job's timeout even if every query hangs

JobRun = Callable[[], Awaitable[object]]


def build_main_process_jobs(
    node: NodeStatusSource, maintenance: Maintenance, exchange: StatusExchange
) -> tuple[PeriodicJob, ...]:
    core, engine = node.core, maintenance.engine
    assert node.clock_keeper is not None
    backfill = PrincipalIdBackfill(engine.objects, engine.identity)
    now, token = core.clock.monotonic, maintenance.vault_token
    controls = engine.scheduler.controls
    rollback_check, pools = maintenance.rollback_check, maintenance.pools
    events, replication = maintenance.delivery, maintenance.replication
    collisions, standby = maintenance.collisions, engine.standby
    # A copy of the store has the original's rules, and must not change its remote data (decision 0068).
    is_copy = node.formation.bootstrap.finder.copies.lineage.is_copy
    engine.cold.may_change_targets = not is_copy
    maintenance.resync.get_promotion_s = engine.write_gate.get_promotion_s
    maintenance.migration.get_promotion_s = engine.write_gate.get_promotion_s
    engine.identity.standby_link.is_copy = is_copy
    voters = VoterChanger(
        me=engine.topology.me,
        get_layout=lambda: node.formation.bootstrap.cluster,
        is_leader=engine.cluster.is_leader,
        agreement=node.formation.agreement,
        locks=engine.locks,
        membership=core.membership,
        clock=core.clock,
        log=get_logger("holdfast.layout"),
    )

    async def repair() -> None:
        if not controls.known:
            await controls.refresh(deadline=now() + PAUSE_READ_S)
        await maintenance.repairs.run_once()

    async def usage(deadline: float) -> None:
        total = await engine.usages.refresh_cluster_total(deadline=deadline)
        if total is not None:
            objects = total.objects + total.older_versions
            core.metrics.buckets.set_usage(objects, total.size_bytes + total.older_bytes)

    async def smart() -> None:
        permits = asyncio.Semaphore(SMART_CONCURRENCY)

        async def query_drive(path: str) -> None:
            async with permits:
                fails = await core.machine.smart(path)
            if fails is not None:
                core.metrics.condition.drives.set_smart_warning(path, fails)

        drives = core.dispatcher.local_drives()
        await asyncio.gather(*(query_drive(d.path) for d in drives if d.state is DriveState.ONLINE))

    async def review_drives() -> None:
        await node.formation.drives.review()
        node.formation.upgrade.switch_local_drives()
        await maintenance.returned_drives.review()
        await node.formation.upgrade.resume()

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

    def on_primary(is_due: Callable[[], bool] = lambda: True) -> Callable[[], bool]:
        """For a job that changes clients' data or a remote target. A standby gets the primary's results."""
        gate = engine.write_gate
        return lambda: gate.links.is_known and not gate.refuses_changes and is_due()

    def has_trusted_time() -> bool:
        return core.trusted_clock.setting is not None

    def has_suspects() -> bool:
        reports = exchange.reports_of_online_nodes()
        return maintenance.unreadable.count > 0 or may_have_unreadable_keys(engine.cluster, reports)

    def is_upload_cleanup_due() -> bool:
        return maintenance.upload_sweep.is_due(
            are_drives_resting=core.guard.pacer.are_drives_resting
        )

    set_metrics = SetMetricsUpdater(core, maintenance, exchange)

    def has_peers() -> bool:
        return core.guard.pacer.has_peers

    def has_unfinished_work() -> bool:
        cluster, link = engine.cluster, engine.identity.standby_link.get_cached()
        return (
            cluster.is_rebalancing
            or maintenance.layout.is_due()
            or bool(link and link.peer_id)
            or maintenance.repairs.status.queue > 0
            or maintenance.resolver.status.undecided > 0
            or any(len(cluster.voting_slots(view)) < view.n for view in cluster.views)
            or any(not run.blocked for run in engine.scheduler.build_reports())
        )

    async def gauges() -> None:
        if has_peers() and has_unfinished_work():
            core.guard.pacer.wake()
        maintenance.publish_heartbeat_values()
        update_drive_metrics(core)
        set_metrics.update()
        core.metrics.identity.set_unreadable(bool(engine.identity.directory_error_message))
        node.history.close_finished_intervals()
        node.alerts.evaluate_if_due(exchange.median_peer_wall_clock)

    return (
        # cluster
        make_periodic_job("rollback-check", rollback_check.run_once, rollback_check.is_due),
        # Alerts and the history of metrics keep their intervals.
        PeriodicJob("gauges", lambda _: gauges(), idle_tick_s=DRIVE_STATE_CHECK_S),
        # The console takes a report of ten seconds ago for a problem.
        PeriodicJob(
            "status-reports",
            exchange.poll_peers,
            exchange.is_poll_due,
            idle_tick_s=DRIVE_STATE_CHECK_S,
        ),
        make_periodic_job("drive-review", review_drives),
        make_periodic_job("pools", pools.run_once, pools.has_pending_pool_addition),
        make_periodic_job(
            "drive-locations", exchange.local.locate_drives, exchange.local.have_drives_changed
        ),
        make_periodic_job("layout", maintenance.layout.run_once, maintenance.layout.is_due),
        make_periodic_job(
            "former-slots", maintenance.slot_verifier.run_once, maintenance.slot_verifier.is_due
        ),
        PeriodicJob("voters", voters.run_once, voters.is_due),
        PeriodicJob("clock", node.clock_keeper.run_once, idle_tick_s=DRIVE_STATE_CHECK_S),
        make_periodic_job("smart", smart),
        *(
            [make_periodic_job("vault-token", token.run_once, keeps_pace=has_peers)]
            if token
            else []
        ),
        # repair
        PeriodicJob("job-settings", lambda deadline: controls.refresh(deadline=deadline)),
        make_periodic_job("repair", repair),
        make_periodic_job("in-doubt", maintenance.resolver.run_once),
        make_periodic_job("tombstones", maintenance.collector.run_once, has_settings),
        make_periodic_job(
            "rebuild",
            maintenance.rebuilder.run_once,
            lambda: has_settings() and maintenance.rebuilder.is_due(),
        ),
        make_periodic_job("rollback-recovery", maintenance.recover_damaged_drives),
        make_periodic_job(
            "scan", lambda: maintenance.completion_check.run_once(now() + REDUNDANCY_SCAN_RUN_S)
        ),
        PeriodicJob("unreadable", maintenance.lost_documents.run_once, has_suspects),
        make_periodic_job("scrub", maintenance.scrubber.run_once),
        make_periodic_job(
            "rebalance",
            maintenance.rebalancer.run_once,
            lambda: has_settings() and maintenance.rebalancer.is_due(),
        ),
        PeriodicJob(
            "upload-cleanup",
            lambda deadline: maintenance.upload_sweep.run_once(deadline=deadline),
            once_serving(is_upload_cleanup_due),
        ),
        # bucket features
        PeriodicJob("usage", usage),
        make_periodic_job("recount", maintenance.recounter.run_once, has_settings),
        make_periodic_job(
            "lifecycle", engine.lifecycle.run_once, on_primary(once_serving(has_trusted_time))
        ),
        make_periodic_job("cold-storage", engine.cold.run_once, once_serving(has_trusted_time)),
        make_periodic_job("inventory", engine.inventories.run_once, on_primary(once_serving())),
        make_periodic_job(
            "events", events.run_once, once_serving(events.should_poll_now), events.polls_for_peers
        ),
        make_periodic_job(
            "replication",
            replication.run_once,
            on_primary(once_serving(lambda: not is_copy and replication.should_poll_now())),
            replication.polls_for_peers,
        ),
        make_periodic_job(
            "replicated-deletions",
            maintenance.deletion_sweep.run_once,
            on_primary(once_serving(maintenance.deletion_sweep.is_due)),
        ),
        make_periodic_job(
            "remote-owners", collisions.run_once, on_primary(once_serving(collisions.is_due))
        ),
        make_periodic_job("resync", maintenance.resync.run_once, on_primary(once_serving())),
        make_periodic_job(
            "migration",
            maintenance.migration.run_once,
            on_primary(lambda: has_settings() and not node.takeover.not_ready_reason),
        ),
        PeriodicJob(
            "standby-link",
            standby.watch.run_once,
            once_serving(standby.watch.is_due),
        ),
        PeriodicJob(
            "standby",
            standby.follow_job.run_once,
            once_serving(lambda: not is_copy and standby.follow_job.is_due()),
        ),
        make_periodic_job(
            "waiting-operations", maintenance.waiting.run_once, maintenance.waiting.is_due
        ),
        PeriodicJob("principal-ids", backfill.run_once, on_primary(once_serving(backfill.is_due))),
        _build_ldap_job(engine, core, once_serving(), on_primary()),
        *_build_per_process_jobs(engine),
    )


def _build_ldap_job(
    engine: NodeEngine,
    core: ProcessCore,
    is_serving: Callable[[], bool],
    is_primary: Callable[[], bool],
) -> PeriodicJob:
    identity, settings = engine.identity, core.settings
    if identity.ldap is None or settings.ldap is None:
        refused = UnconfiguredLdapCheck(identity.replica)
        return make_periodic_job("ldap-check", refused.run_once, refused.is_due)
    peers = LdapPeers(
        settings.ldap, core.membership, engine.cluster.me, lambda: engine.cluster.nodes
    )
    interval_s = settings.ldap_check_interval_s
    check = LdapCheck(identity.ldap, identity.replica, core.clock, interval_s, peers, is_primary)
    return PeriodicJob(
        "ldap-check", lambda _: check.run_once(), is_serving, idle_tick_s=DRIVE_STATE_CHECK_S
    )


def build_worker_jobs(engine: NodeEngine) -> tuple[PeriodicJob, ...]:
    async def evaluate_peers() -> None:
        engine.evaluate_peers()

    queue = engine.objects.replication
    return (
        make_periodic_job("gauges", evaluate_peers),
        make_periodic_job(
            "outbox-overflow",
            lambda: store_delivery_failures(
                engine.objects, engine.resync_scans, engine.replication_reports
            ),
            lambda: bool(queue.buckets_to_rescan or queue.new_failures),
        ),
        *_build_per_process_jobs(engine),
    )


def _build_per_process_jobs(engine: NodeEngine) -> tuple[PeriodicJob, ...]:
    """Returns the jobs that every process runs for the requests that it has served."""
    reads = engine.data_path.sources.active_reads
    return (
        PeriodicJob("shard-pins", reads.renew_shard_pins, reads.needs_pin_renewal, reads.has_reads),
        PeriodicJob(
            "change-log",
            engine.change_log.wait_until_stored,
            engine.change_log.has_unstored_changes,
            keeps_pace=engine.change_log.has_unstored_changes,
        ),
        PeriodicJob(
            "access-log",
            lambda _: engine.objects.access_log.run_once(),
            idle_tick_s=DRIVE_STATE_CHECK_S,
        ),
        PeriodicJob(
            "key-usage",
            lambda deadline: engine.identity.flush_key_usage(deadline=deadline),
            engine.identity.key_usage.needs_flush,
        ),
    )


def make_periodic_job(
    name: str,
    run: JobRun,
    is_due: Callable[[], bool] = lambda: True,
    keeps_pace: Callable[[], bool] = lambda: False,
) -> PeriodicJob:
    """Returns a job whose run sets its own deadlines."""
    return PeriodicJob(name, lambda _deadline: run(), is_due, keeps_pace)
