"""Tests that the tables of docs/operate/security.md match the code."""

from __future__ import annotations

import re

from iam.aliases import SAME_POLICY, STANDS_FOR
from iam.model import BUILT_IN_POLICIES
from tests.unit.project import documents

PAGE = documents.read_document("docs/operate/security.md")


def test_action_alias_table_matches_the_code() -> None:
    assert documents.find_table(PAGE, "| name | stands for |") == [
        f"| `{name}` | {', '.join(f'`{action}`' for action in actions)} |"
        for name, actions in STANDS_FOR.items()
    ]


def test_built_in_policy_table_matches_the_code() -> None:
    rows = documents.find_table(PAGE, "| policy | gives |")
    named = [re.findall(r"`(\w+)`", documents.split_cells(row)[0]) for row in rows]
    assert sorted(name for row in named for name in row) == sorted(BUILT_IN_POLICIES)
    assert {tuple(row) for row in named if len(row) > 1} == {
        (full, short) for short, full in SAME_POLICY.items()
    }
