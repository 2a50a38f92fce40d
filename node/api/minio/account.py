"""Implements `accountinfo`: the caller's policies, and the buckets that the caller may use."""

from __future__ import annotations

import json
from typing import Any

import msgspec

from iam import ldap_users
from iam.canonical import format_iso_date
from iam.foreign_policies import as_list, render_built_in_policy, strip_dialect_marker
from iam.model import BUILT_IN_POLICIES
from node.api.minio import ldap_holders
from node.api.minio.cluster import render_backend, render_quota
from node.api.minio.types import MinioAdminError, MinioAdminRequest, invalid_argument_error
from node.api.s3.local_client import BucketAccess
from node.base import limits
from node.base.model.buckets import BucketUsage
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.replication import REPLICATION
from node.base.model.versions import ENABLED, SUSPENDED, VERSIONING

_BUILT_IN = frozenset(policy.document for policy in BUILT_IN_POLICIES.values())


async def get_account_info(call: MinioAdminRequest) -> Any:
    """Needs no permission. Without MinIO compatibility, users see no policies, and only buckets that they may list."""
    if call.get_parameter("prefix-usage") == "true":
        raise MinioAdminError("NotImplemented", "usage is not counted by prefix; use `mc du`")
    caller, services = call.caller, call.services
    shows_policies = services.minio_compatible or caller.is_root
    name = caller.access_key if caller.is_root else caller.name
    record = ldap_holders.find_own_record(call)
    return {
        "AccountName": name if record is None else ldap_users.get_dn(record),
        "Server": render_backend(services.view.cluster_status()),
        "Policy": _merge_own_policies(call) if shows_policies else None,
        "Buckets": await _list_buckets(call) or None,
    }


def _merge_own_policies(call: MinioAdminRequest) -> dict[str, Any]:
    texts = [
        render_built_in_policy(text) if text in _BUILT_IN else strip_dialect_marker(text)
        for text in dict.fromkeys(call.services.authorizer.list_own_policies(call.caller))
    ]
    statements = [each for text in texts for each in as_list(json.loads(text)["Statement"])]
    return {"Version": "2012-10-17" if statements else "", "Statement": statements or None}


async def _list_buckets(call: MinioAdminRequest) -> list[msgspec.Raw]:
    services = call.services
    found: list[msgspec.Raw] = []
    after: str | None = ""
    while after is not None:
        page = await services.s3.list_bucket_access(
            call.scope, call.caller, after, deadline=call.deadline
        )
        if len(found) + len(page.buckets) > limits.MAX_BUCKETS_LISTED:
            raise invalid_argument_error(
                f"the caller has more than {limits.MAX_BUCKETS_LISTED} buckets; "
                "use ListBuckets, which returns them in pages"
            )
        names = [each.info.name for each in page.buckets]
        usage = await services.store.get_usage(names, deadline=call.deadline)
        found += (_encode_bucket(each, usage[each.info.name]) for each in page.buckets)
        after = page.next_after
    return found


def _encode_bucket(bucket: BucketAccess, usage: BucketUsage) -> msgspec.Raw:
    settings = bucket.info.settings
    entry = {
        "name": bucket.info.name,
        "size": usage.size_bytes + usage.older_bytes,
        "objects": usage.objects,
        "details": {
            "versioning": settings.get(VERSIONING) == ENABLED,
            "versioningSuspended": settings.get(VERSIONING) == SUSPENDED,
            "locking": OBJECT_LOCK in settings,
            "replication": REPLICATION in settings,
            "quota": render_quota(settings),
        },
        "created": format_iso_date(bucket.info.created_s),
        "access": {"read": bucket.can_read, "write": bucket.can_write},
    }
    return msgspec.Raw(msgspec.json.encode(entry))
