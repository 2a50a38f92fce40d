"""The S3 operation table, which determines the routing, permission and handler of every request.

At startup, its policy names are compared with node.runtime.guard.policy.S3_OPERATIONS. A contract test compares it with
botocore's model.
"""

from __future__ import annotations

from node.api.s3.handlers import s3_control_tags, website
from node.api.s3.handlers.cors_preflight import handle_preflight
from node.api.s3.handlers.unimplemented import raise_not_implemented
from node.api.s3.operations import unsupported
from node.api.s3.operations.bucket_subresources import BUCKET_SUBRESOURCES
from node.api.s3.operations.buckets import BUCKETS
from node.api.s3.operations.entry_builders import (
    DEFAULT_POLICY,
    define_operation,
    define_subresource,
)
from node.api.s3.operations.minio_extensions import MINIO_EXTENSIONS
from node.api.s3.operations.objects import OBJECTS
from node.api.s3.types import BodyKind, Operation, ResourceLevel

_PREFLIGHT_NOTE = "CORS preflight; needs no credentials"


def _define_preflight(name: str, path: str, note: str = "") -> Operation:
    return define_operation(
        name, f"OPTIONS {path}", handle_preflight, "", policy=DEFAULT_POLICY, note=note
    )


IMPLEMENTED: tuple[Operation, ...] = (
    *BUCKETS,
    *BUCKET_SUBRESOURCES,
    _define_preflight("OptionsService", "/", "only with `HOLDFAST_COMPATIBILITY=minio`"),
    _define_preflight("OptionsBucket", "/bucket", _PREFLIGHT_NOTE),
    _define_preflight("OptionsObject", "/bucket/key", _PREFLIGHT_NOTE),
    *OBJECTS,
    *MINIO_EXTENSIONS,
)


def _define_unsupported_operations(text: str, level: ResourceLevel) -> tuple[Operation, ...]:
    return tuple(
        Operation(
            name=name,
            method=method,
            level=level,
            action="",
            handler=raise_not_implemented,
            policy=DEFAULT_POLICY,
            query=tuple(query),
            optional=unsupported.OPTIONAL_KEYS,
            implemented=False,
            authorizes_itself=True,
        )
        for name, method, *query in map(str.split, text.strip().splitlines())
    )


UNSUPPORTED: tuple[Operation, ...] = (
    *_define_unsupported_operations(unsupported.BUCKET_OPERATIONS, ResourceLevel.BUCKET),
    *_define_unsupported_operations(unsupported.OBJECT_OPERATIONS, ResourceLevel.OBJECT),
)

OPERATIONS: tuple[Operation, ...] = (*IMPLEMENTED, *UNSUPPORTED)

# Static website requests. They are not S3 operations, but have the same limits and timeouts.
PAGES: tuple[Operation, ...] = (
    define_operation(
        "GetPage",
        "GET /page",
        website.serve_page,
        "s3:GetObject",
        body=BodyKind.STREAM,
        policy="GetObject",
        authorizes_itself=True,  # the handler determines the key
    ),
    define_operation(
        "HeadPage",
        "HEAD /page",
        website.serve_page,
        "s3:GetObject",
        policy="HeadObject",
        authorizes_itself=True,
    ),
    _define_preflight("PreflightPage", "/page"),
)

# S3 Control, the account-level API, which Terraform uses for bucket tags.
CONTROL: tuple[Operation, ...] = tuple(
    define_subresource(name, f"{method} /v20180820/tags/ARN", handler, action)
    for name, method, handler, action in (
        ("ListTagsForResource", "GET", s3_control_tags.list_tags, "s3:GetBucketTagging"),
        ("TagResource", "POST", s3_control_tags.tag_resource, "s3:PutBucketTagging"),
        ("UntagResource", "DELETE", s3_control_tags.untag_resource, "s3:PutBucketTagging"),
    )
)


def timeout_policy_names() -> frozenset[str]:
    """Returns exactly the names that node.runtime.guard.policy.S3_OPERATIONS must contain."""
    return frozenset(row.policy for row in OPERATIONS)
