"""Tests the classification of locks by resource, which the IAM lock alerts depend on."""

from __future__ import annotations

import pytest

from node.cluster.quorum.cluster import SYSTEM_BUCKET
from node.cluster.quorum.key_locks import lock_metric_label
from node.runtime.observe.metrics.locks import LOCK_CLASSES
from node.services.identity.directory_encryption import DOCUMENT


@pytest.mark.parametrize(
    ("bucket", "key", "expected"),
    [
        (SYSTEM_BUCKET, DOCUMENT, "iam"),
        (SYSTEM_BUCKET, "buckets/photos", "bucket"),
        (SYSTEM_BUCKET, "config/region", "config"),
        (SYSTEM_BUCKET, "multipart/photos/cat\0id", "object"),
        (SYSTEM_BUCKET, "part/id/00001", "object"),
        ("photos", "config/iam/directory", "object"),
        ("photos", "cat", "object"),
    ],
)
def test_class_of_a_lock(bucket: str, key: str, expected: str) -> None:
    assert lock_metric_label((bucket, key)) == expected
    assert expected in LOCK_CLASSES
