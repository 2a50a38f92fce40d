"""The stored form of a bucket: a system document, whose record carries the labels that drives index."""

from __future__ import annotations

import msgspec

from node.base.model.buckets import BucketInfo
from node.base.protocol import bucket_labels
from node.base.protocol.bucket_labels import DEFAULT_ACCOUNT, UNLABELED
from node.services.documents.store import SystemDocument


class StoredBucket(msgspec.Struct):
    name: str
    created_s: float
    owner: str
    region: str = ""
    fenced: int = 0  # generations up to this one are refused by the drives
    settings: dict[str, str] = {}


encode_stored_bucket = msgspec.json.Encoder().encode
decode_stored_bucket = msgspec.json.Decoder(StoredBucket).decode


def decode_bucket(document: SystemDocument) -> BucketInfo:
    stored = decode_stored_bucket(document.data)
    return BucketInfo(
        name=stored.name,
        created_s=stored.created_s,
        generation=document.version,
        owner=stored.owner,
        region=stored.region,
        settings=stored.settings,
    )


def compute_labels(bucket: StoredBucket | BucketInfo, *, in_default_account: bool) -> set[str]:
    labels = set(map(bucket_labels.make_setting_label, bucket.settings))
    labels.add(bucket_labels.make_owner_label(bucket.owner))
    return labels | {DEFAULT_ACCOUNT} if in_default_account else labels


def get_stored_labels(document: SystemDocument) -> list[str] | None:
    """Returns the labels of a bucket's document, or None if an older release wrote it."""
    labels = bucket_labels.get_labels(document.annotations)
    return None if UNLABELED in labels else labels
