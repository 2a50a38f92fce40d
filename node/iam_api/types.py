"""The layer's own values: an action's row in the table, and a request that was understood."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from iam.model import Directory, PrincipalKind, Tags
from node.iam_api.errors import Refused
from node.iam_api.responses import Element
from node.identity.callers import Caller
from node.identity.openid import TokenVerifier
from node.identity.service import Identity


@dataclass(slots=True, kw_only=True)
class Call:
    """One request whose signature holds. `given` has its parameters, read."""

    caller: Caller
    given: Mapping[str, Any]
    identity: Identity
    issuers: TokenVerifier
    directory: Directory  # of the cluster
    deadline: float
    now_s: float
    context: Mapping[str, str] = field(default_factory=dict)  # condition keys

    def __getitem__(self, name: str) -> Any:
        return self.given[name]

    def get(self, name: str, default: Any = "") -> Any:
        return self.given.get(name, default)

    @property
    def account(self) -> str:
        return self.caller.principal.account

    @property
    def identities(self) -> Directory:
        """Of the caller's account, as they were when the request came."""
        return self.directory.identities.get(self.account) or Directory(account=self.account)

    @property
    def tags(self) -> Tags:
        """The parameter Tags, each name once."""
        found: dict[str, str] = {}
        for tag in self.get("Tags") or ():
            name = tag.get("Key", "")
            if not name or name in found:
                raise Refused("InvalidInput", "Each tag has a Key of its own and a Value.")
            found[name] = tag.get("Value", "")
        return tuple(found.items())

    async def change(self, modify: Callable[[Directory], Directory]) -> Directory:
        """Change the caller's account; what it is then."""
        return await self.identity.changes.change_within(
            self.account, modify, deadline=self.deadline
        )

    @property
    def user_name(self) -> str:
        """The user that is meant: the caller where none is named."""
        name = self.given.get("UserName")
        if name:
            return str(name)
        if self.caller.principal.kind is not PrincipalKind.USER:
            raise Refused(
                "ValidationError", "Must specify userName when calling with non-User credentials"
            )
        return self.caller.principal.name


def request_tags(tags: Mapping[str, str | tuple[str, ...]]) -> Mapping[str, str | tuple[str, ...]]:
    """The condition keys for the tags that a request gives to somebody."""
    named = {f"aws:RequestTag/{name}": value for name, value in tags.items()}
    return {**named, "aws:TagKeys": tuple(tags)} if tags else {}


def resource_tags(tags: Tags) -> Mapping[str, str]:
    """The condition keys for the tags of the user or the role that a request concerns."""
    return {
        f"{service}:ResourceTag/{name}": value for name, value in tags for service in ("aws", "iam")
    }


Handler = Callable[[Call], Awaitable[Element | None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Action:
    """One row of the table.

    `parameters` says of each whether it is required; `unsupported` are those that AWS has besides. `resource`: the
    parameter that names what a policy has to allow it for. `signed`: false where the request proves itself in another
    way. `free`: nobody is asked for a permission, or the handler asks.
    """

    name: str
    service: str
    handler: Handler
    parameters: Mapping[str, bool]
    unsupported: frozenset[str] = frozenset()
    resource: str = ""
    signed: bool = True
    free: bool = False
