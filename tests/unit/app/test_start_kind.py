"""The kind of start for every combination of facts."""

from itertools import product

import pytest

from node.app.launch.start_kind import StartKind, classify_start

YES, NO, ANY = (True,), (False,), (True, False)
FACTS = ("is_single", "awaits_drives", "is_formatted", "is_invited", "has_minio_data")
TABLE = (
    ((YES, YES, ANY, ANY, ANY), StartKind.WAITING),
    ((YES, NO,  YES, ANY, ANY), StartKind.EXISTING),
    ((YES, NO,  NO,  YES, ANY), StartKind.JOINING),
    ((YES, NO,  NO,  NO,  YES), StartKind.TAKEOVER),
    ((YES, NO,  NO,  NO,  NO),  StartKind.NEW),
    ((NO,  ANY, YES, ANY, ANY), StartKind.EXISTING),
    ((NO,  ANY, NO,  ANY, YES), StartKind.TAKEOVER),
    ((NO,  ANY, NO,  ANY, NO),  StartKind.NEW),
)  # fmt: skip


@pytest.mark.parametrize("facts", list(product(ANY, repeat=len(FACTS))), ids=str)
def test_kind_follows_the_table(facts: tuple[bool, ...]) -> None:
    (expected,) = (kind for row, kind in TABLE if facts in product(*row))
    assert classify_start(**dict(zip(FACTS, facts, strict=True))) is expected
