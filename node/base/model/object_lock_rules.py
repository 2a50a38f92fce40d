"""Object Lock rules: the retention periods and legal holds that prevent a version from being deleted.

A caller with the bypass permission can override GOVERNANCE mode. A retention in COMPLIANCE mode can only be
extended.
"""

from __future__ import annotations

from calendar import isleap
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from enum import StrEnum

from node.base.errors import CodedError
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind

# Bucket setting: the default retention, or "" for none. Absent if Object Lock is disabled.
OBJECT_LOCK = "objectLock"
_SYSTEM = "protection"  # record annotation: the protection at the time of the write


class RetentionMode(StrEnum):
    GOVERNANCE = "GOVERNANCE"
    COMPLIANCE = "COMPLIANCE"


class ObjectLocked(CodedError):
    """Object Lock forbids deleting the version or weakening its retention."""

    def __init__(self, message: str) -> None:
        super().__init__("AccessDenied", message)


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectLockState:
    """A version's retention and legal hold. `mode` and `legal_hold` are None if they are not set."""

    mode: RetentionMode | None = None
    until_ns: int = 0
    legal_hold: bool | None = None

    def __bool__(self) -> bool:
        return self != UNPROTECTED

    def __str__(self) -> str:
        hold = {None: "-", True: "ON", False: "OFF"}[self.legal_hold]
        return f"{self.mode or '-'} {self.until_ns} {hold}"

    def is_retained(self, now_ns: int) -> bool:
        return self.mode is not None and now_ns < self.until_ns

    def check_delete(self, now_ns: int, *, bypass: bool) -> None:
        """Raises ObjectLocked if the version cannot be deleted. `bypass` overrides GOVERNANCE mode."""
        if self.legal_hold:
            raise ObjectLocked("The version is under a legal hold")
        self._check_can_weaken_retention(now_ns, bypass=bypass)

    def _check_can_weaken_retention(self, now_ns: int, *, bypass: bool) -> None:
        if self.is_retained(now_ns) and not (bypass and self.mode is RetentionMode.GOVERNANCE):
            until = datetime.fromtimestamp(self.until_ns // 1_000_000_000, UTC)
            raise ObjectLocked(f"The version is retained in {self.mode} mode until {until:%FT%TZ}")

    def with_retention(
        self, mode: RetentionMode | None, until_ns: int, now_ns: int, *, bypass: bool
    ) -> ObjectLockState:
        """Returns the protection with a new retention. Raises ObjectLocked if the change is not allowed."""
        if mode is not self.mode or until_ns < self.until_ns:
            self._check_can_weaken_retention(now_ns, bypass=bypass)
        return replace(self, mode=mode, until_ns=until_ns)


UNPROTECTED = ObjectLockState()


def parse_lock_state(text: str) -> ObjectLockState:
    """Parses `str(protection)`."""
    mode, until_ns, hold = text.split(" ")
    return ObjectLockState(
        mode=None if mode == "-" else RetentionMode(mode),
        until_ns=int(until_ns),
        legal_hold={"-": None, "ON": True, "OFF": False}[hold],
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class DefaultRetention:
    """The retention that a bucket applies to versions written without one. `unit` is Days or Years."""

    mode: RetentionMode
    count: int
    unit: str

    def __str__(self) -> str:
        return f"{self.mode} {self.count} {self.unit}"

    def retain_until_ns(self, mtime_ns: int) -> int:
        seconds, rest = divmod(mtime_ns, 1_000_000_000)
        when = datetime.fromtimestamp(seconds, UTC)
        if self.unit == "Days":
            when += timedelta(days=self.count)
        else:
            year = when.year + self.count
            leaps = (when.month, when.day) == (2, 29) and not isleap(year)
            when = when.replace(year=year, day=28 if leaps else when.day)
        return int(when.timestamp()) * 1_000_000_000 + rest


def default_retention(settings: Mapping[str, str]) -> DefaultRetention | None:
    text = settings.get(OBJECT_LOCK)
    if not text:
        return None
    mode, count, unit = text.split(" ")
    return DefaultRetention(mode=RetentionMode(mode), count=int(count), unit=unit)


def lock_state_to_metadata(protection: ObjectLockState) -> dict[str, str]:
    return {_SYSTEM: str(protection)} if protection else {}


def initial_lock_state(record: Record) -> ObjectLockState:
    """Returns the initial protection of the version. node.services.objects.object_lock stores later changes."""
    text = record.system.get(_SYSTEM)
    return parse_lock_state(text) if text else UNPROTECTED


def with_default_retention(record: Record, settings: Mapping[str, str]) -> Record:
    """Applies the bucket's default retention to a new version that has none."""
    default = default_retention(settings)
    given = initial_lock_state(record)
    if default is None or record.kind != RecordKind.OBJECT or given.mode is not None:
        return record
    kept = replace(given, mode=default.mode, until_ns=default.retain_until_ns(record.mtime_ns))
    return records.replace(record, system={**record.system, **lock_state_to_metadata(kept)})
