"""HOLDFAST_LDAP: the LDAP or Active Directory server whose users may log in."""

from __future__ import annotations

import msgspec


class LdapConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """In the filters, %s stands for the user name and %d for the user's DN."""

    # ldaps://HOST[:PORT], or ldap://HOST[:PORT] for StartTLS. They are replicas, and are tried in order.
    servers: tuple[str, ...]
    lookup_dn: str  # the account that searches
    lookup_password: str = ""
    user_bases: tuple[str, ...]
    user_filter: str
    group_bases: tuple[str, ...] = ()  # empty if users have no groups
    group_filter: str = ""
    plaintext: bool = False  # ldap:// without StartTLS
    skip_verify: bool = False  # accepts any certificate

    def __repr__(self) -> str:
        return f"LdapConfig({self.servers!r})"
