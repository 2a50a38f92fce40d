"""What the last release offered by name is still there: commands, settings, APIs, metrics, alerts, libraries."""

from __future__ import annotations

import pytest

from tests import surface
from tests.surface import FILE, Surface, breaking_changes, merge_surfaces, parse_surface


def test_nothing_that_was_released_is_gone() -> None:
    released = parse_surface(FILE.read_text())
    assert len(released) == 9 and min(map(len, released.values())) > 10
    assert breaking_changes(released, surface.current_surface()) == []


def test_the_file_is_as_the_program_writes_it() -> None:
    text = FILE.read_text()
    assert surface.format_surface(parse_surface(text)) == text


@pytest.mark.parametrize(
    ("then", "now", "found"),
    [
        ("a: --x Y!", "a: --x --z Y!", []),
        ("a: --x Y!", "a: --x Y", []),
        ("a\nb", "b", ["s: a is gone"]),
        ("a: --x Y!", "a: Y!", ["s: a lacks --x"]),
        ("a: Y!", "a: Y! Z!", ["s: a cannot do without Z!"]),
        ("a: Y", "a: Y!", ["s: a cannot do without Y!"]),
        ("a: OLD! NEW!", "a: NEW! OLD!", ["s: a has another order: NEW! OLD!"]),
    ],
)
def test_what_breaks_its_users_is_found(then: str, now: str, found: list[str]) -> None:
    assert breaking_changes(parse_surface(f"[s]\n{then}"), parse_surface(f"[s]\n{now}")) == found


def test_a_new_release_adds_to_the_file_and_takes_nothing_out() -> None:
    then: Surface = {"s": {"a": ("X!", "Y"), "gone": ()}}
    now: Surface = {"s": {"a": ("X", "Z"), "new": ()}}
    assert merge_surfaces(then, now) == {"s": {"a": ("X", "Z", "Y"), "gone": (), "new": ()}}
