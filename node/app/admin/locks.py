"""Lists this node's locks, and force-releases a lock on all nodes."""

from __future__ import annotations

import asyncio

from locks.messages import ForceRelease, Reply
from node.api.admin import models
from node.app.status.interfaces import NodeStatusSource, require_maintenance
from node.base.limits import ADMIN_PAGE, LOCK_ATTEMPT_S
from node.cluster.quorum.fan_out import FanOut


class LockAdmin:
    def __init__(self, node: NodeStatusSource) -> None:
        self._node = node

    def list_locks(self, after: str | None = None) -> tuple[models.Lock, ...]:
        table = require_maintenance(self._node).engine.locks.collect_table()
        now = self._node.core.clock.monotonic()
        found = (
            table.snapshot(now, limit=ADMIN_PAGE)
            if after is None
            else table.list_by_name(now, after and after + "\0", limit=ADMIN_PAGE)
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

    async def force_release_lock(self, resource: str, *, deadline: float) -> bool:
        locks, membership = require_maintenance(self._node).engine.locks, self._node.core.membership
        held = locks.collect_table().list_by_name(
            self._node.core.clock.monotonic(), resource, limit=1
        )
        if not held or held[0].resource != resource:
            return False
        await locks.handle_request(ForceRelease(resource))
        fan_out: FanOut[str, Reply] = FanOut()
        for server in membership.online_peers():
            call = locks.transport.call(server, ForceRelease(resource), LOCK_ATTEMPT_S)
            task = asyncio.ensure_future(call)
            fan_out.add(server, task)
        await fan_out.wait_for_responsive_nodes(membership.has_no_recent_traffic)
        return True
