"""Builds the list of problems periodically, so that the alerts and the metric do not depend on a viewer."""

from __future__ import annotations

import traceback

from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource
from node.runtime.observe.alert_monitor import EVALUATION_INTERVAL_S
from node.runtime.observe.problems import make_problem


async def monitor_problems(node: NodeStatusSource, exchange: StatusExchange) -> None:
    """Runs until it is cancelled. It is no job, because it must also run while the node waits for its cluster."""
    core, reporter, is_failing = node.core, None, False
    while True:
        try:
            # Imported here to keep the admin API's models out of the node's startup time.
            from node.app.status.cluster_status import ClusterStatusReporter

            reporter = reporter or ClusterStatusReporter(node, exchange)
            problems, is_failing = reporter.list_problems(), False
        except Exception as error:  # a bug here must neither stop the node nor look like health
            if not is_failing:
                core.log.error("listing problems failed", reason=traceback.format_exc())
            summary = f"{core.settings.node} cannot list its problems ({type(error).__name__})"
            problems, is_failing = [make_problem("JobFailing", "status", summary)], True
        node.alerts.publish_problems(problems)
        await core.clock.sleep(EVALUATION_INTERVAL_S)
