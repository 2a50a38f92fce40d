"""In-process IAM client for the console and the admin APIs.

It authorizes exactly as the IAM API does, and returns identities only after a successful permission check.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from iam import delegation, own_keys
from iam.errors import AuthError
from iam.minio.requests import OPERATION
from iam.model import AccessKey, Directory, User, iam_arn
from node.api.http.asgi import Scope
from node.api.iam import authorization, responses
from node.api.iam.actions import ACTIONS
from node.api.iam.handlers import ldap_sign_on, sessions, sign_on, users
from node.api.iam.types import ActionSpec, IamRequest, find_identity
from node.base import limits
from node.base.config.openid_providers import SignOnProvider
from node.runtime.interfaces import Clock
from node.services.identity.callers import ANONYMOUS_CALLER, Caller, Credential
from node.services.identity.ldap_service import LdapService
from node.services.identity.openid import IdTokenVerifier
from node.services.identity.openid_login import LoginResult, OpenIdLoginFlow
from node.services.identity.service import IdentityService

# An action of the admin API that has no IAM equivalent.
_SET_USER_ENABLED = ActionSpec(
    name="SetUserEnabled", service="iam", handler=users.get_user, parameters={}, resource="UserName"
)


class AuthorizedDirectory:
    """The identities of the caller's account, available once the caller has been authorized for `action`."""

    def __init__(self, call: IamRequest, action: str) -> None:
        self._call = call
        self.action = action
        self.now_s = call.now_s
        self.root_key = call.identity.directory_writer.root_key
        self.store_id = call.identity.store_id

    @property
    def directory(self) -> Directory:
        return self._call.account_directory

    def is_allowed(self, action: str, **given: str) -> bool:
        return _is_action_allowed(self._call, action, given)

    def require_allowed(self, action: str, **given: str) -> None:
        if not self.is_allowed(action, **given):
            raise _build_denial(self._call, action)

    def require_secrets_allowed(self, user: str) -> None:
        """Reading a user's secret keys is as good as creating a key for them that never expires."""
        self.require_allowed("iam:CreateAccessKey", UserName=user)
        if reason := delegation.find_lasting_refusal(self._call.caller.principal):
            raise AuthError("AccessDenied", f"Access Denied: {reason}, such as secret keys")

    def require_allowed_in(
        self, directory: Directory, action: str, given: Mapping[str, Any]
    ) -> None:
        """Authorizes one step of a change, on the paths, tags and boundaries that earlier steps left in `directory`.
        `given` has BoundaryName instead of PermissionsBoundary.
        """
        if boundary := given.get("BoundaryName"):
            given = {**given, "PermissionsBoundary": _policy_arn(directory, boundary)}
        if not _is_action_allowed(replace(self._call, directory=directory), action, given):
            raise _build_denial(self._call, action)

    def get_identity_arn(self, kind: str, name: str) -> str:
        return _identity_arn(self.directory, kind, name)

    def new_access_key(self, access_key: str, secret: str) -> AccessKey:
        """Returns a new, unassigned access key. An empty id or secret is generated randomly."""
        return self._call.identity.directory_writer.new_access_key(access_key, secret)

    def list_access_keys(self, user: str) -> tuple[AccessKey, ...]:
        return own_keys.list_keys(self.directory, self._call.caller.principal, user)

    def list_sign_in_policies(self, user: User, key: AccessKey) -> tuple[str, ...]:
        sign_in, rules = user.find_sign_in(key.provider), self._call.identity.sign_on
        return () if sign_in is None else rules.list_policies(self.directory, sign_in)

    def get_key_expiry(self, user: User, key: AccessKey) -> float:
        return self._call.identity.sign_on.get_key_expiry(user, key)

    def as_minio_call(self, path: str) -> AuthorizedDirectory:
        """Returns a copy whose checks need the permissions of another call of `mc admin`."""
        context = {**self._call.context, OPERATION: path}
        return AuthorizedDirectory(replace(self._call, context=context), self.action)

    def with_access_key(self, directory: Directory, user: str, key: AccessKey) -> Directory:
        return own_keys.add_key(directory, self._call.caller.principal, user, key)

    async def update(self, modify: Callable[[Directory], Directory]) -> Directory:
        return await self._call.update_directory(modify)


class LocalIamClient:
    """Runs IAM actions, such as `iam:CreateUser`, for an authenticated caller. `scope` is the caller's request."""

    def __init__(
        self,
        identity: Callable[[], IdentityService],
        issuers: IdTokenVerifier,
        clock: Clock,
        trusted_proxies: tuple[str, ...],
        logins: OpenIdLoginFlow | None = None,
    ) -> None:
        self.logins = logins
        self._identity = identity
        self._issuers = issuers
        self._clock = clock
        self._trusted_proxies = trusted_proxies

    def is_allowed(self, scope: Scope, caller: Caller, action: str, resource: str = "*") -> bool:
        """Returns whether the caller may perform an action. Does no I/O: root needs no directory."""
        return self._identity().is_allowed(caller, action, resource, self._condition_keys(scope))

    def list_own_policies(self, caller: Caller) -> list[str]:
        """Returns the documents of the caller's identity policies, which MinIO shows without a permission."""
        return self._identity().list_own_policies(caller)

    async def authorize(
        self,
        scope: Scope,
        caller: Caller,
        action: str | Callable[[Directory], str],
        given: Mapping[str, str],
        *,
        deadline: float,
    ) -> AuthorizedDirectory:
        """Authorizes `action`, which may depend on the directory, and returns the identities. Raises AuthError.
        `given` contains the action's parameters, with PolicyName instead of PolicyArn.
        """
        call = await self._build_request(scope, caller, deadline)
        wanted = action if isinstance(action, str) else action(call.account_directory)
        if not _is_action_allowed(call, wanted, given):
            if isinstance(action, str):
                raise _build_denial(call, action)
            # An action that depends on the directory would reveal what exists in it.
            reason = delegation.explain_denial(caller.principal, wanted)
            raise AuthError("AccessDenied", f"Access Denied{reason}")
        return AuthorizedDirectory(call, wanted)

    async def run_action(
        self,
        scope: Scope,
        caller: Caller,
        action: str,
        given: Mapping[str, Any],
        *,
        deadline: float,
    ) -> Mapping[str, Any]:
        """Authorizes and runs an IAM action and returns its result. A (kind, name) value is replaced by its ARN."""
        call = await self._build_request(scope, caller, deadline)
        row = ACTIONS[action.removeprefix("iam:")]
        directory = call.account_directory
        given = {
            name: _identity_arn(directory, *value) if isinstance(value, tuple) else value
            for name, value in given.items()
        }
        if not _is_action_allowed(call, action, given):
            raise _build_denial(call, action)
        return await row.handler(replace(call, params=given)) or {}

    async def assume_role(
        self, scope: Scope, login: LoginResult, role: str, session: str, *, deadline: float
    ) -> tuple[Credential, str]:
        """Assumes a role with an OpenID Connect token for as long as allowed. Returns the credential and its token."""
        call = await self._build_login_request(scope, deadline)
        found = call.account_directory.role_index.get(role)
        given = {
            "RoleArn": _identity_arn(call.account_directory, "role", role),
            "WebIdentityToken": login.token,
            "RoleSessionName": session,
            **({} if found is None else {"DurationSeconds": found.max_session_s}),
        }
        call = replace(call, params=given)
        result = await sessions.assume_role_with_web_identity(call, login.userinfo)
        return await self._open_session(result, deadline)

    async def sign_in(
        self, scope: Scope, provider: SignOnProvider, login: LoginResult, *, deadline: float
    ) -> tuple[Credential, str]:
        """Like `assume_role`, for a provider in HOLDFAST_OPENID_PROVIDERS."""
        given = {
            "WebIdentityToken": login.token,
            "WebIdentityAccessToken": login.access_token,
            "DurationSeconds": limits.SESSION_S,
        }
        call = replace(await self._build_login_request(scope, deadline), params=given)
        result = await sign_on.sign_in_with(call, provider, may_shorten=True)
        return await self._open_session(result, deadline)

    async def sign_in_with_password(
        self, scope: Scope, username: str, password: str, *, deadline: float
    ) -> tuple[Credential, str]:
        """Like `assume_role`, for an LDAP user."""
        given = {
            "LDAPUsername": username,
            "LDAPPassword": password,
            "DurationSeconds": limits.SESSION_S,
        }
        call = replace(await self._build_login_request(scope, deadline), params=given)
        result = await ldap_sign_on.sign_in_with_password(call, may_shorten=True)
        return await self._open_session(result, deadline)

    @property
    def ldap(self) -> LdapService | None:
        """None unless LDAP is configured. Authorize a request before it uses the server."""
        return self._identity().ldap

    async def _open_session(
        self, result: responses.Element, deadline: float
    ) -> tuple[Credential, str]:
        made = result["Credentials"]
        credential = await self._identity().token_service.verify_token(
            made["AccessKeyId"], made["SessionToken"], deadline=deadline
        )
        return credential, made["SessionToken"]

    async def _build_request(self, scope: Scope, caller: Caller, deadline: float) -> IamRequest:
        return IamRequest(
            caller=caller,
            params={},
            identity=self._identity(),
            issuers=self._issuers,
            directory=await self._identity().get_directory(deadline=deadline),
            deadline=deadline,
            now_s=self._clock.now(),
            context=self._condition_keys(scope),
        )

    async def _build_login_request(self, scope: Scope, deadline: float) -> IamRequest:
        return replace(await self._build_request(scope, ANONYMOUS_CALLER, deadline), is_login=True)

    def _condition_keys(self, scope: Scope) -> dict[str, str]:
        return authorization.global_condition_keys(scope, self._trusted_proxies, self._clock.now())


def _build_denial(call: IamRequest, action: str) -> AuthError:
    reason = delegation.explain_denial(call.caller.principal, action)
    return AuthError("AccessDenied", f"Access Denied: {action} is not allowed{reason}")


def _is_action_allowed(call: IamRequest, action: str, given: Mapping[str, str]) -> bool:
    name = action.removeprefix("iam:")
    row = _SET_USER_ENABLED if name == _SET_USER_ENABLED.name else ACTIONS[name]
    if "PolicyArn" in row.parameters and "PolicyName" in given:
        given = {**given, "PolicyArn": _policy_arn(call.account_directory, given["PolicyName"])}
    return authorization.find_denied_permission(replace(call, params=given), row) is None


def _identity_arn(directory: Directory, kind: str, name: str) -> str:
    """Returns the ARN of a user, group or role, whether or not it exists."""
    found = find_identity(directory, kind, name)
    return iam_arn(directory.account, kind, name, found.path if found else "/")


def _policy_arn(directory: Directory, policy: str) -> str:
    found = directory.policy_index.get(policy)
    if found is None:
        return iam_arn(directory.account, "policy", policy)
    return responses.policy_arn(directory, found)
