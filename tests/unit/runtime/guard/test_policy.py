"""Tests that the policy tables are complete, validated at start, and free of unused entries."""

from __future__ import annotations

import ast
import dataclasses
from pathlib import Path

import pytest

from locks.policy import LockPolicy
from node.base import limits
from node.base.limits import DRIVE_STATE_CHECK_S, LOCK_ATTEMPT_S
from node.cluster.rpc.methods import RpcMethod
from node.runtime.guard import policy as tables
from node.runtime.guard.policy import (
    ADMIN,
    BACKGROUND_CALLS,
    DRIVE_OPERATIONS,
    PEER_METHODS,
    S3_OPERATIONS,
    CallPolicy,
    RetryPolicy,
    validate_policy_tables,
)
from tests import ROOT

METHODS = [method.name for method in RpcMethod]

# The operations that have existed since the first version.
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


def test_policy_tables_are_consistent() -> None:
    validate_policy_tables(METHODS)
    assert set(S3) <= S3_OPERATIONS.keys()
    assert "DEFAULT" in ADMIN and "config_read" in ADMIN


def test_policies_have_the_documented_timeouts() -> None:
    assert DRIVE_STATE_CHECK_S == DRIVE_OPERATIONS["Check"].attempt_s == 3.0
    refresh = BACKGROUND_CALLS["identity_refresh"]
    assert (refresh.attempt_s, refresh.total_s, refresh.retries) == (3.0, 10.0, 2)
    lock = LockPolicy()
    assert (lock.attempt_s, lock.total_s, lock.retry_delays_s) == (1.0, 5.0, (0.1, 0.2, 0.4))
    assert PEER_METHODS["LOCK"].attempt_s == lock.attempt_s == LOCK_ATTEMPT_S
    assert PEER_METHODS["INFO"].attempt_s == 2.0
    assert PEER_METHODS["upload"].attempt_s == PEER_METHODS["download"].attempt_s == 3.0


def test_a_method_without_a_row_is_an_error_at_start() -> None:
    with pytest.raises(AssertionError, match=r"PEER_METHODS: missing \['NOVEL'\]"):
        validate_policy_tables([*METHODS, "NOVEL"])
    with pytest.raises(AssertionError, match=r"unknown \['COMMIT'\]"):
        validate_policy_tables([name for name in METHODS if name != "COMMIT"])


def test_drive_operation_without_a_row_is_an_error_at_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delitem(DRIVE_OPERATIONS, "Commit")
    with pytest.raises(AssertionError, match=r"DRIVE_OPERATIONS: missing \['Commit'\]"):
        validate_policy_tables(METHODS)


@pytest.mark.parametrize(
    ("changes", "complaint"),
    [
        ({"retries": 5, "backoff_s": (0.1,) * 5}, "attempts need"),
        ({"retries": 1, "backoff_s": ()}, "one backoff per retry"),
        ({"retries": 1, "backoff_s": (0.1,), "idempotent": False}, "only an idempotent"),
        ({"max_running": 0}, "bounds"),
    ],
)
def test_inconsistent_rows_are_errors_at_start(
    monkeypatch: pytest.MonkeyPatch, changes: dict[str, object], complaint: str
) -> None:
    row = dataclasses.replace(ADMIN["config_read"], **changes)  # type: ignore[arg-type]
    monkeypatch.setitem(tables.ADMIN, "config_read", row)
    with pytest.raises(AssertionError, match=complaint):
        validate_policy_tables(METHODS)


@pytest.mark.parametrize(
    ("changes", "complaint"),
    [({"attempt_s": 60.0}, "outlives the request"), ({"max_running": 0}, "bounds")],
)
def test_call_timeout_is_shorter_than_the_request_timeout(
    monkeypatch: pytest.MonkeyPatch, changes: dict[str, float], complaint: str
) -> None:
    row = dataclasses.replace(PEER_METHODS["COMMIT"], **changes)  # type: ignore[arg-type]
    monkeypatch.setitem(tables.PEER_METHODS, "COMMIT", row)
    with pytest.raises(AssertionError, match=complaint):
        validate_policy_tables(METHODS)


# ---- no unused limits or policies ----------------------------------------------------------------
@dataclasses.dataclass
class Source:
    """The names and strings that one product module uses."""

    constants: set[str] = dataclasses.field(default_factory=set)  # assigned at module level
    names: set[str] = dataclasses.field(default_factory=set)  # read as plain names
    imports: set[str] = dataclasses.field(default_factory=set)
    attributes: set[str] = dataclasses.field(default_factory=set)
    strings: set[str] = dataclasses.field(default_factory=set)


def scan(path: Path) -> Source:
    tree, source = ast.parse(path.read_text()), Source()
    for statement in tree.body:
        if isinstance(statement, ast.Assign | ast.AnnAssign) and is_numeric(statement.value):
            targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
            names = (node for target in targets for node in ast.walk(target))
            source.constants.update(node.id for node in names if isinstance(node, ast.Name))
    for node in ast.walk(tree):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load):
            source.names.add(node.id)
        elif isinstance(node, ast.Attribute):
            source.attributes.add(node.attr)
        elif isinstance(node, ast.ImportFrom):
            source.imports.update(alias.name for alias in node.names)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            source.strings.add(node.value)
    return source


def is_numeric(node: ast.expr | None) -> bool:
    """Returns whether `node` is built only from numbers and other constants."""
    match node:
        case ast.Constant(value):
            return isinstance(value, int | float)
        case ast.Name(name) | ast.Attribute(attr=name):
            return name.isupper()
        case ast.BinOp(left, _, right):
            return is_numeric(left) and is_numeric(right)
        case ast.UnaryOp(_, operand):
            return is_numeric(operand)
        case ast.Tuple(items) | ast.Call(
            ast.Name("int" | "float" | "min" | "max" | "range"), items
        ):
            return bool(items) and all(map(is_numeric, items))
    return False


@pytest.fixture(scope="module")
def product() -> dict[str, Source]:
    return {
        str(path.relative_to(ROOT)): scan(path)
        for package in ("node", "erasure", "locks", "iam")
        for path in (ROOT / package).rglob("*.py")
    }


def test_every_limit_and_numeric_constant_is_read(product: dict[str, Source]) -> None:
    """A constant counts as read if its own module reads it, or another module reads it from there."""
    defined = {path: each.constants for path, each in product.items() if path.startswith("node/")}
    defined["node/base/limits.py"] = {name for name in vars(limits) if name.isupper()}
    shared = set().union(
        *(each.attributes | (each.imports & each.names) for each in product.values())
    )
    unread = {path: names - product[path].names - shared for path, names in defined.items()}
    assert sum(map(len, defined.values())) > 300
    assert {path: names for path, names in unread.items() if names} == {}


def test_every_job_and_admin_policy_is_used(product: dict[str, Source]) -> None:
    """Covers jobs and admin calls. The tables of peer calls and S3 operations are validated at start."""
    named = set().union(
        *(each.strings for path, each in product.items() if path != "node/runtime/guard/policy.py")
    )
    assert (BACKGROUND_CALLS.keys() | ADMIN.keys()) - named == set()


def test_every_field_of_a_row_is_read(product: dict[str, Source]) -> None:
    modules = ("guard", "retry", "targets", "bulkhead")
    read = set().union(*(product[f"node/runtime/guard/{name}.py"].attributes for name in modules))
    fields = {
        field.name for kind in (RetryPolicy, CallPolicy) for field in dataclasses.fields(kind)
    }
    assert fields - read == set()
