"""Combines the parts of the scheduler for one process, and gives each job its handle."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from node.base.model.operation_pairs import Obstacle, State, find_obstacle
from node.cluster.quorum.cluster import Cluster
from node.runtime.interfaces import Rng
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.jobs import JobMetrics
from node.services.jobs.admission import StepAdmission
from node.services.jobs.blocked_jobs import BlockedJobs
from node.services.jobs.catalog import JOB_SPECS, Priority, compute_repair_share
from node.services.jobs.client_load import ClientLoad
from node.services.jobs.controls import JobControls
from node.services.jobs.dispatcher import RangeDispatcher
from node.services.jobs.executor import RangeExecutor
from node.services.jobs.job import JobHandle
from node.services.jobs.progress import ProgressReport


class SchedulerState(msgspec.Struct, array_like=True, frozen=True):
    """What the main process tells its workers, which neither measure the load nor read the settings."""

    load: float
    paused: tuple[str, ...]
    shares: dict[str, int]


class JobScheduler:
    """Paces the jobs of a process, and distributes their key ranges."""

    def __init__(
        self, cluster: Cluster, controls: JobControls, clients: ClientLoad, rng: Rng, log: Log
    ) -> None:
        self._cluster = cluster
        self.controls = controls
        self.clients = clients
        self.blocked = BlockedJobs(cluster.clock)
        self.executor = RangeExecutor(log)
        self.dispatcher = RangeDispatcher(cluster, self.executor, rng)
        self.main_process_state: SchedulerState | None = None  # set in workers
        self.is_standby: Callable[[], bool] = lambda: False
        self._redundancy: list[tuple[int, int]] = []  # (spare shards, parity) of each set
        self._is_rebuild_needed_for_writes = False
        admission = StepAdmission(cluster.clock, self.get_load, self.get_share)
        self._jobs = {
            name: JobHandle(
                spec, cluster.clock, admission, self.dispatcher, partial(self._must_stop, name)
            )
            for name, spec in JOB_SPECS.items()
        }

    def job(self, name: str) -> JobHandle:
        return self._jobs[name]

    def get_load(self) -> float:
        state = self.main_process_state
        return self.clients.load if state is None else state.load

    def is_paused(self, job: str) -> bool:
        if job == "rebuild" and self._is_rebuild_needed_for_writes:
            return False  # resuming is a write too, so the pause could never end
        state = self.main_process_state
        return self.controls.is_paused(job) if state is None else job in state.paused

    def find_role_obstacle(self, job: str) -> Obstacle | None:
        """Returns why the job waits until this store is a primary, or None."""
        return (
            find_obstacle(JOB_SPECS[job].operations[0], State.STANDBY)
            if self.is_standby()
            else None
        )

    def _must_stop(self, job: str) -> bool:
        return self.is_paused(job) or self.find_role_obstacle(job) is not None

    def get_share(self, job: str) -> int:
        """Returns the share in effect, which for repair jobs depends on the set with the least redundancy."""
        if self.main_process_state is not None:
            return self.main_process_state.shares[job]
        share = self.controls.get_share(job)
        if JOB_SPECS[job].priority is not Priority.HIGH:
            return share
        return max((compute_repair_share(share, *each) for each in self._redundancy), default=share)

    def sample(self) -> None:
        """Measures the load and the redundancy, and publishes this node's figures. Call it periodically."""
        cluster = self._cluster
        self.clients.sample()
        self.dispatcher.publish_slots()
        self._redundancy = [
            (
                len(cluster.voting_slots(view)) - view.geometry.k,
                view.n - view.geometry.k,
            )
            for view in cluster.views
        ]
        self._is_rebuild_needed_for_writes = any(
            view.geometry.k + spare <= view.n // 2 < len(cluster.online_slots(view))
            for view, (spare, _) in zip(cluster.views, self._redundancy, strict=True)
        )

    def update_metrics(self, metrics: JobMetrics) -> None:
        """Samples the state of each job for the metrics, and for `blocked`. Call it periodically."""
        metrics.set_client_load(self.get_load())
        for name, job in self._jobs.items():
            if self.find_role_obstacle(name):
                job.untrack_all()
            runs, is_paused = job.build_reports(), self.is_paused(name)
            self.blocked.record(job.spec, () if is_paused else runs)
            metrics.set_job_state(
                name,
                paused=is_paused,
                blocked=any(run.blocked for run in runs),
                remaining=sum(run.remaining for run in runs),
            )

    def build_state(self) -> SchedulerState:
        paused = tuple(filter(self.is_paused, JOB_SPECS))
        shares = {name: self.get_share(name) for name in JOB_SPECS}
        return SchedulerState(self.get_load(), paused, shares)

    def build_reports(self) -> list[ProgressReport]:
        return [report for job in self._jobs.values() for report in job.build_reports()]
