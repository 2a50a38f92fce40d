"""Takes and releases the write locks of keys.

The lock request travels with the read of the highest epochs, and the release with the commit notification, so an
uncontended lock costs no message. A contended write queues (locks.driver) and reads the epochs once it has the
lock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection

import msgspec

from locks.driver import HeldLock, LockService
from locks.errors import LockError, LockTimeout
from locks.messages import Acquire, LockMode, Owner, Release
from locks.messages import decode as decode_lock
from locks.messages import encode as encode_lock
from locks.round import LossCause, Round, RoundState
from node.base.errors import LockContended, QuorumLost
from node.base.limits import FINISH_TIMEOUT_S, LOCK_ATTEMPT_S, LOCK_LATE_S, MAX_CALL_S
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.cluster.quorum import messages
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, Reachability, SetMember, SetView
from node.cluster.quorum.epoch_cache import EpochCache
from node.cluster.quorum.fan_out import FanOut
from node.cluster.quorum.lookup import QuorumLookup
from node.runtime.observe.metrics.locks import LockMetrics


class LockedKey(msgspec.Struct):
    """A held key lock and the highest epochs known for the key."""

    resource: str
    release: bytes  # encoded Release; b"" if `held` is released instead or nothing is held
    held: HeldLock | None = None
    states: dict[int, drive_ops.KeyState] = {}
    highest: bytes = ep.ZERO

    @property
    def is_held(self) -> bool:
        return bool(self.release) or self.held is not None


class KeyLocks:
    """Manages the locks that this node takes for its writes."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        locks: LockService,
        epochs: EpochCache,
        incarnation: int,
        observer: LockMetrics,
        first_owner: int = 0,
    ) -> None:
        """`first_owner` is where this process's owner numbers start. Each process has its own range."""
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self._locks = locks
        self._usual_policy = locks.policy
        self._epochs = epochs
        self._incarnation = incarnation
        self._observer = observer
        self._owner_count = first_owner
        self._deferred: dict[str, LockedKey] = {}  # acknowledged, waiting for late votes

    def encode_acquire_and_release(self, resource: str, deadline: float) -> tuple[bytes, bytes]:
        """Returns encoded (acquire, release) requests for a new lock owner."""
        if self._deferred and (before := self._deferred.get(resource)) is not None:
            self.unlock_on_all_servers(before)  # the release travels ahead of the new request
        self._owner_count += 1
        owner = Owner(self._cluster.me, self._incarnation, self._owner_count)
        resources = (resource,)
        timeout_s = min(LOCK_ATTEMPT_S, deadline - self._clock.monotonic())
        revision = self._cluster.topology.voters_revision
        acquire = Acquire(resources, LockMode.WRITE, owner, timeout_s, False, revision)
        return encode_lock(acquire), encode_lock(Release(resources, owner))

    # ---- lock and highest epochs --------------------------------------------------------------------------
    async def acquire(
        self,
        view: SetView,
        key: bytes,
        name: tuple[str, str],
        epochs: bool,
        deadline: float,
        *,
        resource: str = "",
    ) -> LockedKey:
        """Locks a key and, with `epochs`, reads its highest epochs. Conditional writers read after locking.

        `resource` is locked in place of the key's write lock.
        """
        resource = resource or key_lock_resource(name)
        reachability = self._cluster.reachability(view)
        if not reachability.do_all_members_lock:
            # Nodes of a pool that is joining or draining grant no locks, so the epochs are read after locking.
            return await self.wait_for_lock_and_read_epochs(
                view, key, name, epochs, deadline, resource=resource
            )
        wait_s = min(
            self._cluster.backpressure.extend(LOCK_ATTEMPT_S), deadline - self._clock.monotonic()
        )
        request, release = self.encode_acquire_and_release(resource, deadline)
        fan_out: FanOut[str, bytes] = FanOut()
        states: dict[int, drive_ops.KeyState] = {}
        members, round_ = reachability.lock_servers, new_lock_round(reachability)
        wanted = view.read_quorum if epochs else 0
        for member in members:
            until = self._clock.monotonic() + wait_s
            reply = self._cluster.send_prepare(member, key, request, epochs=epochs, deadline=until)
            fan_out.add(member.node, reply)

        def enough() -> bool:
            self._apply_prepare_responses(view, fan_out, round_, states)
            return round_.state is RoundState.LOST or (
                round_.state is RoundState.WON and len(states) >= wanted
            )

        try:
            won = await fan_out.wait_until(lambda: enough() or round_.contended, wait_s)
            if won and round_.state is RoundState.PENDING:
                # The lock is contended. Healthy servers respond immediately, and waiting for an offline one would
                # cost both writers the whole attempt.
                won = await fan_out.wait_until(
                    enough, min(wait_s, self._cluster.backpressure.extend(LOCK_LATE_S))
                )
        except asyncio.CancelledError:
            self.send_release(round_.close(), release, deadline)
            raise
        if won and round_.state is RoundState.WON:
            return self._record_epochs(view, LockedKey(resource, release), states)
        is_contention = round_.cause in (LossCause.TAKEN, LossCause.DEADLOCK)
        lost_to_others = round_.state is RoundState.LOST and is_contention
        self.send_release(round_.close(), release, deadline)
        drives = sum(len(member.drives) for member in members)
        reachable = len(members) >= round_.quorum and drives >= view.read_quorum
        if not lost_to_others and not reachable:
            self._observer.on_timeout(lock_metric_label(name))
            raise QuorumLost(
                f"no quorum to lock the key: {len(round_.granted)} lock servers granted, "
                f"{round_.quorum} needed; {len(states)} drives responded, {view.read_quorum} "
                "needed"
            )
        return await self.wait_for_lock_and_read_epochs(
            view, key, name, epochs, deadline, taken=lost_to_others, resource=resource
        )

    async def wait_for_lock(
        self, resource: str, cls: str, *, taken: bool = False, deadline: float
    ) -> HeldLock:
        """Queues for a lock, with retries. `taken`: it is known to be held. Raises QuorumLost or LockContended."""
        return await self._acquire_from_lock_service(
            (resource,), cls, taken=taken, deadline=deadline
        )

    async def _acquire_from_lock_service(
        self, resources: Collection[str], cls: str, *, taken: bool, deadline: float
    ) -> HeldLock:
        while True:
            began = self._clock.monotonic()
            extra_s = self._cluster.backpressure.extend(0.0)
            self._locks.policy = (
                self._usual_policy.extend(extra_s) if extra_s else self._usual_policy
            )
            total_s = MAX_CALL_S if extra_s else None
            try:
                return await self._locks.acquire(
                    resources, LockMode.WRITE, deadline, cls, taken=taken, total_s=total_s
                )
            except LockTimeout as error:
                if not self._may_try_again(began, deadline):
                    raise QuorumLost("timed out waiting for a quorum of lock servers") from error
            except LockError as error:
                if not self._may_try_again(began, deadline):
                    raise LockContended("the key is locked by other writers") from error

    def _may_try_again(self, began: float, deadline: float) -> bool:
        """Returns whether the cluster is saturated, so that holders and servers are only slow.

        A prompt failure is a limit or a missing quorum, which waiting does not fix.
        """
        now = self._clock.monotonic()
        has_waited = now - began >= LOCK_ATTEMPT_S and deadline - now >= LOCK_ATTEMPT_S
        return has_waited and self._cluster.backpressure.delay_s > 0

    async def acquire_all(self, resources: Collection[str], deadline: float) -> HeldLock:
        """Takes many locks; each server grants all or none. Raises QuorumLost or LockContended."""
        for resource in self._deferred.keys() & set(resources):
            self.unlock_on_all_servers(self._deferred[resource])
        return await self._acquire_from_lock_service(
            resources, "object", taken=False, deadline=deadline
        )

    async def wait_for_lock_and_read_epochs(
        self,
        view: SetView,
        key: bytes,
        name: tuple[str, str],
        epochs: bool,
        deadline: float,
        *,
        taken: bool = False,
        resource: str = "",
    ) -> LockedKey:
        """Queues for a lock that is held (`taken`) or that timed out, then reads the highest epochs if `epochs`."""
        resource, label = resource or key_lock_resource(name), lock_metric_label(name)
        held = await self.wait_for_lock(resource, label, taken=taken, deadline=deadline)
        locked = LockedKey(resource, b"", held)
        try:
            if epochs:
                await self.read_epochs(view, key, locked, deadline)
        except BaseException:
            held.release()
            raise
        return locked

    def _apply_prepare_responses(
        self,
        view: SetView,
        fan_out: FanOut[str, bytes],
        round_: Round,
        states: dict[int, drive_ops.KeyState],
    ) -> None:
        while fan_out.results:
            node = next(iter(fan_out.results))
            response = messages.decode_prepared(fan_out.results.pop(node))
            if response.lock:
                round_.on_reply(node, decode_lock(response.lock))  # type: ignore[arg-type]
            member = view.by_node.get(node)
            if member is not None:
                _collect_key_states(states, member, response.states)
        for node in fan_out.errors:
            round_.on_error(node)

    def send_release(self, servers: tuple[str, ...], release: bytes, deadline: float) -> None:
        members = [SetMember(node, (), ()) for node in servers]
        self._cluster.send_commit_notification(
            members, messages.CommitNotification(release=release), deadline=deadline
        )

    async def read_epochs(
        self, view: SetView, key: bytes, locked: LockedKey, deadline: float
    ) -> None:
        states = await self._lookup.read_key_states(view, key, deadline=deadline)
        self._record_epochs(view, locked, states)

    def _record_epochs(
        self, view: SetView, locked: LockedKey, states: dict[int, drive_ops.KeyState]
    ) -> LockedKey:
        locked.states = states
        for state in states.values():
            locked.highest = max(locked.highest, state.highest)
            self._epochs.record_epoch_floor(view.index, state.floor)
        return locked

    def unlock_on_all_servers(self, locked: LockedKey) -> None:
        """Releases the lock ahead of the commit notification."""
        if locked.release:
            deadline = self._clock.monotonic() + FINISH_TIMEOUT_S
            self.send_release(self._cluster.non_offline_nodes(), locked.release, deadline)
        self.clear_local_lock_state(locked)

    def defer_unlock(self, locked: LockedKey) -> None:
        """Defers the unlock of an acknowledged write. This node's next write of the key releases it immediately."""
        self._deferred[locked.resource] = locked

    def clear_local_lock_state(self, locked: LockedKey) -> None:
        locked.release = b""
        if locked.held is not None:
            locked.held.release()
            locked.held = None
        if self._deferred.get(locked.resource) is locked:
            del self._deferred[locked.resource]


def new_lock_round(reachability: Reachability) -> Round:
    """Returns a lock round in which offline lock servers already count as failed."""
    round_ = Round(reachability.all_lock_servers, LockMode.WRITE)
    online_members = {member.node for member in reachability.lock_servers}
    for node in round_.take_servers_to_ask():
        if node not in online_members:
            round_.on_error(node)
    return round_


def key_lock_resource(name: tuple[str, str]) -> str:
    return f"object:{name[0]}/{name[1]}"


def lock_metric_label(name: tuple[str, str]) -> str:
    """Returns the metric label for a key's lock: object, bucket, iam or config, never the key itself."""
    bucket, key = name
    if bucket != SYSTEM_BUCKET or key.startswith(("multipart/", "part/")):
        return "object"
    if key.startswith("config/iam/"):
        return "iam"
    return "bucket" if key.startswith("buckets/") else "config"


def _collect_key_states(
    states: dict[int, drive_ops.KeyState], member: SetMember, answers: tuple[bytes, ...]
) -> None:
    for slot, data in zip(member.slots, answers, strict=False):
        reply = drive_ops.decode_reply(data)
        if isinstance(reply, drive_ops.KeyState):
            states[slot] = reply
