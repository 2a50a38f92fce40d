"""Tests that the services of a running engine follow changes of its nodes and sets."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry

from node.api.peer.identity_broadcast import PeerIdentityBroadcaster
from node.base.errors import OutcomeUnknown
from node.base.limits import MIB
from node.cluster.rpc.methods import RpcMethod
from node.runtime.observe.metrics.quorum import QuorumMetrics
from node.services.identity.announcements import announce_to_quorum
from node.services.objects.capacity import read_capacity, summarize_drives
from tests.fakes.in_process_cluster import InProcessCluster, simulate


def test_only_voters_count_towards_the_majority_of_an_identity_change():
    async def scenario(world):
        node = world.node(1)
        for peer in world.up():
            peer.handlers[RpcMethod.IDENTITY] = lambda _, version: asyncio.sleep(0, version)
        topology = replace(node.engine.topology, voters=world.names[2:])
        broadcaster = PeerIdentityBroadcaster(node.peers, node.membership, lambda: topology)

        def announce():
            work = announce_to_quorum(broadcaster, world.clock, 2, 7, world.clock.monotonic() + 5)
            return world.spawn(node.process, work)

        await announce()
        world.power_off(4)
        await world.detect_failures()
        with pytest.raises(OutcomeUnknown):
            await announce()

    simulate(scenario, drives=1)


def test_capacity_counts_each_pool_of_a_node_and_no_spare():
    world = InProcessCluster(nodes=2, drives=2, pools=(1, 1), clock=SimpleNamespace())
    apart = world.topology(me := world.names[0])
    sets = [
        replace(s, slots=tuple(replace(d, node=me, drive=2 * s.index + d.drive) for d in s.slots))
        for s in apart.sets
    ]
    topology = replace(apart, sets=tuple(sets), weights=(1, 4), has_layout=True)
    ids = [*(disk.drive_id for disk in world.all_disks()), b"spare"]
    drives = {
        drive: SimpleNamespace(total_bytes=mib * MIB, free_bytes=mib * MIB // 2, reserve_bytes=0)
        for drive, mib in zip(ids, (10, 12, 40, 44, 2), strict=True)
    }
    membership = SimpleNamespace(local_heartbeat_value=summarize_drives(topology, drives).get)
    cluster = SimpleNamespace(me=me, topology=topology, membership=membership)
    assert read_capacity(cluster) == (50 * MIB, 25 * MIB)


def test_a_dropped_set_leaves_no_gauge_behind():
    metrics = QuorumMetrics(registry := CollectorRegistry())
    metrics.set_required_spare_shards({0: 1, 1: 1})
    for index in (0, 1):
        metrics.record_set_health(index, 0, -1, -1)
        metrics.set_full(index, True)
    metrics.set_required_spare_shards({1: 1})
    gauges = (family for family in registry.collect() if family.name.startswith("holdfast_set_"))
    assert {sample.labels["set"] for family in gauges for sample in family.samples} == {"1"}
