"""Judgements for the other API layers of this node, about identities and the cluster: as the IAM API judges.

Identities come out of here with a permission, or not at all.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from iam.errors import AuthError
from iam.model import AccessKey, Directory, Holder, iam_arn
from node.http.asgi import Scope
from node.iam_api import authorization, responses
from node.iam_api.actions import ACTIONS
from node.iam_api.handlers import users
from node.iam_api.types import Action, Call
from node.identity.callers import ANONYMOUS_CALLER, Caller, Credential
from node.identity.openid import TokenVerifier
from node.identity.openid_login import CodeFlow
from node.identity.service import Identity
from node.runtime.ports import Clock

# What the admin API can do, and IAM cannot.
_SET_USER_ENABLED = Action(
    name="SetUserEnabled", service="iam", handler=users.get, parameters={}, resource="UserName"
)


class AuthorizedDirectory:
    """The identities of the caller's account, for a caller who may do what he asked for: `action`."""

    def __init__(self, call: Call, action: str) -> None:
        self._call = call
        self.action = action
        self.now_s = call.now_s
        self.root_key = call.identity.changes.root_key

    @property
    def directory(self) -> Directory:
        return self._call.identities

    def may(self, action: str, **given: str) -> bool:
        """Whether he may do something else as well."""
        return _allows(self._call, action, given)

    def new_key(self, access_key: str, secret: str) -> AccessKey:
        """An access key that nobody has yet; random values where none are given."""
        return self._call.identity.changes.new_key(access_key, secret)

    async def change(self, modify: Callable[[Directory], Directory]) -> Directory:
        return await self._call.change(modify)


class LocalIamClient:
    """`scope` is that of the request that `caller` sent; actions are named as in `iam:CreateUser`."""

    def __init__(
        self,
        identity: Identity,
        issuers: TokenVerifier,
        clock: Clock,
        trusted_proxies: tuple[str, ...],
        logins: CodeFlow | None = None,
    ) -> None:
        """`logins`: by the issuers that browsers may log in with."""
        self.logins = logins
        self._identity = identity
        self._issuers = issuers
        self._clock = clock
        self._trusted_proxies = trusted_proxies

    def may(self, scope: Scope, caller: Caller, action: str) -> bool:
        """Whether the caller may do this to the cluster. Nobody is waited for: root needs no directory."""
        return self._identity.allows(caller, action, "*", self._context(scope))

    async def identities(
        self,
        scope: Scope,
        caller: Caller,
        action: str | Callable[[Directory], str],
        given: Mapping[str, str],
        *,
        deadline: float,
    ) -> AuthorizedDirectory:
        """AuthError("AccessDenied") where the caller may not. `action` may depend on who is there; `given` has
        parameters of the action, and for a policy its name."""
        call = await self._call(scope, caller, deadline)
        wanted = action if isinstance(action, str) else action(call.identities)
        if not _allows(call, wanted, given):
            raise AuthError("AccessDenied", "Access Denied")
        return AuthorizedDirectory(call, wanted)

    async def perform(
        self,
        scope: Scope,
        caller: Caller,
        action: str,
        given: Mapping[str, Any],
        *,
        deadline: float,
    ) -> Mapping[str, Any]:
        """Done as the IAM API does it, with its answer. A principal may be named by (kind, name) for its ARN."""
        call = await self._call(scope, caller, deadline)
        row = ACTIONS[action.removeprefix("iam:")]
        given = {
            name: _arn(call.identities, *value) if isinstance(value, tuple) else value
            for name, value in given.items()
        }
        if not _allows(call, action, given):
            raise AuthError("AccessDenied", "Access Denied")
        return await row.handler(replace(call, given=given)) or {}

    async def take_role(
        self, scope: Scope, token: str, role: str, session: str, *, deadline: float
    ) -> tuple[Credential, str]:
        """As STS gives a role to whoever a token of OpenID Connect proves, for as long as the role allows; with
        the session's token."""
        call = await self._call(scope, ANONYMOUS_CALLER, deadline)
        found = call.identities.role_index.get(role)
        given = {
            "RoleArn": _arn(call.identities, "role", role),
            "WebIdentityToken": token,
            "RoleSessionName": session,
            **({} if found is None else {"DurationSeconds": found.max_session_s}),
        }
        answer = await ACTIONS["AssumeRoleWithWebIdentity"].handler(replace(call, given=given))
        assert answer is not None
        made = answer["Credentials"]
        credential = await self._identity.sessions.credential(
            made["AccessKeyId"], made["SessionToken"], deadline=deadline
        )
        return credential, made["SessionToken"]

    async def _call(self, scope: Scope, caller: Caller, deadline: float) -> Call:
        return Call(
            caller=caller,
            given={},
            identity=self._identity,
            issuers=self._issuers,
            directory=await self._identity.directory(deadline=deadline),
            deadline=deadline,
            now_s=self._clock.now(),
            context=self._context(scope),
        )

    def _context(self, scope: Scope) -> dict[str, str]:
        return authorization.context_of(scope, self._trusted_proxies, self._clock.now())


def _allows(call: Call, action: str, given: Mapping[str, str]) -> bool:
    name = action.removeprefix("iam:")
    row = _SET_USER_ENABLED if name == _SET_USER_ENABLED.name else ACTIONS[name]
    if "PolicyArn" in row.parameters and "PolicyName" in given:
        given = {**given, "PolicyArn": _arn_of(call.identities, given["PolicyName"])}
    return authorization.allows(replace(call, given=given), row)


def _arn(directory: Directory, kind: str, name: str) -> str:
    """Of a user, a group or a role, whether it is there or not."""
    indexes: Mapping[str, Mapping[str, Holder]] = {
        "user": directory.user_index,
        "group": directory.group_index,
        "role": directory.role_index,
    }
    found = indexes[kind].get(name)
    return iam_arn(directory.account, kind, name, found.path if found else "/")


def _arn_of(directory: Directory, policy: str) -> str:
    found = directory.policy_index.get(policy)
    if found is None:
        return iam_arn(directory.account, "policy", policy)
    return responses.policy_arn(directory, found)
