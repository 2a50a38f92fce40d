"""Issues fencing tokens, with which the drives refuse the late write of an operation that was overtaken.

A token is an epoch of one key. A commit with the token as its base succeeds only if the key has been neither written
nor fenced since. A new token is stored on a majority of the drives, so every later read sees that the older ones are
void. No clock and no lock is involved (decision 0037).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from node.base.errors import QuorumLost
from node.base.limits import COMMIT_ATTEMPTS
from node.base.model.conditions import ConcurrentWrite
from node.base.model.versions import is_object_or_delete_marker
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.cluster.quorum.cluster import Cluster, SetView
from node.cluster.quorum.key_locks import KeyLocks
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.quorum.slot_requests import run_ops_on_slots


def shared_token_of(found: LookupResult) -> bytes | None:
    """Returns the record's own epoch unless the key was fenced since. Other readers may hold the same token."""
    record = found.record
    return record.epoch if record is not None and record.epoch == found.highest_epoch else None


class KeyFencer:
    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        locks: KeyLocks,
        attempts: ep.AttemptIdGenerator,
    ) -> None:
        self._cluster = cluster
        self._lookup = lookup
        self._locks = locks
        self._attempts = attempts

    async def fence(
        self, view: SetView, found: LookupResult, former: SetView | None, *, deadline: float
    ) -> bytes:
        """Voids a key's tokens and returns a new one. Raises ConcurrentWrite if its record is no longer `found`."""
        key, lookup = found.key, self._lookup
        # Without the lock, the fence could split the votes of another write and leave it in doubt.
        locked = await self._locks.acquire(
            view, key, records.split_catalog_key(key), False, deadline
        )
        try:
            least = ep.ZERO if former is None else ep.min_epoch_after_relocation(view.revision)
            tokens = await self._store_tokens(
                view, {key: max(found.highest_epoch, least)}, deadline
            )
            if key not in tokens:
                raise QuorumLost("no quorum to fence the key")
            now = await lookup.find(view, key, fence=tokens[key], deadline=deadline)
            is_fenced = _is_fenced_by(now, tokens[key])
            if former is not None and not now.supersedes_previous_set:
                now = await lookup.fence_and_find_in_previous_set(former, key, deadline=deadline)
        finally:
            self._locks.unlock_on_all_servers(locked)
        if not is_fenced or _live_epoch(now) != _live_epoch(found):
            raise ConcurrentWrite()
        return tokens[key]

    async def fence_many(
        self, view: SetView, found: Sequence[LookupResult], *, deadline: float
    ) -> dict[bytes, bytes]:
        """Fences keys that the caller has locked and that are not moving. Returns the tokens of the unchanged ones."""
        tokens = await self._store_tokens(view, {f.key: f.highest_epoch for f in found}, deadline)
        now = await self._lookup.find_many_on_quorum(view, list(tokens), deadline=deadline)
        return {
            one.key: tokens[one.key]
            for one in found
            if one.key in now
            and _is_fenced_by(now[one.key], tokens[one.key])
            and _live_epoch(now[one.key]) == _live_epoch(one)
        }

    async def check_token(self, view: SetView, key: bytes, token: bytes, deadline: float) -> None:
        """Raises ConcurrentWrite if the token is void."""
        states = await self._lookup.read_key_states(view, key, deadline=deadline)
        if any(state.highest > token for state in states.values()):
            raise ConcurrentWrite()

    async def select_valid_tokens(
        self, view: SetView, tokens: Mapping[bytes, bytes], *, deadline: float
    ) -> dict[bytes, bytes]:
        now = await self._lookup.find_many_on_quorum(view, list(tokens), deadline=deadline)
        return {key: tokens[key] for key, one in now.items() if one.highest_epoch <= tokens[key]}

    async def _store_tokens(
        self, view: SetView, above: Mapping[bytes, bytes], deadline: float
    ) -> dict[bytes, bytes]:
        """Stores a new token for each key, and returns those that a majority of the drives has."""
        tokens = {key: self._new_token(view, epoch) for key, epoch in above.items()}
        holders: dict[bytes, set[int]] = {key: set() for key in tokens}  # of unfinished keys
        for attempt in range(COMMIT_ATTEMPTS):
            if not holders:
                break
            ops = [drive_ops.Fence(key, tokens[key]) for key in holders]
            slots = set(range(view.n)) - set.intersection(*holders.values())
            replies = await run_ops_on_slots(
                self._cluster,
                view,
                dict.fromkeys(slots, ops),
                deadline=deadline,
                # Slow nodes are awaited only if the others do not suffice.
                without=self._cluster.is_straggler if attempt < 2 else None,
            )
            for at, op in enumerate(ops):
                epochs = {
                    slot: state.highest
                    for slot, states in replies.items()
                    if isinstance(state := states[at], drive_ops.KeyState)
                }
                holders[op.key].update(epochs)
                if (highest := max(epochs.values(), default=ep.ZERO)) > op.epoch:
                    tokens[op.key], holders[op.key] = self._new_token(view, highest), set()
                elif len(holders[op.key]) > view.n // 2:
                    del holders[op.key]
        return {key: token for key, token in tokens.items() if key not in holders}

    def _new_token(self, view: SetView, above: bytes) -> bytes:
        self._cluster.check_placement_is_current(above, view)
        return ep.make_epoch(ep.epoch_number(above) + 1, self._attempts.next_id())


def _is_fenced_by(found: LookupResult, token: bytes) -> bool:
    return found.highest_epoch == token and found.is_safe_to_overwrite


def _live_epoch(found: LookupResult) -> bytes:
    return found.record.epoch if is_object_or_delete_marker(found.record) else b""
