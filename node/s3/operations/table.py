"""The S3 operation table, which determines the routing, permission and handler of every request.

At startup, its policy names are compared with node.guard.policy.S3_OPERATIONS. A contract test compares it with
botocore's model.
"""

from __future__ import annotations

from node.s3.handlers import control_tagging, website
from node.s3.handlers.preflight import preflight
from node.s3.handlers.unimplemented import not_implemented
from node.s3.operations import unsupported
from node.s3.operations.buckets import BUCKETS
from node.s3.operations.configuration import CONFIGURATION
from node.s3.operations.entry_builders import DEFAULT_POLICY, operation_entry
from node.s3.operations.objects import OBJECTS
from node.s3.types import BodyKind, Operation, ResourceLevel

IMPLEMENTED: tuple[Operation, ...] = (
    *BUCKETS,
    *CONFIGURATION,
    *(
        operation_entry(
            f"Options{level.capitalize()}",
            "OPTIONS",
            level,
            "",
            preflight,
            policy=DEFAULT_POLICY,
            note="CORS preflight; needs no credentials",
        )
        for level in (ResourceLevel.BUCKET, ResourceLevel.OBJECT)
    ),
    *OBJECTS,
)


def _refused(text: str, level: ResourceLevel) -> tuple[Operation, ...]:
    rows = []
    for line in text.strip().splitlines():
        name, method, *query = line.split()
        rows.append(
            Operation(
                name=name,
                method=method,
                level=level,
                action="",
                handler=not_implemented,
                policy=DEFAULT_POLICY,
                body=BodyKind.NONE,
                query=tuple(query),
                headers=(),
                optional=unsupported.OPTIONAL_KEYS,
                version_action="",
                implemented=False,
                authorizes_itself=True,
            )
        )
    return tuple(rows)


UNSUPPORTED: tuple[Operation, ...] = (
    *_refused(unsupported.BUCKET_OPERATIONS, ResourceLevel.BUCKET),
    *_refused(unsupported.OBJECT_OPERATIONS, ResourceLevel.OBJECT),
)

OPERATIONS: tuple[Operation, ...] = (*IMPLEMENTED, *UNSUPPORTED)

# Static website requests. They are not S3 operations, but have the same limits and timeouts.
PAGES: tuple[Operation, ...] = (
    operation_entry(
        "GetPage",
        "GET",
        ResourceLevel.PAGE,
        "s3:GetObject",
        website.page,
        body=BodyKind.STREAM,
        policy="GetObject",
        authorizes_itself=True,  # the handler determines the key
    ),
    operation_entry(
        "HeadPage",
        "HEAD",
        ResourceLevel.PAGE,
        "s3:GetObject",
        website.page,
        policy="HeadObject",
        authorizes_itself=True,
    ),
    operation_entry(
        "PreflightPage", "OPTIONS", ResourceLevel.PAGE, "", preflight, policy=DEFAULT_POLICY
    ),
)

# S3 Control, the account-level API, which Terraform uses for bucket tags.
CONTROL: tuple[Operation, ...] = tuple(
    operation_entry(
        name, method, ResourceLevel.CONTROL, action, handler, body=body, policy=DEFAULT_POLICY
    )
    for name, method, action, handler, body in (
        (
            "ListTagsForResource",
            "GET",
            "s3:GetBucketTagging",
            control_tagging.list_tags,
            BodyKind.NONE,
        ),
        ("TagResource", "POST", "s3:PutBucketTagging", control_tagging.tag, BodyKind.XML),
        ("UntagResource", "DELETE", "s3:PutBucketTagging", control_tagging.untag, BodyKind.NONE),
    )
)


def policy_names() -> frozenset[str]:
    """Returns exactly the names that node.guard.policy.S3_OPERATIONS must contain."""
    return frozenset(row.policy for row in OPERATIONS)
