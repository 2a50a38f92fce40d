"""Collects the notices for operators that appear in the console and in `holdfast status`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from node.app.status.interfaces import NodeStatusSource
from node.app.takeover_start import list_takeover_notices
from node.cluster.drives.startup_classification import find_node_replacements
from node.cluster.state.heartbeat_fields import LISTED
from node.cluster.state.membership import PeerStatus


def collect_operator_notices(
    node: NodeStatusSource, not_ready: Iterable[str], *, replication: str, inventory: str
) -> tuple[str, ...]:
    """Returns one sentence per problem. The arguments are the reasons why the node or a job is blocked, if any."""
    faults = {} if node.certificate_monitor is None else node.certificate_monitor.faults
    found = [
        *not_ready,
        *faults.values(),
        *_describe_peer_connection_failures(node, faults),
        *_describe_volume_list_mismatches(node),
    ]
    found += node.formation.bootstrap.waiting_for
    if node.formation.bootstrap.cluster is not None:
        found += [
            f"{new} is configured instead of {old}: start it, set the same HOLDFAST_VOLUMES "
            f"on every node, and run `holdfast node replace {old} {new}`"
            for old, new in find_node_replacements(
                node.core.settings, node.formation.bootstrap.cluster
            )
        ]
    found += node.formation.upgrade.list_warnings()
    found += [
        f"{drive.path}: {drive.usage.journal_problem}"
        for drive in node.core.dispatcher.local_drives()
        if drive.usage is not None and drive.usage.journal_problem
    ]
    found += node.core.metrics.list_warnings()
    found += node.notifier.list_notices()
    if node.engine is not None and node.engine.identity.replica.committer.needs_rewrap:
        found.append(
            "users and keys are not yet encrypted with the new cluster secret, which needs a cluster that "
            "accepts writes: keep the previous secret and every holdfast.env until then"
        )
    found += list_takeover_notices(node.engine) if node.engine else ()
    token = None if node.maintenance is None else node.maintenance.vault_token
    if token is not None and token.notice:
        found.append(token.notice)
    if node.engine is not None and (paused := node.engine.scheduler.controls.settings.paused):
        found.append(f"paused jobs: {', '.join(sorted(paused))}; see `holdfast jobs`")
    if replication:
        found.append(f"replication is blocked: {replication}")
    if inventory:
        found.append(f"an inventory report is blocked: {inventory}")
    return tuple(dict.fromkeys(found))


def _describe_peer_connection_failures(
    node: NodeStatusSource, faults: Mapping[str, str]
) -> list[str]:
    """Describes peer connection failures, except those that an offline node or a TLS fault already explains."""
    explained = node.core.peers.peers if node.core.settings.node in faults else faults
    return [
        failure.message if failure.message.startswith(peer) else f"{peer}: {failure.message}"
        for peer, failure in node.core.peers.link_failures().items()
        if failure.reason != "unreachable"
        or (node.core.membership.peer_state(peer).status is PeerStatus.UP and peer not in explained)
    ]


def _describe_volume_list_mismatches(node: NodeStatusSource) -> list[str]:
    if (cluster := node.formation.bootstrap.cluster) is not None and cluster.has_layout:
        return []  # the lists only bootstrap the cluster
    mine = node.core.membership.local_heartbeat_value(LISTED)
    return [
        f"{state.name} has different drives or sites in HOLDFAST_VOLUMES than this node: set "
        "the same value on every node, and restart them one at a time"
        for state in node.core.membership.peer_states()
        if state.status is PeerStatus.UP and state.versions.get(LISTED, mine) != mine
    ]
