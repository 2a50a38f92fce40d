"""Keeps a node's alerts: those of the rules, and one for each other problem that needs action."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from node.runtime.interfaces import Clock
from node.runtime.observe.alerts import Alert, EvaluationResult, RuleEvaluator
from node.runtime.observe.metrics import Metrics
from node.runtime.observe.problems import CODES, Problem
from node.runtime.observe.samples import collect_samples

EVALUATION_INTERVAL_S = 15.0
_TIMER_SLACK_S = 0.05  # an idle node's next call would come seconds later
# How long a problem must need action before its alert fires. An operator causes most of the informational ones.
HOLD_S = {"critical": 60.0, "warning": 60.0, "info": 3600.0}


class AlertMonitor:
    """The alerts of one node. `active` and `pending` hold the latest result."""

    def __init__(self, instance: str, metrics: Metrics, clock: Clock) -> None:
        self.active: tuple[Alert, ...] = ()
        self.pending: tuple[Alert, ...] = ()
        self._metrics = metrics
        self._clock = clock
        self._evaluator = RuleEvaluator(instance)
        self._evaluated_at = float("-inf")
        self._of_rules = self._of_problems = EvaluationResult((), ())
        self._since: dict[str, float] = {}  # by the key of a problem's alert
        self._remedies: dict[tuple[str, str], str] = {}  # by code and subject

    def evaluate_if_due(self, time: Callable[[], float]) -> None:
        """Evaluates the rules if that is due. `time` returns the wall clock time according to the other nodes."""
        now, evaluator = self._clock.monotonic(), self._evaluator
        if now - self._evaluated_at < EVALUATION_INTERVAL_S - _TIMER_SLACK_S:
            return
        is_first, self._evaluated_at = self._evaluated_at == float("-inf"), now
        evaluator.window.add(
            now, time(), collect_samples(self._metrics.registry, evaluator.metric_names)
        )
        self._of_rules = evaluator.evaluate(now)
        if is_first:  # the node has just started, and its drives and peers are still coming online
            self._of_rules = self._of_rules._replace(pending=())
        self._combine()

    def publish_problems(self, problems: Sequence[Problem]) -> None:
        """Derives the metric, the remedies of the rules' alerts and all other alerts from the list of problems."""
        self._of_problems = self._evaluate_problems(problems)
        self._remedies = {(p.code, p.subject): p.remedy for p in problems if p.kind != "alert"}
        self._combine()
        firing = {alert.key for alert in self._of_problems.firing}
        self._metrics.problems.series = {
            (
                p.code,
                p.subject,
                p.severity,
                _format_flag(p.needs_action),
                _format_flag(_build_key(p) in firing),
            )
            for p in problems
        }

    def _evaluate_problems(self, problems: Sequence[Problem]) -> EvaluationResult:
        now, fired = self._clock.monotonic(), {alert.key for alert in self._of_problems.firing}
        # An alert must not resolve because the peer that has the problem goes offline, so only that peer raises it.
        own = (each for each in problems if each.code in CODES and not each.is_from_peer)
        due: dict[str, Problem] = {}
        for each in own:
            # Nor must it resolve because a later fault seems to explain the problem.
            if each.needs_action or _build_key(each) in fired:
                due.setdefault(_build_key(each), each)
        self._since = {key: self._since.get(key, now) for key in due}
        firing: list[Alert] = []
        pending: list[Alert] = []
        for key, p in due.items():
            age_s = now - self._since[key]
            since_s = self._clock.now() - age_s
            alert = Alert(
                p.code, p.severity, p.summary, since_s, key, subject=p.subject, remedy=p.remedy
            )
            (firing if age_s >= HOLD_S[p.severity] else pending).append(alert)
        return EvaluationResult(tuple(firing), tuple(pending))

    def _combine(self) -> None:
        def add_remedy(alert: Alert) -> Alert:
            of_cluster = self._remedies.get((alert.name, ""), alert.remedy)
            return replace(
                alert, remedy=self._remedies.get((alert.name, alert.subject), of_cluster)
            )

        self.active = (*map(add_remedy, self._of_rules.firing), *self._of_problems.firing)
        self.pending = self._of_rules.pending + self._of_problems.pending


def _build_key(problem: Problem) -> str:
    return f"{problem.code} {problem.subject}"


def _format_flag(value: bool) -> str:
    return "true" if value else "false"
