"""`holdfast alerts`: tests the delivery of alerts."""

from __future__ import annotations

from dataclasses import replace

import typer

from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, Command, print_json
from node.cli.client import AdminClient, decode_response
from node.cli.terminal_output import print_line

_TIMEOUT_S = 70.0  # longer than the node waits for a target


def _send_test_message(api: AdminApi, as_json: AsJson = False) -> None:
    """Send a test message to each alert target.

    The targets are the URLs in the node's HOLDFAST_ALERT_URLS. Exits with code 1 if any fails.

    Targets are named by their position and scheme, because URLs contain passwords. Any node of a cluster can become
    the sender, so test each one with --endpoint. A failure stays in `holdfast status` until a message succeeds or the
    node restarts. A node that waits for its drives sends alerts, but cannot authenticate this command.
    """
    client = AdminClient(replace(api.config, timeout_s=_TIMEOUT_S))
    response = client.request("POST", "/admin/v1/alerts/test")
    targets = decode_response(responses.AlertTestResult, response).targets
    if as_json:
        print_json(response)
    else:
        for target in targets:
            result = f"failed: {target.error}" if target.error else "sent"
            print_line(f"target {target.name}: {result}")
        if any(target.error for target in targets):
            print_line(
                "Correct the server, or correct the node's settings and restart it. Then test again.",
                err=True,
            )
        else:
            print_line(
                "Check that the test message has arrived. Real alerts take the same way.", err=True
            )
    raise typer.Exit(1 if any(target.error for target in targets) else 0)


COMMANDS: dict[str, Command] = {"test": _send_test_message}
