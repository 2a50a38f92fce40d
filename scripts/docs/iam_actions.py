"""Generates docs/reference/iam.md from the action table."""

from __future__ import annotations

from node.api.iam.actions import ACTIONS

_HEAD = """\
# IAM and STS compatibility

This page lists every supported action and its parameters. `make docs` generates it from the table that routes every
request (`node/api/iam/actions.py`). Both services accept `POST /` on the S3 port, so `iam` and `sts` clients use the
same endpoint as `s3` clients.

An IAM action requires the permission `iam:` followed by its name. Creating a resource with tags also requires the
tagging permission, such as `iam:TagUser`. Changing a name or path requires the permission on both the old and the new
ARN. Required parameters are in bold.

An action that is not in the tables, such as `CreateSAMLProvider` or `UploadServerCertificate`, returns `InvalidAction`.
A request with a parameter from the last column returns 501 `NotImplemented`.

Users have no console passwords, which AWS calls login profiles: they sign in to the console with an access key.
`GetLoginProfile` and `DeleteLoginProfile` are listed because tools call them before they delete a user. Both return
`NoSuchEntity`, as AWS does for a user without a password.

Only users can have MFA devices, and only virtual ones. Enter `Base32StringSeed` in an authenticator app; Holdfast does
not generate a QR code. Each code can be used once.
"""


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
    return "\n".join(parts)
