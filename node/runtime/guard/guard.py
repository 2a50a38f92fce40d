"""Applies deadlines, concurrency limits, circuit breakers and retries to every call into and out of the node.

The order is fixed: deadline, bulkhead (Shed), circuit breaker (TargetDown), the attempt with its timeout, error
classification, and a retry if the policy, budget and deadline allow. Each call records one outcome and latency.

- `start_call` watches one attempt that is already a future (peer calls, drive operations), without creating a task.
- `start_call_group` makes one attempt at each of several targets, with a single future (node.runtime.guard.calls).
- `run_request` applies a deadline to an S3 request that has already been admitted, and measures it.
- `run_with_retries` applies all steps to a coroutine (jobs, configuration reads, the console).

TargetFailed and timeouts count against the target. A ClientError, or any error that the target itself returned
(`answered` is set), shows that it is healthy. Cancellations and short caller deadlines are neutral. Timeouts grow
while the whole cluster is slow (node.runtime.guard.backpressure).
"""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial

from node.base.errors import (
    ClientError,
    DeadlineExceeded,
    HoldfastError,
    QuorumLost,
    Shed,
    TargetDown,
    TargetFailed,
    Unavailable,
)
from node.base.limits import MAX_CALL_S, STALL_TIMEOUT_S
from node.runtime.guard.backpressure import Backpressure
from node.runtime.guard.breaker import (
    CLOSED,
    PASS,
    REFUSED,
    BreakerState,
    BreakerThresholds,
    CircuitBreaker,
)
from node.runtime.guard.calls import BLAME_SHARE, PENDING, Call, CallGroup, Outcome, Send
from node.runtime.guard.policy import CallPolicy as CallPolicy
from node.runtime.guard.policy import RetryPolicy
from node.runtime.guard.retry import backoff_delay_s
from node.runtime.guard.targets import CallTarget, InFlightCount, PolicyState, RequestStats
from node.runtime.guard.timer_wheel import TimerWheel
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe.metrics import Metrics
from node.runtime.observe.metrics.calls_and_peers import CallMetrics
from node.runtime.system.idle_pacer import IdlePacer

RETRYABLE: tuple[type[HoldfastError], ...] = (TargetFailed, DeadlineExceeded, QuorumLost)

RULES: dict[str, BreakerThresholds] = {
    "heartbeat": BreakerThresholds(slow_s=1.0),
    "lock": BreakerThresholds(slow_s=0.8),
    "fast": BreakerThresholds(slow_s=1.5),
    "control": BreakerThresholds(slow_s=1.5),
    "bulk": BreakerThresholds(slow_s=2.5),
    "drive": BreakerThresholds(slow_s=1.5),
    "remote": BreakerThresholds(slow_s=math.inf),  # large objects are legitimately slow
}
_DEFAULT_RULES = BreakerThresholds()


def is_error_from_target(error: BaseException) -> bool:
    """Returns whether the target itself returned this error, which shows that it is healthy."""
    return isinstance(error, ClientError) or bool(getattr(error, "answered", False))


class Guard:
    """Applies the timeouts, concurrency limits, circuit breakers and retries of a policy to calls.

    `enabled=False` exists only to benchmark the overhead.
    """

    def __init__(
        self, clock: Clock, rng: Rng, observer: CallMetrics | None = None, *, enabled: bool = True
    ) -> None:
        self.clock = clock
        self.observer = observer if observer is not None else Metrics().guard
        self._rng = rng
        self._enabled = enabled
        self._targets: dict[tuple[str, str, str], CallTarget] = {}
        self.rows: dict[tuple[str, str], PolicyState] = {}  # for `run_with_retries`
        # For `start_call` and `start_call_group`.
        self.calls = defaultdict[tuple[str, str], InFlightCount](InFlightCount)
        self._may_open: Callable[[CallTarget], bool] | None = None
        self.requests = RequestStats()
        self.timers = TimerWheel(clock)
        self.backpressure = Backpressure(clock)
        self.pacer = IdlePacer(clock)
        self.has_resting_drive = False

    # ---- targets ------------------------------------------------------------------------------------
    def get_target(self, kind: str, name: str, klass: str) -> CallTarget:
        """Returns the target with this name, creating it on first use. `kind` is peer, drive or remote."""
        key = (kind, name, klass)
        found = self._targets.get(key)
        if found is None:
            target: CallTarget

            def permit() -> bool:
                return self._may_open is None or self._may_open(target)

            rules = RULES.get(klass, RULES.get(kind, _DEFAULT_RULES))
            target = found = CallTarget(kind, name, klass, CircuitBreaker(rules, permit))
            self._targets[key] = target
            self.report_breaker_state(target)
        return found

    def list_targets(self, kind: str | None = None) -> tuple[CallTarget, ...]:
        return tuple(t for t in self._targets.values() if kind is None or t.kind == kind)

    def set_breaker_open_veto(self, may_open: Callable[[CallTarget], bool]) -> None:
        """Lets `may_open` veto opening a breaker because of errors. It cannot veto an offline target."""
        self._may_open = may_open

    def mark_offline(self, name: str) -> None:
        """Fails all calls to a peer that was declared offline, and opens its breakers."""
        error = TargetDown(f"{name} is offline")
        for target in list(self._targets.values()):
            if target.name == name:
                before = target.breaker.state
                target.breaker.force_open()
                self._report_breaker_change(target, before)
                for fail in list(target.waiting.values()):
                    fail(error)

    def remove_peer(self, name: str) -> None:
        """Fails all calls to a node that is no longer a peer, and forgets its breakers."""
        self.mark_offline(name)
        for key in [key for key in self._targets if key[:2] == ("peer", name)]:
            del self._targets[key]

    def allow_breaker_probes(self, name: str) -> None:
        """Lets the breakers of a peer that is responding again admit one probe immediately."""
        for target in self._targets.values():
            if target.name == name:
                before = target.breaker.state
                target.breaker.allow_probe()
                self._report_breaker_change(target, before)

    # ---- one attempt --------------------------------------------------------------------------------
    def start_call[T](
        self,
        path: str,
        name: str,
        policy: CallPolicy,
        target: CallTarget | None,
        send_call: Callable[[], asyncio.Future[T]],
        *,
        deadline: float,
    ) -> asyncio.Future[T]:
        """Makes one guarded attempt of the call that `send_call` sends.

        Returns `send_call`'s future, or one that has already failed. The guard may complete the future first (timeout,
        target offline), so its producer must check `done()`.
        """
        if not self._enabled:
            return send_call()
        now = self.clock.monotonic()
        bound = min(policy.attempt_s, deadline - now)
        if bound <= 0:
            expired = DeadlineExceeded(f"{path} {name}: deadline exceeded")
            return self._reject_call(path, name, expired)
        row = self.calls[path, name]
        if row.running >= policy.max_running:
            shed = Shed(f"{path} {name}: {row.running} calls in flight")
            return self._reject_call(path, name, shed)
        ticket = PASS
        if target is not None and target.breaker.state is not CLOSED:
            try:
                ticket = self._take_breaker_ticket(target, now)
            except TargetDown as down:
                return self._reject_call(path, name, down)
        try:
            future = send_call()
        except HoldfastError as error:
            future = asyncio.get_running_loop().create_future()
            future.set_exception(error)
        deadline = min(deadline, now + MAX_CALL_S)
        call = Call(self, path, name, row, target, ticket, now, policy.attempt_s, deadline, future)
        row.running += 1
        if target is not None:
            target.waiting[call] = call.fail
            target.waiting_since[call] = now
        if future.done():
            # Record it now: a caller that retries in a tight loop may never let callbacks run.
            call.on_done(future)
        else:
            call.cancel_bound = self.timers.add(now + bound, call.on_timeout)
            future.add_done_callback(call.on_done)
        return future

    def start_call_group[T](
        self,
        path: str,
        name: str,
        policy: CallPolicy,
        sends: Sequence[tuple[CallTarget, Send] | HoldfastError],
        combine: Callable[[tuple[bytes, ...]], T],
        *,
        stand_in: Callable[[Outcome], bytes] | None = None,
        late_s: float,
        max_late: int | None = None,
        deadline: float,
    ) -> asyncio.Future[T]:
        """Makes one guarded attempt at each of several targets. The future resolves to `combine(responses)`, in order.

        Each item of `sends` is a target with its send function, or the error that prevents sending. A missing
        response is a HoldfastError, or PENDING if it lags the others by `late_s`; `stand_in` converts both. At most
        `max_late` responses are PENDING, and never more than half.
        """
        now = self.clock.monotonic()
        deadline = min(deadline, now + MAX_CALL_S) if self._enabled else now + policy.attempt_s
        bound = min(policy.attempt_s, deadline - now)
        row = self.calls[path, name]
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        answers: list[Outcome] = [PENDING] * len(sends)
        group = CallGroup(
            self, path, name, row, combine, stand_in, now, policy.attempt_s, deadline, late_s,
            len(sends) if max_late is None else max_late, future, answers,
        )  # fmt: skip
        on_response = group.on_response
        for index, item in enumerate(sends):
            try:
                if not isinstance(item, tuple):
                    raise item
                target, send = item
                if bound <= 0:
                    raise DeadlineExceeded(f"{path} {name}: deadline exceeded")
                if row.running >= policy.max_running:
                    raise Shed(f"{path} {name}: {row.running} calls in flight")
                is_closed = target.breaker.state is CLOSED or not self._enabled
                ticket = PASS if is_closed else self._take_breaker_ticket(target, now)
            except HoldfastError as error:
                self.observer.record_call_durations(path, name, _outcome_label(error), 0.0)
                # The traceback would keep the payloads alive.
                answers[index] = error.with_traceback(None)
                continue
            answered = partial(on_response, index)
            group.sent[index] = target, ticket, answered
            target.waiting[answered] = answered
            target.waiting_since[answered] = now
            if target.is_late:
                group.has_late_target = True
            row.running += 1
            send(answered)  # may call back synchronously
        if not group.sent:
            group.deliver_responses()
            return future
        group.cancel_bound = self.timers.add(now + bound, group.on_timeout)
        if group.good and len(group.sent) <= min(group.good, group.max_late):
            group.wait_for_late_responses(now)
        return future

    def _reject_call[T](self, path: str, name: str, error: HoldfastError) -> asyncio.Future[T]:
        self.observer.record_call_durations(path, name, _outcome_label(error), 0.0)
        refused: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        refused.set_exception(error)
        return refused

    # ---- a request -----------------------------------------------------------------------------------
    async def run_request[T](
        self, path: str, name: str, work: Coroutine[object, None, T], *, deadline: float
    ) -> T:
        """Runs a client request once, with a deadline."""
        if not self._enabled:
            return await work
        began = self.clock.monotonic()
        if deadline <= began:
            work.close()
            raise DeadlineExceeded(f"{path} {name}: deadline exceeded")
        requests, outcome = self.requests, "error"
        if self.pacer.is_quiet:
            self.pacer.wake()
        requests.begun += 1
        requests.running += 1
        bound = asyncio.timeout(deadline - began)
        try:
            async with bound:
                result = await work
            outcome = "ok"
            return result
        except asyncio.CancelledError:
            outcome = "cancelled"
            raise
        except TimeoutError as error:
            if not bound.expired():  # raised by an inner timeout
                raise
            outcome = "timeout"
            raise DeadlineExceeded(
                f"{path} {name}: timed out after {deadline - began:.3g} s"
            ) from error
        except HoldfastError as error:
            outcome = _outcome_label(error)
            raise
        finally:
            requests.running -= 1
            seconds = self.clock.monotonic() - began
            self.observer.record_call_durations(path, name, outcome, seconds)
            requests.busy_s += seconds

    # ---- calls with retries ----
    def allow_for_spin_up(self, policy: RetryPolicy) -> RetryPolicy:
        """Returns the policy for work that begins now, with enough time for a resting disk to spin up."""
        if not self.has_resting_drive or policy.attempt_s >= STALL_TIMEOUT_S:
            return policy
        total_s = max(policy.total_s, STALL_TIMEOUT_S)
        return replace(policy, attempt_s=STALL_TIMEOUT_S, total_s=total_s)

    async def run_with_retries[T](
        self,
        path: str,
        name: str,
        policy: RetryPolicy,
        target: CallTarget | None,
        attempt: Callable[[float], Awaitable[T]],
        *,
        deadline: float,
        retry_on: tuple[type[HoldfastError], ...] = RETRYABLE,
        server: str = "",
        label: str = "",
    ) -> T:
        """Runs `attempt(attempt_deadline)` with the policy's limits, timeouts and retries.

        Each target, or each `server` if there is no target, has its own permits and retry budget. The outcome is
        recorded under `label`, if given, and errors contain `name`.
        """
        if not self._enabled:
            return await attempt(deadline)
        clock = self.clock
        server = server if target is None else target.name
        key = (path, f"{name} {server}" if server else name)
        if (row := self.rows.get(key)) is None:
            row = self.rows[key] = PolicyState(path, name, policy)
        if policy.waits_for_quorum:
            policy = self.allow_for_spin_up(policy)
        began = clock.monotonic()
        outcome = "error"
        try:

            def latest_deadline() -> float:
                return min(deadline, began + self._extend_for_policy(policy, policy.total_s))

            await self._acquire_bulkhead_permit(row, path, name, latest_deadline())
            try:
                result = await self._run_retry_loop(
                    row, path, name, policy, target, attempt, latest_deadline, retry_on
                )
                outcome = "ok"
                return result
            finally:
                row.bulkhead.release()
        except asyncio.CancelledError:
            outcome = "cancelled"
            raise
        except HoldfastError as error:
            outcome = _outcome_label(error)
            raise
        finally:
            self.observer.record_call_durations(
                path, label or name, outcome, clock.monotonic() - began
            )

    def _extend_for_policy(self, policy: RetryPolicy, timeout_s: float) -> float:
        return (
            self.backpressure.extend_deadline(timeout_s) if policy.waits_for_quorum else timeout_s
        )

    async def _acquire_bulkhead_permit(
        self, row: PolicyState, path: str, name: str, deadline: float
    ) -> None:
        if row.bulkhead.try_acquire():
            return
        left_s = deadline - self.clock.monotonic()
        if left_s <= 0:
            raise DeadlineExceeded(f"{path} {name}: deadline exceeded")
        timeout = asyncio.timeout(left_s)
        try:
            async with timeout:
                await row.bulkhead.acquire()
        except TimeoutError:
            raise Shed(f"{path} {name}: waited {left_s:.3g} s for a permit") from None

    async def _run_retry_loop[T](
        self,
        row: PolicyState,
        path: str,
        name: str,
        policy: RetryPolicy,
        target: CallTarget | None,
        attempt: Callable[[float], Awaitable[T]],
        deadline: Callable[[], float],
        retry_on: tuple[type[HoldfastError], ...],
    ) -> T:
        row.budget.record_call()
        retry = 0
        while True:
            try:
                return await self._run_attempt(path, name, policy, target, attempt, deadline())
            except retry_on:
                if retry >= policy.retries or not policy.idempotent:
                    raise
                pause_s = backoff_delay_s(policy.backoff_s, retry, self._rng.uniform(0.0, 1.0))
                if self.clock.monotonic() + pause_s >= deadline():
                    raise
                if not row.budget.try_spend_token():
                    raise
                self.observer.record_call_durations(path, name, "retried", 0.0)
            retry += 1
            await self.clock.sleep(pause_s)

    async def _run_attempt[T](
        self,
        path: str,
        name: str,
        policy: RetryPolicy,
        target: CallTarget | None,
        attempt: Callable[[float], Awaitable[T]],
        deadline: float,
    ) -> T:
        now = self.clock.monotonic()
        bound = min(self._extend_for_policy(policy, policy.attempt_s), deadline - now)
        if bound <= 0:
            raise DeadlineExceeded(f"{path} {name}: deadline exceeded")
        ticket = 0 if target is None else self._take_breaker_ticket(target, now)
        timeout = asyncio.timeout(bound)
        failed: list[HoldfastError] = []

        def fail(error: HoldfastError) -> None:
            if not failed:
                failed.append(error)
                timeout.reschedule(asyncio.get_running_loop().time())

        if target is not None:
            target.waiting[fail] = fail
        try:
            async with timeout:
                result = await attempt(now + bound)
        except TimeoutError as error:
            if not timeout.expired():  # raised by an inner timeout
                if target is not None:
                    target.breaker.record_inconclusive(ticket)
                raise
            message = f"{path} {name}: timed out after {bound:.3g} s"
            ended = failed[0] if failed else DeadlineExceeded(message)
            seconds = self.clock.monotonic() - now
            blame = bound >= BLAME_SHARE * policy.attempt_s
            self.record_error(target, ticket, ended, seconds, expired_blames=blame)
            raise ended from error
        except HoldfastError as error:
            # An inner timeout has already been counted against its own target.
            seconds = self.clock.monotonic() - now
            self.record_error(target, ticket, error, seconds, expired_blames=False)
            raise
        except BaseException:  # includes cancellation
            if target is not None:
                target.breaker.record_inconclusive(ticket)
            raise
        finally:
            if target is not None:
                target.waiting.pop(fail, None)
        if target is not None:
            self.record_success(target, ticket, self.clock.monotonic() - now)
        return result

    # ---- circuit breakers ----
    def _take_breaker_ticket(self, target: CallTarget, now: float) -> int:
        before = target.breaker.state
        ticket = target.breaker.request_ticket(now)
        if target.breaker.state is not before:
            self.report_breaker_state(target)
        if ticket == REFUSED:
            raise TargetDown(
                f"{target.kind} {target.name} ({target.klass}) is unavailable: circuit breaker open"
            )
        return ticket

    def admit_call(self, target: CallTarget) -> int:
        """Returns a ticket for `record_success` or `record_error`. Raises TargetDown if the breaker refuses."""
        return self._take_breaker_ticket(target, self.clock.monotonic())

    def record_success(self, target: CallTarget, ticket: int, seconds: float) -> None:
        if target.breaker.record_success(ticket, self.clock.monotonic(), seconds):
            self.report_breaker_state(target)

    def record_error(
        self,
        target: CallTarget | None,
        ticket: int,
        error: BaseException,
        seconds: float,
        *,
        expired_blames: bool = True,
    ) -> str:
        """Reports an error to the target's breaker and returns the outcome label for metrics."""
        outcome = _outcome_label(error)
        if target is None:
            return outcome
        breaker = target.breaker
        before = breaker.state
        if is_error_from_target(error):
            breaker.record_success(ticket, self.clock.monotonic(), seconds)
        elif isinstance(error, TargetFailed) or (
            isinstance(error, DeadlineExceeded) and expired_blames
        ):
            breaker.record_failure(ticket, self.clock.monotonic(), self._rng.uniform(0.0, 1.0))
        else:
            breaker.record_inconclusive(ticket)
        self._report_breaker_change(target, before)
        return outcome

    def record_probe_success(self, target: CallTarget) -> None:
        """Closes the breaker after evidence other than a call, such as a new connection."""
        before = target.breaker.state
        if before is not BreakerState.CLOSED:
            target.breaker.mark_healthy()
            self._report_breaker_change(target, before)

    def _report_breaker_change(self, target: CallTarget, before: BreakerState) -> None:
        if target.breaker.state is not before:
            self.report_breaker_state(target)

    def report_breaker_state(self, target: CallTarget) -> None:
        if target.kind == "peer":
            self.observer.set_breaker_state(target.name, target.klass, int(target.breaker.state))


def _outcome_label(error: BaseException) -> str:
    if isinstance(error, ClientError):
        return "client_error"
    if isinstance(error, Shed):
        return "shed"
    if isinstance(error, TargetDown):
        return "refused"
    if isinstance(error, DeadlineExceeded):
        return "timeout"
    if isinstance(error, TargetFailed):
        return "target_failed"
    if isinstance(error, Unavailable):
        return "unavailable"
    return "error"
