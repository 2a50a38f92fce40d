"""Asks the LDAP server about users and groups for a request, within limits of time, concurrency and failures."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from iam import ldap_users
from iam.distinguished_names import is_dn
from iam.errors import AuthError
from iam.ldap_users import LdapUser
from iam.model import Directory
from iam.session import LDAP, SignIn
from node.base.errors import Unavailable
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import ADMIN
from node.runtime.interfaces import Clock
from node.runtime.ldap.interface import LdapServer, LdapSession, LdapUnavailable, LdapUserRefused
from node.runtime.observe.log import get_logger
from node.services.identity.login_throttle import LoginThrottle, TooManyAttempts, reduce_address
from node.services.identity.providers import LdapProvider

_RENEWALS = 10  # writes of an unchanged user per HOLDFAST_LDAP_MAX_AGE
# So that one program with an old password does not lock out the others behind its address.
_ADDRESS_SCALE = 10


class WrongLdapPassword(AuthError):
    """An unknown or disabled user gets the same error, so that it reveals no names."""

    def __init__(self) -> None:
        super().__init__("AccessDenied", "The user name or the password is incorrect.")


class LdapService:
    """The methods that use the server raise Unavailable if it gives no usable response."""

    def __init__(self, server: LdapServer, max_age_s: float, guard: Guard, clock: Clock) -> None:
        self.server = server
        self.provider = LdapProvider(max_age_s, clock)
        self.resolution_s = max_age_s / _RENEWALS
        self._guard = guard
        self._clock = clock
        self._by_address, self._by_name = LoginThrottle(_ADDRESS_SCALE), LoginThrottle()
        self._log = get_logger("holdfast.identity")

    async def authenticate(
        self, username: str, password: str, address: str, *, deadline: float
    ) -> LdapUser:
        """Raises WrongLdapPassword or TooManyAttempts. Errors tell nothing about the server to the caller."""
        source = reduce_address(address)

        async def check(session: LdapSession) -> LdapUser:
            user = await self._find_for_login(session, username)
            name = username.strip().lower() if user is None else user.username
            _require_token(self._by_address, source, self._clock)
            _require_token(self._by_name, name, self._clock)
            if user is not None and await session.check_password(user, password):
                return user
            self._by_address.charge_token(source, self._clock.monotonic())
            self._by_name.charge_token(name, self._clock.monotonic())
            # An unknown name may be a password in the wrong field.
            self._log.warning("LDAP login failed", user=name if user else "", source=source)
            raise WrongLdapPassword

        _require_token(self._by_address, source, self._clock)
        try:
            return await self._run(check, deadline)
        except Unavailable as error:
            self._log.warning("LDAP server unavailable", reason=str(error))
            raise LdapUnavailable("The LDAP server is unavailable.") from None

    async def _find_for_login(self, session: LdapSession, username: str) -> LdapUser | None:
        try:
            return await session.find_user(username)
        except LdapUserRefused as error:
            self._log.warning("LDAP user refused", user=username, reason=str(error))
            return None

    async def find_user(self, name_or_dn: str, *, deadline: float) -> LdapUser | None:
        """For administrators. Returns None for an unknown or disabled user. Raises LdapUserRefused."""

        async def find(session: LdapSession) -> LdapUser | None:
            method = session.find_user_by_dn if is_dn(name_or_dn) else session.find_user
            return await method(name_or_dn)

        return await self._run(find, deadline)

    async def find_group(self, dn: str, *, deadline: float) -> str | None:
        """Returns the server's spelling of a group's DN, or None."""
        return await self._run(lambda session: session.find_group(dn), deadline)

    async def _run[T](self, work: Callable[[LdapSession], Awaitable[T]], deadline: float) -> T:
        async def attempt(_until: float) -> T:
            async with self.server.connect() as session:
                return await work(session)

        return await self._guard.run_with_retries(
            "admin", "ldap", ADMIN["ldap"], None, attempt, deadline=deadline
        )

    def is_stored(self, record: SignIn, user: LdapUser) -> bool:
        """Returns whether `confirm_user` would have nothing to write."""
        new = ldap_users.build_sign_in(user, self._clock.now())
        return ldap_users.is_current(record, new, self.resolution_s)

    def confirm_user(self, directory: Directory, before: Directory, user: LdapUser) -> Directory:
        """Stores what the server returned after `before` was read. Raises like `require_unchanged`."""
        now_s = self._clock.now()
        holder = ldap_users.find_holder(directory, user)
        record = None if holder is None else holder.find_sign_in(LDAP)
        new = ldap_users.build_sign_in(user, now_s)
        if record is not None and (record.is_revoked or not record.has_same_rights(new)):
            require_unchanged(directory, before, record.user)
        return ldap_users.confirm_user(directory, user, now_s, self.resolution_s)


def require_unchanged(directory: Directory, before: Directory, holder_name: str) -> None:
    """Raises Unavailable if another writer has stored the user, whose response from the server may be newer."""
    old, new = (ldap_users.find_record(each, holder_name) for each in (before, directory))
    if old != new:
        raise Unavailable("an LDAP user changed concurrently; try again")


def _require_token(throttle: LoginThrottle, source: str, clock: Clock) -> None:
    if wait_s := throttle.get_delay(source, clock.monotonic()):
        raise TooManyAttempts(wait_s)
