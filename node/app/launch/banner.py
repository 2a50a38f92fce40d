"""Composes the text that a single node prints on a terminal when it is ready."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence
from itertools import accumulate

from erasure.geometry import Geometry
from node.app.launch.prepare import Launch
from node.app.launch.public_urls import PublicUrls, find_public_urls
from node.base.config.minio_names import MINIO_DEFAULT
from node.base.config.options import LOOPBACK_BY_WILDCARD, Address, build_local_url
from node.base.config.settings import Settings
from node.base.model.redundancy import Failures, describe_redundancy

_DEFAULT_PORT = 9000


def format_banner(
    launch: Launch,
    version: str,
    codes: Collection[Geometry],
    disks: Sequence[Sequence[str]],
    in_memory: Sequence[str] = (),
    urls: PublicUrls | None = None,
) -> str:
    settings = launch.settings
    urls = urls or find_public_urls(settings, None)
    rows = [
        ("S3 API", urls.s3 + _describe_reach(settings.s3_listen, settings)),
        ("Console", urls.console + _describe_reach(settings.console_listen, settings)),
        *_describe_credentials(launch),
    ]
    if settings.minio_compatible:
        rows.append(("Behaviour", "MinIO's, where it differs from AWS (HOLDFAST_COMPATIBILITY)"))
    example = [
        *_list_credential_exports(launch),
        f"export AWS_ENDPOINT_URL={urls.s3} AWS_DEFAULT_REGION={settings.region}",
        *([f"export AWS_CA_BUNDLE={shlex.quote(urls.ca_file)}"] if urls.ca_file else []),
        "echo hello | aws s3 cp - s3://demo/hello.txt",
    ]
    lines = [
        f"Holdfast {version} is ready. Ctrl-C stops it.",
        "",
        *(f"  {name:<11} {text}" for name, text in rows),
        "",
        describe_tolerance(codes, disks, in_memory),
        "",
        "Next, log in to the console with these root credentials, or use another terminal:",
        *(f"  {line}" for line in _list_next_steps(launch)),
        "",
        "To upload to that bucket with the AWS CLI, as the root user:",
        *(f"  {line}" for line in example),
    ]
    return "\n" + "\n".join(lines) + "\n\n"


def describe_tolerance(
    codes: Collection[Geometry], disks: Sequence[Sequence[str]], in_memory: Sequence[str]
) -> str:
    """`disks` has the folders on each disk. The disks with the most are assumed to fail first."""
    if in_memory:
        return f"Not durable: a reboot or power loss erases the drives in memory ({', '.join(in_memory)})."
    lost = list(accumulate(sorted(map(len, disks), reverse=True)))
    reads, writes = min(code.m for code in codes), min(code.n - code.write_quorum for code in codes)
    shares_device = lost[0] > max(reads, 1)
    if not shares_device:
        reads, writes = (sum(count <= limit for count in lost) for limit in (reads, writes))
    return describe_redundancy(
        Failures(reads), Failures(writes), drives=lost[-1], shares_device=shares_device
    )


def _list_next_steps(launch: Launch) -> list[str]:
    settings, exports = launch.settings, []
    if settings.s3_listen[1] != _DEFAULT_PORT and not settings.url_file:
        url = build_local_url(settings.s3_listen, tls=settings.tls is not None)
        exports.append(f"export HOLDFAST_ENDPOINT={url}")
    if not launch.credentials_file and settings.root_password.value != MINIO_DEFAULT:
        exports += [
            "read -rs HOLDFAST_ROOT_PASSWORD  # type the secret key",
            f"export HOLDFAST_ROOT_USER={shlex.quote(settings.root_user)} HOLDFAST_ROOT_PASSWORD",
        ]
    return [
        *exports,
        "holdfast bucket create demo",
        "holdfast key create --bucket demo  # a key for an application",
        "holdfast status",
    ]


def _describe_reach(address: Address, settings: Settings) -> str:
    if settings.tls or settings.s3_url or settings.console_url:
        return ""
    return " (and this machine's other addresses)" if address[0] in LOOPBACK_BY_WILDCARD else ""


def _shows_password(launch: Launch) -> bool:
    return launch.is_first_start and bool(launch.credentials_file)


def _describe_credentials(launch: Launch) -> list[tuple[str, str]]:
    settings, file = launch.settings, launch.credentials_file
    if _shows_password(launch):
        password = f"{settings.root_password.value} (shown once; stored in {file})"
    else:
        password = f"in {file}" if file else "as configured"
    return [("Access key", settings.root_user), ("Secret key", password)]


def _list_credential_exports(launch: Launch) -> list[str]:
    settings, lines = launch.settings, []
    user = shlex.quote(settings.root_user)
    if _shows_password(launch):
        password = settings.root_password.value
    elif launch.credentials_file:
        lines.append(f". {shlex.quote(launch.credentials_file)}")
        password = "$HOLDFAST_ROOT_PASSWORD"
    else:
        is_default = settings.root_password.value == MINIO_DEFAULT
        password = MINIO_DEFAULT if is_default else '"$HOLDFAST_ROOT_PASSWORD"'
    return [
        *lines,
        f"export AWS_ACCESS_KEY_ID={user} AWS_SECRET_ACCESS_KEY={password}",
    ]
