"""The tables are complete, and a table that is not is refused at start."""

from __future__ import annotations

import ast
import dataclasses
from pathlib import Path

import pytest

from locks.policy import LockPolicy
from node import limits
from node.guard import policy as tables
from node.guard.policy import (
    ADMIN,
    DRIVE_OPERATIONS,
    JOBS,
    PEER_METHODS,
    S3_OPERATIONS,
    CallPolicy,
    Policy,
    assert_tables,
)
from node.limits import DRIVE_STATE_CHECK_S, LOCK_ATTEMPT_S
from node.rpc.methods import Method

ROOT = Path(__file__).parents[2]
METHODS = [method.name for method in Method]

# s3.md, the operations that exist from the first version on.
S3 = [
    "ListBuckets",
    "CreateBucket",
    "HeadBucket",
    "DeleteBucket",
    "GetBucketLocation",
    "PutObject",
    "GetObject",
    "HeadObject",
    "DeleteObject",
    "DeleteObjects",
    "CopyObject",
    "ListObjects",
    "ListObjectsV2",
    "GetObjectAttributes",
    "CreateMultipartUpload",
    "UploadPart",
    "UploadPartCopy",
    "CompleteMultipartUpload",
    "AbortMultipartUpload",
    "ListMultipartUploads",
    "ListParts",
    "DEFAULT",
]


def test_the_tables_hold() -> None:
    assert_tables(METHODS)
    assert set(S3) <= S3_OPERATIONS.keys()
    assert "DEFAULT" in ADMIN and "config_read" in ADMIN


def test_the_promised_bounds_are_in_the_rows() -> None:
    assert DRIVE_STATE_CHECK_S == DRIVE_OPERATIONS["Check"].attempt_s == 3.0
    refresh = JOBS["identity_refresh"]
    assert (refresh.attempt_s, refresh.total_s, refresh.retries) == (3.0, 10.0, 2)
    lock = LockPolicy()
    assert (lock.attempt_s, lock.total_s, lock.retry_delays_s) == (1.0, 5.0, (0.1, 0.2, 0.4))
    assert PEER_METHODS["LOCK"].attempt_s == lock.attempt_s == LOCK_ATTEMPT_S
    assert PEER_METHODS["INFO"].attempt_s == 2.0
    assert PEER_METHODS["upload"].attempt_s == PEER_METHODS["download"].attempt_s == 3.0


def test_a_method_without_a_row_is_an_error_at_start() -> None:
    with pytest.raises(AssertionError, match=r"PEER_METHODS: missing \['NOVEL'\]"):
        assert_tables([*METHODS, "NOVEL"])
    with pytest.raises(AssertionError, match=r"unknown \['COMMIT'\]"):
        assert_tables([name for name in METHODS if name != "COMMIT"])


def test_a_verb_without_a_row_is_an_error_at_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(DRIVE_OPERATIONS, "Commit")
    with pytest.raises(AssertionError, match=r"DRIVE_OPERATIONS: missing \['Commit'\]"):
        assert_tables(METHODS)


@pytest.mark.parametrize(
    ("changes", "complaint"),
    [
        ({"retries": 5, "backoff_s": (0.1,) * 5}, "attempts need"),
        ({"retries": 1, "backoff_s": ()}, "one backoff per retry"),
        ({"retries": 1, "backoff_s": (0.1,), "idempotent": False}, "only an idempotent"),
        ({"max_running": 0}, "bounds"),
    ],
)
def test_rows_that_do_not_fit_together_are_errors_at_start(
    monkeypatch: pytest.MonkeyPatch, changes: dict[str, object], complaint: str
) -> None:
    row = dataclasses.replace(ADMIN["config_read"], **changes)  # type: ignore[arg-type]
    monkeypatch.setitem(tables.ADMIN, "config_read", row)
    with pytest.raises(AssertionError, match=complaint):
        assert_tables(METHODS)


@pytest.mark.parametrize(
    ("changes", "complaint"),
    [({"attempt_s": 60.0}, "outlives the request"), ({"max_running": 0}, "bounds")],
)
def test_a_call_is_bounded_by_less_than_the_request_that_it_serves(
    monkeypatch: pytest.MonkeyPatch, changes: dict[str, float], complaint: str
) -> None:
    row = dataclasses.replace(PEER_METHODS["COMMIT"], **changes)  # type: ignore[arg-type]
    monkeypatch.setitem(tables.PEER_METHODS, "COMMIT", row)
    with pytest.raises(AssertionError, match=complaint):
        assert_tables(METHODS)


# ---- nothing is written down that nobody obeys --------------------------------------------------------
PRODUCT = [
    ast.parse(path.read_text())
    for package in ("node", "erasure", "locks", "iam")
    for path in sorted((ROOT / package).rglob("*.py"))
    if path != ROOT / "node/guard/policy.py"
]


def test_every_bound_is_read_by_the_program() -> None:
    bounds = {name for name in vars(limits) if name.isupper()}
    read = {
        name
        for tree in (*PRODUCT, ast.parse((ROOT / "node/guard/policy.py").read_text()))
        for node in ast.walk(tree)
        if (name := _read_name(node))
    }
    assert len(bounds) > 300 and bounds - read == set()


def _read_name(node: ast.AST) -> str:
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load) else ""


def test_every_row_of_work_is_named_where_the_work_is() -> None:
    """Calls and S3 operations are compared with their tables at start."""
    named = {
        node.value
        for tree in PRODUCT
        for node in ast.walk(tree)
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    }
    assert (JOBS.keys() | ADMIN.keys()) - named == set()


def test_every_field_of_a_row_is_read() -> None:
    read = {
        node.attr
        for name in ("guard", "retry", "targets", "bulkhead")
        for node in ast.walk(ast.parse((ROOT / f"node/guard/{name}.py").read_text()))
        if isinstance(node, ast.Attribute)
    }
    fields = {field.name for kind in (Policy, CallPolicy) for field in dataclasses.fields(kind)}
    assert fields - read == set()
