"""Opens a session at the first of the configured LDAP servers that works."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Iterator

from node.base.config.ldap import LdapConfig
from node.runtime.interfaces import Clock
from node.runtime.ldap.connection import LdapConnection
from node.runtime.ldap.filters import check_filter
from node.runtime.ldap.interface import LdapSession, LdapUnavailable
from node.runtime.ldap.session import LookupSession
from node.runtime.network.verification import create_verifying_context

CONNECT_S = 3.0  # for each server: DNS, TCP, TLS, the bind and the check of the bases


class LdapClient:
    """Implements `interface.LdapServer`. A session starts only if the lookup account works and every base exists."""

    def __init__(self, config: LdapConfig, clock: Clock) -> None:
        self._config, self._clock = config, clock
        self._tls: ssl.SSLContext | None = None
        self._first = 0  # the index of the server to try first
        # A name may have several addresses, of which one hangs. So each failure moves on to the next.
        self._rotations = [0] * len(config.servers)

    @contextlib.asynccontextmanager
    async def connect(self) -> AsyncIterator[LdapSession]:
        self._check_filters()
        servers, first = self._config.servers, self._first
        failures = {}
        for index in (*range(first, len(servers)), *range(first)):
            tls = await self._load_tls(servers[index])
            with self._create_connection(index) as connection:
                session = LookupSession(connection, self._config, self._clock)
                try:
                    async with connection.limit(CONNECT_S):
                        await connection.open(tls, self._rotations[index])
                        await session.start()
                except LdapUnavailable as error:
                    failures[index] = str(error)
                    continue
                self._first = index
                yield session
                return
        raise LdapUnavailable("; ".join(failures[index] for index in sorted(failures)))

    @contextlib.contextmanager
    def _create_connection(self, index: int) -> Iterator[LdapConnection]:
        """Closes it afterwards. If it has failed, the next session starts elsewhere."""
        connection, rotation = LdapConnection(self._config.servers[index]), self._rotations[index]
        try:
            yield connection
        finally:
            connection.close()
            # Sessions that fail together move on only once.
            if connection.has_failed and self._rotations[index] == rotation:
                self._rotations[index] += 1
            if connection.has_failed and self._first == index:
                self._first = (index + 1) % len(self._rotations)

    def _check_filters(self) -> None:
        filters = {"user_filter": self._config.user_filter}
        if self._config.group_bases:
            filters["group_filter"] = self._config.group_filter
        for field, text in filters.items():
            try:
                check_filter(text)
            except ValueError as error:
                raise LdapUnavailable(f"the LDAP {field} does not parse: {error}") from None

    async def _load_tls(self, url: str) -> ssl.SSLContext | None:
        if self._config.plaintext and not url.startswith("ldaps:"):
            return None
        if self._tls is None:
            context = await asyncio.to_thread(create_verifying_context)  # it reads many files
            if self._config.skip_verify:
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            self._tls = context
        return self._tls
