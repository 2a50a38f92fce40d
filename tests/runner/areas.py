"""Assigns test files to the areas in areas.toml. `python -m tests.runner.areas [AREAS]` lists their files."""

from __future__ import annotations

import argparse
import tomllib
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
AREAS: dict[str, list[str]] = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())


def parse_areas(text: str) -> set[str]:
    """Parses names that are separated by commas or spaces."""
    names = set(text.lower().replace(",", " ").split())
    if unknown := names - set(AREAS):
        raise argparse.ArgumentTypeError(
            f"unknown area '{min(unknown)}'; the areas are: {' '.join(AREAS)}"
        )
    return names


@cache
def _below_tests(file: Path) -> str:
    return f"/{file.resolve().relative_to(TESTS)}"


def matches(file: Path, pattern: str) -> bool:
    return fnmatchcase(_below_tests(file), f"*{pattern}*")


@cache
def find_areas(file: Path) -> set[str]:
    return {name for name in AREAS if any(matches(file, pattern) for pattern in AREAS[name])}


def list_test_files() -> list[Path]:
    return sorted(TESTS.rglob("test_*.py"))


if __name__ == "__main__":
    parser = argparse.ArgumentParser("python -m tests.runner.areas")
    parser.add_argument("areas", nargs="?", type=parse_areas)
    wanted = parser.parse_args().areas or set(AREAS)
    for path in list_test_files():
        if wanted & find_areas(path):
            print(path.relative_to(TESTS.parent), *sorted(find_areas(path)))
