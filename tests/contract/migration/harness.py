"""An in-process node with real remote targets, and an operator for its migrations."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from node.api.admin import models
from node.api.admin.models.migrations import MigrationTaskOptions
from node.base.config.options import RemoteTargetConfig
from node.migration.admin import MigrationAdmin
from node.migration.job import TaskKind
from node.runtime.network.http_client import HttpClient, HttpResponse
from tests.conformance.one_node import OneNode
from tests.fakes.in_process_cluster import InProcessCluster

SCOPE = {
    "type": "http", "scheme": "http", "method": "POST", "path": "/admin/v1/migrations", "query_string": b"",
    "headers": [], "client": ("127.0.0.1", 1),
}  # fmt: skip


class ClusterWithTargets(InProcessCluster):
    """A cluster that sends real HTTP requests to its remote targets."""

    replication_targets: dict[str, RemoteTargetConfig] = {}

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.fault: Callable[[str, str], HttpResponse | None] = lambda method, url: None
        self._send = HttpClient().send

    async def request(self, method: str, url: str, *what: Any, **how: Any) -> HttpResponse:
        return self.fault(method, url) or await self._send(method, url, *what, **how)


class Operator:
    """Calls the migration API of the destination node."""

    behind: tuple[str, ...] = ()  # nodes that run an older version

    def __init__(self, node: OneNode) -> None:
        self.node = node
        self.engine = node.cluster.node(1).engine
        self.maintenance = node.cluster.node(1).maintenance
        there = self.engine.migration
        self.api = MigrationAdmin(
            self.engine.objects,
            there.job_store,
            there.sources,
            replace(node.server.app.services, event_targets=frozenset({"PRIMARY"})),
            lambda level: self.behind,
            node.server.clock,
            create_key=there.create_key,
            worker=self.maintenance.migration,
        )

    def by(self) -> float:
        return self.node.server.clock.monotonic() + 20

    def caller(self) -> Any:
        key = self.node.keys["owner"][0]
        identity = self.node.server.identity
        return self.node.server.in_loop(identity.get_credential(key, deadline=self.by())).caller

    def do(self, work: Any) -> Any:
        return self.node.server.in_loop(work)

    def plan(self, bucket: str, target: str = "old") -> models.MigrationPlan:
        wanted = models.NewMigration(target=target, bucket=bucket)
        return self.do(self.api.plan(SCOPE, self.caller(), wanted, deadline=self.by()))

    def begin(self, bucket: str, *, target: str = "old", **options: Any) -> models.Migration:
        wanted = models.NewMigration(target=target, bucket=bucket, **options)
        return self.do(self.api.start(SCOPE, self.caller(), wanted, deadline=self.by()))

    def round(
        self, bucket: str, task: TaskKind = TaskKind.COPY, *accept: str
    ) -> models.MigrationReport:
        """Runs one pass of the task over the bucket and returns its report."""
        before = self.do(self.api.get_migration(bucket, deadline=self.by())).reports.get(task)
        if task is not TaskKind.COPY or before is not None:
            options = MigrationTaskOptions(accept_losses=accept)
            self.do(
                self.api.request_task(
                    SCOPE, self.caller(), bucket, task, options, deadline=self.by()
                )
            )
        end = time.monotonic() + 60
        while True:
            assert time.monotonic() < end
            self.do(self.maintenance.migration.run_once())
            found = self.do(self.api.get_migration(bucket, deadline=self.by()))
            assert not found.waits
            if found.reports.get(task) != before:
                return found.reports[task]

    def finish(self, bucket: str) -> None:
        self.do(self.api.finish(bucket, False, deadline=self.by()))
        self.do(self.maintenance.migration.run_once())


@pytest.fixture(autouse=True)
def no_poll_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.migration.worker.MIGRATION_POLL_INTERVAL_S", 0.0)
