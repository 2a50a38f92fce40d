"""Whom the Principal and NotPrincipal elements of a policy speak of."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from .document import Principals


class Request(Protocol):
    """Of iam.evaluate."""

    @property
    def principal(self) -> str: ...
    @property
    def principal_type(self) -> str: ...
    @property
    def principal_id(self) -> str: ...
    @property
    def canonical_id(self) -> str: ...
    @property
    def role(self) -> str: ...
    @property
    def role_id(self) -> str: ...
    @property
    def direct(self) -> bool: ...


class CompiledPrincipals:
    """Ready to match.

    A session belongs to a role and a role to an account, as a user does. Who names one of them speaks of all below it.
    A NotPrincipal has to list what is above those that it exempts, too: there, an account or a role exempts nobody
    else where somebody below it is listed.

    Source: "AWS JSON policy elements: NotPrincipal" in the IAM user guide.
    """

    __slots__ = ("_accounts", "_everyone", "_ids", "_names", "_negated")

    def __init__(self, principals: Principals) -> None:
        self._negated, self._everyone = principals.negated, principals.everyone
        ids = dict(principals.ids)
        named = [text for kind, text in principals.entries if kind == "AWS"]
        accounts = {account for text in named if (account := whole_account(text))}
        names = {entry for entry in principals.entries if entry[1] not in ids}
        names |= {("AWS", f"arn:aws:iam::{account}:root") for account in accounts}
        if principals.negated:
            below = [text for text in named if not whole_account(text)]
            accounts -= {account_of(text) for text in below}
            for role in [text for text in below if _is_above_another(text, below)]:
                names.discard(("AWS", role))
                ids.pop(role, None)
        self._ids = frozenset(ids.values()) - {""}
        self._names = frozenset(names)
        self._accounts = frozenset(accounts)

    def __contains__(self, request: Request) -> bool:
        return self._speaks_of(request) is not self._negated

    def _speaks_of(self, request: Request) -> bool:
        if self._everyone:
            return True
        if not request.principal:
            return False
        names, ids = self._names, self._ids
        if (request.principal_type, request.principal) in names or request.principal_id in ids:
            return True
        if request.canonical_id and ("CanonicalUser", request.canonical_id) in names:
            return True
        if request.role and (("AWS", request.role) in names or request.role_id in ids):
            return True
        if request.principal_type != "AWS" or request.direct:
            return False
        return account_of(request.principal) in self._accounts


def account_of(arn: str) -> str:
    parts = arn.split(":", 5)
    return parts[4] if len(parts) == 6 else ""


def whole_account(text: str) -> str:
    """The id of the account that an entry names as a whole; "" where it names somebody in one."""
    if text.isdigit():
        return text
    return account_of(text) if text.startswith("arn:") and text.endswith(":root") else ""


def _is_above_another(role: str, named: Iterable[str]) -> bool:
    """Whether a session of the role is named, too."""
    _, is_role, path = role.partition(":role/")
    session = f":{account_of(role)}:assumed-role/{path.rpartition('/')[2]}/"
    return bool(is_role) and any(session in text for text in named)
