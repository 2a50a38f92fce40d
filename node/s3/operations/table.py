"""The S3 operation table, which determines the routing, permission and handler of every request.

At startup, its policy names are compared with node.guard.policy.S3_OPERATIONS. A contract test compares it with
botocore's model.
"""

from __future__ import annotations

from node.s3.handlers import control_tagging, website
from node.s3.handlers.preflight import preflight
from node.s3.handlers.unimplemented import not_implemented
from node.s3.operations import unsupported
from node.s3.operations.bucket_subresources import BUCKET_SUBRESOURCES
from node.s3.operations.buckets import BUCKETS
from node.s3.operations.entry_builders import DEFAULT_POLICY, operation_entry, subresource_entry
from node.s3.operations.objects import OBJECTS
from node.s3.types import BodyKind, Operation, ResourceLevel

_PREFLIGHT = "CORS preflight; needs no credentials"

IMPLEMENTED: tuple[Operation, ...] = (
    *BUCKETS,
    *BUCKET_SUBRESOURCES,
    operation_entry(
        "OptionsBucket", "OPTIONS /bucket", preflight, "", policy=DEFAULT_POLICY, note=_PREFLIGHT
    ),
    operation_entry(
        "OptionsObject",
        "OPTIONS /bucket/key",
        preflight,
        "",
        policy=DEFAULT_POLICY,
        note=_PREFLIGHT,
    ),
    *OBJECTS,
)


def _refused(text: str, level: ResourceLevel) -> tuple[Operation, ...]:
    return tuple(
        Operation(
            name=name,
            method=method,
            level=level,
            action="",
            handler=not_implemented,
            policy=DEFAULT_POLICY,
            query=tuple(query),
            optional=unsupported.OPTIONAL_KEYS,
            implemented=False,
            authorizes_itself=True,
        )
        for name, method, *query in map(str.split, text.strip().splitlines())
    )


UNSUPPORTED: tuple[Operation, ...] = (
    *_refused(unsupported.BUCKET_OPERATIONS, ResourceLevel.BUCKET),
    *_refused(unsupported.OBJECT_OPERATIONS, ResourceLevel.OBJECT),
)

OPERATIONS: tuple[Operation, ...] = (*IMPLEMENTED, *UNSUPPORTED)

# Static website requests. They are not S3 operations, but have the same limits and timeouts.
PAGES: tuple[Operation, ...] = (
    operation_entry(
        "GetPage",
        "GET /page",
        website.page,
        "s3:GetObject",
        body=BodyKind.STREAM,
        policy="GetObject",
        authorizes_itself=True,  # the handler determines the key
    ),
    operation_entry(
        "HeadPage",
        "HEAD /page",
        website.page,
        "s3:GetObject",
        policy="HeadObject",
        authorizes_itself=True,
    ),
    operation_entry("PreflightPage", "OPTIONS /page", preflight, "", policy=DEFAULT_POLICY),
)

# S3 Control, the account-level API, which Terraform uses for bucket tags.
CONTROL: tuple[Operation, ...] = tuple(
    subresource_entry(name, f"{method} /v20180820/tags/ARN", handler, action)
    for name, method, handler, action in (
        ("ListTagsForResource", "GET", control_tagging.list_tags, "s3:GetBucketTagging"),
        ("TagResource", "POST", control_tagging.tag, "s3:PutBucketTagging"),
        ("UntagResource", "DELETE", control_tagging.untag, "s3:PutBucketTagging"),
    )
)


def policy_names() -> frozenset[str]:
    """Returns exactly the names that node.guard.policy.S3_OPERATIONS must contain."""
    return frozenset(row.policy for row in OPERATIONS)
