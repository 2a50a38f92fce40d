"""Admin API routes for the policy editor: autocomplete values, validation and simulation."""

from __future__ import annotations

from itertools import islice

from fastapi import APIRouter, Request

from iam.actions import KNOWN, policy_text_warnings
from iam.condition_keys import WRITTEN
from iam.model import iam_arn
from iam.strict_validation import parse_submitted_policy
from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.routes.identities import serialize_policy
from node.api.admin.services import RouteServices, get_request_deadline
from node.base import limits

_BUCKETS = "arn:aws:s3:::"


def add_policy_editor_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    @router.get("/policies/words")
    async def list_completions(request: Request) -> models.PolicyCompletions:
        """Lists the supported actions and condition keys, and the resources visible to the caller."""
        allowed = await access.authorize_iam_action(request, "iam:ListPolicies")
        requester = await access.authenticate(request)
        buckets = await services.data.list_buckets(
            request.scope, requester.caller, deadline=get_request_deadline(request)
        )
        names = [_BUCKETS + info.name for info, _ in buckets.buckets]
        directory = allowed.directory
        users = directory.user_index if allowed.is_allowed("iam:ListUsers") else ()
        return models.PolicyCompletions(
            actions=tuple(sorted(KNOWN.values())),
            conditions=tuple(sorted(WRITTEN)),
            resources=(
                "*",
                *(each for name in names for each in (name, f"{name}/*")),
                *(
                    iam_arn(directory.account, "user", name)
                    for name in islice(users, limits.ADMIN_PAGE)
                ),
            ),
        )

    @router.post("/policies/check")
    async def check_policy(request: Request, body: models.PolicyText) -> models.PolicyWarnings:
        """Validates a policy without saving it, and warns about unknown actions."""
        await access.authorize_iam_action(request, "iam:ListPolicies")
        text = serialize_policy(body.document)
        parse_submitted_policy(text)
        return models.PolicyWarnings(doubts=policy_text_warnings(text))

    @router.post("/policies/simulate")
    async def simulate_policy(
        request: Request, body: models.SimulationRequest
    ) -> models.SimulationResults:
        """Simulates the policies of a user, group or role, or a policy document alone."""
        given: dict[str, object] = {
            "ActionNames": list(body.actions),
            "ResourceArns": list(body.resources or ("*",)),
            "MaxItems": len(body.actions) * max(len(body.resources), 1),
        }
        if body.document is not None:
            given["PolicyInputList"] = [serialize_policy(body.document)]
        action = "iam:SimulateCustomPolicy"
        if body.name:
            action = "iam:SimulatePrincipalPolicy"
            given["PolicySourceArn"] = (body.kind, body.name)
        answer = await access.run_iam_action(request, action, given)
        return models.SimulationResults(
            decisions=tuple(
                models.SimulationResult(
                    action=each["EvalActionName"],
                    resource=each["EvalResourceName"],
                    decision=each["EvalDecision"],
                )
                for each in answer["EvaluationResults"]
            )
        )
