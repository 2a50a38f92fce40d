"""Input at a limit of docs/reference/limits.md is stored whole, and input above it is refused and changes nothing."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest
from botocore.exceptions import ClientError

from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers

B = {"Bucket": "data"}
OBJECT = {**B, "Key": "a"}


class Limit(NamedTuple):
    """`write` stores input of a size, and `read` returns the size of what is stored."""

    most: int
    code: str
    write: Callable[[Holdfast, int], Any]
    read: Callable[[Holdfast], int]


def tags(count: int) -> list[dict[str, str]]:
    return [{"Key": f"k{number}", "Value": "v"} for number in range(count)]


def routing(count: int) -> dict[str, Any]:
    rules = [
        {"Condition": {"KeyPrefixEquals": f"{n}/"}, "Redirect": {"ReplaceKeyWith": "a"}}
        for n in range(count)
    ]
    return {"IndexDocument": {"Suffix": "index.html"}, "RoutingRules": rules}


def lifecycle(count: int, name: str = "") -> dict[str, Any]:
    rule = {"Status": "Enabled", "Expiration": {"Days": 9}}
    return {"Rules": [rule | {"ID": name or str(n), "Prefix": f"{n}/"} for n in range(count)]}


def policy(size: int) -> str:
    statement = {"Sid": "", "Effect": "Allow", "Action": "s3:*", "Resource": "*"}
    text = json.dumps({"Version": "2012-10-17", "Statement": statement}, separators=(",", ":"))
    return text.replace('""', f'"{"x" * (size - len(text))}"')


def stored_policy(node: Holdfast) -> int:
    document = node.iam.get_user_policy(UserName="ann", PolicyName="p")["PolicyDocument"]
    return len(json.dumps(document, separators=(",", ":")))


LIMITS = {
    "key": Limit(
        1024, "KeyTooLongError",
        lambda node, n: node.s3.put_object(**B, Key="k" * n),
        lambda node: sum(len(o["Key"]) for o in node.s3.list_objects(**B, Prefix="k")["Contents"]),
    ),
    "metadata": Limit(
        2048, "MetadataTooLarge",
        lambda node, n: node.s3.put_object(**OBJECT, Metadata={"m": "v" * (n - 1)}),
        lambda node: 1 + len(node.s3.head_object(**OBJECT)["Metadata"]["m"]),
    ),
    "object tags": Limit(
        10, "BadRequest",
        lambda node, n: node.s3.put_object_tagging(**OBJECT, Tagging={"TagSet": tags(n)}),
        lambda node: len(node.s3.get_object_tagging(**OBJECT)["TagSet"]),
    ),
    "tags in a header": Limit(
        10, "BadRequest",
        lambda node, n: node.s3.put_object(**OBJECT, Tagging="&".join(f"k{i}=v" for i in range(n))),
        lambda node: len(node.s3.get_object_tagging(**OBJECT)["TagSet"]),
    ),
    "tag value": Limit(
        256, "InvalidTag",
        lambda node, n: node.s3.put_object(**OBJECT, Tagging="k=" + "v" * n),
        lambda node: len(node.s3.get_object_tagging(**OBJECT)["TagSet"][0]["Value"]),
    ),
    "bucket tags": Limit(
        50, "BadRequest",
        lambda node, n: node.s3.put_bucket_tagging(**B, Tagging={"TagSet": tags(n)}),
        lambda node: len(node.s3.get_bucket_tagging(**B)["TagSet"]),
    ),
    "CORS rules": Limit(
        100, "InvalidRequest",
        lambda node, n: node.s3.put_bucket_cors(
            **B, CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}] * n}
        ),
        lambda node: len(node.s3.get_bucket_cors(**B)["CORSRules"]),
    ),
    "routing rules": Limit(
        50, "InvalidRequest",
        lambda node, n: node.s3.put_bucket_website(**B, WebsiteConfiguration=routing(n)),
        lambda node: len(node.s3.get_bucket_website(**B)["RoutingRules"]),
    ),
    "lifecycle rule id": Limit(
        255, "InvalidArgument",
        lambda node, n: node.s3.put_bucket_lifecycle_configuration(
            **B, LifecycleConfiguration=lifecycle(1, "i" * n)
        ),
        lambda node: len(node.s3.get_bucket_lifecycle_configuration(**B)["Rules"][0]["ID"]),
    ),
    "policy": Limit(
        20 * 1024, "MalformedPolicyDocument",
        lambda node, n: node.iam.put_user_policy(UserName="ann", PolicyName="p", PolicyDocument=policy(n)),
        stored_policy,
    ),
    "user tags": Limit(
        50, "LimitExceeded",
        lambda node, n: node.iam.tag_user(UserName="ann", Tags=tags(n)[-50:]),
        lambda node: len(node.iam.list_user_tags(UserName="ann")["Tags"]),
    ),
}  # fmt: skip


@pytest.fixture(scope="module")
def node(servers: Servers) -> Holdfast:
    started = Holdfast(servers, drives=1, HOLDFAST_WEBSITE_DOMAIN="sites.test")
    started.s3.create_bucket(**B)
    started.s3.put_object(**OBJECT)
    started.iam.create_user(UserName="ann")
    return started


@pytest.mark.parametrize("name", LIMITS)
def test_input_is_stored_completely_or_refused(node: Holdfast, name: str) -> None:
    limit = LIMITS[name]
    limit.write(node, limit.most)
    assert limit.read(node) == limit.most
    with pytest.raises(ClientError) as refused:
        limit.write(node, limit.most + 1)
    assert refused.value.response["Error"]["Code"] == limit.code
    assert limit.read(node) == limit.most


def test_a_configuration_above_64_kib_is_refused(node: Holdfast) -> None:
    node.s3.put_bucket_lifecycle_configuration(**B, LifecycleConfiguration=lifecycle(500))
    with pytest.raises(ClientError, match="MaxMessageLengthExceeded"):
        node.s3.put_bucket_lifecycle_configuration(**B, LifecycleConfiguration=lifecycle(1000))
    assert len(node.s3.get_bucket_lifecycle_configuration(**B)["Rules"]) == 500


def test_a_request_to_delete_1001_keys_deletes_none(node: Holdfast) -> None:
    keys = [{"Key": "a"}, *({"Key": f"absent{number}"} for number in range(1000))]
    with pytest.raises(ClientError, match="MalformedXML"):
        node.s3.delete_objects(**B, Delete={"Objects": keys})
    node.s3.head_object(**OBJECT)
    assert len(node.s3.delete_objects(**B, Delete={"Objects": keys[1:]})["Deleted"]) == 1000
