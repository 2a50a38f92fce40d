"""The messages between nodes keep the tags, fields and positions that a node of the last release expects.

After renaming a class, or a field of an array, rename it in tests/golden/wire.json too.
"""

import json

import pytest

from tests import ROOT
from tests.wire_messages import is_compatible, list_messages


def test_released_messages_are_kept():
    released, current = json.loads((ROOT / "tests/golden/wire.json").read_text()), list_messages()
    assert len(released) > 100
    assert [old for old in released if not any(is_compatible(old, new) for new in current)] == []


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"fields": ["0:key!", "1:inline", "2:new"]}, True),
        ({"fields": ["0:key!", "1:inline", "2:new!"]}, False),
        ({"fields": ["0:key!", "1:new", "2:inline"]}, False),
        ({"fields": ["0:key!"]}, False),
        ({"tag": 2}, False),
    ],
)
def test_only_optional_fields_may_be_appended(change, expected):
    released = {"name": "Read", "tag": 1, "fields": ["0:key!", "1:inline"]}
    assert is_compatible(released, released | change) is expected
