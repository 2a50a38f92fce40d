"""Builds the snapshot that the /health endpoints evaluate, from membership and local drives, without peer calls."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from node.app.status.interfaces import NodeStatusSource
from node.app.status.sets import SetState
from node.cluster.rpc.errors import TOO_OLD
from node.runtime.observe.health import ClusterSnapshot, SetLayout


def build_health_snapshot(node: NodeStatusSource) -> ClusterSnapshot:
    engine, me = node.engine, node.core.settings.node
    members = node.core.node_names if engine is None else engine.cluster.nodes
    names = members if me in members else (*members, me)
    # Heartbeats use a separate channel: a peer that sends them but is not yet connected cannot serve reads.
    online_peers = node.core.membership.online_peers()
    linked = (peer for peer in online_peers if peer in names and node.core.peers.is_connected(peer))
    alive = frozenset((me, *linked))
    incompatible = node.formation.handshake.incompatible_peers().items()
    differences = {peer: why for peer, why in incompatible if peer in node.core.node_names}
    too_old = tuple(
        f.message for f in node.core.peers.link_failures().values() if f.reason == TOO_OLD
    )
    not_ready = node.preparing_reason
    if differences:
        peer, why = next(iter(differences.items()))
        not_ready = f"configuration mismatch with {peer}: {'; '.join(why)}"
    if engine is None:
        faults = node.certificate_monitor.faults.values() if node.certificate_monitor else ()
        awaited = (*too_old, *faults, *node.formation.bootstrap.blockers)
        not_ready = f"waiting for the cluster: {awaited[0]}" if awaited else "starting"
        if awaited[1:]:
            not_ready += f"; {awaited[-1]}"  # a remedy follows its reasons
        return ClusterSnapshot(me=me, nodes=names, alive=alive, sets=(), not_ready_reason=not_ready)
    if me not in members:
        not_ready = "this node was removed from the cluster: stop it"
    cluster = engine.cluster
    shapes, offline = [], {}
    for view in cluster.views:
        online = cluster.online_slots(view) - cluster.rebuilding_slots(view)
        counts = Counter(view.node_of)  # with the vacant slots, which quorums include
        shapes.append(SetLayout(index=view.index, k=view.geometry.k, drives=counts))
        for member in view.members:
            missing = counts[member.node] - len(online.intersection(member.slots))
            if missing and member.node in alive:
                offline[member.node, view.index] = missing
    return ClusterSnapshot(
        me=me,
        nodes=names,
        alive=alive,
        sets=tuple(shapes),
        offline=offline,
        lock_servers=engine.count_ready_lock_servers(),
        lock_nodes=cluster.lock_servers,
        identity_ready=engine.identity.ready,
        not_ready_reason=not_ready,
        refused_peers=too_old,
        is_standby=engine.write_gate.is_standby,
    )


def add_set_states(snapshot: ClusterSnapshot, sets: Sequence[SetState]) -> ClusterSnapshot:
    return replace(
        snapshot,
        full_sets=tuple(each.view.index for each in sets if each.is_full),
        tolerance_limits={s.view.index: (s.read_tolerance, s.write_tolerance) for s in sets},
    )
