"""Tracks each drive's last acknowledged write (its watermark), which is used to detect lost writes.

A rolled-back drive resumes from a lower sequence number and may pass the old one, so each incarnation is tracked
separately.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from node.base.protocol.drive_ops import Watermark

INCARNATIONS_REMEMBERED = 4  # per drive


class Watermarks:
    """The highest known watermarks of a group of drives."""

    def __init__(self, marks: Iterable[Watermark] = ()) -> None:
        self._numbers: dict[bytes, dict[int, int]] = {}
        self.add_all(marks)

    def add(self, mark: Watermark) -> bool:
        """Records a watermark and returns whether it was new."""
        numbers = self._numbers.get(mark.drive, {})
        if numbers.get(mark.incarnation, mark.number) < mark.number:  # the usual case under load
            numbers[mark.incarnation] = mark.number
            return True
        if not self.is_newer_than_known(mark):
            return False
        numbers = self._numbers.setdefault(mark.drive, {})
        if mark.incarnation not in numbers and len(numbers) == INCARNATIONS_REMEMBERED:
            del numbers[min(numbers, key=lambda incarnation: (numbers[incarnation], incarnation))]
        numbers[mark.incarnation] = mark.number
        return True

    def add_all(self, marks: Iterable[Watermark]) -> int:
        """Records watermarks and returns how many were new."""
        return sum(map(self.add, self.select_higher(marks)))

    def select_higher(self, marks: Iterable[Watermark]) -> list[Watermark]:
        """Omits the watermarks that are already known, as most are: each arrives from every peer."""
        known = self._numbers.get
        return [m for m in marks if known(m.drive, {}).get(m.incarnation, -1) < m.number]

    def remove_drives(self, drives: Iterable[bytes]) -> None:
        for drive in drives:
            self._numbers.pop(drive, None)

    def __iter__(self) -> Iterator[Watermark]:
        for drive, numbers in self._numbers.items():
            for incarnation, number in numbers.items():
                yield Watermark(drive, incarnation, number)

    @property
    def drives(self) -> Mapping[bytes, object]:
        return self._numbers

    def newer_than(
        self, other: Watermarks, drives: Iterable[bytes] | None = None
    ) -> tuple[Watermark, ...]:
        """Returns the watermarks that `other` is missing, of all drives or only of `drives`."""
        if self._numbers == other._numbers:
            return ()
        differing = [
            Watermark(drive, *item)
            for drive in (self._numbers if drives is None else drives)
            if (numbers := self._numbers.get(drive)) and numbers != other._numbers.get(drive)
            for item in numbers.items()
        ]
        return tuple(filter(other.is_newer_than_known, differing))

    def is_newer_than_known(self, mark: Watermark) -> bool:
        numbers = self._numbers.get(mark.drive, {})
        if numbers.get(mark.incarnation, -1) >= mark.number:
            return False
        if mark.incarnation in numbers or len(numbers) < INCARNATIONS_REMEMBERED:
            return True
        lowest = min((number, incarnation) for incarnation, number in numbers.items())
        return (mark.number, mark.incarnation) > lowest
