"""Builds a bucket's replication status from the cluster-wide queues and resync state, on any node."""

from __future__ import annotations

from node.admin_api import models
from node.errors import CodedError
from node.model.replication import LATE, REPLICATION, stored_rules
from node.status.interfaces import Engine


async def replication(
    engine: Engine, bucket: str, problem: str, *, deadline: float
) -> models.Replication:
    """Returns the bucket's status. `problem` comes from the sending node. Raises if the bucket has no rules."""
    info = await engine.objects.head_bucket(bucket, deadline=deadline)
    if REPLICATION not in info.settings:
        raise CodedError(
            "ReplicationConfigurationNotFoundError", f"{bucket} has no replication configuration"
        )
    events = [event for event in await engine.replication.held() if event.bucket == bucket]
    names = {rule.destination for rule in stored_rules(info.settings[REPLICATION])}
    now_s = engine.cluster.clock.now()
    destinations = []
    for name in sorted(names | {event.target for event in events}):
        waiting = [event for event in events if event.target == name]
        # A resync, or a change of its tags, queues a version again.
        versions = {(event.key, event.record.removesuffix(LATE)) for event in waiting}
        times = [event.time_s for event in waiting]
        oldest_s = max(now_s - min(times), 0.0) if times else None
        destinations.append(models.Destination(name=name, waiting=len(versions), oldest_s=oldest_s))
    walk = await engine.walks.read(bucket, deadline=deadline)
    return models.Replication(
        bucket=bucket,
        destinations=tuple(destinations),
        problem=problem if events else "",
        resync=models.Resync(
            begun_s=walk.begun_s or None,
            everything=walk.everything,
            seen=walk.seen,
            lined_up=walk.lined_up,
            finished_s=walk.finished_s or None,
        ),
    )
