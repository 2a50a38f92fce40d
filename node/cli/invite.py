"""`holdfast node invite`."""

from __future__ import annotations

from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, print_json
from node.cli.arguments import duration_option
from node.cli.client import decode_response
from node.cli.terminal_output import print_line


def invite_node(
    api: AdminApi,
    address: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT",
            show_default=False,
            help="Where other nodes will reach a single node, which opens this port. Default: its IP address "
            "(with mutual TLS, a name in its certificate) and the S3 port + 2.",
        ),
    ] = "",
    expires: Annotated[
        int,
        duration_option(
            help="How long the token is valid.", plain_unit="m", shortest="1m", longest="7d"
        ),
    ] = 3600,
    minutes: Annotated[int | None, typer.Option(hidden=True)] = None,
    as_json: AsJson = False,
) -> None:
    """Print the command with which a new machine joins.

    Only the root user can do this. The command's token gives its holder the root credentials. Changing the
    root user's secret key revokes all tokens.
    """
    minutes = expires // 60 if minutes is None else minutes
    response = api.request("POST", "/nodes/invite", {"address": address, "minutes": minutes})
    if as_json:
        print_json(response)
        return
    found = decode_response(responses.NodeInvitation, response)
    lines = ["On the new machine, run this with its empty folders in place of /data:", ""]
    lines += [f"  {found.command}", ""]
    if names := found.required_settings:
        lines.append(f"First set these there, because they cannot be copied: {', '.join(names)}.")
    lines += [
        f"That machine must reach this node at {found.address}.",
        f"The token works once, within {minutes} min. Keep it secret: it gives access to the root credentials.",
        "After the join, objects move to its drives if that adds capacity or redundancy.",
        "Otherwise they stay spares. `holdfast layout --wait` shows the progress, and suggests what to do next.",
    ]
    for line in lines:
        print_line(line)
