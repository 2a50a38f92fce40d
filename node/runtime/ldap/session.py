"""Finds users and groups on one connection, and checks a user's password."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import sansldap
from sansldap import LDAPResultCode as Code
from sansldap.asn1 import ASN1Reader, NotEnougData

from iam.distinguished_names import is_dn, is_within
from iam.ldap_users import LdapUser
from node.base.config.ldap import LdapConfig
from node.runtime.interfaces import Clock
from node.runtime.ldap import entries
from node.runtime.ldap.connection import LdapConnection, Result
from node.runtime.ldap.entries import Entry, get_dn
from node.runtime.ldap.filters import build_filter, build_general_filter, list_name_attributes
from node.runtime.ldap.interface import LdapUserRefused

MAX_GROUPS = 5000
MAX_PASSWORD_CHARS = 1024  # servers close the connection after a very long one
_MISSING = (Code.NO_SUCH_OBJECT, Code.INVALID_DN_SYNTAX)
_LIMITED = (Code.SIZE_LIMIT_EXCEEDED, Code.ADMIN_LIMIT_EXCEEDED)
_DENIED = (
    Code.INVALID_CREDENTIALS,
    Code.INAPPROPRIATE_AUTHENTICATION,  # the entry has no password
    Code.NO_SUCH_OBJECT,
    Code.CONSTRAINT_VIOLATION,  # 389 Directory Server: locked
    Code.UNWILLING_TO_PERFORM,  # 389 Directory Server and FreeIPA: inactive
)
# With these controls, a successful bind reports that the user may only change their password.
_PASSWORD_POLICY, _PASSWORD_EXPIRED = "1.3.6.1.4.1.42.2.27.8.5.1", "2.16.840.1.113730.3.4.4"


class LookupSession:
    """Implements `interface.LdapSession`."""

    def __init__(self, connection: LdapConnection, config: LdapConfig, clock: Clock) -> None:
        self._connection, self._config, self._clock = connection, config, clock
        self._name_attributes = list_name_attributes(config.user_filter)
        self._attributes = [*entries.USER_ATTRIBUTES, *{a.name for a in self._name_attributes}]
        self._spellings: dict[str, str] = {}  # the server's, of each base

    async def start(self) -> None:
        """Binds as the lookup account, and verifies the bases, so that an empty replica is never used."""
        config = self._config
        result = await self._connection.bind(config.lookup_dn, config.lookup_password)
        if result.code in (*_DENIED, *_MISSING):
            raise self._connection.fail(
                f"refuses the lookup account ({result.text}); check lookup_dn and lookup_password, "
                "and that the account is not locked or expired"
            )
        self._require_success(result, "the bind of the lookup account")
        for base in dict.fromkeys((*config.user_bases, *config.group_bases)):
            await self._verify_base(base)

    async def find_user(self, username: str) -> LdapUser | None:
        entry = await self._search_user(username) if entries.is_valid_name(username) else None
        if entry is None or entries.is_disabled(entry, self._clock.now()):
            return None
        name = entries.find_name(entry, self._name_attributes) or username.strip()
        if name.lower() != username and not await self._is_named(entry, name):
            raise LdapUserRefused(f"the name {name!r} of {get_dn(entry)} does not find that entry")
        return await self._build_user(entry, name)

    async def find_user_by_dn(self, dn: str) -> LdapUser | None:
        entry = await self._read(dn, self._config.user_bases, self._attributes)
        if entry is None or entries.is_disabled(entry, self._clock.now()):
            return None
        name = entries.find_name(entry, self._name_attributes)
        if name is None or not await self._is_named(entry, name):
            return None
        return await self._build_user(entry, name)

    async def find_group(self, dn: str) -> str | None:
        if not self._config.group_bases:
            return None
        query = build_general_filter(self._config.group_filter, needs_attributes=False)
        entry = await self._read(dn, self._config.group_bases, query=query)
        return entry.object_name if entry and is_dn(entry.object_name) else None

    async def find_entry(self, dn: str) -> str | None:
        result = await self._connection.search(dn, None, is_subtree=False)
        if result.code not in (*_MISSING, Code.REFERRAL):
            self._require_success(result, f"a search for {dn}")
        return result.entries[0].object_name if result.entries else None

    async def find_useless_filter(self) -> str:
        config = self._config
        for field, bases, text in (
            ("user_filter", config.user_bases, config.user_filter),
            ("group_filter", config.group_bases, config.group_filter),
        ):
            if bases and not await self._may_match(bases, text):
                return field
        return ""

    async def _may_match(self, bases: Sequence[str], text: str) -> bool:
        """A server's limit on such a wide search proves nothing."""
        query = build_general_filter(text, needs_attributes=True)
        for base in bases:
            result = await self._connection.search(base, query)
            if result.entries or result.code:
                return True
        return False

    async def check_password(self, user: LdapUser, password: str) -> bool:
        if not _is_valid_password(password):
            return False
        request = sansldap.LDAPControl(_PASSWORD_POLICY, False, None)
        result = await self._connection.bind(user.dn, password, [request])
        self._connection.close()  # it now has the user's rights, not the lookup account's
        if result.code in _DENIED:
            return False
        self._require_success(result, "the bind of a user")
        return not any(map(_demands_new_password, result.controls))

    async def _search_user(self, name: str) -> Entry | None:
        query = build_filter(self._config.user_filter, name)
        found: dict[str, Entry] = {}
        for base in self._config.user_bases:
            result = await self._connection.search(base, query, self._attributes, max_entries=2)
            found |= {get_dn(entry): entry for entry in result.entries}
            if len(found) > 1:
                raise LdapUserRefused(
                    f"the name {name!r} matches both {' and '.join([*found][:2])}"
                )
            self._require_search_success(result, base)
        return next(iter(found.values()), None)

    async def _is_named(self, entry: Entry, name: str) -> bool:
        """Policies use the name in lower case, so that must not be another user's, even where case matters."""
        for spelling in dict.fromkeys((name.lower(), name)):
            if found := await self._search_user(spelling):
                return found.object_name == entry.object_name
        return False

    async def _build_user(self, entry: Entry, name: str) -> LdapUser:
        dn = get_dn(entry)
        return LdapUser(
            dn=dn,
            username=name.lower(),
            unique_id=entries.get_unique_id(entry),
            groups=await self._search_groups(name, dn),
        )

    async def _search_groups(self, name: str, dn: str) -> tuple[str, ...]:
        """Refuses a user whose list is incomplete, because a missing group could drop a Deny."""
        found: set[str] = set()
        for base in self._config.group_bases:
            query = build_filter(self._config.group_filter, name, dn)
            result = await self._connection.search(base, query, max_entries=MAX_GROUPS + 1)
            for entry in result.entries:
                found.add(get_dn(entry))
                await asyncio.sleep(0)  # parsing thousands of DNs would delay other requests
            if max(len(found), len(result.entries)) > MAX_GROUPS:
                raise LdapUserRefused(f"{dn} is in more than {MAX_GROUPS} groups")
            if result.code in _LIMITED:
                raise LdapUserRefused(
                    f"the LDAP server did not list all groups of {dn} ({result.text}); "
                    "raise its limits for the lookup account"
                )
            self._require_search_success(result, base)
        return tuple(sorted(found))

    async def _read(
        self,
        dn: str,
        bases: Sequence[str],
        attributes: Sequence[str] = (),
        query: sansldap.LDAPFilter | None = None,
    ) -> Entry | None:
        """Returns None if the bases contain no such entry."""
        base = next((each for each in bases if self._contains(each, dn)), None)
        if base is None:
            return None
        result = await self._connection.search(dn, query, attributes, is_subtree=False)
        if result.code in _MISSING:
            await self._verify_base(base)  # the server reports a missing base in the same way
            return None
        self._require_success(result, f"a search for {dn}")
        return result.entries[0] if result.entries else None

    def _contains(self, base: str, dn: str) -> bool:
        return is_dn(dn) and (is_within(dn, base) or is_within(dn, self._spellings.get(base, base)))

    async def _verify_base(self, base: str) -> None:
        result = await self._connection.search(base, None, is_subtree=False)
        self._require_search_success(result, base)
        if result.entries and is_dn(spelling := result.entries[0].object_name):
            self._spellings[base] = spelling

    def _require_search_success(self, result: Result, base: str) -> None:
        if result.code in (*_MISSING, Code.REFERRAL):
            field = "user_bases" if base in self._config.user_bases else "group_bases"
            raise self._connection.fail(
                f"does not have {base} ({result.text}); check {field}, and that the lookup account may read it"
            )
        self._require_success(result, f"a search in {base}")

    def _require_success(self, result: Result, request: str) -> None:
        if result.code:
            raise self._connection.fail(f"failed {request} ({result.text}); see its log")


def _is_valid_password(password: str) -> bool:
    """A server may take an empty password as an anonymous bind, and a NUL as the end of the password."""
    return 0 < len(password) <= MAX_PASSWORD_CHARS and not any(
        c == "\0" or "\ud800" <= c <= "\udfff" for c in password
    )


def _demands_new_password(control: sansldap.LDAPControl) -> bool:
    if control.control_type != _PASSWORD_POLICY or not control.value:
        return control.control_type == _PASSWORD_EXPIRED
    try:
        fields = ASN1Reader(control.value).read_sequence()  # an optional warning [0] and error [1]
        if fields and (header := fields.peek_header()).tag.tag_number == 0:
            fields.skip_value(header)
    except ValueError, NotEnougData:
        return True
    return bool(fields)
