"""Loads, advances and stores the trusted time.

Every node applies the rules to the median of the online nodes' clocks, so it needs no leader and no writable drive to
keep time. The leader stores its state in a document, and the other nodes adopt each new version of it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from datetime import datetime
from typing import Protocol

import msgspec
from msgspec.structs import replace

from node.app.clock import rules
from node.app.clock.first_state import estimate_first_state
from node.app.clock.rules import ClockState
from node.app.core import ProcessCore
from node.app.engine import NodeEngine
from node.base.errors import ClientError, HoldfastError, LockContended
from node.base.limits import COMMIT_ATTEMPTS
from node.cluster.rpc.methods import RpcMethod
from node.runtime.trusted_clock import ClockSetting
from node.services.documents.store import DocumentConflict

DOCUMENT = "config/clock.json"
# The state is an annotation, which every drive stores whole. So it survives with too few drives for any data.
_STATE = "state"
_READ_EVERY_S = 60.0
_START_S = 10.0  # of quick attempts; after that, the job is enough
_START_RETRY_S = 0.2


class PeerClocks(Protocol):
    """Implemented by the StatusExchange."""

    def list_peer_wall_clocks(self) -> dict[str, float]: ...

    async def collect_responsive_reports(
        self, method: RpcMethod, payload: bytes, deadline: float
    ) -> None: ...


class ClockKeeper:
    def __init__(
        self,
        core: ProcessCore,
        engine: NodeEngine,
        peers: PeerClocks,
        created: str,
        can_write: Callable[[], bool],
    ) -> None:
        """`created` is the cluster's time of creation, from its layout."""
        self._core, self._engine, self._peers = core, engine, peers
        self._clock, self._documents = core.clock, engine.data_path.documents
        self._can_write = can_write
        self._created_s = rules.EARLIEST_S
        with contextlib.suppress(ValueError):
            self._created_s = max(self._created_s, datetime.fromisoformat(created).timestamp())
        self._state: ClockState | None = None
        self._stored: ClockState | None = None
        self._version = 0  # of the document
        self._advanced_at = self._read_at = 0.0
        self._lock = asyncio.Lock()

    def list_system_clocks(self) -> dict[str, float]:
        return {self._core.settings.node: self._clock.now(), **self._peers.list_peer_wall_clocks()}

    def read_system_time(self, trusted_s: float) -> float:
        return rules.choose_system_time(list(self.list_system_clocks().values()), trusted_s)

    def advance(self) -> ClockState | None:
        """Brings the state up to date and returns it, or None if it has not been loaded."""
        if (old := self._state) is None:
            return None
        now = self._clock.monotonic()
        elapsed_s, self._advanced_at = now - self._advanced_at, now
        system_s = self.read_system_time(old.time_s + elapsed_s)
        self._state = new = rules.advance(old, elapsed_s, system_s)
        if abs(jump_s := new.time_s - old.time_s - elapsed_s) > rules.MAX_DRIFT_S:
            self._core.log.info("trusted time set to system clock", seconds=round(jump_s))
        if new.held_gap_s and new.held_gap_s != old.held_gap_s:
            self._core.log.warning("clock jump not followed", seconds=round(new.held_gap_s))
        self._core.trusted_clock.apply(ClockSetting(new.time_s - now, new.corrections))
        return new

    async def start(self) -> None:
        """Loads the time as soon as a quorum allows, because the first writes wait for it."""
        until = self._clock.monotonic() + _START_S
        while self._state is None or self._clock.monotonic() < until:
            with contextlib.suppress(HoldfastError, TimeoutError):  # the job reports it
                async with asyncio.timeout(_START_S):
                    await self.run_once(self._clock.monotonic() + _START_S)
                if not self._needs_storing():
                    return
            await self._clock.sleep(_START_RETRY_S if self._clock.monotonic() < until else 1.0)

    async def run_once(self, deadline: float) -> None:
        async with self._lock:
            state = self.advance()
            is_stale = self._clock.monotonic() >= self._read_at + _READ_EVERY_S
            if state is None or state.held_gap_s or is_stale or self._needs_storing():
                state = await self._load(deadline)
            if self._needs_storing() and self._can_write():
                with contextlib.suppress(DocumentConflict):  # the next run adopts the other state
                    await self._store(state, deadline)

    async def refresh(self, deadline: float) -> ClockState:
        """Returns the state after asking the peers and the drives."""
        async with self._lock:
            await self._read_peer_clocks(deadline)
            return await self._load(deadline)

    async def confirm(self, expected_s: float | None, *, keep_ages: bool, deadline: float) -> float:
        """Durably accepts the system clock, and returns how far that moved the trusted time."""
        async with self._lock:
            await self._read_peer_clocks(deadline)
            for _ in range(COMMIT_ATTEMPTS):
                state = await self._load(deadline)
                system_s, now = self.read_system_time(state.time_s), self._clock.monotonic()
                self._check_confirmation(system_s, expected_s)
                if not state.held_gap_s:
                    return 0.0
                if keep_ages:
                    state = replace(state, behind_since_s=min(self._created_s, state.time_s))
                confirmed = replace(rules.follow(state, system_s), drift_s=0.0, downtime_s=0.0)
                with contextlib.suppress(DocumentConflict):
                    await self._store(confirmed, deadline)
                    self._state, self._advanced_at = confirmed, now
                    self.advance()
                    return system_s - state.time_s
        raise LockContended("another node keeps changing the trusted time; try again")

    def _check_confirmation(self, system_s: float, expected_s: float | None) -> None:
        clocks = self.list_system_clocks()
        if wrong := [n for n, each in clocks.items() if abs(each - system_s) > rules.MAX_DRIFT_S]:
            raise ClientError(f"the nodes' clocks differ; first set that of {', '.join(wrong)}")
        if system_s < rules.EARLIEST_S:
            raise ClientError("the system clock is before 2023, which cannot be right; set it")
        if expected_s is not None and abs(system_s - expected_s) > rules.MAX_DRIFT_S:
            raise ClientError("the system clock does not show the time that you confirmed")

    def _needs_storing(self) -> bool:
        state, stored, is_leader = self._state, self._stored, self._engine.cluster.is_leader()
        if state is None or stored is None:
            return is_leader
        if not is_leader:  # a leader that runs 0.3.0 stores nothing
            lag_s = state.time_s - stored.time_s - state.downtime_s
            return lag_s > rules.STORE_AT_REST_EVERY_S + rules.STORE_EVERY_S
        is_resting = self._core.guard.pacer.are_drives_resting
        return rules.needs_storing(state, stored, is_resting=is_resting)

    async def _read_peer_clocks(self, deadline: float) -> None:
        await self._peers.collect_responsive_reports(RpcMethod.INFO, b"", deadline)

    async def _load(self, deadline: float) -> ClockState:
        began = self._clock.monotonic()
        version, stored = await self._read_document(deadline)
        if self._state is None:
            await self._read_peer_clocks(deadline)
            system_s = self.read_system_time(self._created_s)
            first = stored or await estimate_first_state(
                self._core, self._engine, self._created_s, system_s, deadline
            )
            self._state = replace(first, is_starting=True)
            self._advanced_at = self._clock.monotonic()
        elif stored is not None and version != self._version:
            await self._read_peer_clocks(deadline)  # old reports could undo a confirmation
            # It was written after the previous read, which limits its age.
            now, age_s = (
                self._clock.monotonic(),
                self.read_system_time(stored.time_s) - stored.time_s,
            )
            self._state = stored
            self._advanced_at = now - min(max(age_s, 0.0), now - self._read_at)
        self._version, self._stored, self._read_at = version, stored, began
        state = self.advance()
        assert state is not None
        return state

    async def _read_document(self, deadline: float) -> tuple[int, ClockState | None]:
        """Returns its version and content. A damaged document counts as missing, and is replaced."""
        document = await self._documents.read(DOCUMENT, deadline=deadline)
        if document is None:
            return 0, None
        text = document.annotations.get(_STATE, "")
        try:
            return document.version, msgspec.json.decode(text, type=ClockState)
        except msgspec.DecodeError:
            return document.version, None

    async def _store(self, state: ClockState, deadline: float) -> None:
        annotations = {_STATE: msgspec.json.encode(state).decode()}
        written = await self._documents.write(
            DOCUMENT, b"", expected=self._version, annotations=annotations, deadline=deadline
        )
        self._version, self._stored = written.version, state
