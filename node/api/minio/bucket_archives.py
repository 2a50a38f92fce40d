"""Implements `mc admin cluster bucket export`: the settings of buckets as an archive that MinIO can import.

Each setting is read with the S3 call that it corresponds to, so the caller needs the permission for that call.
"""

from __future__ import annotations

import asyncio
import json

from iam.foreign_policies import strip_dialect_marker
from node.api.minio.types import MinioAdminError, MinioAdminRequest
from node.api.s3 import imported_settings
from node.api.s3.bucket_imports import AWS_POLICY, HOLDFAST_MARKER, QUOTA_FILE, SETTING_FILES
from node.api.s3.errors import to_error_response
from node.base import limits
from node.base.errors import HoldfastError, NoSuchBucket
from node.base.model.archives import pack_archive
from node.base.model.setting_kinds import POLICY, SettingKind
from node.services.buckets.quota import get_quota
from node.services.identity import portable_accounts


async def export_archive(call: MinioAdminRequest) -> bytes:
    call.require_cluster_permission("admin:ListBuckets")
    wanted = call.get_parameter("bucket").strip("/")
    if wanted == ".":  # `mc` cleans an empty path to this
        wanted = ""
    files: dict[str, str] = {}
    for bucket in [wanted] if wanted else await _list_buckets(call):
        try:
            found = await _read_bucket_files(call, bucket)
        except NoSuchBucket:
            if wanted:
                raise
            continue  # deleted since the listing
        files |= {f"{bucket}/{name}": text for name, text in found.items()}
        if len(files) > limits.ARCHIVE_FILES:
            raise MinioAdminError(
                "XMinioAdminInvalidArgument",
                f"the archive would have more than {limits.ARCHIVE_FILES} files; "
                "export one bucket at a time with `mc admin cluster bucket export ALIAS/BUCKET`",
            )
        await asyncio.sleep(0)  # cached buckets are read without suspending
    return pack_archive(files)


async def _list_buckets(call: MinioAdminRequest) -> list[str]:
    """Returns the buckets of the caller's account. An import would hand those of other accounts to its users."""
    names: list[str] = []
    after = ""
    while True:
        page = await call.services.s3.list_buckets(
            call.scope, call.caller, after, deadline=call.deadline
        )
        account_of = call.services.s3.services.identity.get_account_id
        names += (
            info.name
            for info, _ in page.buckets
            if account_of(info.owner) == call.caller.principal.account
        )
        if not page.next_after:
            return names
        after = page.next_after


async def _read_bucket_files(call: MinioAdminRequest, bucket: str) -> dict[str, str]:
    info = await call.services.s3.head_bucket(
        call.scope, call.caller, bucket, deadline=call.deadline
    )
    size = get_quota(info.settings).size_bytes
    quota = {"quota": size, "size": size, **({"quotatype": "hard"} if size else {})}
    files, marker = {QUOTA_FILE: json.dumps(quota)}, dict[str, object]()
    for name, setting, _ in SETTING_FILES if info.settings else ():
        document = await _read_setting(call, bucket, setting)
        if document and setting is POLICY:
            files[name] = strip_dialect_marker(document)
            marker[AWS_POLICY] = files[name] == document
            marker |= await _name_accounts(call, document)
        elif document:
            files[name] = document
    return {**files, HOLDFAST_MARKER: json.dumps(marker)}


async def _name_accounts(call: MinioAdminRequest, policy: str) -> dict[str, object]:
    identity = call.services.s3.services.identity
    directory = await identity.get_directory(
        deadline=call.deadline
    )  # only the default account may export
    accounts = portable_accounts.name_accounts(directory, policy)
    return portable_accounts.build_marker_fields(accounts, identity.store_id)


async def _read_setting(call: MinioAdminRequest, bucket: str, setting: SettingKind) -> str:
    """Returns the setting's document, or "" if it is not set."""
    operation = setting.operation.replace("Put", "Get", 1)
    try:
        reply = await call.services.s3.run_operation(
            call.scope, call.caller, operation, bucket, deadline=call.deadline
        )
    except HoldfastError as error:
        if isinstance(error, NoSuchBucket) or to_error_response(error).status != 404:
            raise
        return ""
    is_set = setting is POLICY or imported_settings.document_has_settings(
        setting, imported_settings.parse_xml(reply.body)
    )
    return reply.body.decode() if is_set else ""
