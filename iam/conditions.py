"""Policy condition operators: String, Numeric, Date, Bool, Binary, IpAddress, Arn and Null.

An operator tests whether one request value matches any policy value. The condition is then evaluated as follows:

    key is missing      IfExists: true; ForAllValues: true; ForAnyValue: false; otherwise true only if negated
    no set prefix       true if any value matches; negated: if none does
    ForAllValues        true if every value matches; negated: if none does
    ForAnyValue         true if any value matches; negated: if any does not

A variable without a value matches nothing. That must not widen an Allow, so a negated operator on such a variable
is false in an Allow and true in a Deny.

A condition that reads an unverified key (``patterns.UNVERIFIED``), as its key or as a variable, is always false in
an Allow and true in a Deny, because the caller could have chosen the value.

Source: "IAM JSON policy elements: Condition operators" in the IAM user guide.
"""

from __future__ import annotations

import base64
import binascii
import ipaddress
import math
import operator
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum

from .errors import MalformedPolicy
from .patterns import (
    UNVERIFIED,
    Context,
    Pattern,
    Token,
    Variable,
    any_unverified,
    normalize_condition_key,
    parse_tokens,
)
from .sized_cache import NameCache

_NUMBER = re.compile(r"[+-]?[0-9]{1,40}(?:\.[0-9]{1,40})?(?:[eE][+-]?[0-9]{1,3})?")

# Tests one request value against all policy values. None means no match, with one policy value unresolved.
type Test = Callable[[str, Context], bool | None]
type Maker = Callable[[Sequence[str], bool], Test]


class Quantifier(StrEnum):
    """The prefix of a condition operator that says how it applies to a key with several values."""

    NONE = ""
    FOR_ALL = "ForAllValues"
    FOR_ANY = "ForAnyValue"


# ---- tests --------------------------------------------------------------------------------------


def _make_string_test_compiler(wildcards: bool) -> Maker:
    def make(values: Sequence[str], variables: bool) -> Test:
        patterns = [
            Pattern(parse_tokens(value, wildcards=wildcards, variables=variables))
            for value in values
        ]
        literals = frozenset(pattern.literal for pattern in patterns)
        if None not in literals:
            return lambda value, context: value in literals
        return lambda value, context: _matches_any(patterns, value, context)

    return make


def _matches_any(patterns: Sequence[Pattern], value: str, context: Context) -> bool | None:
    outcome: bool | None = False
    for pattern in patterns:
        found = pattern.matches(value, context)
        if found:
            return True
        if found is None:
            outcome = None
    return outcome


def _compile_ignore_case_test(values: Sequence[str], variables: bool) -> Test:
    parsed = (parse_tokens(value, wildcards=False, variables=variables) for value in values)
    patterns = [Pattern(tuple(map(_casefold_token, tokens))) for tokens in parsed]
    if not any(pattern.has_variables for pattern in patterns):
        return lambda value, context: _matches_any(patterns, value.casefold(), context)

    return lambda value, context: _matches_any(
        patterns, value.casefold(), _CaseFoldedContext(context)
    )


def _casefold_token(token: Token) -> Token:
    if isinstance(token, str):
        return token.casefold()
    if isinstance(token, Variable) and token.default is not None:
        return Variable(token.key, token.default.casefold())
    return token


class _CaseFoldedContext(Context):
    """A context with case-folded values, for variables in a case-insensitive comparison."""

    __slots__ = ("_inner",)

    def __init__(self, inner: Context) -> None:
        super().__init__({})
        self._inner = inner

    def charge(self, steps: int) -> None:
        self._inner.charge(steps)

    def get(self, key: str) -> tuple[str, ...]:
        return tuple(value.casefold() for value in self._inner.get(key))


def _compile_arn_test(values: Sequence[str], variables: bool) -> Test:
    """Matches the six parts of an ARN separately, so that a wildcard does not cross a colon."""
    compiled = []
    for value in dict.fromkeys(values):
        parts = _split_arn(value)
        if len(parts) != 6 and value != "*":
            raise MalformedPolicy(f"{value!r} is not an ARN")
        parts = parts if len(parts) == 6 else ["*"] * 6
        tokens = [parse_tokens(part, wildcards=True, variables=variables) for part in parts]
        compiled.append([Pattern(each) for each in tokens])

    def test(value: str, context: Context) -> bool | None:
        parts = value.split(":", 5)
        if len(parts) != 6:
            return False
        outcome: bool | None = False
        for patterns in compiled:
            found = [p.matches(part, context) for p, part in zip(patterns, parts, strict=True)]
            if all(found):
                return True
            if None in found and False not in found:
                outcome = None
        return outcome

    return test


def _split_arn(value: str) -> list[str]:
    """Split at the first five colons that are not inside a variable."""
    parts = [""]
    depth = 0
    for index, char in enumerate(value):
        if char == "{" and value[index - 1 : index] == "$":
            depth = 1
        elif char == "}":
            depth = 0
        if char == ":" and not depth and len(parts) < 6:
            parts.append("")
        else:
            parts[-1] += char
    return parts


def parse_number(text: str) -> float:
    """Parses a finite decimal number. Raises ValueError otherwise."""
    if not _NUMBER.fullmatch(text):
        raise ValueError(f"{text!r} is not a number")
    number = float(text)
    if not math.isfinite(number):
        raise ValueError(f"{text!r} is out of range")
    return number


def parse_date(text: str) -> float:
    """Parses an ISO 8601 date (UTC by default) or a number of seconds into Unix time."""
    if _NUMBER.fullmatch(text) and not (len(text) == 8 and text.isdigit()):
        return parse_number(text)
    when = datetime.fromisoformat(text)
    return (when if when.tzinfo else when.replace(tzinfo=UTC)).timestamp()


def _make_comparison_test_compiler(
    parse: Callable[[str], float], compare: Callable[[float, float], bool], what: str
) -> Maker:
    def make(values: Sequence[str], variables: bool) -> Test:
        try:
            bounds = [parse(value) for value in values]
        except ValueError, OverflowError:
            raise MalformedPolicy(f"{list(values)} must be {what}") from None

        def test(value: str, context: Context) -> bool:
            try:
                number = parse(value)
            except ValueError, OverflowError:
                return False
            return any(compare(number, bound) for bound in bounds)

        return test

    return make


def _parse_boolean(text: str) -> bool:
    lowered = text.lower()
    if lowered not in ("true", "false"):
        raise MalformedPolicy(f"{text!r} must be true or false")
    return lowered == "true"


def _compile_bool_test(values: Sequence[str], variables: bool) -> Test:
    wanted = frozenset("true" if _parse_boolean(value) else "false" for value in values)
    return lambda value, context: value.lower() in wanted


def _compile_binary_test(values: Sequence[str], variables: bool) -> Test:
    try:
        wanted = frozenset(base64.b64decode(value, validate=True) for value in values)
    except binascii.Error, ValueError:
        raise MalformedPolicy(f"{list(values)} must be base64") from None

    def test(value: str, context: Context) -> bool:
        try:
            return base64.b64decode(value, validate=True) in wanted
        except binascii.Error, ValueError:
            return False

    return test


def _parse_address(text: str) -> tuple[int, int]:
    """Returns the IP version, which is 0 if the text is no address, and the address as a number."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return 0, 0
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
        address = address.ipv4_mapped
    return address.version, int(address)


_ADDRESSES = NameCache(_parse_address)


def _compile_ip_test(values: Sequence[str], variables: bool) -> Test:
    try:
        networks = [ipaddress.ip_network(value, strict=False) for value in values]
    except ValueError:
        raise MalformedPolicy(f"{list(values)} must be IP addresses or CIDR ranges") from None

    ranges = [(it.version, int(it.network_address), int(it.broadcast_address)) for it in networks]

    def test(value: str, context: Context) -> bool:
        version, address = _ADDRESSES[value]
        return any(version == wanted and first <= address <= last for wanted, first, last in ranges)

    return test


# ---- operators ----------------------------------------------------------------------------------

_NUMERIC = "numbers"
_DATES = "dates in ISO 8601 or seconds since 1970"
_COMPARISONS: tuple[tuple[str, bool, Callable[[float, float], bool]], ...] = (
    ("Equals", False, operator.eq),
    ("NotEquals", True, operator.eq),
    ("LessThan", False, operator.lt),
    ("LessThanEquals", False, operator.le),
    ("GreaterThan", False, operator.gt),
    ("GreaterThanEquals", False, operator.ge),
)
_OPERATORS: dict[str, tuple[Maker, bool]] = {
    "StringEquals": (_make_string_test_compiler(False), False),
    "StringNotEquals": (_make_string_test_compiler(False), True),
    "StringEqualsIgnoreCase": (_compile_ignore_case_test, False),
    "StringNotEqualsIgnoreCase": (_compile_ignore_case_test, True),
    "StringLike": (_make_string_test_compiler(True), False),
    "StringNotLike": (_make_string_test_compiler(True), True),
    "ArnEquals": (_compile_arn_test, False),
    "ArnLike": (_compile_arn_test, False),
    "ArnNotEquals": (_compile_arn_test, True),
    "ArnNotLike": (_compile_arn_test, True),
    "Bool": (_compile_bool_test, False),
    "BinaryEquals": (_compile_binary_test, False),
    "IpAddress": (_compile_ip_test, False),
    "NotIpAddress": (_compile_ip_test, True),
    **{
        f"Numeric{name}": (_make_comparison_test_compiler(parse_number, compare, _NUMERIC), negated)
        for name, negated, compare in _COMPARISONS
    },
    **{
        f"Date{name}": (_make_comparison_test_compiler(parse_date, compare, _DATES), negated)
        for name, negated, compare in _COMPARISONS
    },
}
OPERATORS: frozenset[str] = frozenset(_OPERATORS) | {"Null"}


@dataclass(frozen=True, slots=True, kw_only=True)
class CompiledCondition:
    key: str
    quantifier: Quantifier
    if_exists: bool
    negated: bool
    test: Test | None  # None: the Null operator
    null_wanted: frozenset[bool] = frozenset()
    variables: frozenset[str] = frozenset()  # the keys used as variables in its values

    def holds(self, context: Context, allow: bool) -> bool:
        """Evaluates the condition. ``allow`` is whether its statement is an Allow (see the module docstring)."""
        unverified = context.get(UNVERIFIED)
        if unverified and any_unverified((self.key, *self.variables), unverified):
            return not allow
        values = context.get(self.key)
        if self.test is None:
            return (not values) in self.null_wanted
        if not values:
            if self.if_exists or self.quantifier is Quantifier.FOR_ALL:
                return True
            return self.negated and self.quantifier is Quantifier.NONE
        unknown = self.negated and allow  # then an unknown value counts as a match
        if len(values) == 1:  # every quantifier then has the same result
            outcome = self.test(values[0], context)
            return (unknown if outcome is None else outcome) is not self.negated
        outcomes = [
            unknown if outcome is None else outcome
            for outcome in (self.test(value, context) for value in values)
        ]
        if self.quantifier is Quantifier.FOR_ANY:
            return not all(outcomes) if self.negated else any(outcomes)
        if self.quantifier is Quantifier.FOR_ALL and not self.negated:
            return all(outcomes)
        return not any(outcomes) if self.negated else any(outcomes)


def compile_condition(
    name: str, key: str, values: Sequence[str], *, variables: bool
) -> CompiledCondition:
    """Compile ``{name: {key: values}}`` of a Condition element, or raise MalformedPolicy."""
    quantifier = Quantifier.NONE
    prefix, colon, base = name.partition(":")
    if not colon:
        base = name
    elif prefix in (Quantifier.FOR_ALL, Quantifier.FOR_ANY):
        quantifier = Quantifier(prefix)
    else:
        raise MalformedPolicy(f"unknown condition operator {name!r}")
    key = normalize_condition_key(key)
    if base == "Null" and not colon:
        wanted = frozenset(_parse_boolean(value) for value in values)
        return CompiledCondition(
            key=key,
            quantifier=quantifier,
            if_exists=False,
            negated=False,
            test=None,
            null_wanted=wanted,
        )
    if_exists = base.endswith("IfExists")
    found = _OPERATORS.get(base.removesuffix("IfExists"))
    if found is None:
        raise MalformedPolicy(f"unknown condition operator {name!r}")
    maker, negated = found
    test = maker(values, variables)
    tokens = (t for v in values for t in parse_tokens(v, wildcards=False, variables=variables))
    used = frozenset(token.key for token in tokens if isinstance(token, Variable))
    return CompiledCondition(
        key=key,
        quantifier=quantifier,
        if_exists=if_exists,
        negated=negated,
        test=test,
        variables=used,
    )
