"""Collects the problems that this node's components report."""

from __future__ import annotations

from collections.abc import Iterator

from node.app.status.interfaces import NodeStatusSource
from node.app.status.problems.clock import list_clock_problems
from node.app.status.problems.copies import list_copy_problems, list_remote_target_problems
from node.app.status.problems.standby import list_standby_problems
from node.app.takeover_start import list_takeover_problems
from node.base.limits import IDENTITY_CATCH_UP_TIMEOUT_S
from node.cluster.drives.startup_classification import find_node_replacements
from node.cluster.state.heartbeat_fields import LISTED
from node.cluster.state.membership import PeerStatus
from node.runtime.observe.health import IDENTITIES_NOT_LOADED
from node.runtime.observe.problems import Problem, make_problem


def list_own_problems(node: NodeStatusSource) -> Iterator[Problem]:
    """Yields the problems that only this node can see. Its status report takes them to the others."""
    me = node.core.settings.node
    for drive in node.core.dispatcher.local_drives():
        if drive.usage is not None and (reason := drive.usage.journal_problem):
            yield make_problem("JournalFailing", me + drive.path, f"{me}{drive.path}: {reason}")
    remedies = node.maintenance.slot_recovery.remedies if node.maintenance else {}
    for slot in node.core.dispatcher.damaged_slots():
        summary = f"{me}{slot.path} has a damaged slot, while its others work ({slot.detail})"
        yield make_problem(
            "SlotDamaged", me + slot.path, summary, remedies.get(slot.slot_id, ""), kind="drive"
        )
    yield from list_copy_problems(node.formation.bootstrap)
    if node.core.settings.replication_targets:
        yield from list_remote_target_problems(node.formation.bootstrap)
    if node.maintenance is not None:
        yield from node.maintenance.partial_restore.list_problems()
        yield from node.maintenance.slot_verifier.list_problems()
        yield from node.maintenance.collisions.list_problems()
        yield from node.maintenance.delivery.list_problems()
        if not node.maintenance.engine.write_gate.is_standby:  # it would refuse their remedies
            yield from node.maintenance.resync.monitor.list_problems()
        yield from node.maintenance.waiting.problems
    if node.audit is not None and (reason := node.audit.describe_problem()):
        yield make_problem("AuditLogBlocked", me, f"the audit log of {me} {reason}")
    if (engine := node.engine) is None:
        return
    if node.maintenance is not None:
        yield from node.maintenance.returned_drives.list_problems()
    if link := engine.standby.control.get_cached_status():
        yield from list_standby_problems(link)
    for job, reason in engine.scheduler.blocked.list_lasting().items():
        yield make_problem(
            "JobBlocked", job, f"the job {job} is blocked on {me} ({reason})", kind="job"
        )
    for job, reason in engine.list_failing_jobs().items():
        yield make_problem(
            "JobFailing", job, f"the job {job} keeps failing on {me} ({reason})", kind="job"
        )


def list_observed_problems(node: NodeStatusSource) -> Iterator[Problem]:
    """Yields the problems of this node's view of the cluster. Each node finds them for itself."""
    me, bootstrap = node.core.settings.node, node.formation.bootstrap
    yield from _list_readiness_problems(node)
    yield from _list_connection_problems(node)
    yield from _list_volume_list_problems(node)
    code = "DriveNotInUse" if bootstrap.cluster else "NodeNotServing"
    yield from (make_problem(code, me, reason) for reason in bootstrap.waiting_for)
    yield from node.formation.upgrade.list_problems()
    yield from _list_predicted_problems(node)
    yield from (
        make_problem("AlertTargetFailing", "", text) for text in node.notifier.list_notices()
    )
    if node.maintenance and (token := node.maintenance.vault_token) and token.notice:
        yield make_problem(token.problem_code, me, token.notice)
    if (engine := node.engine) is None:
        return
    if engine.identity.replica.committer.needs_rewrap:
        summary = (
            "users and keys are not yet encrypted with the new cluster secret, which needs a cluster that "
            "accepts writes"
        )
        yield make_problem("SecretRotationIncomplete", "", summary)
    yield from list_takeover_problems(engine)
    yield from node.takeover.problems
    if node.clock_keeper is not None:
        yield from list_clock_problems(node.clock_keeper)
    if paused := engine.scheduler.controls.settings.paused:
        yield make_problem("JobPaused", "", f"paused jobs: {', '.join(sorted(paused))}")


def _list_readiness_problems(node: NodeStatusSource) -> Iterator[Problem]:
    me, engine = node.core.settings.node, node.engine
    ready, details = node.health.check_read_ready()
    reasons = details["reasons"]
    if engine is None:
        yield from (make_problem("NodeNotServing", me, reason) for reason in reasons)
        return
    if error := engine.identity.directory_error_message:
        yield make_problem("IdentitiesUnreadable", "", error)
        reasons = [
            each for each in reasons if each != IDENTITIES_NOT_LOADED
        ]  # waiting does not help
    has_quorum = all(each["read_tolerance"] >= 0 for each in details["sets"])
    code, subject = ("NodeNotReady", me) if has_quorum else ("ReadQuorumLost", "")
    yield from (make_problem(code, subject, reason) for reason in reasons)
    if ready and (lag_s := engine.identity.directory_lag_s) > IDENTITY_CATCH_UP_TIMEOUT_S:
        summary = f"identities are {lag_s:.0f} s out of date: only the root user can authenticate"
        yield make_problem("IdentitiesOutdated", me, summary)


def _list_connection_problems(node: NodeStatusSource) -> Iterator[Problem]:
    """Yields the TLS faults, and the failed connections that neither they nor an offline node explain."""
    core = node.core
    faults = {} if node.certificate_monitor is None else node.certificate_monitor.faults
    yield from (make_problem("PeerConnectionFailing", *fault) for fault in faults.items())
    explained = core.peers.peers if core.settings.node in faults else faults
    for peer, failure in core.peers.link_failures().items():
        if failure.reason != "unreachable" or (
            core.membership.peer_state(peer).status is PeerStatus.UP and peer not in explained
        ):
            prefix = "" if failure.message.startswith(peer) else f"{peer}: "
            yield make_problem("PeerConnectionFailing", peer, prefix + failure.message)


def _list_volume_list_problems(node: NodeStatusSource) -> Iterator[Problem]:
    cluster, membership = node.formation.bootstrap.cluster, node.core.membership
    if cluster is None or not cluster.has_layout:  # with one, the lists only bootstrap the cluster
        mine = membership.local_heartbeat_value(LISTED)
        for peer in membership.peer_states():
            if peer.status is PeerStatus.UP and peer.versions.get(LISTED, mine) != mine:
                summary = (
                    f"{peer.name} has different drives or sites in HOLDFAST_VOLUMES than this node"
                )
                yield make_problem("VolumeListsDiffer", peer.name, summary)
    for old, new in find_node_replacements(node.core.settings, cluster) if cluster else ():
        remedy = f"start it, set the same HOLDFAST_VOLUMES on every node, and run `holdfast node replace {old} {new}`"
        yield make_problem(
            "VolumeListsDiffer", new, f"{new} is configured instead of {old}", remedy
        )


def _list_predicted_problems(node: NodeStatusSource) -> Iterator[Problem]:
    metrics, me = node.core.metrics, node.core.settings.node
    for prefix, group in ((me, metrics.condition.drives), ("", metrics.condition.peers)):
        for name, warning in group.list_warnings().items():
            code = "FailurePredicted" if group.members[name].failing else "ConditionDegraded"
            yield make_problem(code, prefix + name, warning)
    for pattern in metrics.cascades.active_patterns():
        summary = f"cascading failure: {pattern.replace('_', ' ')}"
        yield make_problem("CascadingFailureDetected", pattern, summary)
