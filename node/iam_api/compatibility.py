"""docs/IAM_COMPATIBILITY.md out of the table of actions: `make docs` writes it, a test compares it."""

from __future__ import annotations

from node.iam_api.actions import ACTIONS

_HEAD = """\
# IAM and STS compatibility

Every action with its parameters, and what is refused. Written by `make docs` from the table that every request goes
through (`node/iam_api/actions.py`). Both services answer on the S3 port, to `POST /`: give a client of `iam` or `sts`
the same endpoint as one of `s3`.

The permission that a policy has to allow is the action's name behind `iam:`. To create somebody with tags needs
`iam:TagUser` or its like as well; to change a name or a path, the permission for the old one and the new one.
Parameters in bold are required.

Everything else that AWS has is refused by its name: actions with `InvalidAction`, SAML, login profiles and server
certificates among them, and the parameters of the last column with `NotImplemented` (501). MFA devices are virtual
ones, of users: put `Base32StringSeed` into an authenticator app; no picture of it is made. A code is taken once.
"""


def document() -> str:
    """The whole file."""
    parts = [_HEAD]
    for service in ("iam", "sts"):
        lines = [
            f"## {service.upper()}",
            "",
            "| action | parameters | refused |",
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


if __name__ == "__main__":
    print(document(), end="")
