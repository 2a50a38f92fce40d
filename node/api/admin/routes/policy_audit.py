"""Admin API routes that list the policy statements that earlier versions applied to the wrong principals."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from fastapi import APIRouter, Request

from node.api.admin.access_control import AccessControl
from node.api.admin.models.base import ApiModel
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.s3.authorization.principal_ids import POLICY, load_principal_ids
from node.services.identity.policy_audit import AffectedStatement, Fault

PAGE_POLICIES = 100
PAGE_PRINCIPALS = 5000  # one policy can yield its statements times its principals


class AuditedStatement(ApiModel):
    """A statement that earlier versions misapplied to `principals`. docs/operate/upgrade.md explains `fault`."""

    resource: str
    number: int
    sid: str
    fault: Fault
    principals: tuple[str, ...]


class PolicyAudit(ApiModel):
    """A page of results, which may be empty. `next_after` is the `after` of the next page, if there is one."""

    policies: int
    statements: tuple[AuditedStatement, ...]
    next_after: str | None


def add_policy_audit_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    @router.get("/policy-audit/buckets", dependencies=access.require_action("AuditPolicies"))
    async def audit_bucket_policies(request: Request, after: str = "") -> PolicyAudit:
        """Checks the bucket policies of all accounts."""
        deadline = get_request_deadline(request)
        auditor = await services.identity.get_policy_auditor(deadline=deadline)
        page = await services.store.list_bucket_page(
            after, PAGE_POLICIES, setting=POLICY, deadline=deadline
        )
        results = (
            (
                b.name,
                auditor.audit_bucket(b.name, b.owner, b.settings[POLICY], load_principal_ids(b)),
            )
            for b in page.buckets
            if POLICY in b.settings
        )
        return await _collect_page(results, page.next_after)

    @router.get("/policy-audit/roles", dependencies=access.require_action("AuditPolicies"))
    async def audit_trust_policies(request: Request, after: str = "") -> PolicyAudit:
        """Checks the trust policies of all accounts."""
        auditor = await services.identity.get_policy_auditor(deadline=get_request_deadline(request))
        return await _collect_page(auditor.audit_roles(after), None)


async def _collect_page(
    results: Iterable[tuple[str, list[AffectedStatement]]], next_after: str | None
) -> PolicyAudit:
    statements: list[AuditedStatement] = []
    policies = principals = 0
    for cursor, affected in results:
        statements += [AuditedStatement(**each._asdict()) for each in affected]
        policies += 1
        principals += sum(len(each.principals) for each in affected)
        if policies >= PAGE_POLICIES or principals >= PAGE_PRINCIPALS:
            next_after = cursor
            break
        await asyncio.sleep(0)  # parsing a page of large policies must not delay other requests
    return PolicyAudit(policies=policies, statements=tuple(statements), next_after=next_after)
