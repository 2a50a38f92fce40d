"""Generates docs/reference/iam.md from the action table."""

from __future__ import annotations

from iam.aliases import SAME_POLICY, STANDS_FOR
from iam.model import BUILT_IN_POLICIES
from node.api.iam.actions import ACTIONS
from scripts.docs.markup import format_names, format_table

_HEAD = """\
# IAM and STS compatibility

This page lists every supported action and its parameters. `make docs` generates it from the table that routes every
request (`node/api/iam/actions.py`). Both services accept `POST /` on the S3 port, so `iam` and `sts` clients use the
same endpoint as `s3` clients.

An IAM action requires the permission `iam:` followed by its name. Creating a resource with tags also requires the
tagging permission, such as `iam:TagUser`. Changing a name or path requires the permission on both the old and the new
ARN. Required parameters are in bold, with two exceptions for `RoleArn`. `AssumeRoleWithWebIdentity` needs none if a
[claim names the policies](../deploy/openid.md#policies). In [MinIO mode](../minio/compatibility.md), `AssumeRole` needs
neither it nor `RoleSessionName`, and then returns temporary credentials with the caller's own permissions.
MinIO's `AssumeRoleWithLDAPIdentity` is described under [LDAP](../deploy/ldap.md#keys-and-temporary-credentials).

An action that is not in the tables, such as `CreateSAMLProvider` or `UploadServerCertificate`, returns `InvalidAction`.
A request with a parameter from the last column returns 501 `NotImplemented`.

Users have no console passwords, which AWS calls login profiles: they log in to the console with an access key.
`GetLoginProfile` and `DeleteLoginProfile` are listed because tools call them before they delete a user. Both return
`NoSuchEntity`, as AWS does for a user without a password.

Only users can have MFA devices, and only virtual ones. Enter `Base32StringSeed` in an authenticator app; Holdfast does
not generate a QR code. Each code can be used once.
"""
_POLICIES = """\
## Built-in policies

These policies apply to all buckets of the account. For a single bucket, [create a bucket key](../buckets/keys.md).
Two names in one table row are the same policy, and an `iam:PolicyARN` condition on one matches both.
"""
_ALIASES = """\
## Action aliases

Policies can use these aliases for `/admin/v1`. A Deny or `NotAction` of either name applies to both.
`iam:SetUserEnabled`, which enables or disables a user, is specific to Holdfast.
"""
_POLICY_GIVES = {
    "AdministratorAccess": "everything in the account; in the default account, also the cluster",
    "AmazonS3FullAccess": "everything in S3",
    "AmazonS3ReadOnlyAccess": "reading and listing buckets, objects and settings",
    "writeonly": "uploads and their tags",
    "IAMFullAccess": "all of IAM, and so the means to gain any permission",
    "IAMReadOnlyAccess": "reading IAM",
    "diagnostics": "reading status, logs, requests, non-secret settings, identities, and all buckets' names and sizes",
}


def render_page() -> str:
    parts = [_HEAD]
    for service in ("iam", "sts"):
        lines = [
            f"## {service.upper()}",
            "",
            "| action | parameters | unsupported parameters |",
            "| --- | --- | --- |",
        ]
        for row in sorted(ACTIONS.values(), key=lambda row: row.name):
            if row.service == service:
                names = (
                    f"**{name}**" if required else name for name, required in row.parameters.items()
                )
                unsupported = ", ".join(sorted(row.unsupported))
                lines.append(f"| `{row.name}` | {', '.join(names)} | {unsupported} |")
        parts.append("\n".join(lines) + "\n")
    policies = map(_format_policy, sorted(set(BUILT_IN_POLICIES) - set(SAME_POLICY)))
    parts += [_POLICIES, format_table(("policy", "gives"), policies)]
    aliases = ((f"`{name}`", format_names(actions)) for name, actions in STANDS_FOR.items())
    parts += [_ALIASES, format_table(("name", "stands for"), aliases)]
    return "\n".join(parts)


def _format_policy(name: str) -> tuple[str, str]:
    short_names = (short for short, full in SAME_POLICY.items() if full == name)
    return format_names((name, *short_names)), _POLICY_GIVES[name]
