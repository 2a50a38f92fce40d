"""Sends the alert NodeNotServing for a node that exits instead of waiting, as on a missing or damaged drive."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Sequence

from node.app.alerting import delivery
from node.app.alerting.ledger import Ledger
from node.app.alerting.ledger_files import LedgerFiles
from node.app.alerting.messages import build_message
from node.base.config.authorities import read_authorities
from node.base.config.options import Secret
from node.base.config.settings import parse_setting_values
from node.base.config.sources import ResolvedSettings
from node.base.errors import ConfigError
from node.base.escaping import escape_line
from node.runtime.network.verification import trust_authorities
from node.runtime.observe.alerts import build_not_serving_alert
from node.runtime.system.file_threads import FileThreads


def report_refused_launch(resolved: ResolvedSettings, reason: str) -> list[str]:
    """Like `report_failed_start`, for a node whose settings are incomplete without its drives."""
    parsed = parse_setting_values(resolved, [])
    if not parsed["alert_urls"] or not parsed["volumes"]:
        return []
    with contextlib.suppress(ConfigError):  # a target may not need them
        trust_authorities(read_authorities(parsed["trusted_cas"]).certificates)
    node = parsed["node"] or parsed["volumes"][0].node
    drives = [volume.path for volume in parsed["volumes"] if volume.node == node]
    return asyncio.run(report_failed_start(parsed["alert_urls"], node, drives, reason))


async def report_failed_start(
    urls: Sequence[Secret], node: str, drives: Sequence[str], reason: str
) -> list[str]:
    """Notifies the targets unless an earlier start did, and returns what went wrong. It leaves the drives untouched."""
    targets, ledger = delivery.name_targets(urls), Ledger()
    files = LedgerFiles(ledger, node, drives, FileThreads())
    await files.synchronize(())
    alert = build_not_serving_alert(node, time.time(), escape_line(reason.replace("\n", "; ")))
    ledger.record_firing(alert, node, targets, time.time())
    if not await files.synchronize(()):
        return ["no alert was sent: without a writable TMPDIR, every restart would repeat it"]
    incident = ledger.incidents[alert.key]

    async def notify(target: str) -> str:
        if error := await delivery.send_message(targets[target], build_message([incident])):
            return f"no alert was sent to target {target}: {error}"
        ledger.record_delivery(target, [incident])
        await files.synchronize(())
        return ""

    due = [each for each in targets if incident in ledger.list_undelivered(each, time.time())]
    return list(filter(None, await asyncio.gather(*map(notify, due))))
