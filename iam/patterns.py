"""Matches wildcards and policy variables: ``*``, ``?``, ``${aws:username}``, ``${key, 'default'}``, ``${*}``.

Values come from untrusted callers, so matching never backtracks: the segments between stars are searched from left
to right. The worst case is proportional to the pattern's length times the value's, so an evaluation has a budget.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from .errors import AuthError, MalformedPolicy
from .sized_cache import CACHE_BYTES, NameCache, sized_cache

RESOLVED_KEPT = 8192
RESOLVED_BYTES = CACHE_BYTES // 4
MAX_MATCHING_STEPS = (
    100_000_000  # per evaluation; a step takes about as long as comparing two characters
)
_CALL_STEPS = 200  # to match one token, or to substitute and compile one character
_MAX_CACHED_REGEX = 512  # characters

_VARIABLE = re.compile(r"\$\{([^}]*)\}")
_VARIABLE_BODY = re.compile(r"\s*([A-Za-z0-9:/_.@=+\-]+)\s*(?:,\s*'([^']*)'\s*)?")

type Matcher = Callable[[str], bool]
type ContextValue = str | Sequence[str]


class Wildcard(Enum):
    ANY = auto()  # *
    ONE = auto()  # ?


@dataclass(frozen=True, slots=True)
class Variable:
    key: str  # normalised
    default: str | None


Token = str | Wildcard | Variable


def normalize_condition_key(key: str) -> str:
    """Normalizes a condition key for comparison. Only a tag name, after the slash, is case-sensitive."""
    head, slash, tail = key.partition("/")
    return head.lower() + slash + tail


_normalize_cached = NameCache(normalize_condition_key).__getitem__

# Present without a tag name if the object's tags have not been read yet.
OBJECT_TAGS = "s3:existingobjecttag/"
# The value of a key that has not been read yet. Under a prefix such as "s3:RequestObjectTag/", it stands for all tags.
UNREAD: tuple[str, ...] = ("unread",)


# The values of this key are the normalised names of the keys whose values the caller chose and no
# issuer has verified. A statement that depends on such a key never allows, and always denies.
# A name that ends with a slash, such as "aws:principaltag/", stands for all tags of that kind.
UNVERIFIED = "holdfast:unverified"


def any_unverified(keys: Iterable[str], unverified: Sequence[str]) -> bool:
    """Returns whether the values of UNVERIFIED cover one of the normalised `keys`."""
    return any(key in unverified or key[: key.find("/") + 1] in unverified for key in keys)


class KeyNotRead(Exception):
    """A condition needs a key, such as a tag of the object, that has not been read. Read it and retry."""

    def __init__(self, key: str = OBJECT_TAGS) -> None:
        super().__init__(key)
        self.key = key  # normalized


ObjectTagsNeeded = KeyNotRead  # its former name, kept for code that imports it


class Context:
    """The condition keys of one request, normalized on first use.

    Looking up a key raises KeyNotRead if it is UNREAD, or if it is a tag and the context has its bare prefix.
    """

    __slots__ = ("_given", "_steps", "_values")

    def __init__(self, given: Mapping[str, ContextValue]) -> None:
        self._given = given
        self._steps = 0
        self._values: dict[str, ContextValue] | None = None

    def charge(self, steps: int) -> None:
        """Counts work that is about to be done. Raises AuthError above the budget, because a Deny might be missed."""
        self._steps += steps
        if self._steps > MAX_MATCHING_STEPS:
            raise AuthError(
                "AccessDenied",
                "Access Denied: the request's values are too long for the policy's wildcards and variables",
            )

    def get(self, key: str) -> tuple[str, ...]:
        """Returns the values of a normalized key, or an empty tuple if the request does not have it."""
        values = self._values
        if values is None:
            names = map(_normalize_cached, self._given)
            values = self._values = dict(zip(names, self._given.values(), strict=False))
        found = values.get(key)
        if isinstance(found, str):
            return (found,)
        if found is None:
            head, slash, _ = key.partition("/")
            found = UNREAD if slash and head.startswith("s3:") and head + slash in values else ()
        if found is UNREAD:
            raise KeyNotRead(key)
        return tuple(found)


def parse_tokens(text: str, *, wildcards: bool, variables: bool) -> tuple[Token, ...]:
    """Splits a pattern into tokens. Raises MalformedPolicy for a ``${`` that does not start a valid variable."""
    tokens: list[Token] = []
    position = 0
    while variables and (start := text.find("${", position)) >= 0:
        _append_text_tokens(tokens, text[position:start], wildcards)
        found = _VARIABLE.match(text, start)
        if found is None:
            raise MalformedPolicy(f"the variable in {text!r} is not closed")
        tokens.append(_parse_variable(found[1], text))
        position = found.end()
    _append_text_tokens(tokens, text[position:], wildcards)
    return tuple(tokens)


def parse_wildcards(text: str) -> list[str | Wildcard]:
    """Splits a pattern into literals and wildcards. ``${...}`` is plain text."""
    tokens = parse_tokens(text, wildcards=True, variables=False)
    return [token for token in tokens if isinstance(token, str | Wildcard)]


def _append_text_tokens(tokens: list[Token], text: str, wildcards: bool) -> None:
    if not wildcards:
        tokens.extend([text] if text else [])
        return
    for segment in re.split(r"([*?])", text):
        if segment == "*":
            tokens.append(Wildcard.ANY)
        elif segment == "?":
            tokens.append(Wildcard.ONE)
        elif segment:
            tokens.append(segment)


def _parse_variable(body: str, text: str) -> Token:
    if body in ("*", "?", "$"):
        return body
    found = _VARIABLE_BODY.fullmatch(body)
    if found is None:
        raise MalformedPolicy(f"the variable ${{{body}}} in {text!r} is not a condition key")
    return Variable(normalize_condition_key(found[1]), found[2])


def compile_glob(tokens: Sequence[str | Wildcard]) -> Matcher:
    if all(isinstance(token, str) for token in tokens):
        return "".join(str(token) for token in tokens).__eq__
    segments: list[list[str | Wildcard]] = [[]]
    for token in tokens:
        if token is Wildcard.ANY:
            segments.append([])
        else:
            segments[-1].append(token)
    if len(segments) == 1:
        return _compile_fixed_length_pattern(segments[0])
    if all(isinstance(token, str) for segment in segments for token in segment):
        texts = ["".join(str(token) for token in segment) for segment in segments]
        return _compile_literal_segments(texts)
    return _compile_regex_segments(segments)


def _compile_fixed_length_pattern(segment: Sequence[str | Wildcard]) -> Matcher:
    pattern = _compile_segment(segment)
    return lambda value: pattern.fullmatch(value) is not None


def _compile_segment(segment: Sequence[str | Wildcard]) -> re.Pattern[str]:
    source = "".join(re.escape(token) if isinstance(token, str) else "." for token in segment)
    compiled = re.compile(source, re.DOTALL)
    if len(source) > _MAX_CACHED_REGEX:
        re.purge()  # the module's own cache would keep 512 of any size
    return compiled


def _compile_literal_segments(texts: Sequence[str]) -> Matcher:
    first, last = texts[0], texts[-1]
    middle = tuple(text for text in texts[1:-1] if text)
    if not middle and not last:
        return (lambda value: value.startswith(first)) if first else (lambda value: True)
    shortest = len(first) + len(last)

    def matches(value: str) -> bool:
        if len(value) < shortest or not (value.startswith(first) and value.endswith(last)):
            return False
        position, end = len(first), len(value) - len(last)
        for text in middle:
            found = value.find(text, position, end)
            if found < 0:
                return False
            position = found + len(text)
        return True

    return matches


def _compile_regex_segments(segments: Sequence[Sequence[str | Wildcard]]) -> Matcher:
    # "?" matches exactly one character, so each segment still has a fixed length.
    first = _compile_segment(segments[0])
    last = _compile_segment(segments[-1])
    last_length = sum(len(t) if isinstance(t, str) else 1 for t in segments[-1])
    middle = [_compile_segment(segment) for segment in segments[1:-1] if segment]

    def matches(value: str) -> bool:
        found = first.match(value)
        end = len(value) - last_length
        if found is None or found.end() > end or last.match(value, end) is None:
            return False
        position = found.end()
        for pattern in middle:
            found = pattern.search(value, position, end)
            if found is None:
                return False
            position = found.end()
        return True

    return matches


def _count_characters(tokens: Sequence[Token]) -> int:
    return sum(len(token) if isinstance(token, str) else 1 for token in tokens)


def estimate_matching_steps(value: str, characters: int, substituted: int, has_one: bool) -> int:
    """Returns the worst case for a pattern of `characters` to which variables have added `substituted`.

    A pattern with "?" is a regular expression, which is slower to compile and may be tried at every position.
    """
    if not has_one:
        return len(value) + (1 + substituted) * _CALL_STEPS
    length = min(characters + substituted, len(value))
    return len(value) * length + (1 + 5 * substituted) * _CALL_STEPS


@sized_cache(RESOLVED_KEPT, lambda it: 20 * _count_characters(it) + 100 * len(it), RESOLVED_BYTES)
def _resolved_glob(tokens: tuple[str | Wildcard, ...]) -> Matcher:
    return compile_glob(tokens)


class Pattern:
    """A compiled pattern. Its variables, if any, are resolved from each request's context."""

    __slots__ = ("_characters", "_has_one", "_static", "_tokens")

    def __init__(self, tokens: tuple[Token, ...]) -> None:
        self._tokens = tokens
        self._characters, self._has_one = _count_characters(tokens), Wildcard.ONE in tokens
        plain = [token for token in tokens if not isinstance(token, Variable)]
        self._static = compile_glob(plain) if len(plain) == len(tokens) else None

    @property
    def has_variables(self) -> bool:
        return self._static is None

    @property
    def literal(self) -> str | None:
        """The only value that matches; None when there is more than one, or a variable."""
        if all(isinstance(token, str) for token in self._tokens):
            return "".join(str(token) for token in self._tokens)
        return None

    @property
    def variables(self) -> list[str]:
        return [token.key for token in self._tokens if isinstance(token, Variable)]

    def matches(self, value: str, context: Context) -> bool | None:
        """Returns whether the entire value matches, or None if a variable does not have exactly one value."""
        substituted = 0
        if self._static is None:
            substituted = sum(len(each) for key in self.variables for each in context.get(key)[:1])
        steps = estimate_matching_steps(value, self._characters, substituted, self._has_one)
        context.charge(steps + _CALL_STEPS * (len(self._tokens) // 4))
        matcher = self._static or self.resolve(context)
        return None if matcher is None else matcher(value)

    def might_match(self, value: str, context: Context) -> bool:
        """Returns whether `value` matches with variables as wildcards; False unless a variable is unverified."""
        if not any_unverified(self.variables, context.get(UNVERIFIED)):
            return False
        tokens = (Wildcard.ANY if isinstance(token, Variable) else token for token in self._tokens)
        return _resolved_glob(tuple(tokens))(value)

    def resolve(self, context: Context) -> Matcher | None:
        """Returns the matcher for one request, or None if a variable does not have exactly one verified value."""
        if self._static is not None:
            return self._static
        tokens: list[str | Wildcard] = []
        unverified = context.get(UNVERIFIED)
        for token in self._tokens:
            if not isinstance(token, Variable):
                tokens.append(token)
                continue
            if unverified and any_unverified((token.key,), unverified):
                return None
            values = context.get(token.key)
            if len(values) == 1:
                tokens.append(values[0])
            elif not values and token.default is not None:
                tokens.append(token.default)
            else:
                return None
        return _resolved_glob(tuple(tokens))


# Former names, kept for code that imports them.
normal_key = normalize_condition_key
Wild = Wildcard
glob = compile_glob
