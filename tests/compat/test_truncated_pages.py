"""Clients follow the empty truncated pages of a listing that runs out of time among deleted keys."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from node.services.buckets import listing, paged_scan
from tests.compat.cli_client import CliClient, base_environ
from tests.conformance.one_node import OneNode, run_one_node
from tests.servers.process import find_program

LIVE = ["a", "k/m", "z"]
DELETED = [f"{folder}/{name}" for folder in ("0", "b c+", "k", "zz") for name in ("", *"abcd")]


@pytest.fixture(scope="module")
def node() -> Iterator[OneNode]:
    with run_one_node() as one:
        yield one


@pytest.fixture(scope="module")
def sparse(node: OneNode) -> str:
    name = node.bucket(LIVE + DELETED)
    node.owner.delete_objects(Bucket=name, Delete={"Objects": [{"Key": key} for key in DELETED]})
    return name


@pytest.fixture(autouse=True)
def no_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes every page end after its first round, which skips two keys."""
    monkeypatch.setattr(listing, "MAX_SKIPPED_ROWS", 2)
    monkeypatch.setattr(listing, "_MAX_REFILLS", 0)
    monkeypatch.setattr(paged_scan, "LIST_PAGE_S", 0.0)


@pytest.mark.parametrize("operation", ["list_objects", "list_objects_v2"])
@pytest.mark.parametrize("delimiter", ["", "/"])
def test_boto3_paginators(node: OneNode, sparse: str, operation: str, delimiter: str) -> None:
    paginator = node.owner.get_paginator(operation)
    pages = list(
        paginator.paginate(Bucket=sparse, Delimiter=delimiter, PaginationConfig={"PageSize": 1})
    )
    keys = [one["Key"] for page in pages for one in page.get("Contents", ())]
    prefixes = [one["Prefix"] for page in pages for one in page.get("CommonPrefixes", ())]
    assert (keys, prefixes) == ((["a", "z"], ["k/"]) if delimiter else (LIVE, []))


def test_empty_page_has_a_marker_without_a_delimiter(node: OneNode, sparse: str) -> None:
    page = node.owner.list_objects(Bucket=sparse, MaxKeys=1)
    assert page["IsTruncated"] and "Contents" not in page and page["NextMarker"] == "0/a"


@pytest.mark.parametrize(
    "command",
    [
        "aws s3 ls --recursive s3://{bucket}",
        "mc ls --recursive test/{bucket}",
        "rclone lsf --recursive --files-only --s3-list-version=1 :s3:{bucket}",
        "rclone lsf --recursive --files-only --s3-list-version=2 :s3:{bucket}",
    ],
)
def test_command_line_clients(node: OneNode, sparse: str, command: str, tmp_path: Path) -> None:
    (key, secret), host = node.keys["owner"], node.url.removeprefix("http://")
    environ = base_environ(tmp_path) | {
        "AWS_ACCESS_KEY_ID": key,
        "AWS_SECRET_ACCESS_KEY": secret,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": node.url,
        "MC_HOST_test": f"http://{key}:{secret}@{host}",
        "MC_UPDATE": "off",
        "RCLONE_S3_ACCESS_KEY_ID": key,
        "RCLONE_S3_SECRET_ACCESS_KEY": secret,
        "RCLONE_S3_ENDPOINT": node.url,
        "RCLONE_S3_PROVIDER": "Other",
    }
    name, *arguments = command.format(bucket=sparse).split()
    output = CliClient([find_program(name)], environ, tmp_path)(*arguments)
    listed = [line.split()[-1] for line in output.splitlines()]
    assert sorted(listed) == LIVE
