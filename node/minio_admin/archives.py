"""`mc admin cluster iam export` and `import`: all identities in one archive."""

from __future__ import annotations

from typing import Any

from node.identity import archive_import, minio_archive
from node.minio_admin.types import Call

_ADDED = {
    "iam:CreatePolicy": ("policies", "PolicyName"),
    "iam:CreateUser": ("users", "UserName"),
    "iam:CreateGroup": ("groups", "GroupName"),
    "iam:CreateAccessKey": ("serviceAccounts", "AccessKeyId"),
}


async def export(call: Call) -> bytes:
    """With all secrets: for whoever could give himself an access key of each user anyway."""
    allowed = await call.identities("iam:ListUsers")
    allowed.need("iam:ListGroups")
    for user in allowed.directory.users:
        allowed.need("iam:CreateAccessKey", UserName=user.name)
    for policy in allowed.directory.policies:
        allowed.need("iam:GetPolicyVersion", PolicyName=policy.name)
    return minio_archive.write(allowed.directory)


async def import_archive(call: Call) -> None:
    await _import(call)


async def import_archive_v2(call: Call) -> Any:
    found = await _import(call)
    added: dict[str, list[str]] = {}
    for deed in found.deeds:
        if deed.action in _ADDED:
            kind, name = _ADDED[deed.action]
            if deed.given[name] != deed.given.get("UserName") or kind == "users":
                added.setdefault(kind, []).append(deed.given[name])
    return {"skipped": {}, "removed": {}, "added": added, "failed": {}}


async def _import(call: Call) -> archive_import.ImportResult:
    """What would be left out is named in the refusal: the protocol has no way to ask first."""
    allowed = await call.identities("iam:ListUsers")
    return await archive_import.import_archive(
        allowed, call.body, root="", partial=False, dry_run=False
    )
