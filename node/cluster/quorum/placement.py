"""Lets requests continue while the placement of keys changes (decision 0013)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial, wraps
from typing import Any, cast

from node.base.errors import PlacementChanged, PlacementRefused
from node.base.limits import REPAIR_DEADLINE_S
from node.base.protocol import drive_ops
from node.base.protocol.record import SYSTEM_BUCKET, catalog_key
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.slot_requests import run_ops_awaiting_slow_drives
from node.cluster.state.topology import Stamp

LAYOUT_WAIT_S = 10.0  # heartbeats normally bring a new layout within a second
LAYOUT_POLL_S = 0.05
_PROBE = drive_ops.Read(catalog_key(SYSTEM_BUCKET, "probe"))  # a key that never exists


def check_not_refused(replies: Iterable[drive_ops.Reply]) -> None:
    """Raises PlacementRefused if a drive knows a newer placement. Call it before reporting a lost quorum."""
    if any(map(drive_ops.is_placement_refusal, replies)):
        raise PlacementRefused("the layout has changed; try again")


async def wait_for_new_placement(
    cluster: Cluster, used: Stamp, error: PlacementChanged, deadline: float
) -> None:
    """Returns once this process has a newer placement than the `used` one. Otherwise raises `error`."""
    if not cluster.topology.has_layout and not isinstance(error, PlacementRefused):
        raise error
    until = min(deadline, cluster.clock.monotonic() + LAYOUT_WAIT_S)
    while cluster.topology.stamp == used:
        if cluster.clock.monotonic() >= until:
            raise error
        await cluster.clock.sleep(LAYOUT_POLL_S)


async def retry_on_new_placement[T](
    cluster: Cluster, attempt: Callable[[], Awaitable[T]], deadline: float
) -> T:
    """Repeats `attempt` under each newer placement. PlacementChanged never leaves a commit in doubt."""
    while True:
        used = cluster.topology.stamp
        try:
            return await attempt()
        except PlacementChanged as error:
            await wait_for_new_placement(cluster, used, error, deadline)


def follows_placement[Method: Callable[..., Awaitable[Any]]](method: Method) -> Method:
    """Applies `retry_on_new_placement` to a method that chooses its sets itself and is safe to repeat.

    The object must have a `cluster` or `_cluster`, and the method a keyword-only `deadline`.
    """

    @wraps(method)
    async def run(self: Any, *arguments: Any, **options: Any) -> Any:
        cluster = getattr(self, "_cluster", None) or self.cluster
        attempt = partial(method, self, *arguments, **options)
        return await retry_on_new_placement(cluster, attempt, options["deadline"])

    return cast("Method", run)


def group_sources_first(views: Sequence[SetView]) -> list[list[SetView]]:
    """Groups sets so that keys move only to later groups. Scanning in this order misses no moving key."""
    ranks = sorted({view.move_rank for view in views})
    return [[view for view in views if view.move_rank == rank] for rank in ranks]


async def scan_sources_first[T](
    views: Sequence[SetView], scan: Callable[[SetView], Awaitable[T]]
) -> list[T]:
    """Returns the results in the order of `views`. Outside a move, all scans run concurrently."""
    found: dict[SetView, T] = {}
    for group in group_sources_first(views):
        found.update(zip(group, await asyncio.gather(*map(scan, group)), strict=True))
    return [found[view] for view in views]


async def find_voting_slots(cluster: Cluster, view: SetView) -> set[int]:
    """Returns the slots that respond and are not being rebuilt. They have stored the view's placement and seal."""
    ops = dict.fromkeys(range(view.n), (_PROBE,))
    deadline = cluster.clock.monotonic() + REPAIR_DEADLINE_S
    replies = await run_ops_awaiting_slow_drives(cluster, view, ops, deadline=deadline)
    return {slot for slot, (reply,) in replies.items() if isinstance(reply, drive_ops.KeyState)}
