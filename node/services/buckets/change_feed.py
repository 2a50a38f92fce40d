"""Tells a background job which buckets were reconfigured, so that an idle job never has to enumerate them.

The feed collects the notices that invalidate cached buckets, which every release sends. Notices can be lost while a
node starts, fails or is cut off. The feed then reports a gap, and the job must look for changes itself. A brief
interruption can lose a notice unnoticed, so the feed also reports a gap every RECHECK_INTERVAL_S.
"""

from __future__ import annotations

from node.cluster.quorum.cluster import Cluster
from node.cluster.state.membership import PeerStatus
from node.services.buckets.registry import BucketRegistry

MAX_CHANGED_BUCKETS = 1000  # more changes count as a gap
RECHECK_INTERVAL_S = 3600.0


class BucketChangeFeed:
    """Collects the names of changed buckets for one job. It starts with a gap."""

    def __init__(self, buckets: BucketRegistry, cluster: Cluster) -> None:
        self._clock = cluster.clock
        self._recheck_at = 0.0
        self._changed: set[str] = set()
        self._has_gap = True
        buckets.cache.change_listeners.append(self._record_change)
        cluster.membership.add_peer_status_listener(self._on_peer_status_change)

    def take_changes(self) -> set[str] | None:
        """Returns the buckets that changed since the last call, or None after a gap."""
        now = self._clock.monotonic()
        changed = None if self._has_gap or now >= self._recheck_at else self._changed
        if changed is None:
            self._recheck_at = now + RECHECK_INTERVAL_S
        self._changed, self._has_gap = set(), False
        return changed

    def mark_gap(self) -> None:
        """Call this if the changes that were taken could not be handled, or another node handles them."""
        self._changed, self._has_gap = set(), True

    def _record_change(self, bucket: str) -> None:
        self._changed.add(bucket)
        if len(self._changed) > MAX_CHANGED_BUCKETS:
            self.mark_gap()

    def _on_peer_status_change(self, _peer: str, old: PeerStatus, new: PeerStatus) -> None:
        if PeerStatus.DEAD in (old, new):
            self.mark_gap()
