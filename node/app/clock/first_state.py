"""Finds the trusted time of a store that has none stored: a new one, or one from 0.3.0 or earlier."""

from __future__ import annotations

import contextlib

from node.app.clock import rules
from node.app.core import ProcessCore
from node.app.engine import NodeEngine
from node.base.model.lifecycle_rules import LIFECYCLE
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.services.documents.store import DocumentCorrupt
from node.services.object_jobs.bucket_ranges import list_buckets_with_setting

# Older releases rewrite these while lifecycle rules, cold storage or access keys are in use.
_REWRITTEN_DOCUMENTS = ("lifecycle/progress", "cold/sweep", "config/iam/uses")


async def estimate_first_state(
    core: ProcessCore, engine: NodeEngine, created_s: float, system_s: float, deadline: float
) -> rules.ClockState:
    """Starts from the last time at which the store is known to have run."""
    times = [d.usage.counted_s for d in core.dispatcher.local_drives() if d.usage is not None]
    for name in _REWRITTEN_DOCUMENTS:
        with contextlib.suppress(DocumentCorrupt):
            if document := await engine.data_path.documents.read(name, deadline=deadline):
                times.append(document.mtime_ns / 1e9)
    # What was written since this start proves nothing, because it has the time that is in doubt.
    started_s, now_s = core.incarnation / 1000, core.clock.now()
    earlier = (each for each in times if not started_s <= each <= now_s)
    state = rules.ClockState(max(rules.EARLIEST_S, created_s, *earlier))
    if system_s - state.time_s <= rules.MAX_DOWNTIME_S:
        return state
    for setting in (LIFECYCLE, OBJECT_LOCK):
        if await list_buckets_with_setting(engine.objects, setting):
            return state
    # An idle store leaves few traces. With no object to lose, its upgrade should need no command.
    return rules.follow(state, system_s)
