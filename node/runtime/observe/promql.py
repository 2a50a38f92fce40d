"""Evaluates the subset of PromQL that alerts.yml uses, on a node's own recent samples.

It differs from Prometheus in three ways. Rates are not extrapolated. A counter that is missing at the start of a
range counts from 0. A range or offset that reaches back before the oldest retained sample uses that sample.
"""

from __future__ import annotations

import math
import operator
import re
from collections import deque
from collections.abc import Callable

from node.runtime.observe.samples import LONG_S, Labels, SampleWindow, Vector, histogram_quantile

Value = float | Vector
Expression = Callable[[SampleWindow], Value]

_TOKEN = re.compile(r'"[^"]*"|[\w.]+|[=!<>]=|[=!]~|\S')
_UNIT_S = {"s": 1, "m": 60, "h": 3600}
_AGGREGATES: dict[str, Callable[[list[float]], float]] = {
    "sum": sum,
    "min": min,
    "max": max,
    "count": len,
}
_ARITHMETIC = {"+": operator.add, "-": operator.sub, "*": operator.mul, "/": operator.truediv}
_COMPARISONS = {
    ">": operator.gt,
    "<": operator.lt,
    ">=": operator.ge,
    "<=": operator.le,
    "==": operator.eq,
}
_PRECEDENCE = (("or",), ("and", "unless"), tuple(_COMPARISONS), ("+", "-"), ("*", "/"))


def parse_duration(text: str) -> float:
    """Converts a duration with one unit, such as "5m", to seconds."""
    return float(text[:-1]) * _UNIT_S[text[-1]]


class PromQuery:
    """A compiled expression. The constructor raises ValueError for syntax outside the supported subset.

    `lookback_s` maps each metric that the expression reads to the age of the oldest sample that it needs.
    """

    def __init__(self, text: str) -> None:
        self.lookback_s: dict[str, float] = {}
        self._tokens = deque([*_TOKEN.findall(text), "<end>"])
        self._root = self._parse_binary_expression()
        self._expect_token("<end>")

    def evaluate(self, window: SampleWindow) -> Vector:
        return _as_vector(self._root(window))

    def _accept_token(self, token: str) -> bool:
        return self._tokens[0] == token and bool(self._tokens.popleft())

    def _expect_token(self, token: str) -> None:
        if not self._accept_token(token):
            raise ValueError(f"unsupported PromQL: expected {token}, found {self._tokens[0]}")

    def _parse_binary_expression(self, level: int = 0) -> Expression:
        if level == len(_PRECEDENCE):
            return self._parse_operand()
        left = self._parse_binary_expression(level + 1)
        while self._tokens[0] in _PRECEDENCE[level]:
            left = _build_binary_op(
                left, self._tokens.popleft(), self._parse_binary_expression(level + 1)
            )
        return left

    def _parse_parenthesized(self) -> Expression:
        self._expect_token("(")
        inner = self._parse_binary_expression()
        self._expect_token(")")
        return inner

    def _parse_operand(self) -> Expression:
        if self._tokens[0] == "(":
            return self._parse_parenthesized()
        name = self._tokens.popleft()
        if name[0].isdigit():
            return lambda _: float(name)
        if name in _AGGREGATES:
            return self._parse_aggregate(_AGGREGATES[name])
        if self._accept_token("("):
            call = self._parse_function(name)
            self._expect_token(")")
            return call
        select = self._parse_selector(name)
        offset_s = self._parse_range_duration(name) if self._accept_token("offset") else 0.0
        return lambda window: select(window.recent_samples(name, offset_s)[0][1])

    def _parse_aggregate(self, fold: Callable[[list[float]], float]) -> Expression:
        by = []
        if self._accept_token("by"):
            self._expect_token("(")
            while not self._accept_token(")"):
                by.append(self._tokens.popleft())
                self._accept_token(",")
        inner = self._parse_parenthesized()

        def aggregate(window: SampleWindow) -> Vector:
            groups: dict[Labels, list[float]] = {}
            for labels, value in _as_vector(inner(window)).items():
                groups.setdefault(tuple(each for each in labels if each[0] in by), []).append(value)
            return {labels: fold(values) for labels, values in groups.items()}

        return aggregate

    def _parse_function(self, name: str) -> Expression:
        if name == "time":
            return lambda window: window.time_s
        if name in ("rate", "increase", "max_over_time"):
            metric = self._tokens.popleft()
            select = self._parse_selector(metric)
            self._expect_token("[")
            seconds = self._parse_range_duration(metric)
            self._expect_token("]")
            return lambda window: _apply_range_function(
                name, window.recent_samples(metric, seconds), select
            )
        first = self._parse_binary_expression()
        if name == "histogram_quantile":
            self._expect_token(",")
            buckets = self._parse_binary_expression()
            return lambda window: _histogram_quantiles(
                _as_vector(buckets(window)), _as_vector(first(window))[()]
            )
        if name == "timestamp":
            return lambda window: dict.fromkeys(_as_vector(first(window)), window.time_s)
        if name in ("abs", "floor"):
            apply = math.fabs if name == "abs" else math.floor
            return lambda window: {key: apply(x) for key, x in _as_vector(first(window)).items()}
        raise ValueError(f"unsupported PromQL function {name}")

    def _parse_selector(self, metric: str) -> Callable[[Vector], Vector]:
        self.lookback_s.setdefault(metric, 0.0)
        matchers: list[tuple[str, str, bool]] = []
        if self._accept_token("{"):
            while not self._accept_token("}"):
                label, op, quoted = (self._tokens.popleft() for _ in range(3))
                pattern = quoted[1:-1] if "~" in op else re.escape(quoted[1:-1])
                matchers.append((label, pattern, "!" not in op))
                self._accept_token(",")

        def matches(labels: dict[str, str]) -> bool:
            return all(
                bool(re.fullmatch(pattern, labels.get(label, ""))) is wanted
                for label, pattern, wanted in matchers
            )

        return lambda series: {key: value for key, value in series.items() if matches(dict(key))}

    def _parse_range_duration(self, metric: str) -> float:
        seconds = parse_duration(self._tokens.popleft())
        if seconds > LONG_S:
            raise ValueError(f"a node keeps samples of {metric} for only {LONG_S:.0f} s")
        self.lookback_s[metric] = max(seconds, self.lookback_s[metric])
        return seconds


def _as_vector(value: Value) -> Vector:
    return value if isinstance(value, dict) else {(): value}


def _build_binary_op(left: Expression, op: str, right: Expression) -> Expression:
    """Returns the expression `left op right`. Series match if all their labels are equal."""

    def evaluate(window: SampleWindow) -> Value:
        a, b = left(window), right(window)
        if not isinstance(a, dict):
            if not isinstance(b, dict):
                return float(_ARITHMETIC[op](a, b))
            a = dict.fromkeys(b, a)
        if not isinstance(b, dict):
            b = dict.fromkeys(a, b)
        if op == "or":
            return b | a
        if op in ("and", "unless"):
            return {key: value for key, value in a.items() if (key in b) is (op == "and")}
        pairs = [(key, value, b[key]) for key, value in a.items() if key in b]
        if op in _COMPARISONS:
            return {key: x for key, x, y in pairs if _COMPARISONS[op](x, y)}
        return {key: _ARITHMETIC[op](x, y) for key, x, y in pairs if y or op != "/"}

    return evaluate


def _apply_range_function(
    function: str, samples: list[tuple[float, Vector]], select: Callable[[Vector], Vector]
) -> Vector:
    if function == "max_over_time":
        highest: Vector = {}
        for _, series in samples:
            highest |= {key: max(x, highest.get(key, x)) for key, x in series.items()}
        return select(highest)
    (began, first), (now, last) = samples[0], samples[-1]
    seconds = now - began if function == "rate" else 1.0
    return {key: (x - first.get(key, 0.0)) / seconds for key, x in select(last).items() if seconds}


def _histogram_quantiles(buckets: Vector, fraction: float) -> Vector:
    groups: dict[Labels, list[tuple[float, float]]] = {}
    for labels, count in buckets.items():
        group = tuple(each for each in labels if each[0] != "le")
        groups.setdefault(group, []).append((float(dict(labels)["le"]), count))
    return {group: histogram_quantile(sorted(rows), fraction) for group, rows in groups.items()}
