"""Notifies each target once per cluster when an alert fires or resolves.

The first online node that has targets is the sender. It collects the alerts of its peers and exchanges the ledger
with them. It needs neither the engine nor a quorum, because their absence is what it must report.
"""

from __future__ import annotations

import asyncio
import math
import traceback
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from node.app.alerting import delivery
from node.app.alerting.ledger import Incident, Ledger
from node.app.alerting.ledger_files import LedgerFiles
from node.app.alerting.messages import build_message, build_test_message, select_most_urgent
from node.app.core import ProcessCore
from node.base.config.options import Secret
from node.base.errors import ClientError
from node.base.escaping import escape_line
from node.base.limits import DRAIN_S
from node.cluster.drives.monitored_drive import DriveState
from node.cluster.quorum.fan_out import FanOut
from node.cluster.rpc.methods import RpcMethod
from node.runtime.observe.alert_monitor import AlertMonitor
from node.runtime.observe.alerts import NODE_NOT_SERVING, Alert

INTERVAL_S = 10.0
START_DELAY_S = 30.0  # for drives and peers to come online with their copies of the ledger
RESOLVE_AFTER_S = 120.0  # outlasts flapping, and the gap in the metrics of a restarted node
REPEAT_AFTER_S = 300.0  # between messages about further losses, which a scrub finds one by one
HANDOVER_S = 60.0  # the longest wait for a peer that may be sending
FIRST_RETRY_S, MAX_RETRY_S = 30.0, 900.0
_CALL_S = 2.0
_CAN_SEND = "sends-alerts"  # heartbeat value


class AlertSyncRequest(msgspec.Struct, array_like=True, frozen=True, tag=30):
    """The sender's ledger, and its notices about failing targets. Returns `NodeAlerts`."""

    incidents: tuple[Incident, ...]
    notices: tuple[str, ...]


class NodeAlerts(msgspec.Struct, frozen=True):
    firing: tuple[Alert, ...]
    pending: tuple[Alert, ...]
    is_serving: bool  # otherwise it lacks most metrics, and an absent alert means nothing
    is_sending: bool
    incidents: tuple[Incident, ...] = ()  # those that differ from the request's
    notices: tuple[str, ...] = ()  # about the targets that fail on this node


@dataclass(slots=True)
class _Target:
    name: str
    url: Secret
    error: str = ""  # of the last delivery
    check_error: str = ""  # of the validation or a test message; it does not delay deliveries
    backoff_s: float = 0.0
    retry_at: float = -math.inf
    task: asyncio.Task[None] | None = None


class AlertNotifier:
    """`get_waiting_reason` returns why the node has no engine yet, or "" once it has one."""

    def __init__(
        self, core: ProcessCore, monitor: AlertMonitor, get_waiting_reason: Callable[[], str]
    ) -> None:
        self._core, self._monitor, self._get_waiting_reason = core, monitor, get_waiting_reason
        settings = core.settings
        self._targets = [_Target(*t) for t in delivery.name_targets(settings.alert_urls).items()]
        self._ledger = Ledger()
        self._files = LedgerFiles(
            self._ledger, settings.node, settings.local_drive_paths, core.machine.files
        )
        self._clear_since: dict[str, float] = {}
        self._fewest_losses: dict[int, int] = {}  # since the incident with this `changed_ms`
        self._waiting_since = math.inf
        self._notices_of_peers: tuple[str, ...] = ()

    async def run(self) -> None:
        core = self._core
        await asyncio.gather(core.clock.sleep(START_DELAY_S), self._validate_urls())
        core.membership.set_heartbeat_value(_CAN_SEND, 1)
        while True:
            try:
                await self._run_once()
            except Exception:  # a bug here must not stop the node
                core.log.error("alert notification failed", reason=traceback.format_exc())
            await core.clock.sleep(INTERVAL_S)

    async def _validate_urls(self) -> None:
        """A mistyped URL must not stay unnoticed until the first alert."""
        for target in self._targets:
            if error := await delivery.send_message(target.url, None):
                target.check_error = error
                self._core.log.warning("alert target failed", target=target.name, reason=error)

    async def stop(self) -> None:
        """Lets running deliveries finish, so that the next sender does not repeat them."""
        if self._core.membership.local_heartbeat_value(_CAN_SEND):
            self._core.membership.set_heartbeat_value(_CAN_SEND, 0)
        if tasks := self._list_deliveries():
            await asyncio.wait(tasks, timeout=DRAIN_S)
        for task in tasks:
            task.cancel()

    async def send_test_message(self) -> dict[str, str]:
        """Returns the error of each target, which is "" if it accepted the message."""
        node = self._core.settings.node
        if not self._targets:
            raise ClientError(
                f"{node} has no alert targets, so it notifies no one. Set HOLDFAST_ALERT_URLS, restart the node, "
                "and test again"
            )
        message = build_test_message(node).omit_single_node(self._core.node_names)
        sends = (delivery.send_message(target.url, message) for target in self._targets)
        errors = await asyncio.gather(*sends)
        for target, error in zip(self._targets, errors, strict=True):
            target.check_error = error
            if not error:
                self._record_result(target, "")
        return {target.name: error for target, error in zip(self._targets, errors, strict=True)}

    def list_notices(self) -> tuple[str, ...]:
        """Describes the failing targets of all nodes, because any node can become the sender."""
        of_peers = self._notices_of_peers if self._find_sender() else ()
        return (*self._describe_failures(), *of_peers)

    def _describe_failures(self, without: _Target | None = None) -> tuple[str, ...]:
        # Other nodes do not retry, so their last delivery is outdated.
        is_sender = self._is_sender()
        return tuple(
            f"{self._core.settings.node} cannot send alerts to target {target.name} of HOLDFAST_ALERT_URLS: "
            f"{error}"
            for target in self._targets
            if target is not without
            and (error := (is_sender and target.error) or target.check_error)
        )

    # ---- every node -----------------------------------------------------------------------------
    def handle_request(self, request: AlertSyncRequest) -> NodeAlerts:
        self._ledger.merge(request.incidents)
        own = f"{self._core.settings.node} "
        self._notices_of_peers = tuple(each for each in request.notices if not each.startswith(own))
        sent = {each.alert.key: each for each in request.incidents}
        newer = (each for key, each in self._ledger.incidents.items() if sent.get(key) != each)
        return replace(self._build_report(), incidents=tuple(newer))

    def _build_report(self) -> NodeAlerts:
        if waiting := self._get_waiting_reason():  # the engine's job does not run yet
            self._monitor.evaluate_if_due(self._core.clock.now)
        faults = {
            drive.path: drive.detail or f"the drive is {drive.state.name.lower()}"
            for drive in self._core.dispatcher.local_drives()
            if drive.state is not DriveState.ONLINE
        }

        def add_cause(alert: Alert) -> Alert:
            cause = waiting if alert.name == NODE_NOT_SERVING else faults.get(alert.drive, "")
            return replace(alert, cause=escape_line(cause))

        return NodeAlerts(
            tuple(map(add_cause, self._monitor.active)),
            self._monitor.pending,
            is_serving=not waiting,
            is_sending=self._is_sender() or bool(self._list_deliveries()),
            notices=self._describe_failures(),
        )

    def _can_send(self, node: str) -> bool:
        membership = self._core.membership
        if node == self._core.settings.node:
            return bool(membership.local_heartbeat_value(_CAN_SEND))
        is_online = node in membership.online_peers()
        return is_online and bool(membership.peer_heartbeat_value(node, _CAN_SEND))

    def _find_sender(self) -> str:
        return next(filter(self._can_send, self._core.node_names), "")

    def _is_sender(self) -> bool:
        return self._find_sender() == self._core.settings.node

    def _list_deliveries(self) -> list[asyncio.Task[None]]:
        return [each.task for each in self._targets if each.task and not each.task.done()]

    async def _save(self) -> None:
        drives = self._core.dispatcher.local_drives()
        await self._files.synchronize([d.path for d in drives if d.state is DriveState.ONLINE])

    # ---- the sender -----------------------------------------------------------------------------
    async def _run_once(self) -> None:
        await self._save()
        if not self._is_sender():
            self._clear_since, self._waiting_since = {}, math.inf
            return
        reports = await self._exchange()
        if self._should_wait_for_peer(reports):
            return
        before = dict(self._ledger.incidents)
        self._update_ledger({self._core.settings.node: self._build_report(), **reports})
        if self._ledger.incidents != before:  # a successor must know what remains to be sent
            await asyncio.gather(self._save(), self._exchange())
        if self._is_sender():
            for target in self._targets:
                self._start_delivery_if_due(target)

    async def _exchange(self) -> dict[str, NodeAlerts]:
        """Returns the reports of the peers that respond."""
        core = self._core
        request = AlertSyncRequest(tuple(self._ledger.incidents.values()), self.list_notices())
        payload, deadline = msgspec.msgpack.encode(request), core.clock.monotonic() + _CALL_S
        calls: FanOut[str, bytes] = FanOut()
        for peer in core.membership.online_peers():
            calls.add(peer, core.peers.call(peer, RpcMethod.ADMIN, payload, deadline=deadline))
        await calls.wait_for_responsive_nodes(core.membership.is_offline)
        reports = {
            peer: msgspec.msgpack.decode(response, type=NodeAlerts)
            for peer, response in calls.results.items()
        }
        for report in reports.values():
            self._ledger.merge(report.incidents)
        self._notices_of_peers = tuple(n for peer in sorted(reports) for n in reports[peer].notices)
        return reports

    def _should_wait_for_peer(self, reports: Mapping[str, NodeAlerts]) -> bool:
        """Waits for the previous sender, but not for long: a repeated message is better than none."""
        now = self._core.clock.monotonic()
        may_be_sending = any(
            reports[peer].is_sending if peer in reports else self._can_send(peer)
            for peer in self._core.membership.online_peers()
        )
        self._waiting_since = min(self._waiting_since, now) if may_be_sending else math.inf
        return may_be_sending and now - self._waiting_since < HANDOVER_S

    def _update_ledger(self, reports: Mapping[str, NodeAlerts]) -> None:
        clock, ledger = self._core.clock, self._ledger
        for node, report in reports.items():
            for alert in report.firing:
                ledger.record_firing(alert, node, (t.name for t in self._targets), clock.now())
        self._repeat_for_new_losses(reports)
        # After a restart, an alert is pending again although its cause never ended.
        present = {a.key for report in reports.values() for a in report.firing + report.pending}
        serving = {node for node, report in reports.items() if report.is_serving}

        def is_clear(incident: Incident) -> bool:
            """A drive's alert does not resolve because its node went offline, but does if the node was removed."""
            reporters = set(incident.nodes).intersection(self._core.node_names)
            is_known = bool(serving & reporters if reporters else serving)
            return is_known and incident.alert.key not in present

        now = clock.monotonic()
        self._clear_since = {
            key: self._clear_since.get(key, now)
            for key, incident in ledger.incidents.items()
            if incident.is_firing and is_clear(incident)
        }
        for key, since in self._clear_since.items():
            if now - since >= RESOLVE_AFTER_S:
                ledger.record_resolved(ledger.incidents[key], clock.now() - (now - since))

    def _repeat_for_new_losses(self, reports: Mapping[str, NodeAlerts]) -> None:
        """An object that stays unreadable must not hide later losses."""
        alerts = {node: a for node, report in reports.items() for a in report.firing if a.losses}
        if not alerts:
            return
        worst, now_s = max(alerts.values(), key=lambda a: a.losses), self._core.clock.now()
        known = self._ledger.incidents[worst.key]
        fewest = self._fewest_losses.get(known.changed_ms, known.alert.losses)
        if worst.losses > fewest:
            if abs(now_s - known.changed_ms / 1000) >= REPEAT_AFTER_S:
                self._ledger.record_worse(worst, now_s)
        elif all(node in reports and reports[node].is_serving for node in known.nodes):
            pending = (a.losses for report in reports.values() for a in report.pending)
            # A node that has just restarted counts too.
            self._fewest_losses = {known.changed_ms: min(fewest, max([worst.losses, *pending]))}

    def _start_delivery_if_due(self, target: _Target) -> None:
        clock = self._core.clock
        if (target.task and not target.task.done()) or clock.monotonic() < target.retry_at:
            return
        undelivered = self._ledger.list_undelivered(target.name, clock.now())
        # An alert that has already ended is sent when it resolves, or when it returns.
        if due := select_most_urgent(
            i for i in undelivered if not (i.is_firing and i.alert.key in self._clear_since)
        ):
            target.task = asyncio.create_task(self._deliver(target, due))

    async def _deliver(self, target: _Target, incidents: list[Incident]) -> None:
        offline = list(filter(self._core.membership.is_offline, self._core.peers.peers))
        message = build_message(incidents, self._describe_failures(without=target), offline)
        message = message.omit_single_node(self._core.node_names)
        error = await delivery.send_message(target.url, message)
        self._record_result(target, error)
        if not error:
            self._core.log.info("alert sent", target=target.name, title=message.title)
            self._ledger.record_delivery(target.name, incidents)
            await asyncio.gather(self._save(), self._exchange())

    def _record_result(self, target: _Target, error: str) -> None:
        target.error = error
        target.backoff_s = min(2 * target.backoff_s or FIRST_RETRY_S, MAX_RETRY_S) if error else 0.0
        target.retry_at = self._core.clock.monotonic() + target.backoff_s
        if error:
            self._core.log.warning("alert target failed", target=target.name, reason=error)
        else:
            target.check_error = ""
