"""Composes the text that a single node prints on a terminal when it is ready."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence
from itertools import accumulate

from erasure.geometry import Geometry
from node.app.launch.prepare import Launch
from node.base.config.options import LOOPBACK_BY_WILDCARD, Address, build_local_url


def format_banner(
    launch: Launch,
    version: str,
    codes: Collection[Geometry],
    disks: Sequence[Sequence[str]],
    in_memory: Sequence[str] = (),
) -> str:
    settings = launch.settings
    s3 = build_local_url(settings.s3_listen, tls=settings.tls is not None)
    console = build_local_url(settings.console_listen, tls=settings.tls is not None)
    rows = [
        ("S3", s3 + _describe_reach(settings.s3_listen)),
        ("Console", console + _describe_reach(settings.console_listen)),
        ("Tolerates", describe_tolerance(codes, disks, in_memory)),
        *_describe_credentials(launch),
    ]
    if settings.minio_compatible:
        rows.append(("Behaviour", "MinIO's, where it differs from AWS (HOLDFAST_COMPATIBILITY)"))
    example = [
        *_list_credential_exports(launch),
        f"export AWS_ENDPOINT_URL={s3} AWS_DEFAULT_REGION={settings.region}",
        "aws s3 mb s3://demo && echo hello | aws s3 cp - s3://demo/hello.txt",
    ]
    lines = [
        f"Holdfast {version} is ready. Ctrl-C stops it.",
        "",
        *(f"  {name:<10} {text}" for name, text in rows),
        "",
        *(f"  {line}" for line in example),
    ]
    return "\n" + "\n".join(lines) + "\n\n"


def describe_tolerance(
    codes: Collection[Geometry], disks: Sequence[Sequence[str]], in_memory: Sequence[str]
) -> str:
    """`disks` has the folders on each disk. The disks with the most are assumed to fail first."""
    if in_memory:
        return f"no power loss or reboot, which erases the drives in memory: {', '.join(in_memory)}"
    lost = list(accumulate(sorted(map(len, disks), reverse=True)))
    drives = lost[-1]
    if drives == 1:
        return "power loss, but no drive failure: one drive has no redundancy"
    reads = sum(count <= min(code.m for code in codes) for count in lost)
    writes = sum(count <= min(code.n - code.write_quorum for code in codes) for count in lost)
    if not reads and lost[0] > 1:
        return f"power loss, but no drive failure: {lost[0]} folders are on one disk or file system"
    return f"power loss, and the failure of {reads} of {len(disks)} drives for reads and {writes} for writes"


def _describe_reach(address: Address) -> str:
    return " (and this machine's other addresses)" if address[0] in LOOPBACK_BY_WILDCARD else ""


def _shows_password(launch: Launch) -> bool:
    return launch.is_first_start and bool(launch.credentials_file)


def _describe_credentials(launch: Launch) -> list[tuple[str, str]]:
    settings, file = launch.settings, launch.credentials_file
    if _shows_password(launch):
        password = f"{settings.root_password.value} (shown once; stored in {file})"
    else:
        password = f"in {file}" if file else "as configured"
    return [("User", settings.root_user), ("Password", password)]


def _list_credential_exports(launch: Launch) -> list[str]:
    settings, lines = launch.settings, []
    user = shlex.quote(settings.root_user)
    if _shows_password(launch):
        password = settings.root_password.value
    elif launch.credentials_file:
        lines.append(f". {shlex.quote(launch.credentials_file)}")
        password = "$HOLDFAST_ROOT_PASSWORD"
    else:
        lines.append("read -rs AWS_SECRET_ACCESS_KEY  # type the password")
        return [*lines, f"export AWS_ACCESS_KEY_ID={user} AWS_SECRET_ACCESS_KEY"]
    return [
        *lines,
        f"export AWS_ACCESS_KEY_ID={user} AWS_SECRET_ACCESS_KEY={password}",
    ]
