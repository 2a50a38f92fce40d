"""Matches a caller against the Principal and NotPrincipal elements of a policy."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from .document import Principals


class Request(Protocol):
    """The fields of `iam.evaluate.Request` that identify the caller."""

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
    @property
    def exact(self) -> bool: ...


class CompiledPrincipals:
    """A compiled Principal or NotPrincipal element.

    Naming an account covers its users and roles, and naming a role covers its sessions. A NotPrincipal must also
    list the account and role above the principals that it exempts, so there an account or role does not exempt its
    other members if one of them is listed.

    Source: "AWS JSON policy elements: NotPrincipal" in the IAM user guide.
    """

    __slots__ = ("_accounts", "_everyone", "_ids", "_names", "_negated")

    def __init__(self, principals: Principals) -> None:
        self._negated, self._everyone = principals.negated, principals.everyone
        ids = select_bound_ids(principals)
        principal_arns = [text for kind, text in principals.entries if kind == "AWS"]
        accounts = {
            account for text in principal_arns if (account := parse_account_principal(text))
        }
        names = {entry for entry in principals.entries if entry not in ids}
        names |= {("AWS", f"arn:aws:iam::{account}:root") for account in accounts}
        if principals.negated:
            below = [text for text in principal_arns if not parse_account_principal(text)]
            accounts -= {account_id_from_arn(text) for text in below}
            for role in [text for text in below if _lists_session_of_role(text, below)]:
                names.discard(("AWS", role))
                ids.pop(("AWS", role), None)
        self._ids = frozenset(ids.values()) - {""}
        self._names = frozenset(names)
        self._accounts = frozenset(accounts)

    def __contains__(self, request: Request) -> bool:
        return self._matches(request) is not self._negated

    def _matches(self, request: Request) -> bool:
        if self._everyone and not request.exact:
            return True
        if not request.principal:
            return False
        names, ids = self._names, self._ids
        if (request.principal_type, request.principal) in names or request.principal_id in ids:
            return True
        if request.canonical_id and ("CanonicalUser", request.canonical_id) in names:
            return True
        if request.exact:
            return False
        if request.role and (("AWS", request.role) in names or request.role_id in ids):
            return True
        if request.principal_type != "AWS" or request.direct:
            return False
        return account_id_from_arn(request.principal) in self._accounts


def select_bound_ids(principals: Principals) -> dict[tuple[str, str], str]:
    """Returns the ids of the element's own entries. ``principals.ids`` also has those of the other statements."""
    ids = dict(principals.ids)
    return {
        (kind, text): ids[text]
        for kind, text in principals.entries
        if kind in ("AWS", "CanonicalUser") and text in ids
    }


def account_id_from_arn(arn: str) -> str:
    parts = arn.split(":", 5)
    return parts[4] if len(parts) == 6 else ""


def parse_account_principal(text: str) -> str:
    """Returns the account id if the entry names an entire account, otherwise ""."""
    if text.isdigit():
        return text
    # The name of an imported user may also end in ":root".
    is_account = text.startswith("arn:") and text.split(":", 5)[5:] == ["root"]
    return account_id_from_arn(text) if is_account else ""


def _lists_session_of_role(role: str, principal_arns: Iterable[str]) -> bool:
    _, is_role, path = role.partition(":role/")
    session = f":{account_id_from_arn(role)}:assumed-role/{path.rpartition('/')[2]}/"
    return bool(is_role) and any(session in text for text in principal_arns)


# Former names, kept for code that imports them.
whole_account = parse_account_principal
account_of = account_id_from_arn
