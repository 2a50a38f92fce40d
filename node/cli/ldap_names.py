"""Tells an administrator who types an LDAP user's login name that their IAM user has another name."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from node.cli import responses
from node.cli.admin_requests import AdminApi
from node.cli.client import RequestFailed
from node.cli.terminal_output import print_line


@contextmanager
def explaining_ldap_name(api: AdminApi, name: str) -> Iterator[None]:
    """It does not act for that user, or a repeated `user delete` would delete a namesake."""
    try:
        yield
    except RequestFailed as error:
        if error.code == "NoSuchUser" and (found := _find_holders(api, name.lower())):
            raise RequestFailed(
                f"{name} is an LDAP user. Use the name of their IAM user: {' or '.join(found)}"
            ) from error
        raise


def warn_of_ldap_namesake(api: AdminApi, name: str) -> None:
    with suppress(RequestFailed):  # usually there is no LDAP, or no such user
        api.request("GET", "/ldap/policies", query=(("kind", "user"), ("name", name)))
        holders = " or ".join(_find_holders(api, name.lower())) or "none yet"
        print_line(
            f"Note: the LDAP user {name} is not affected. Their IAM user: {holders}.", err=True
        )


def _find_holders(api: AdminApi, name: str) -> list[str]:
    with suppress(RequestFailed):  # the caller may not list users
        users = api.fetch_all(responses.User, "users")
        return [u.name for u in users if u.ldap_dn and name in (u.person, u.ldap_dn.lower())]
    return []
