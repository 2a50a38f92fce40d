"""`holdfast replication add` and `remove`: starts and stops copying whole buckets to a remote target."""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Annotated

import typer

from node.base.limits import REPLICATION_SETUP_TIMEOUT_S
from node.cli import responses
from node.cli.admin_requests import AdminApi, Command, quote_path_segment
from node.cli.client import TIMEOUT_S, AdminClient, RequestFailed, decode_response
from node.cli.terminal_output import print_document, print_line

_TO = "TARGET[/BUCKET]"
# These fail for every bucket alike, and a dead target would cost a timeout for each.
_TARGET_ERRORS = ("NoSuchTarget", "TargetUnusable")


def add_replication(
    api: AdminApi,
    buckets: Annotated[list[str], typer.Argument(metavar="BUCKET...", help="Source buckets.")],
    to: Annotated[
        str,
        typer.Option(
            metavar=_TO,
            help="A name in HOLDFAST_REPLICATION_TARGETS. With /BUCKET, the copy of a single bucket gets that name.",
        ),
    ],
    merge: Annotated[
        bool,
        typer.Option(
            "--merge", help="Use a remote bucket although it has, or receives, other objects."
        ),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Copy buckets to another S3 server, and keep them current.

    Checks the target and its access key, shows the changes, and asks. Then it creates the remote buckets, enables
    versioning on both sides, adds a rule and sends the existing objects. Nothing changes if a bucket fails the check.
    Repeat the command after an interruption, or after the target has lost its data.
    """
    names, (target, remote_bucket) = list(dict.fromkeys(buckets)), _parse_destination(to)
    if remote_bucket and len(names) > 1:
        raise typer.BadParameter(
            f"each bucket needs its own copy: name one bucket, or use --to {target}"
        )
    body = {"target": target, "remote_bucket": remote_bucket, "merge": merge}
    plans = [_set_up(api, name, body | {"dry_run": True}) for name in names]
    if refused := list(filter(_is_refused, plans)):
        for plan in refused:
            _print_setup(plan, ())
        _print_policy(refused, plans, target)
        raise RequestFailed(
            f"nothing was changed, because the check failed for {_format_names(refused)}"
        )
    for plan in plans:
        _print_setup(plan, plan.changes)
    print_line(
        "Not copied: objects encrypted with a client's own key (SSE-C), deletions by lifecycle rules, "
        "and by default deletions of single versions."
    )
    if not yes:
        _require_confirmation()
    results = []
    for plan in plans:
        try:
            result = _set_up(api, plan.bucket, body)
        except RequestFailed as error:
            raise RequestFailed(
                f"stopped at {plan.bucket}; repeat the command to continue. Cause: {error}"
            ) from None
        _print_setup(result, result.changes, known_warnings=plan.warnings)
        results.append(result)
    if refused := list(filter(_is_refused, results)):
        _print_policy(refused, results, target)
        raise RequestFailed(
            f"the setup of {_format_names(refused)} is incomplete; repeat the command to continue"
        )
    name = names[0] if len(names) == 1 else "BUCKET"
    print_line(f"To follow the progress:  holdfast replication status {name}")
    print_line(f"To check the copy:       holdfast replication verify {name}")


def remove_replication(
    api: AdminApi,
    bucket: Annotated[str, typer.Argument(help="Source bucket.")],
    to: Annotated[
        str | None,
        typer.Option(metavar=_TO, help="Remove only the rules for this target. Default: all."),
    ] = None,
) -> None:
    """Stop replicating a bucket. The remote copies stay, and versioning stays enabled on both sides."""
    target, remote_bucket = ("", "") if to is None else _parse_destination(to)
    body = {"target": target, "remote_bucket": remote_bucket}
    path = f"/replication/{quote_path_segment(bucket)}/remove"
    removed = api.fetch(responses.RemovedReplication, "POST", path, body).destinations
    for destination in removed:
        print_line(f"{bucket} no longer replicates to {destination}. The copies there stay.")
    if not removed:
        print_line(f"{bucket} has no replication rules.")


def _parse_destination(text: str) -> tuple[str, str]:
    target, _, bucket = text.partition("/")
    if not target or ":" in target or "@" in text:  # a URL may have a secret, so it is not repeated
        raise typer.BadParameter(
            "--to takes the name of a target. Define one on every node, as in "
            'HOLDFAST_REPLICATION_TARGETS="backup=https://ACCESSKEY:SECRET@HOST:PORT", and use --to backup'
        )
    return target, bucket


def _set_up(api: AdminApi, bucket: str, body: object) -> responses.ReplicationSetup:
    """Returns an error of this bucket as a refusal, so that all buckets are reported."""
    client = AdminClient(replace(api.config, timeout_s=REPLICATION_SETUP_TIMEOUT_S + TIMEOUT_S))
    path = f"/admin/v1/replication/{quote_path_segment(bucket)}/add"
    try:
        return decode_response(responses.ReplicationSetup, client.request("POST", path, body=body))
    except RequestFailed as error:
        if not 400 <= error.status < 500 or error.code in _TARGET_ERRORS:
            raise
        return responses.ReplicationSetup(bucket=bucket, destination="", refusals=(str(error),))


def _is_refused(setup: responses.ReplicationSetup) -> bool:
    return bool(setup.refusals or setup.missing_actions)


def _format_names(setups: Sequence[responses.ReplicationSetup]) -> str:
    return setups[0].bucket if len(setups) == 1 else f"{len(setups):,} buckets"


def _print_setup(
    setup: responses.ReplicationSetup, changes: Sequence[str], known_warnings: Sequence[str] = ()
) -> None:
    print_line(f"{setup.bucket} -> {setup.destination}" if setup.destination else setup.bucket)
    lines = [*changes, *(f"refused: {reason}" for reason in setup.refusals)]
    if setup.missing_actions:
        lines.append(f"refused: the access key lacks {', '.join(setup.missing_actions)}")
    lines += [f"warning: {each}" for each in setup.warnings if each not in known_warnings]
    for line in lines:
        print_line(f"  {line}")


def _print_policy(
    refused: Sequence[responses.ReplicationSetup],
    setups: Sequence[responses.ReplicationSetup],
    target: str,
) -> None:
    """The policy names all buckets of the command, so that it can replace an earlier one."""
    if not any(setup.missing_actions for setup in refused):
        return
    buckets = [setup.destination.partition("/")[2] for setup in setups if setup.destination]
    statement = {
        "Effect": "Allow",
        "Action": sorted({action for setup in setups for action in setup.policy_actions}),
        "Resource": [f"arn:aws:s3:::{name}{keys}" for name in buckets for keys in ("", "/*")],
    }
    print_line(f"At {target}, give the access key this policy. It also allows a restore:")
    print_document(json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=2) + "\n")


def _require_confirmation() -> None:
    if not sys.stdin.isatty():
        print_line("Nothing was changed. To confirm, add --yes.", err=True)
        raise typer.Exit(1)
    typer.confirm("Make these changes?", abort=True, err=True)


COMMANDS: dict[str, Command] = {"add": add_replication, "remove": remove_replication}
