"""Stops and reports stored replication rules whose destination belongs to another account or to cold storage.

PutBucketReplication refuses such rules. But an older release or a restore may have stored them, and settings change.
"""

from __future__ import annotations

from collections.abc import Iterator

from iam.entities import owner_display_name
from node.base.errors import NoSuchBucket
from node.base.limits import REPLICATION_OPEN_S
from node.base.model.buckets import BucketInfo
from node.base.model.replication import REPLICATION, parse_stored_destinations, parse_stored_rules
from node.cluster.quorum.cluster import Cluster
from node.runtime.observe.problems import Problem, make_problem
from node.services.buckets.registry import BucketRegistry
from node.services.replication.outbox import target_of
from node.services.replication.remote_owners import (
    DEFAULT_ACCOUNT,
    RemoteBucketOwners,
    make_refusal,
)
from node.services.replication.remote_uses import RemoteUses, iter_buckets

REVIEW_INTERVAL_S = 86400.0
_MAX_REPORTED = 20  # the next ones appear as these are resolved


class CollisionGuard:
    """Each node checks what it sends, and reports what it finds. The leader node also reviews all rules."""

    def __init__(
        self,
        cluster: Cluster,
        buckets: BucketRegistry,
        owners: RemoteBucketOwners,
        targets: frozenset[str],
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._buckets = buckets
        self._owners = owners
        self._targets = targets
        self._next_review_at = 0.0
        self._collisions: dict[tuple[str, str], str] = {}  # summaries by bucket and destination

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + REPLICATION_OPEN_S

    async def admit_delivery(self, bucket: str, destination: str, *, deadline: float) -> bool:
        """Raises AccessDenied for a colliding rule, so its versions stay queued. Returns False once it is removed."""
        info = await self._buckets.get(bucket, deadline=deadline)
        if await self._check(info, destination, None, deadline):
            return True
        if _has_enabled_rule(info, destination):
            raise make_refusal(destination)
        return False

    async def _check(
        self, info: BucketInfo, destination: str, uses: RemoteUses | None, deadline: float
    ) -> bool:
        """Returns whether the bucket may write to the destination, and updates the list of collisions."""
        refusal = await self._owners.check_stored_rule(
            info.owner, destination, uses, deadline=deadline
        )
        if refusal and _has_enabled_rule(info, destination):
            owner = owner_display_name(info.owner)
            summary = f"the bucket {info.name} of {owner} is not replicated, because {refusal}"
            self._collisions[info.name, destination] = summary
        else:
            self._collisions.pop((info.name, destination), None)
        return not refusal

    def is_due(self) -> bool:
        return self._is_review_due() or bool(self._collisions)

    def _is_review_due(self) -> bool:
        if not self._targets or not self._cluster.is_leader():
            self._next_review_at = 0.0
            return False
        return self._clock.monotonic() >= self._next_review_at

    async def run_once(self) -> None:
        """Reviews all rules on a new leader node and then daily. In between, checks only the reported ones."""
        if self._is_review_due():
            await self._review_all_rules()
            self._next_review_at = self._clock.monotonic() + REVIEW_INTERVAL_S
        for bucket, destination in sorted(self._collisions)[:_MAX_REPORTED]:
            try:
                info = await self._buckets.get(bucket, deadline=self._new_deadline())
            except NoSuchBucket:
                info = None
            if info is not None and _has_enabled_rule(info, destination):
                await self._check(info, destination, None, self._new_deadline())
            else:
                self._collisions.pop((bucket, destination), None)

    async def _review_all_rules(self) -> None:
        """Also stores the claims of idle rules and of cold storage, whose data remains if they are removed."""
        uses = await self._owners.list_uses(self._new_deadline)
        for destination in self._owners.cold_buckets:
            await self._owners.check_stored_rule(
                DEFAULT_ACCOUNT, destination, uses, deadline=self._new_deadline()
            )
        async for info in iter_buckets(self._buckets, REPLICATION, self._new_deadline):
            for destination in parse_stored_destinations(info.settings[REPLICATION]):
                if target_of(destination) in self._targets:
                    await self._check(info, destination, uses, self._new_deadline())

    def list_problems(self) -> Iterator[Problem]:
        for (_, destination), summary in sorted(self._collisions.items())[:_MAX_REPORTED]:
            yield make_problem("ReplicationCollision", target_of(destination), summary)


def _has_enabled_rule(info: BucketInfo, destination: str) -> bool:
    text = info.settings.get(REPLICATION)
    rules = parse_stored_rules(text) if text else ()
    return any(rule.destination == destination for rule in rules)
