"""Parses the durations, times and object paths of all commands, so that one syntax works everywhere."""

from __future__ import annotations

import math
import re
from datetime import UTC, datetime, timedelta
from typing import Any

import typer

from node.base.errors import ConfigError
from node.base.model.names import is_valid_bucket_name

_UNIT_SECONDS = {"d": 86400, "h": 3600, "m": 60, "s": 1}
_PART = r"([0-9]{1,12})([dhms])"
_DURATIONS = "90s, 15m, 12h or 30d"


def parse_duration(text: str, *, plain_unit: str = "") -> int:
    """Returns the seconds of `90s`, `15m`, `12h`, `30d` or `1h30m`. Raises ConfigError.

    A number without a unit is accepted only with `plain_unit`, for options that were released with one.
    """
    if plain_unit and re.fullmatch(r"[0-9]{1,12}(\.[0-9]*)?", text):
        return math.ceil(float(text) * _UNIT_SECONDS[plain_unit])
    seconds = _match_duration(text)
    if seconds is None:
        raise ConfigError(f"{text!r} is not a duration. Write it like {_DURATIONS}.")
    return seconds


def is_duration(text: str) -> bool:
    return _match_duration(text) is not None


def parse_future_time(text: str, now: datetime | None = None) -> datetime:
    """Returns the time after a duration, or an ISO 8601 time (UTC unless it has an offset). Raises ConfigError."""
    now = now or datetime.now(UTC)
    moment = _parse_time(text, now, 1)
    moment = moment if moment.tzinfo else moment.replace(tzinfo=UTC)
    if moment <= now:
        raise ConfigError(
            f"{text!r} is not in the future. Give a later time, or a duration like 30d."
        )
    return moment


def parse_past_time(text: str, now: datetime | None = None) -> datetime:
    """Returns the time a duration ago, or an ISO 8601 time with its time zone. Raises ConfigError."""
    now = now or datetime.now(UTC)
    moment = _parse_time(text, now, -1)
    if moment.tzinfo is None:  # a guess that is hours off would select the wrong data
        raise ConfigError(
            f"{text!r} has no time zone. Write it like 2026-03-01T14:30Z for UTC, or 2026-03-01T15:30+01:00."
        )
    if moment > now:
        raise ConfigError(
            f"{text!r} is in the future. Give an earlier time, or 1h for an hour ago."
        )
    return moment


def parse_object_path(text: str) -> tuple[str, str]:
    """Splits `[s3://]BUCKET[/PREFIX]` into the bucket and the prefix or key. Raises ConfigError."""
    bucket, _, prefix = text.removeprefix("s3://").partition("/")
    if not is_valid_bucket_name(bucket):
        raise ConfigError(
            f"{bucket!r} is not a valid bucket name. Use 3 to 63 lowercase letters, digits, dots and hyphens."
        )
    if prefix.encode(errors="replace").decode() != prefix:
        raise ConfigError(f"{text!r} is not valid UTF-8. Check the encoding of your terminal.")
    return bucket, prefix


def split_object_path(text: str, prefix_option: str) -> tuple[str, str]:
    """Like `parse_object_path`, for a command that also takes the prefix as --prefix."""
    bucket, prefix = parse_object_path(text)
    if prefix and prefix_option:
        raise ConfigError(f"{text!r} already has a prefix. Omit --prefix.")
    return parse_object_path(f"{bucket}/{prefix or prefix_option}")


def parse_bucket(text: str) -> str:
    """Returns the bucket of `[s3://]BUCKET[/]`, for commands that act on a whole bucket. Raises ConfigError."""
    bucket, _, prefix = text.removeprefix("s3://").partition("/")
    if prefix or not bucket:
        raise ConfigError(
            f"{text!r} is not a bucket. Give only the name of a bucket, without a folder."
        )
    return bucket


def duration_option(
    *names: str, help: str, plain_unit: str = "", shortest: str = "1s", longest: str = ""
) -> Any:
    """Returns an option for an `int` parameter that receives seconds. Its default is in seconds too."""

    def parse(value: str | int) -> int:
        if not isinstance(value, str):
            return value
        try:
            seconds = parse_duration(value, plain_unit=plain_unit)
        except ConfigError as error:
            raise typer.BadParameter(str(error)) from None
        if seconds < parse_duration(shortest):
            raise typer.BadParameter(f"{value!r} is too short. Give at least {shortest}.")
        if longest and seconds > parse_duration(longest):
            raise typer.BadParameter(f"{value!r} is too long. Give at most {longest}.")
        return seconds

    return typer.Option(*names, parser=parse, metavar="DURATION", help=help)


def format_duration_argument(seconds: int) -> str:
    """Returns a duration as a user would type it, in the largest unit that is exact."""
    unit = next(unit for unit, size in _UNIT_SECONDS.items() if seconds % size == 0)
    return f"{seconds // _UNIT_SECONDS[unit]}{unit}"


def _match_duration(text: str) -> int | None:
    if not re.fullmatch(f"(?:{_PART})+", text):
        return None
    return sum(int(count) * _UNIT_SECONDS[unit] for count, unit in re.findall(_PART, text))


def _parse_time(text: str, now: datetime, direction: int) -> datetime:
    try:
        if (seconds := _match_duration(text)) is not None:
            return now + timedelta(seconds=direction * seconds)
        return datetime.fromisoformat(re.sub(r" ?UTC$", "Z", text))  # as Holdfast prints times
    except OverflowError:
        raise ConfigError(f"{text!r} is too long. Give a shorter duration.") from None
    except ValueError:
        example = "2030-01-31" if direction > 0 else "2026-03-01T14:30Z"
        raise ConfigError(
            f"{text!r} is not a duration or a time. Write it like {_DURATIONS}, or like {example}."
        ) from None
