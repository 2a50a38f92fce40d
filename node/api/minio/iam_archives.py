"""Implements `mc admin cluster iam export` and `import`, which transfer all identities as one archive."""

from __future__ import annotations

from typing import Any

from node.api.iam.local_client import AuthorizedDirectory
from node.api.minio.types import MinioAdminRequest
from node.services.identity import archive_import, minio_archive
from node.services.identity.steps import iter_in_steps, run_in_steps

_ADDED = {
    "iam:CreatePolicy": ("policies", "PolicyName"),
    "iam:CreateUser": ("users", "UserName"),
    "iam:CreateGroup": ("groups", "GroupName"),
    "iam:CreateAccessKey": ("serviceAccounts", "AccessKeyId"),
}


async def authorize_archive(call: MinioAdminRequest) -> AuthorizedDirectory:
    return await call.authorize_iam_action("iam:ListUsers")


async def export_archive(call: MinioAdminRequest) -> bytes:
    """Exports identities with their secrets. The caller must be allowed to create access keys for every user."""
    allowed = await authorize_archive(call)
    allowed.require_allowed("iam:ListGroups")
    async for name in iter_in_steps(allowed.directory.user_index):
        allowed.require_secrets_allowed(name)
    async for name in iter_in_steps(allowed.directory.custom_policy_index):
        allowed.require_allowed("iam:GetPolicyVersion", PolicyName=name)
    return await run_in_steps(minio_archive.write_archive(allowed.directory, allowed.store_id))


async def import_archive(call: MinioAdminRequest) -> None:
    await _run_import(call)


async def import_archive_v2(call: MinioAdminRequest) -> Any:
    found = await _run_import(call)
    added: dict[str, list[str]] = {}
    for step in found.steps:
        if step.action in _ADDED:
            kind, name = _ADDED[step.action]
            if step.given[name] != step.given.get("UserName") or kind == "users":
                added.setdefault(kind, []).append(step.given[name])
    return {"skipped": {}, "removed": {}, "added": added, "failed": {}}


async def _run_import(call: MinioAdminRequest) -> archive_import.ImportResult:
    """Imports all or nothing. The protocol has no dry run, so the error lists what cannot be imported."""
    allowed = await authorize_archive(call)
    return await archive_import.import_archive(
        allowed, call.body, root="", partial=False, dry_run=False
    )
