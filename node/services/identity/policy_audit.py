"""Finds the statements of bucket and trust policies that versions before 0.3.0 applied to the wrong principals."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Literal, NamedTuple

from iam import ids
from iam.conditions import compile_condition
from iam.document import Document, Effect, PolicyKind, Statement, parse
from iam.model import ROOT, Directory, Ids, canonical_id
from iam.patterns import Context
from iam.principals import select_bound_ids
from iam.public import ANONYMOUS_ACCOUNT
from iam.rows import Index, scan_table

Fault = Literal["allowed", "denied", "exempted", "account", "anonymous"]
_ROLE_ID_PREFIX = "AROA"
_ACCOUNT_VARIABLE = re.compile(r"\$\{\s*aws:PrincipalAccount\s*[,}]", re.IGNORECASE)


class AffectedStatement(NamedTuple):
    resource: str  # the ARN of the bucket or role
    number: int  # counted from 1
    sid: str
    fault: Fault
    principals: tuple[str, ...]


class PolicyAuditor:
    def __init__(self, directory: Directory) -> None:
        self._directory = directory

    def audit_bucket(
        self, name: str, owner: str, policy: str, bound: Ids | None
    ) -> list[AffectedStatement]:
        arn, document = f"arn:aws:s3:::{name}", parse(policy, PolicyKind.RESOURCE)
        account = self._directory.get_account_id(owner)
        return sorted(self._audit_policy(arn, account, document, bound))

    def audit_roles(self, after: str) -> Iterator[tuple[str, list[AffectedStatement]]]:
        """Yields the id and the affected statements of each role, in any account, whose id follows `after`."""
        start = max(after, _ROLE_ID_PREFIX)
        for role_id, arn in scan_table(self._directory.rows, "", Index.PRINCIPAL_IDS, after=start):
            if found := ids.role_by_id(self._directory, role_id):
                account, role = found
                trust = parse(role.trust, PolicyKind.TRUST)
                yield (
                    role_id,
                    sorted(self._audit_policy(arn.decode(), account, trust, role.principals)),
                )

    def _audit_policy(
        self, resource: str, account: str, document: Document, bound: Ids | None
    ) -> Iterator[AffectedStatement]:
        if bound is None:
            bound = ids.resolve_principals(self._directory, document).ids
        arns = {each: self._describe_principal(text, each) for text, each in bound if each}
        delegating = self._list_account_entries(account, document)
        for number, statement in enumerate(ids.bind_principal_ids(document, bound).statements, 1):
            principals, allows = statement.principals, statement.effect is Effect.ALLOW
            assert principals is not None, "bucket and trust policies require them"
            at = (resource, number, statement.sid)
            if principals.everyone != principals.negated and _misjudged_anonymous(
                document, statement
            ):
                yield AffectedStatement(*at, "anonymous", ("*",))
            if principals.everyone:
                continue
            if others := arns.keys() - select_bound_ids(principals).values():
                fault: Fault = (
                    "allowed" if allows else "exempted" if principals.negated else "denied"
                )
                yield AffectedStatement(*at, fault, tuple(sorted(arns[each] for each in others)))
            if allows and delegating.intersection(principals.entries):
                yield AffectedStatement(*at, "account", (account,))

    def _describe_principal(self, text: str, identifier: str) -> str:
        holder, _, session = identifier.partition(":")
        arn = self._directory.arns_by_principal_id.get(holder)
        if arn is None:
            return f"{text} (deleted)"  # another user may have the name now
        return text if session else arn

    def _list_account_entries(self, account: str, document: Document) -> set[tuple[str, str]]:
        """Returns the entries that granted access to the account's members without a policy of their own."""
        owner = self._directory.directories_by_account[account].owner or ROOT.owner
        entries = {("CanonicalUser", canonical_id(owner))}
        if document.kind is PolicyKind.RESOURCE:
            entries |= {("AWS", account), ("AWS", f"arn:aws:iam::{account}:root")}
        return entries


def _misjudged_anonymous(document: Document, statement: Statement) -> bool:
    """Earlier versions gave unsigned requests no aws:PrincipalAccount."""
    if document.kind is not PolicyKind.RESOURCE or document.minio:
        return False
    texts = (
        *statement.resources,
        *(text for each in statement.conditions for text in each.values),
    )
    if document.variables and any(map(_ACCOUNT_VARIABLE.search, texts)):
        return True
    before, now = Context({}), Context({"aws:PrincipalAccount": ANONYMOUS_ACCOUNT})
    allows = statement.effect is Effect.ALLOW
    conditions = (
        compile_condition(each.operator, each.key, each.values, variables=document.variables)
        for each in statement.conditions
        if each.key.lower() == "aws:principalaccount"
    )
    return any(each.holds(before, allows) != each.holds(now, allows) for each in conditions)
