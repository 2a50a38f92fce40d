"""The cluster as this node shows it (node.admin_api.ports.ClusterView): membership, own drives, peers' facts."""

from __future__ import annotations

import asyncio
from importlib.metadata import version
from typing import TYPE_CHECKING, Any

import msgspec

from locks.messages import ForceRelease, Reply
from node.admin_api import models
from node.cluster.pools import LEVEL
from node.config.feature_levels import OLDEST
from node.errors import Unavailable
from node.limits import ADMIN_PAGE, LOCK_ATTEMPT_S
from node.model.buckets import BucketUsage
from node.quorum.fan_out import FanOut
from node.status import alerts as alert_facts
from node.status import departure
from node.status import encryption as encryption_facts
from node.status import history as history_facts
from node.status import members as member_facts
from node.status import pools as pool_facts
from node.status import recent as recent_facts
from node.status import repair as repair_facts
from node.status import replication as replication_facts
from node.status.departure import AskStanding, Leave, Standing
from node.status.facts import Accept, Facts, Pause, ReadLog, ReadTrace, ScrubNow, census_facts
from node.status.notices import notices

if TYPE_CHECKING:
    from node.status.parts import Engine, Node

_standing = msgspec.msgpack.Decoder(Standing)


class ClusterView:
    """See the module. Loaded with the console (node.console.loading)."""

    def __init__(self, node: Node, facts: Facts) -> None:
        self._node = node
        self._facts = facts

    def _engine(self) -> Engine:
        engine = self._node.engine
        if engine is None or not engine.started:
            raise Unavailable("the node is waiting for its cluster")
        return engine

    # ---- facts ----------------------------------------------------------------------------------
    def cluster(self) -> models.Cluster:
        node = self._node
        self._facts.looked()
        engine = node.engine
        topology = engine.topology if engine is not None else None
        ready, details = self._node.health.ready()
        now = node.clock.monotonic()
        facts = {name: (now - at, said) for name, (at, said) in self._facts.heard.items()}
        facts[node.settings.node] = (0.0, self._facts.own())
        durability: Any = topology.durability if topology else node.settings.durability or "strict"
        return models.Cluster(
            cluster_id=topology.cluster_id.hex() if topology else "",
            node=node.settings.node,
            version=version("holdfast"),
            parity=topology.parity if topology else 0,
            durability=durability,
            ready=ready,
            write_ready=self._node.health.ready_write()[0],
            notices=notices(
                node,
                details.get("reasons", ()),
                replication=self._replication_problem(),
                inventory=max(
                    (said.inventory_problem for said in self._facts.living().values()), default=""
                ),
            ),
            nodes=member_facts.nodes(node, facts),
            sets=member_facts.sets(engine.cluster) if engine is not None else (),
            placement=self.pools(),
            repair=self.repair(),
            lifecycle=repair_facts.lifecycle(self._facts.living().values()),
            holds=_holds(engine.usages.total) if engine is not None else None,
        )

    def repair(self) -> models.Repair:
        """The deepest queue that any living node reports; what all of them have repaired."""
        self._facts.looked()
        facts = self._facts.living()
        every = list(facts.values())
        queue = max(f.queue for f in every)
        repaired = sum(f.repaired for f in every)
        rate = self._facts.rate(repaired)
        return models.Repair(
            queue=queue,
            oldest_s=max(f.oldest_s for f in every) if queue else 0.0,
            undecided=max(f.undecided for f in every),
            undecided_oldest_s=max(f.undecided_oldest_s for f in every),
            repaired=repaired,
            rate_per_s=rate,
            eta_s=queue / rate if queue and rate > 0 else None,
            paused=any(f.paused for f in every),
            fills=tuple(
                repair_facts.fill(name, fill) for name, f in facts.items() for fill in f.fills
            ),
            census=repair_facts.newest_census(facts),
        )

    # ---- actions --------------------------------------------------------------------------------
    async def pause_repair(self, paused: bool, *, deadline: float) -> models.Repair:
        """Stored first, so that no restart forgets it; nodes that are not told now read it themselves."""
        await self._engine().pause.store(paused, deadline=deadline)
        await self._facts.tell(Pause(paused), deadline=deadline)
        return self.repair()

    def _replication_problem(self) -> str:
        return max(
            (facts.replication_problem for facts in self._facts.living().values()), default=""
        )

    async def replication(self, bucket: str, *, deadline: float) -> models.Replication:
        return await replication_facts.replication(
            self._engine(), bucket, self._replication_problem(), deadline=deadline
        )

    async def census(self, *, deadline: float) -> models.Census:
        """Taken now, while the caller waits."""
        engine = self._engine()
        await engine.census.take(deadline=deadline)
        facts = census_facts(engine.census, self._node.clock.monotonic())
        return repair_facts.census(self._node.settings.node, facts)

    def start_census(self) -> models.Census:
        """In the background of this node."""
        self._engine().census.request()
        return self.own_census()

    def own_census(self) -> models.Census:
        """The last one that this node took, and the progress of the one under way."""
        engine = self._engine()
        facts = census_facts(engine.census, self._node.clock.monotonic())
        return repair_facts.census(self._node.settings.node, facts)

    async def start_scrub(self, *, deadline: float) -> models.Scrub:
        """Every living node reads its drives from the beginning."""
        self._engine().scrubber.request()
        await self._facts.tell(ScrubNow(), deadline=deadline)
        return self.scrub()

    def scrub(self) -> models.Scrub:
        self._facts.looked()
        return repair_facts.scrub(self._facts.living())

    async def vault_keys(self) -> models.VaultKeys:
        return await encryption_facts.vault_keys(self._engine())

    async def key_step(
        self, wanted: models.KeyPass, *, rewrap: bool, deadline: float
    ) -> models.KeyStep:
        return await encryption_facts.key_step(
            self._engine(), wanted, rewrap=rewrap, deadline=deadline
        )

    def locks(self, after: str | None = None) -> tuple[models.Lock, ...]:
        table, now = self._engine().locks.table, self._node.clock.monotonic()
        found = (
            table.snapshot(now, limit=ADMIN_PAGE)
            if after is None
            else table.by_name(now, after and after + "\0", limit=ADMIN_PAGE)
        )
        return tuple(
            models.Lock(
                resource=entry.resource,
                holder=entry.owner.node,
                age_s=entry.age_s,
                waiters=entry.waiters,
                mode=entry.mode.name.lower(),
            )
            for entry in found
        )

    async def release_lock(self, resource: str, *, deadline: float) -> bool:
        """False where this node's lock server knows of no such lock."""
        locks, membership = self._engine().locks, self._node.membership
        held = locks.table.by_name(self._node.clock.monotonic(), resource, limit=1)
        if not held or held[0].resource != resource:
            return False
        await locks.ask(ForceRelease(resource))
        fan_out: FanOut[str, Reply] = FanOut()
        for server in membership.alive():
            call = locks.transport.call(server, ForceRelease(resource), LOCK_ATTEMPT_S)
            fan_out.add(server, asyncio.ensure_future(call))
        await fan_out.all_but(membership.is_quiet)
        return True

    async def accept_drive(
        self, node: str, path: str, *, rebuild: bool = False, deadline: float
    ) -> None:
        if node == self._node.settings.node:
            await self._facts.accept(path, rebuild=rebuild)
            return
        recent_facts.check_name(self._node, node)
        await self._facts.order(node, Accept(path, rebuild), deadline=deadline)

    # ---- pools ----------------------------------------------------------------------------------
    def pools(self) -> models.Pools:
        node, engine = self._node, self._node.engine
        cluster = node.forming.cluster
        peers = node.membership.states()
        drives = {name: facts.drives for name, (_, facts) in self._facts.heard.items()}
        drives[node.settings.node] = self._facts.own().drives
        return models.Pools(
            pools=pool_facts.pools(cluster, node.settings.pools, drives),
            revision=cluster.revision if cluster else 0,
            feature_level=min(
                [node.settings.feature_level, *(p.versions.get(LEVEL, OLDEST) for p in peers)]
            ),
            change=pool_facts.change(cluster),
            awaited=engine.pools.awaited if engine else (),
            move=pool_facts.move(self._facts.living())
            if cluster and cluster.former_weights
            else None,
        )

    async def add_pool(self, parity: int | None, *, deadline: float) -> models.Pools:
        await self._engine().pools.add(parity, deadline=deadline)
        return self.pools()

    async def drain_pool(self, number: int, *, force: bool, deadline: float) -> models.Pools:
        await self._engine().pools.drain(number - 1, force=force, deadline=deadline)
        return self.pools()

    async def remove_pool(self, number: int, *, deadline: float) -> models.Pools:
        await self._engine().pools.remove(number - 1, deadline=deadline)
        return self.pools()

    async def replace_node(self, old: str, new: str, *, deadline: float) -> models.Pools:
        await self._engine().pools.replace(old, new, deadline=deadline)
        return self.pools()

    # ---- nodes ------------------------------------------------------------------------------------
    async def standing(self, node: str, *, deadline: float) -> models.Standing:
        return await self._standing(node, AskStanding(), deadline)

    async def end_node(
        self, node: str, *, anew: bool, force: bool, deadline: float
    ) -> models.Standing:
        return await self._standing(node, Leave(anew, force), deadline)

    async def _standing(
        self, name: str, order: AskStanding | Leave, deadline: float
    ) -> models.Standing:
        if name == self._node.settings.node:
            said = await departure.answer(self._node, order, deadline=deadline)
        else:
            said = _standing.decode(
                await recent_facts.ask(self._node, self._facts, name, order, deadline)
            )
        return models.Standing(
            node=name,
            incarnation=said.incarnation,
            takes_writes=not said.hindrances,
            hindrances=said.hindrances,
        )

    # ---- what happened last -----------------------------------------------------------------------
    async def log(
        self, node: str, after: int | None, level: models.LogLevel, *, deadline: float
    ) -> models.Log:
        return await recent_facts.log(
            self._node, self._facts, node, ReadLog(after, level), deadline=deadline
        )

    async def trace(
        self, node: str, after: int | None, *, failed: bool, slow: bool, deadline: float
    ) -> models.Trace:
        order = ReadTrace(after, failed, slow)
        return await recent_facts.trace(self._node, self._facts, node, order, deadline=deadline)

    async def diagnosis(self, node: str, *, deadline: float) -> models.Diagnosis:
        return await recent_facts.diagnose(self._node, self._facts, node, deadline=deadline)

    async def history(self, node: str, *, coarse: bool, deadline: float) -> models.History:
        return await history_facts.history(
            self._node, self._facts, node, coarse=coarse, deadline=deadline
        )

    def alerts(self) -> models.Alerts:
        self._facts.looked()
        living = self._facts.living()
        alive = self._node.membership.alive()
        silent = tuple(
            models.Silent(
                node=name, reason="it has not said yet" if name in alive else "it is dark"
            )
            for name in self._node.settings.node_names
            if name not in living
        )
        return alert_facts.alerts(living, silent)

    def config(self) -> tuple[models.ConfigValue, ...]:
        return tuple(
            models.ConfigValue(name=name, value=value, origin=origin)
            for name, value, origin in self._node.settings.shown
        )


def _holds(total: BucketUsage | None) -> models.Holds | None:
    if total is None:
        return None
    return models.Holds(
        objects=total.objects + total.older_versions,
        size_bytes=total.size_bytes + total.older_bytes,
    )
