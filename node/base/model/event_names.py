"""The names of bucket events, and which of them a rule or a listener selects.

The code passes events around under AWS's names, without `s3:`. MinIO has no groups for tag changes and expirations, and
reports them as creations and removals.
"""

from __future__ import annotations

TAGS_PUT, TAGS_DELETED = "ObjectTagging:Put", "ObjectTagging:Delete"
EXPIRED = "LifecycleExpiration:Delete"
EXPIRED_WITH_MARKER = "LifecycleExpiration:DeleteMarkerCreated"

_MINIO_TAG_NAMES = {
    TAGS_PUT: "ObjectCreated:PutTagging",
    TAGS_DELETED: "ObjectCreated:DeleteTagging",
}
_MINIO_NAMES = _MINIO_TAG_NAMES | {
    EXPIRED: "ObjectRemoved:Delete",
    EXPIRED_WITH_MARKER: "ObjectRemoved:DeleteMarkerCreated",
}
_GROUPS = {
    "ObjectCreated": ("Put", "Post", "Copy", "CompleteMultipartUpload"),
    "ObjectRemoved": ("Delete", "DeleteMarkerCreated"),
    "ObjectAccessed": ("Get", "Head"),  # MinIO's extension
}
# Release 0.3.0 cannot parse a stored rule with one of these.
TAG_AND_LIFECYCLE_NAMES = frozenset(
    f"s3:{name}"
    for name in (
        *_MINIO_NAMES,
        *_MINIO_TAG_NAMES.values(),
        "ObjectTagging:*",
        "LifecycleExpiration:*",
    )
)
KNOWN = TAG_AND_LIFECYCLE_NAMES | {
    f"s3:{group}:{name}" for group, names in _GROUPS.items() for name in ("*", *names)
}


def to_minio_name(event: str) -> str:
    return _MINIO_NAMES.get(event, event)


def is_tag_change(event: str) -> bool:
    return event in _MINIO_TAG_NAMES


def is_expiration(event: str) -> bool:
    return event in (EXPIRED, EXPIRED_WITH_MARKER)


def is_removal(event: str) -> bool:
    return to_minio_name(event).startswith("ObjectRemoved:")


def matches_event_name(wanted: tuple[str, ...], event: str, *, as_minio: bool = False) -> bool:
    """Returns whether names such as s3:ObjectCreated:* include an event such as ObjectCreated:Put.

    With `as_minio`, the names of creations include tag changes, and those of removals include expirations.
    """
    if _includes(wanted, event):
        return True
    if as_minio:
        return event in _MINIO_NAMES and _includes(wanted, _MINIO_NAMES[event])
    return event in _MINIO_TAG_NAMES and f"s3:{_MINIO_TAG_NAMES[event]}" in wanted


def _includes(wanted: tuple[str, ...], event: str) -> bool:
    return f"s3:{event}" in wanted or f"s3:{event.partition(':')[0]}:*" in wanted
