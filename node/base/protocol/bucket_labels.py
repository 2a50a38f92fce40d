"""The labels under which drives index buckets, so that a listing reads only the buckets that it returns.

A bucket's document is erasure-coded, so no drive can read it. Its record therefore repeats the owner and the creation
time, and names the labels. They are part of the same write, and cannot disagree with the document.

Older releases write records without labels. Such a bucket is indexed as UNLABELED and is a candidate for every
listing, which reads its document to decide.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from node.base.protocol import record as records

DOCUMENT_PREFIX = "buckets/"  # in the system bucket
CATALOG_PREFIX = records.catalog_key(records.SYSTEM_BUCKET, DOCUMENT_PREFIX)

EVERY = ""  # every bucket has this label
UNLABELED = "?"
# The owner may be root, a user or a deleted account. A listing still has to skip the owners that are accounts.
DEFAULT_ACCOUNT = "default-account"

_LABELS, _CREATED = "labels", "created"  # annotations of the record


def make_owner_label(owner: str) -> str:
    return f"owner={owner}"


def make_setting_label(setting: str) -> str:
    return f"setting={setting}"


def encode_annotations(labels: Iterable[str], created_s: float) -> dict[str, str]:
    return {_LABELS: "\n".join(sorted(labels)), _CREATED: repr(created_s)}


def get_labels(annotations: Mapping[str, str]) -> list[str]:
    """Returns the labels of a bucket's record, without EVERY."""
    return annotations.get(_LABELS, UNLABELED).split("\n")


def get_creation_time(annotations: Mapping[str, str]) -> float | None:
    """Returns when the bucket was created, or None if the record is unlabeled."""
    return float(annotations[_CREATED]) if _CREATED in annotations else None
