"""IAM listings and lookups read a page, whatever the number of identities."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from node.base import limits
from tests.fakes.s3_server import S3TestServer, serve_s3
from tests.unit.iam.directory_changes import policy_text

READONLY = "arn:aws:iam::aws:policy/readonly"
NAMES = ["Al", "ann", "Bea", "bob", "Cy", "dan"]


@pytest.fixture(scope="module")
def iam() -> Iterator[Any]:
    with serve_s3(S3TestServer()) as world:
        client = world.client("iam")
        client.create_group(GroupName="all")
        client.attach_group_policy(GroupName="all", PolicyArn=READONLY)
        client.create_policy(PolicyName="Boundary", PolicyDocument=policy_text("b"))
        for name in reversed(NAMES):
            client.create_user(UserName=name, Path="/rare/" if name in ("ann", "dan") else "/")
            client.attach_user_policy(UserName=name, PolicyArn=READONLY)
            client.add_user_to_group(GroupName="all", UserName=name)
        yield client


def read_pages(iam: Any, action: str, field: str, **given: Any) -> list[list[str]]:
    pages = iam.get_paginator(action).paginate(**given, PaginationConfig={"PageSize": 4})
    name = field.removeprefix("Policy").replace("ies", "y").removesuffix("s") + "Name"
    return [[each[name] for each in page[field]] for page in pages]


def test_pages_ignore_case(iam: Any) -> None:
    wanted = [NAMES[:4], NAMES[4:]]
    assert read_pages(iam, "list_users", "Users") == wanted
    assert read_pages(iam, "get_group", "Users", GroupName="all") == wanted
    assert read_pages(iam, "list_entities_for_policy", "PolicyUsers", PolicyArn=READONLY) == wanted
    names = [name for page in read_pages(iam, "list_policies", "Policies") for name in page]
    assert names == sorted(set(names), key=str.lower) and {"Boundary", "admin"} < set(names)


def test_a_filter_that_skips_many_names_returns_a_marker(
    iam: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "IAM_LIST_SKIPPED_NAMES", 2)
    assert read_pages(iam, "list_users", "Users", PathPrefix="/rare/") == [["ann"], [], ["dan"]]
    given = {"PolicyArn": READONLY, "EntityFilter": "Group"}
    assert read_pages(iam, "list_entities_for_policy", "PolicyGroups", **given) == [["all"]]
