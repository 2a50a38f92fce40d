"""Decides how many versions and parts may be in flight to a remote target.

A long round trip needs many small versions in flight, while memory allows only a few large ones. So each size class
has a limit of its own, and small versions never wait behind large ones.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache

from node.base.config.parsers import MAX_TARGET_CONCURRENCY
from node.base.limits import KIB, MIB, MIN_CLIENT_BYTES_PER_S
from node.services.events.event_backlog import SizeClass

# For each target. The first three classes hold at most 16 MiB each.
UPLOADS_PER_NODE = {
    SizeClass.TINY: MAX_TARGET_CONCURRENCY,
    SizeClass.SMALL: 128,
    SizeClass.MEDIUM: 16,
    SizeClass.LARGE: 8,
}
CONCURRENCY_PER_NODE = 128
MAX_DEFAULT_CONCURRENCY = 256  # a single Holdfast node admits 384 small writes, running or waiting
MIN_CONCURRENCY = 8  # unless the operator sets less
_BANDWIDTH_PER_VERSION = 8 * KIB
# Servers end uploads that are too slow, so a low limit is divided among fewer of them.
_BANDWIDTH_PER_STREAM = 4 * MIN_CLIENT_BYTES_PER_S
_BANDWIDTH_PER_PART = 1 * MIB


@dataclass(frozen=True, slots=True)
class SendLimits:
    """The limits of the whole cluster for one target."""

    versions: int
    streamed_versions: int  # those among them that are MEDIUM or LARGE
    parts: int  # of one version


def is_streamed(size: SizeClass) -> bool:
    """Returns whether a bandwidth limit slows an upload down, instead of delaying its start."""
    return size >= SizeClass.MEDIUM


@lru_cache(256)
def compute_limits(bandwidth: int | None, concurrency: int | None, nodes: int = 1) -> SendLimits:
    versions = concurrency or min(CONCURRENCY_PER_NODE * nodes, MAX_DEFAULT_CONCURRENCY)
    streamed, parts = versions // 2, min(UPLOADS_PER_NODE[SizeClass.LARGE], versions)
    if bandwidth is not None:
        # More would only wait for the limit, and a pause of the job would have to wait for them.
        versions = min(versions, max(bandwidth // _BANDWIDTH_PER_VERSION, MIN_CONCURRENCY))
        parts = min(parts, max(bandwidth // _BANDWIDTH_PER_PART, 1))
        streamed = min(versions // 2, bandwidth // (parts * _BANDWIDTH_PER_STREAM))
    return SendLimits(versions, max(streamed, 1), parts)
