"""Which buckets the keys of 0.4.0 open, and how grants pass through a configuration file."""

from __future__ import annotations

import json
from typing import Any

import pytest
from msgspec.structs import replace

from iam import bucket_grants
from iam.bucket_keys import PATH, BucketAccess
from iam.evaluate import Decision, Request, evaluate
from iam.model import AccessKey, InlinePolicy, User

ACCESS = BucketAccess("photos", read_only=False)
NAME, USER_S = "photos-key-0123abcd", 1000.0


def make_user(document: dict[str, Any], *, key_s: float = USER_S, by_apply: bool = False) -> User:
    text = json.dumps(document, separators=(",", ":") if by_apply else None)
    return User(
        name=NAME,
        path=PATH,
        created_s=USER_S,
        inline=(InlinePolicy(name=ACCESS.policy_name, document=text),),
        access_keys=(AccessKey(id="KEY", secret="secret", created_s=key_s),),
    )


def may_read(user: User, created_s: float, bucket: str = "photos") -> bool:
    context = {bucket_grants.BUCKET_CREATED: repr(created_s)}
    request = Request("s3:GetObject", f"arn:aws:s3:::{bucket}/a", context)
    return evaluate(bucket_grants.load_inline_policies(user), request) is Decision.ALLOW


@pytest.mark.parametrize(
    "change", [{}, {"name": "app"}, {"path": "/"}, {"name": "app", "path": "/", "made_as": NAME}]
)
def test_an_old_key_opens_only_a_bucket_that_existed_before_it(change: dict[str, Any]) -> None:
    user = replace(make_user(ACCESS.build_policy(), key_s=USER_S + 60), **change)
    assert may_read(user, USER_S - 1) and not may_read(user, USER_S + 1)


def test_the_same_policy_on_an_ordinary_user_follows_the_name() -> None:
    assert may_read(replace(make_user(ACCESS.build_policy()), name="app", path="/"), USER_S + 1)


def test_an_old_apply_created_the_bucket_between_the_user_and_its_key() -> None:
    user = make_user(ACCESS.build_policy(), key_s=USER_S + 2, by_apply=True)
    assert may_read(user, USER_S + 1) and not may_read(user, USER_S + 3)
    rotated = make_user(ACCESS.build_policy(), key_s=USER_S + 1e6, by_apply=True)
    assert may_read(rotated, USER_S + 1) and not may_read(rotated, USER_S + 1e5)


def test_an_edited_grant_ends_only_for_its_bucket_also_in_another_store() -> None:
    document = bucket_grants.build_bound_policy(ACCESS, 5.0)
    reading = document["Statement"][1]
    reading["Resource"] = [reading["Resource"], "arn:aws:s3:::videos/*"]
    user = make_user(document)
    assert may_read(user, 5.0) and not may_read(user, 4.0) and may_read(user, 4.0, "videos")

    def copy_to_new_store(created_here_s: float) -> User:
        exported = bucket_grants.make_portable(user, user.inline[0], lambda _: created_here_s)
        return make_user(bucket_grants.bind(exported, ACCESS, lambda _: 7.0))

    assert may_read(copy_to_new_store(5.0), 7.0) and not may_read(copy_to_new_store(5.0), 8.0)
    assert not may_read(copy_to_new_store(6.0), 7.0)
