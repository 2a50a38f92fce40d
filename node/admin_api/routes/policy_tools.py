"""What helps to write a policy, under /admin/v1: the words that there are, a check, and "can X do Y?"."""

from __future__ import annotations

import json

from fastapi import APIRouter, Request

from iam.actions import KNOWN, doubts_of
from iam.condition_keys import WRITTEN
from iam.effects import parse_new
from iam.model import iam_arn
from node.admin_api import models
from node.admin_api.access import Access
from node.admin_api.services import Services, deadline_of

_BUCKETS = "arn:aws:s3:::"


def add_policy_tools(router: APIRouter, services: Services, access: Access) -> None:
    """To the admin API."""

    @router.get("/policies/words")
    async def words(request: Request) -> models.PolicyWords:
        """Actions and condition keys that requests here have, and resources that the caller may know of."""
        allowed = await access.identities(request, "iam:ListPolicies")
        visitor = await access.visitor(request)
        buckets = await services.data.buckets(
            request.scope, visitor.caller, deadline=deadline_of(request)
        )
        names = [_BUCKETS + info.name for info, _ in buckets]
        directory = allowed.directory
        users = [user.name for user in directory.users] if allowed.may("iam:ListUsers") else []
        return models.PolicyWords(
            actions=tuple(sorted(KNOWN.values())),
            conditions=tuple(sorted(WRITTEN)),
            resources=(
                "*",
                *(each for name in names for each in (name, f"{name}/*")),
                *(iam_arn(directory.account, "user", name) for name in users),
            ),
        )

    @router.post("/policies/check")
    async def check(request: Request, asked: models.PolicyText) -> models.PolicyDoubts:
        """Whether it could be stored, and which of its actions no request asks for. Stores nothing."""
        await access.identities(request, "iam:ListPolicies")
        document = asked.document
        text = document if isinstance(document, str) else json.dumps(document)
        parse_new(text)
        return models.PolicyDoubts(doubts=doubts_of(text))

    @router.post("/policies/simulate")
    async def simulate(request: Request, asked: models.Question) -> models.Decisions:
        """What policies would decide for a user, a group or a role, or what a document alone says."""
        given: dict[str, object] = {
            "ActionNames": list(asked.actions),
            "ResourceArns": list(asked.resources or ("*",)),
            "MaxItems": len(asked.actions) * max(len(asked.resources), 1),
        }
        if asked.document is not None:
            text = asked.document
            given["PolicyInputList"] = [text if isinstance(text, str) else json.dumps(text)]
        action = "iam:SimulateCustomPolicy"
        if asked.name:
            action = "iam:SimulatePrincipalPolicy"
            given["PolicySourceArn"] = (asked.kind, asked.name)
        answer = await access.perform(request, action, given)
        return models.Decisions(
            decisions=tuple(
                models.Decision(
                    action=each["EvalActionName"],
                    resource=each["EvalResourceName"],
                    decision=each["EvalDecision"],
                )
                for each in answer["EvaluationResults"]
            )
        )
