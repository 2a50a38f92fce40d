"""Collects the recent metrics of all responding nodes and merges them into one set of time series."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate

import msgspec

from node.api.admin import models
from node.app.admin.messages import MetricsHistoryRequest
from node.app.admin.peers import require_configured_node
from node.app.status.interfaces import NodeStatusSource
from node.cluster.quorum.fan_out import FanOut
from node.cluster.rpc.methods import RpcMethod
from node.runtime.observe.metric_types import CALL_BOUNDS_S, REQUEST_BOUNDS_S
from node.runtime.observe.metrics_history import HistoryPage, IntervalStats
from node.runtime.observe.samples import histogram_quantile

HISTORY_ASK_S = 1.5  # how long a chart waits for the other nodes

_page_decoder = msgspec.msgpack.Decoder(HistoryPage)


async def collect_metrics_history(
    node: NodeStatusSource, only_node: str, *, coarse: bool, deadline: float
) -> models.MetricsHistory:
    """Returns the metrics of one node, or of all nodes. Does not wait for offline or unresponsive nodes."""
    me, request = node.core.settings.node, MetricsHistoryRequest(coarse)
    queried_nodes = tuple(dict.fromkeys((me, *node.core.node_names)))
    if only_node:
        require_configured_node(node, only_node)
        queried_nodes = (only_node,)
    alive = node.core.membership.online_peers()
    payload = msgspec.msgpack.encode(request)
    until = min(deadline, node.core.clock.monotonic() + HISTORY_ASK_S)
    fan_out: FanOut[str, bytes] = FanOut()
    for peer in queried_nodes:
        if peer in alive:
            fan_out.add(peer, node.core.peers.call(peer, RpcMethod.ADMIN, payload, deadline=until))
    await fan_out.wait_for_responsive_nodes(node.core.membership.has_no_recent_traffic)
    pages = {peer: _page_decoder.decode(answer) for peer, answer in fan_out.results.items()}
    if me in queried_nodes:
        pages[me] = node.history.get_page(coarse=coarse)
    missing_nodes = tuple(
        models.UnreportedNode(
            node=name, reason=_describe_why_node_is_missing(name in alive, fan_out.errors.get(name))
        )
        for name in queried_nodes
        if name not in pages
    )
    return merge_histories(queried_nodes, pages, missing_nodes, now_s=node.core.clock.now())


def _describe_why_node_is_missing(alive: bool, error: BaseException | None) -> str:
    if not alive:
        return "offline"
    return f"request failed: {error}" if error is not None else "not responding"


def merge_histories(
    queried_nodes: Sequence[str],
    pages: Mapping[str, HistoryPage],
    missing_nodes: tuple[models.UnreportedNode, ...],
    *,
    now_s: float,
) -> models.MetricsHistory:
    """Merges the nodes' time series, aligning each node's clock to `now_s`."""
    step_s = max((page.step_s for page in pages.values()), default=1)
    rows: dict[int, list[IntervalStats]] = {}
    for page in pages.values():
        ahead = round((page.now_s - now_s) / step_s) * step_s  # clock offset, in full steps
        for step in page.steps:
            rows.setdefault(step.at_s - ahead, []).append(step)
    times = range(min(rows), max(rows) + 1, step_s) if rows else range(0)
    each = [rows.get(at_s, []) for at_s in times]
    return models.MetricsHistory(
        step_s=step_s,
        nodes=tuple(queried_nodes),
        silent=missing_nodes,
        at_s=tuple(times),
        heard=tuple(map(len, each)),
        requests_per_s=_compute_rates(each, "requests"),
        failed_per_s=_compute_rates(each, "failed"),
        received_per_s=_compute_rates(each, "received_bytes"),
        sent_per_s=_compute_rates(each, "sent_bytes"),
        answer_median_s=_compute_quantiles(each, "answers", REQUEST_BOUNDS_S, 0.5),
        answer_p99_s=_compute_quantiles(each, "answers", REQUEST_BOUNDS_S, 0.99),
        sync_median_s=_compute_quantiles(each, "syncs", CALL_BOUNDS_S, 0.5),
        sync_p99_s=_compute_quantiles(each, "syncs", CALL_BOUNDS_S, 0.99),
    )


def _compute_rates(
    rows: Iterable[list[IntervalStats]], field_name: str
) -> tuple[float | None, ...]:
    def total_rate(steps: list[IntervalStats]) -> float:
        return sum(getattr(step, field_name) / step.seconds for step in steps if step.seconds > 0)

    return tuple(round(total_rate(steps), 3) if steps else None for steps in rows)


def _compute_quantiles(
    rows: Iterable[list[IntervalStats]], field_name: str, bounds: Sequence[float], fraction: float
) -> tuple[float | None, ...]:
    found = []
    for steps in rows:
        counts = map(sum, zip(*(getattr(step, field_name) for step in steps), strict=True))
        cumulated = list(zip((*bounds, float("inf")), accumulate(counts), strict=False))
        seen = bool(cumulated) and cumulated[-1][1] > 0
        found.append(round(histogram_quantile(cumulated, fraction), 6) if seen else None)
    return tuple(found)
