"""Lists the background jobs, and changes their settings on all nodes."""

from __future__ import annotations

from node.api.admin import models
from node.app.admin.messages import ReloadJobSettingsRequest
from node.app.admin.peers import broadcast_admin_request
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource, require_maintenance
from node.app.status.jobs import describe_jobs
from node.base.errors import ClientError
from node.services.jobs.catalog import JOB_SPECS


class JobAdmin:
    def __init__(self, node: NodeStatusSource, exchange: StatusExchange) -> None:
        self._node, self._exchange = node, exchange

    async def list_jobs(self, *, deadline: float) -> models.Jobs:
        engine = require_maintenance(self._node).engine
        await self._exchange.refresh_stale_reports(deadline)
        return describe_jobs(engine, self._exchange.reports_of_online_nodes())

    async def update_job(
        self, name: str, wanted: models.UpdateJobRequest, *, deadline: float
    ) -> models.Jobs:
        engine = require_maintenance(self._node).engine
        if not JOB_SPECS[name].adjustable:
            raise ClientError(
                f"the job {name} cannot be paused or slowed, because clients wait for it"
            )
        controls = engine.scheduler.controls
        if wanted.share is not None:
            await controls.set_share(name, wanted.share, deadline=deadline)
        if wanted.paused is not None:
            await controls.set_paused(name, wanted.paused, deadline=deadline)
        await broadcast_admin_request(self._exchange, ReloadJobSettingsRequest(), deadline=deadline)
        return await self.list_jobs(deadline=deadline)
