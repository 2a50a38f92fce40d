"""Stateless temporary credentials: the session token is the encrypted session itself.

Every node derives the same keys, so a token works on all of them, across restarts and without a quorum. Each
request looks up the token's principal, so a session ends when its user or role is deleted.
"""

from __future__ import annotations

import base64
import binascii
import hmac
from collections.abc import Mapping, Sequence

import msgspec

from .errors import SealBroken
from .secrets import open_sealed, seal

MAX_TOKEN_BYTES = 12 * 1024  # in a header of a request, or twice as long in a presigned URL
LDAP = "ldap"  # the `provider` of all LDAP users
_AAD = b"holdfast session token 1"


class SignIn(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What an OpenID provider or the LDAP server has confirmed about a person who gets policies without a role."""

    provider: str  # the id of its configuration
    user: str  # derived from the issuer and the subject
    name: str  # for display
    policies: tuple[str, ...]  # names of managed policies
    claims: Mapping[str, str | tuple[str, ...]]  # as condition keys
    issued_s: float  # of the token, by the provider's clock; 0 if the token does not say
    expires_s: float  # likewise
    verified_s: float  # when the token was presented, or the LDAP server responded
    is_revoked: bool = False  # the LDAP server has removed or disabled the person
    revocations: int = 0  # how often it has; a session ends when this changes

    def is_older_than(self, other: SignIn) -> bool:
        """Compares the tokens, because an old one can be presented again at any time before it expires."""
        if self.issued_s and other.issued_s:
            return self.issued_s < other.issued_s
        return self.expires_s < other.expires_s

    def has_same_rights(self, other: SignIn) -> bool:
        return (self.policies, self.claims) == (other.policies, other.claims)


class Session(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The contents of a session token. Times are Unix time."""

    access_key_id: str
    secret: str
    issued_s: float
    expires_s: float
    # For GetSessionToken and for AssumeRole without a role: the session ends with this access key.
    parent: str = ""
    proof: bytes = b""
    parent_created_s: float = 0.0  # distinguishes it from a later key; 0 in tokens before 0.3.0
    # For an assumed role.
    account: str = ""
    role: str = ""
    role_created_s: float = 0.0  # distinguishes the role from a later one of the same name
    name: str = ""
    mfa_s: float = 0.0  # when the caller authenticated with MFA
    # Session policies: an inline document, and names of managed policies in the role's account.
    policy: str = ""
    policies: tuple[str, ...] = ()
    policies_created_s: tuple[float, ...] = ()  # of `policies`; empty in tokens before 0.5.0
    claims: Mapping[str, str | tuple[str, ...]] = {}  # condition keys of a web identity, and tags
    transitive: tuple[str, ...] = ()  # names of tags that persist through role chaining
    sign_in: SignIn | None = None  # instead of a parent or a role
    holder_created_s: float = 0.0  # the session ends with the person's user; 0 if there was none
    is_login: bool = False  # a person's login to the console, which never reveals the secret

    @property
    def has_session_policies(self) -> bool:
        return bool(self.policy or self.policies)

    def is_session_policy(self, name: str, created_s: float) -> bool:
        """Distinguishes one of `policies` from a later policy of the same name."""
        if not self.policies_created_s:
            return created_s <= self.issued_s
        return created_s == self.policies_created_s[self.policies.index(name)]

    narrowed = has_session_policies  # former name

    def __repr__(self) -> str:
        return f"Session({self.access_key_id!r}, role={self.role!r}, name={self.name!r})"


def compute_parent_key_mac(parent_secret: str, access_key_id: str, policy: str = "") -> bytes:
    """The policy is covered so that older versions, which would not apply it to root, reject the session."""
    text = f"session {access_key_id}{policy}"
    return hmac.digest(parent_secret.encode(), text.encode(), "sha256")[:16]


def seal_session(session: Session, key: bytes, nonce: bytes) -> str:
    """Encrypts a session into a URL-safe token. ``nonce`` is 12 fresh random bytes."""
    sealed = seal(key, msgspec.msgpack.encode(session), nonce, _AAD)
    return base64.urlsafe_b64encode(sealed).decode("ascii")


def open_session(token: str, keys: Sequence[bytes]) -> Session | None:
    """Decrypts a token with any of the keys. Returns None if it is invalid."""
    if len(token) > MAX_TOKEN_BYTES:
        return None
    try:
        sealed = base64.b64decode(token.encode("ascii"), altchars=b"-_", validate=True)
    except UnicodeEncodeError, binascii.Error, ValueError:
        return None
    for key in keys:
        try:
            return msgspec.msgpack.decode(open_sealed(key, sealed, _AAD), type=Session)
        except SealBroken, msgspec.DecodeError:
            continue
    return None


# Former names, kept for code that imports them.
proof_of = compute_parent_key_mac
