"""Implements `holdfast recover`, which reads drives instead of calling a node."""

from __future__ import annotations

import base64
import contextlib
import re
import tempfile
from functools import partial
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from node.app.recovery.messages import MANIFEST, OWN_FOLDER, Entry, Request, Status, Summary
from node.base.config.authorities import read_authorities
from node.base.config.parsers import parse_vault_url
from node.base.config.sources import get_os_environ, resolve_settings
from node.base.errors import ConfigError
from node.base.model.quantities import format_size
from node.cli.arguments import duration_option, split_object_path
from node.cli.terminal_output import print_document, print_line

_SECRETS = ("cluster_secret", "cluster_secret_previous", "root_password")
_KEY_BYTES = 32
_HEADINGS = {
    Status.OTHER: "Other contents of the same keys, kept apart",
    Status.UNCERTAIN: "Intact, but possibly stale or deleted",
    Status.MISSING: "Not recoverable",
}


def recover_objects(
    drives: Annotated[
        list[str],  # Typer would access a Path, and hang with its drive
        typer.Argument(metavar="DRIVE...", help="The drives' folders, in any order."),
    ],
    to: Annotated[
        Path | None, typer.Option(metavar="FOLDER", help="Write each object to FOLDER/BUCKET/KEY.")
    ] = None,
    path: Annotated[
        str,
        typer.Option(
            "--bucket", metavar="BUCKET[/PREFIX]", help="Only this bucket.", show_default=False
        ),
    ] = "",
    prefix: Annotated[
        str, typer.Option(help="Only keys that begin with this.", show_default=False)
    ] = "",
    all_versions: Annotated[
        bool, typer.Option("--all-versions", help="Include old versions.")
    ] = False,
    is_listing: Annotated[
        bool, typer.Option("--list", help="List the objects instead of copying them.")
    ] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="Print the manifest, with one object on each line.")
    ] = False,
    key_files: Annotated[
        list[Path] | None,
        typer.Option(
            "--sse-c-key-file", help="A client's SSE-C key: 32 bytes, or their base64. Repeatable."
        ),
    ] = None,
    cluster_id: Annotated[
        str,
        typer.Option(
            help="The cluster's id, for decryption if no drive has it.", show_default=False
        ),
    ] = "",
    config: Annotated[
        str | None, typer.Option(help="A node's configuration file (TOML), for its secrets.")
    ] = None,
    timeout: Annotated[
        int,
        duration_option(help="Skip a file that hangs for this long.", plain_unit="s", longest="1d"),
    ] = 60,
) -> None:
    """Copy the objects on any drives to ordinary files, without a node. The drives are only read.

    Encrypted objects need HOLDFAST_CLUSTER_SECRET, unless a drive has it. Repeat an interrupted command to continue.

    Exits with code 1 if something is or may be missing or stale, and with code 2 if it could not finish.
    """
    from node.app.recovery.supervisor import supervise_recovery  # other commands start without it

    if to is None and not is_listing:
        raise ConfigError("give a folder with --to, or use --list")
    bucket, prefix = split_object_path(path, prefix) if path else ("", prefix)
    if not re.fullmatch("([0-9a-f]{32})?", cluster_id):
        raise ConfigError("--cluster-id must be 32 hexadecimal digits")
    with contextlib.ExitStack() as stack:
        if to is None or is_listing:
            to = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-recover-")))
        request = Request(
            drives=tuple(str(Path(drive).absolute()) for drive in drives),
            target=str(to.absolute()),
            bucket=bucket,
            prefix=prefix,
            all_versions=all_versions,
            is_listing=is_listing,
            cluster_id=cluster_id,
            customer_keys=tuple(map(_read_customer_key, key_files or ())),
        )
        try:
            msgspec.json.encode(request)
        except UnicodeEncodeError:
            raise ConfigError(
                "the folders, the bucket and the prefix must be valid UTF-8"
            ) from None
        request = _add_secrets(request, config)
        summary = supervise_recovery(request, timeout, partial(print_line, err=True))
        if is_listing or as_json:
            _print_manifest(to / OWN_FOLDER / MANIFEST, as_json)
    _print_summary(summary, request, err=is_listing or as_json)
    raise typer.Exit(0 if summary.is_complete else 1)


def _read_customer_key(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(4 * _KEY_BYTES)
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from None
    keys = [data, data.strip()]
    with contextlib.suppress(ValueError):
        keys.append(base64.b64decode(data))
    for key in keys:
        if len(key) == _KEY_BYTES:
            return key
    raise ConfigError(f"{path} must contain a key of {_KEY_BYTES} bytes, or its base64")


def _add_secrets(request: Request, config: str | None) -> Request:
    resolved = resolve_settings({"config": config}, get_os_environ())
    for problem in resolved.problems:  # most settings do not matter here
        print_line(f"Warning: {problem}", err=True)
    values = resolved.values
    texts = (text for name in _SECRETS for text in (values[name].text, values[name].with_bom))
    try:
        vault = parse_vault_url(values["vault"].text) if values["vault"].text else ""
    except (ValueError, ConfigError) as error:
        raise ConfigError(f"HOLDFAST_VAULT: {error}") from None
    return msgspec.structs.replace(
        request,
        secrets=tuple(filter(None, texts)),
        vault=vault,
        vault_token_file=values["vault_token_file"].text or "",
        authorities=read_authorities(values["trusted_cas"].text).certificates if vault else (),
    )


def _describe(entry: Entry) -> str:
    version = f" (version {entry.version_id})" if entry.version_id else ""
    return f"{entry.bucket}/{entry.key}{version}{entry.reason and ': '}{entry.reason}"


def _print_manifest(path: Path, as_json: bool) -> None:
    with path.open("rb") as lines:
        for line in lines:
            if as_json:
                print_document(line.decode())
            else:
                entry = msgspec.json.decode(line, type=Entry)
                status = "intact" if entry.status is Status.RECOVERED else entry.status
                print_line(f"{status:13} {entry.size:>13} {_describe(entry)}")


def _print_summary(summary: Summary, request: Request, *, err: bool) -> None:
    say, counts = partial(print_line, err=err), summary.counts
    for text in summary.warnings:
        say(f"Warning: {text}.")
    total = sum(counts.get(each, 0) for each in (Status.RECOVERED, Status.UNCERTAIN, Status.OTHER))
    verb = "found" if request.is_listing else "recovered"
    say(f"Objects {verb}: {total:,} ({format_size(summary.size_bytes)})")
    if summary.resumed:
        say(f"Already written earlier: {summary.resumed:,}")
    if summary.renamed:
        say(f"In {OWN_FOLDER}/renamed, because the name was invalid or taken: {summary.renamed:,}")
    for status, heading in _HEADINGS.items():
        if status in counts:
            say(f"{heading}: {counts[status]:,}")
        for entry in () if request.is_listing else summary.examples:
            if entry.status is status:
                say(f"  {_describe(entry)}")
    for text in summary.gaps:
        say(f"Incomplete: {text}.")
    if summary.is_complete:
        say("Nothing is known to be missing.")
    if not request.is_listing:
        say(f"The full list, with the metadata, is in {request.target}/{OWN_FOLDER}/{MANIFEST}.")
