"""Issues and verifies temporary credentials (STS session tokens).

Nodes store no sessions: the encrypted token holds the whole session (`iam.session`), and each request looks up its
principal. A session therefore works on every node and across restarts, and ends as soon as its key or role is
removed.
"""

from __future__ import annotations

import hmac
import math
from collections.abc import Awaitable, Mapping
from dataclasses import replace
from typing import Protocol

import msgspec

from iam.errors import AuthError
from iam.model import ROOT, Directory, Policy, Principal, PrincipalKind, Role, User
from iam.secrets import (
    ACCESS_KEY_ID_RANDOM_BYTES,
    NONCE_BYTES,
    SECRET_KEY_RANDOM_BYTES,
    generate_access_key_id,
    generate_secret_key,
)
from iam.session import Session, SignIn, compute_parent_key_mac, open_session, seal_session
from node.runtime.interfaces import Clock, Rng
from node.services.identity.callers import Caller, Credential
from node.services.identity.replica import DirectoryReplica
from node.services.identity.sign_on import SignOnRules

SESSION_CACHE_SIZE = 1024  # decrypted tokens


class CredentialLookup(Protocol):
    def __call__(self, access_key: str, /, *, deadline: float) -> Awaitable[Credential]: ...


class SessionTokenService:
    """Issues and verifies session tokens. Encrypts with the first of `keys` and decrypts with any of them."""

    def __init__(
        self,
        keys: tuple[bytes, ...],
        find: CredentialLookup,
        replica: DirectoryReplica,
        clock: Clock,
        rng: Rng,
        sign_on: SignOnRules,
    ) -> None:
        self._sign_on = sign_on
        self._keys = keys
        self._find = find
        self._replica = replica
        self._clock = clock
        self._rng = rng
        self._opened: dict[str, Session] = {}

    async def issue_for_caller(
        self,
        caller: Caller,
        duration_s: int,
        *,
        mfa_s: float = 0.0,
        policy: str = "",
        deadline: float,
    ) -> tuple[Session, str]:
        """Issues a session with the caller's own permissions, limited by `policy`, and returns it with its token."""
        parent = await self._find(caller.access_key, deadline=deadline)
        # The session ends with the key in any case. The end of a person's key moves with their logins.
        key_expires_s = 0.0 if parent.caller.principal.sign_in else parent.expires_s
        session = self._new_session(duration_s, key_expires_s or math.inf)
        proof = compute_parent_key_mac(parent.secret, session.access_key_id, policy)
        return self._issue_token(
            session,
            mfa_s=mfa_s,
            parent=caller.access_key,
            parent_created_s=parent.caller.key_created_s,
            proof=proof,
            policy=policy,
        )

    def issue_for_role(
        self,
        account: str,
        role: Role,
        name: str,
        duration_s: int,
        *,
        policy: str = "",
        policies: tuple[Policy, ...] = (),
        claims: Mapping[str, str | tuple[str, ...]] | None = None,
        mfa_s: float = 0.0,
        transitive: tuple[str, ...] = (),
        latest_expiry_s: float = math.inf,
        is_login: bool = False,
    ) -> tuple[Session, str]:
        return self._issue_token(
            self._new_session(duration_s, latest_expiry_s),
            account=account,
            role=role.name,
            role_created_s=role.created_s,
            name=name,
            policy=policy,
            policies=tuple(each.name for each in policies),
            policies_created_s=tuple(each.created_s for each in policies),
            claims=claims or {},
            mfa_s=mfa_s,
            transitive=transitive,
            is_login=is_login,
        )

    def issue_for_sign_in(
        self,
        sign_in: SignIn,
        holder: User | None,
        duration_s: float,
        policy: str,
        *,
        is_login: bool = False,
    ) -> tuple[Session, str]:
        return self._issue_token(
            self._new_session(duration_s),
            sign_in=sign_in,
            holder_created_s=0.0 if holder is None else holder.created_s,
            policy=policy,
            is_login=is_login,
        )

    def _new_session(self, duration_s: float, latest_expiry_s: float = math.inf) -> Session:
        now_s = self._clock.now()
        return Session(
            access_key_id="HT"
            + generate_access_key_id(self._rng.bytes(ACCESS_KEY_ID_RANDOM_BYTES))[2:],
            secret=generate_secret_key(self._rng.bytes(SECRET_KEY_RANDOM_BYTES)),
            issued_s=now_s,
            expires_s=min(now_s + duration_s, latest_expiry_s),
        )

    def _issue_token(self, session: Session, **fields: object) -> tuple[Session, str]:
        session = msgspec.structs.replace(session, **fields)
        return session, seal_session(session, self._keys[0], self._rng.bytes(NONCE_BYTES))

    async def verify_token(self, access_key: str, token: str, *, deadline: float) -> Credential:
        """Returns the token's credential. Raises AuthError (ExpiredToken, InvalidToken) or Unavailable."""
        session = self._decrypt_token(token)
        if session is None or not hmac.compare_digest(
            session.access_key_id.encode(), access_key.encode("utf-8", "replace")
        ):
            raise _invalid_token_error()
        if self._clock.now() >= session.expires_s:
            raise AuthError("ExpiredToken", "The provided token has expired.")
        if session.parent:
            return await self._build_credential_from_parent(session, deadline)
        snapshot = await self._replica.get_current_snapshot(deadline=deadline)
        principal = self.find_principal(snapshot.directory, session)
        # Another node may have just created the role or the user.
        if principal is None and (session.role or session.holder_created_s):
            snapshot = await self._replica.read_fresh_snapshot(deadline=deadline)
            principal = self.find_principal(snapshot.directory, session)
        if principal is None:
            raise _invalid_token_error()
        caller = Caller(access_key=access_key, name=principal.name, principal=principal)
        return Credential(caller, session.secret)

    def find_principal(self, directory: Directory, session: Session) -> Principal | None:
        """Returns the principal of a session without a parent key, or None if the session has been ended."""
        if session.sign_in is None:
            return find_role_principal(directory, session)
        return self._sign_on.find_session_principal(directory, session)

    def _decrypt_token(self, token: str) -> Session | None:
        session = self._opened.get(token)
        if session is None:
            session = open_session(token, self._keys)
            if session is not None:
                if len(self._opened) >= SESSION_CACHE_SIZE:
                    self._opened.clear()
                self._opened[token] = session
        return session

    async def _build_credential_from_parent(self, session: Session, deadline: float) -> Credential:
        try:
            parent = await self._find(session.parent, deadline=deadline)
        except AuthError:
            raise _invalid_token_error() from None
        expected = compute_parent_key_mac(parent.secret, session.access_key_id, session.policy)
        is_same_key = session.parent_created_s in (0.0, parent.caller.key_created_s)
        if not hmac.compare_digest(session.proof, expected) or not is_same_key:
            raise _invalid_token_error()
        principal = msgspec.structs.replace(
            parent.caller.principal, session=session, mfa_s=session.mfa_s
        )
        is_root = parent.caller.is_root and not session.policy  # root bypasses every policy
        caller = replace(
            parent.caller, access_key=session.access_key_id, principal=principal, is_root=is_root
        )
        return Credential(caller, session.secret)


def _invalid_token_error() -> AuthError:
    return AuthError("InvalidToken", "The provided token is malformed or otherwise invalid.")


def find_role_principal(directory: Directory, session: Session) -> Principal | None:
    """Returns the principal of a role session, or None if the role no longer exists."""
    identities = directory.directories_by_account.get(session.account)
    role = identities.role_index.get(session.role) if identities is not None else None
    if identities is None or role is None or role.created_s != session.role_created_s:
        return None
    return Principal(
        kind=PrincipalKind.ROLE,
        name=f"{session.role}/{session.name}",
        arn=assumed_role_arn(session.account, session.role, session.name),
        account=session.account,
        owner=identities.owner or ROOT.owner,
        session=session,
        mfa_s=session.mfa_s,
    )


def assumed_role_arn(account: str, role: str, session_name: str) -> str:
    return f"arn:aws:sts::{account}:assumed-role/{role}/{session_name}"
