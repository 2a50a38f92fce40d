"""Chooses the controls that the identity pages show, by asking the evaluator about the request that each would send."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import NamedTuple

from iam.own_keys import is_own_holder, may_manage_own_keys
from node.api.iam.local_client import AuthorizedDirectory
from node.base import limits
from node.services.identity.callers import Caller

_MAX_SAMPLE_NAMES = 8
_SHORT_KEY_LIFETIME_S = 900


class Choices(NamedTuple):
    """The names that a form suggests. If there are more, the form also accepts any other name."""

    names: list[str]
    has_more: bool


class IdentityControls:
    """`own_policies` are the caller's policy documents. A `read_only` store offers no change."""

    def __init__(
        self,
        allowed: AuthorizedDirectory,
        caller: Caller,
        own_policies: Sequence[str],
        *,
        read_only: bool,
    ) -> None:
        self._allowed, self._caller = allowed, caller
        self._own_policies, self._read_only = own_policies, read_only

    def may_view(self, action: str, **given: str) -> bool:
        return self._allowed.is_allowed(f"iam:{action}", **given)

    def may(self, action: str, **given: str) -> bool:
        return not self._read_only and self.may_view(action, **given)

    def may_create_key(self, user: str) -> bool:
        principal = self._caller.principal
        if is_own_holder(principal, user) and not may_manage_own_keys(principal):
            return False  # `bind_keys` would refuse it
        # A policy may allow only keys that expire.
        expiries = (0, self._allowed.now_s + _SHORT_KEY_LIFETIME_S)
        return any(
            self.may("CreateAccessKey", UserName=user, KeyExpiry=str(each)) for each in expiries
        )

    def may_simulate(self, kind: str = "", name: str = "") -> bool:
        """Returns whether a "user", "group" or "role" may be simulated, or without one a policy document."""
        if not name:
            return self.may_view("SimulateCustomPolicy")
        arn = self._allowed.get_identity_arn(kind, name)
        return self.may_view("SimulatePrincipalPolicy", PolicySourceArn=arn)

    def list_creatable_names(self, kind: str) -> list[str]:
        """Returns samples of the names that a new "User", "Group", "Role" or "Policy" may have.

        The name is not known before the dialog opens, and a policy may allow only some, such as `user/app-*`. So the
        patterns in the caller's policies are tried as names: each matches itself.
        """
        pattern = re.compile(rf':{kind.lower()}/([^"/]+)"')
        found = (name for text in self._own_policies for name in pattern.findall(text))
        names = (name.replace("${aws:username}", self._caller.name) for name in ("*", *found))
        creatable = (
            name
            for name in dict.fromkeys(names)
            if self.may(f"Create{kind}", **{f"{kind}Name": name})
        )
        return list(islice(creatable, _MAX_SAMPLE_NAMES))

    def list_choices(self, listing: str, names: Iterable[str]) -> Choices:
        """Returns the first page of `names`, if the action `listing` is allowed."""
        size = limits.CONSOLE_IDENTITY_PAGE
        found = list(islice(names, size + 1)) if self.may_view(listing) else []
        return Choices(found[:size], len(found) > size)

    def narrow_choices(self, choices: Choices, action: str, field: str, **given: str) -> Choices:
        """Keeps the names with which, as its parameter `field`, `action` is allowed."""
        names = [name for name in choices.names if self.may(action, **given, **{field: name})]
        has_more = choices.has_more and (bool(names) or self.may(action, **given, **{field: "*"}))
        return Choices(names, has_more)
