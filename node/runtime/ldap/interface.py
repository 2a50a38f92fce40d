"""What a node needs from an LDAP server."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from typing import Protocol

from iam.ldap_users import LdapUser
from node.base.errors import Unavailable


class LdapUnavailable(Unavailable):
    """The server gave no usable response, so nothing is known about a user. The text says what to fix."""


class LdapUserRefused(Exception):
    """The entry exists, but cannot be given access: its name is ambiguous, or its groups are incomplete."""


class LdapSession(Protocol):
    """A connection of the lookup account, for one call at a time. Each call has a timeout, and may be cancelled.

    All methods raise LdapUnavailable, after which the session is unusable.
    """

    async def find_user(self, username: str) -> LdapUser | None:
        """Returns None only if the server reports no such user, or a disabled one. Raises LdapUserRefused."""
        ...

    async def find_user_by_dn(self, dn: str) -> LdapUser | None:
        """Like `find_user`, for the entry with this DN in any spelling."""
        ...

    async def find_group(self, dn: str) -> str | None:
        """Returns the server's spelling of the DN, or None if the group bases and filter find no such entry."""
        ...

    async def find_entry(self, dn: str) -> str | None:
        """Like `find_group`, for any entry of the server, whatever the bases and filters."""
        ...

    async def find_useless_filter(self) -> str:
        """Returns "user_filter" or "group_filter" if that can match no entry, whatever the user, or else ""."""
        ...

    async def check_password(self, user: LdapUser, password: str) -> bool:
        """Binds as the user. An empty password is wrong. This is the last call of a session."""
        ...


class LdapServer(Protocol):
    def connect(self) -> AbstractAsyncContextManager[LdapSession]:
        """Opens a session at the first server that works. Raises LdapUnavailable. Closing never waits."""
        ...
