"""Conditional reads."""

from __future__ import annotations

from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.conformance.one_node import OneNode

LONG_AGO, FAR_OFF = "Sat, 01 Jan 2000 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"
CHANGED, UNCHANGED = (412, "PreconditionFailed"), (304, "304")


@pytest.fixture(scope="module")
def there(node: OneNode) -> dict[str, Any]:
    return {"Bucket": node.filled("k"), "Key": "k"}


@pytest.mark.parametrize(
    ("condition", "error"),
    [
        ({"IfMatch": "ETAG"}, None),
        ({"IfMatch": '"another"'}, CHANGED),
        ({"IfNoneMatch": "ETAG"}, UNCHANGED),
        ({"IfNoneMatch": "another"}, None),
        ({"IfModifiedSince": LONG_AGO}, None),
        ({"IfModifiedSince": "LAST"}, UNCHANGED),
        ({"IfUnmodifiedSince": LONG_AGO}, CHANGED),
        ({"IfUnmodifiedSince": FAR_OFF}, None),
    ],
)
def test_conditional_get(
    s3: Any, there: dict[str, Any], condition: dict[str, str], error: tuple[int, str] | None
) -> None:
    head = s3.head_object(**there)
    values = {"ETAG": head["ETag"], "LAST": head["LastModified"]}
    asked = {name: values.get(value, value) for name, value in condition.items()}
    if error is None:
        assert s3.get_object(**there, **asked)["Body"].read() == b"k"
        return
    with pytest.raises(ClientError) as caught:
        s3.get_object(**there, **asked)
    metadata = caught.value.response["ResponseMetadata"]
    assert (metadata["HTTPStatusCode"], caught.value.response["Error"]["Code"]) == error
    if error == UNCHANGED:
        assert metadata["HTTPHeaders"]["etag"] == head["ETag"]
