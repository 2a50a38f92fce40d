"""The realistic cases and Holdfast's targets for them."""

from __future__ import annotations

import random
import secrets
from collections.abc import Callable
from dataclasses import dataclass, replace

from bench.cluster import BUCKET
from bench.compare.cases import LARGE, SMALL, Case
from bench.compare.cluster import ONE_DRIVE, Layout
from bench.compare.realistic import fixtures
from bench.compare.realistic.fixtures import ENCRYPTED, IN_PARTS, VERSIONED_BUCKET, Fixture
from bench.compare.realistic.session import Headers, Session, Style, WrongBytes
from bench.http_engine import MIB
from chaos.http_client import Credentials

# Sends the operation with a given number. An operation that writes returns the path and size of its object.
Operation = Callable[[Session, int], tuple[str, int] | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class RealisticCase(Case):
    send: Operation
    needs: tuple[Fixture, ...] = ()
    user: Credentials | None = None  # by default, root


def _name_new(bucket: str = BUCKET) -> str:
    return f"/{bucket}/new/{secrets.token_hex(8)}"


def _put(
    size: int, style: Style = Style.UNSIGNED, bucket: str = BUCKET, headers: Headers | None = None
) -> Operation:
    def send(session: Session, _number: int) -> tuple[str, int]:
        session.put(path := _name_new(bucket), size, style, headers=headers)
        return path, size

    return send


def _put_in_parts(session: Session, _number: int) -> tuple[str, int]:
    session.put_in_parts(path := _name_new(), 32 * MIB, Style.BOTO3)
    return path, 32 * MIB


def _overwrite(session: Session, number: int) -> tuple[str, int]:
    session.put(path := fixtures.name_versioned(number), SMALL)
    return path, SMALL


def _copy(session: Session, _number: int) -> tuple[str, int]:
    source = {"x-amz-copy-source": fixtures.name_sized(LARGE)}
    session.request("PUT", path := _name_new(), headers=source)
    return path, LARGE


def _get(size: int, *, encrypted: bool = False) -> Operation:
    return lambda session, _: session.get(fixtures.name_sized(size, encrypted=encrypted), size)


def _get_small(session: Session, number: int) -> None:
    session.get(fixtures.name_small(number), SMALL, start=number % fixtures.SMALL_OBJECTS)


def _get_small_and_close(session: Session, number: int) -> None:
    _get_small(session, number)
    session.close()


def _get_range(size: int, path: str = IN_PARTS, object_bytes: int = LARGE) -> Operation:
    """The offsets look random, but every system gets the same ones."""
    return lambda session, number: session.get_range(
        path, random.Random(number).randrange(object_bytes - size), size
    )


def _head(session: Session, number: int) -> None:
    session.request("HEAD", fixtures.name_small(number))


def _head_missing(session: Session, _number: int) -> None:
    session.request("HEAD", _name_new(), expected=404)


def _list(session: Session, _number: int) -> None:
    query = [("list-type", "2"), ("prefix", "small/"), ("delimiter", "/")]
    keys = session.request("GET", f"/{BUCKET}", query).body.count(b"<Key>small/")
    if keys != fixtures.SMALL_OBJECTS:
        raise WrongBytes(f"the listing has {keys} keys instead of {fixtures.SMALL_OBJECTS}")


def _define(
    name: str,
    title: str,
    connections: int,
    op: str,
    send: Operation,
    *needs: Fixture,
    target: float | None = None,
) -> RealisticCase:
    return RealisticCase(
        name=name,
        title=title,
        connections=connections,
        op=op,
        send=send,
        needs=needs,
        user=fixtures.USER if fixtures.create_user in needs else None,
        target=target,
    )


_SMALL, _SIZED = fixtures.put_small_objects, fixtures.put_sized_objects
_PARTS, _SSE = fixtures.put_object_in_parts, fixtures.put_encrypted_objects
_USER, _VERSIONS = fixtures.create_user, fixtures.create_versioned_bucket
_RANGE = 16 << 10
_OVER_HTTP = (
    _define("get-4k", "GET 4 KiB", 8, "get", _get_small, _SMALL),
    _define("put-4k", "PUT 4 KiB", 8, "put", _put(SMALL)),
    _define("get-1m", "GET 1 MiB", 4, "get", _get(MIB), _SIZED),
    _define("get-64m", "GET 64 MiB", 1, "get", _get(LARGE), _SIZED),
    _define("put-32m", "PUT 32 MiB", 1, "put", _put(32 * MIB)),
    _define("head", "HEAD", 8, "head", _head, _SMALL),
    _define("head-missing", "HEAD of a missing key", 8, "head", _head_missing),
    _define("list-32", "listing of 32 keys", 4, "list", _list, _SMALL),
    _define("reconnect-get-4k", "GET 4 KiB on a new connection", 8, "get", _get_small_and_close, _SMALL),
    _define("iam-get-4k", "GET 4 KiB by a user with a policy", 8, "get", _get_small, _SMALL, _USER, target=0.8),
    _define("iam-put-4k", "PUT 4 KiB by a user with a policy", 8, "put", _put(SMALL), _USER),
    _define("versioned-new-4k", "versioned PUT 4 KiB, new key", 8, "put",
            _put(SMALL, bucket=VERSIONED_BUCKET), _VERSIONS, target=0.9),
    _define("versioned-overwrite-4k", "versioned PUT 4 KiB, overwrite", 8, "put", _overwrite, _VERSIONS, target=1.0),
    _define("boto-put-4k", "PUT 4 KiB as by boto3", 8, "put", _put(SMALL, Style.BOTO3)),
    _define("boto-multipart-32m", "32 MiB in four parts as by boto3", 1, "put", _put_in_parts),
    _define("mc-put-4k", "PUT 4 KiB as by mc", 8, "put", _put(SMALL, Style.MC)),
    _define("mc-put-16m", "PUT 16 MiB as by mc", 1, "put", _put(16 * MIB, Style.MC)),
    _define("range-16k", "range of 16 KiB", 8, "get", _get_range(_RANGE), _PARTS),
    _define("range-16k-x32", "range of 16 KiB", 32, "get", _get_range(_RANGE), _PARTS, target=0.6),
    _define("range-16k-of-16m", "range of 16 KiB in a single part", 8, "get",
            _get_range(_RANGE, fixtures.name_sized(16 * MIB), 16 * MIB), _SIZED),
    _define("range-1m", "range of 1 MiB", 8, "get", _get_range(MIB), _PARTS, target=0.8),
    _define("copy-64m", "CopyObject, 64 MiB", 1, "put", _copy, _SIZED, target=0.5),
    _define("sse-put-4k", "PUT 4 KiB with SSE-S3", 8, "put", _put(SMALL, headers=ENCRYPTED)),
    _define("sse-get-4k", "GET 4 KiB with SSE-S3", 8, "get", _get(SMALL, encrypted=True), _SSE),
    _define("sse-put-32m", "PUT 32 MiB with SSE-S3", 1, "put", _put(32 * MIB, headers=ENCRYPTED)),
    _define("sse-get-32m", "GET 32 MiB with SSE-S3", 1, "get", _get(32 * MIB, encrypted=True), _SSE),
)  # fmt: skip
_ALSO_OVER_HTTPS = {
    "get-4k",
    "reconnect-get-4k",
    "get-1m",
    "get-64m",
    "put-32m",
    "boto-put-4k",
    "boto-multipart-32m",
}
_OVER_HTTPS = tuple(
    replace(case, name=f"tls-{case.name}", title=f"HTTPS: {case.title}", tls=True)
    for case in _OVER_HTTP
    if case.name in _ALSO_OVER_HTTPS
)
PARQUET_QUERY = Case(
    name="duckdb-query", title="DuckDB query over Parquet files", op="query", connections=1
)
REALISTIC = (*_OVER_HTTP, PARQUET_QUERY, *_OVER_HTTPS)


def list_realistic_cases(layout: Layout) -> list[Case]:
    """The targets are for one drive."""
    return [case if layout == ONE_DRIVE else replace(case, target=None) for case in REALISTIC]
