"""What may keep a version from being deleted: a retention until a date, and a legal hold. Values and rules only.

A retention in GOVERNANCE mode yields to who has the right to bypass it; one in COMPLIANCE mode to nobody until its
date, and it can only be made longer.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from enum import StrEnum

from node.errors import CodedError
from node.protocol import record as records
from node.protocol.record import Kind, Record

OBJECT_LOCK = "objectLock"  # the bucket's setting: its default retention as text, "" for none; absent: no lock
_SYSTEM = "protection"  # in a record's annotations: what it was written with


class Mode(StrEnum):
    GOVERNANCE = "GOVERNANCE"
    COMPLIANCE = "COMPLIANCE"


class ObjectLocked(CodedError):
    """The version may not be deleted, or its retention not be weakened."""

    def __init__(self, message: str) -> None:
        super().__init__("AccessDenied", message)


@dataclass(frozen=True, slots=True, kw_only=True)
class Protection:
    """`mode` None: no retention. `legal_hold` None: nobody ever said."""

    mode: Mode | None = None
    until_ns: int = 0
    legal_hold: bool | None = None

    def __bool__(self) -> bool:
        return self != UNPROTECTED

    def __str__(self) -> str:
        hold = {None: "-", True: "ON", False: "OFF"}[self.legal_hold]
        return f"{self.mode or '-'} {self.until_ns} {hold}"

    def retains(self, now_ns: int) -> bool:
        return self.mode is not None and now_ns < self.until_ns

    def check_delete(self, now_ns: int, *, bypass: bool) -> None:
        """Protected where the version must stay. `bypass`: who asks may, and wants to, override GOVERNANCE."""
        if self.legal_hold:
            raise ObjectLocked("The version is under a legal hold")
        self._check_weaker(now_ns, bypass=bypass)

    def _check_weaker(self, now_ns: int, *, bypass: bool) -> None:
        if self.retains(now_ns) and not (bypass and self.mode is Mode.GOVERNANCE):
            until = datetime.fromtimestamp(self.until_ns // 1_000_000_000, UTC)
            raise ObjectLocked(f"The version is retained in {self.mode} mode until {until:%FT%TZ}")

    def retained(
        self, mode: Mode | None, until_ns: int, now_ns: int, *, bypass: bool
    ) -> Protection:
        """With another retention. Protected where this one may not be changed so."""
        if mode is not self.mode or until_ns < self.until_ns:
            self._check_weaker(now_ns, bypass=bypass)
        return replace(self, mode=mode, until_ns=until_ns)


UNPROTECTED = Protection()


def parse_protection(text: str) -> Protection:
    """Of `str(protection)`."""
    mode, until_ns, hold = text.split(" ")
    return Protection(
        mode=None if mode == "-" else Mode(mode),
        until_ns=int(until_ns),
        legal_hold={"-": None, "ON": True, "OFF": False}[hold],
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class DefaultRetention:
    """What a bucket gives to versions that bring none. `unit`: Days or Years."""

    mode: Mode
    count: int
    unit: str

    def __str__(self) -> str:
        return f"{self.mode} {self.count} {self.unit}"

    def until_ns(self, mtime_ns: int) -> int:
        seconds, rest = divmod(mtime_ns, 1_000_000_000)
        when = datetime.fromtimestamp(seconds, UTC)
        if self.unit == "Days":
            when += timedelta(days=self.count)
        else:
            year = when.year + self.count
            leaps = (when.month, when.day) == (2, 29) and not _is_leap(year)
            when = when.replace(year=year, day=28 if leaps else when.day)
        return int(when.timestamp()) * 1_000_000_000 + rest


def _is_leap(year: int) -> bool:
    return year % 4 == 0 and (year % 100 != 0 or year % 400 == 0)


def default_retention(settings: Mapping[str, str]) -> DefaultRetention | None:
    """Of a bucket's settings."""
    text = settings.get(OBJECT_LOCK)
    if not text:
        return None
    mode, count, unit = text.split(" ")
    return DefaultRetention(mode=Mode(mode), count=int(count), unit=unit)


# ---- what a version is written with ------------------------------------------------------------------
def protection_annotations(protection: Protection) -> dict[str, str]:
    """For the record of a new version or of an upload."""
    return {_SYSTEM: str(protection)} if protection else {}


def initial_protection(record: Record) -> Protection:
    """What the version was written with. It never changes: node.objects.object_lock has what was said later."""
    text = record.system.get(_SYSTEM)
    return parse_protection(text) if text else UNPROTECTED


def with_default(record: Record, settings: Mapping[str, str]) -> Record:
    """A new version of a bucket, with the bucket's retention where it brings none."""
    default = default_retention(settings)
    given = initial_protection(record)
    if default is None or record.kind != Kind.OBJECT or given.mode is not None:
        return record
    kept = replace(given, mode=default.mode, until_ns=default.until_ns(record.mtime_ns))
    return records.replace(record, system={**record.system, **protection_annotations(kept)})
