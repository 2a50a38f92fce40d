"""`holdfast iam audit`: lists the buckets and roles whose policies earlier versions misapplied."""

from __future__ import annotations

from itertools import groupby

from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, get_response_list, print_json
from node.cli.archive_import import print_section
from node.cli.client import RequestFailed, decode_response
from node.cli.terminal_output import print_line

_FAULTS = {
    "allowed": "also allowed {}",
    "denied": "also denied {}",
    "exempted": "did not deny {}",
    "account": "allowed users or roles without a policy of their own in account {}",
    "anonymous": "misjudged aws:PrincipalAccount for anonymous requests",
}


def audit_policies(api: AdminApi, as_json: AsJson = False) -> None:
    """List policies that applied to the wrong users before 0.3.0. It names their buckets and roles.

    It checks all accounts and changes nothing.
    """
    checked = {"buckets": 0, "roles": 0}
    sent: list[object] = []
    for kind in checked:
        after: str | None = ""
        while after is not None:
            response = _fetch_page(api, kind, after)
            page = decode_response(responses.PolicyAudit, response)
            sent += get_response_list(response, "statements")
            checked[kind] += page.policies
            after = page.next_after
    if as_json:
        print_json({"checked": checked, "statements": sent})
        return
    statements = decode_response(list[responses.AuditedStatement], sent)
    for resource, found in groupby(statements, lambda each: each.resource):
        print_section(resource, [_describe_statement(each) for each in found])
    affected = len({each.resource for each in statements})
    print_line(
        f"Bucket policies: {checked['buckets']}. Trust policies: {checked['roles']}. "
        f"Affected before 0.3.0: {affected}."
    )
    if affected:
        print_line(
            'For the next steps, see "Audit policies after an upgrade" in docs/operate/upgrade.md.'
        )


def _fetch_page(api: AdminApi, kind: str, after: str) -> object:
    try:
        return api.request("GET", f"/policy-audit/{kind}", query=(("after", after),))
    except RequestFailed as error:
        if error.status != 404:
            raise
        raise RequestFailed(
            "the node is older than 0.3.0: upgrade it, or select an upgraded node with --endpoint"
        ) from error


def _describe_statement(found: responses.AuditedStatement) -> str:
    sid = f" ({found.sid!r})" if found.sid else ""
    principals = ", ".join(found.principals)
    fault = _FAULTS.get(found.fault, "was misapplied to {}")
    return f"statement {found.number}{sid} {fault.format(principals)}"
