"""Implements `mc idp ldap accesskey create` and `ls`. The other subcommands send the calls of `access_keys`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from iam import ldap_users
from iam.errors import AuthError
from iam.minio.requests import OPERATION
from iam.session import SignIn
from node.api.iam import ldap_lookups
from node.api.iam.local_client import AuthorizedDirectory
from node.api.minio import access_keys, ldap_holders
from node.api.minio.types import MinioAdminError, MinioAdminRequest
from node.services.identity.steps import iter_in_steps


async def add_key(call: MinioAdminRequest) -> Any:
    wanted = call.parse_body(access_keys.AddKeyRequest)
    name = wanted.target_user or ""
    if ldap_holders.is_caller(call, name):
        return await access_keys.add_key(call)
    allowed = await call.authorize_iam_action(
        "iam:CreateAccessKey", UserName=ldap_holders.ANY_HOLDER, KeyExpiry=str(wanted.expires_s)
    )
    if not name:
        raise MinioAdminError("XMinioAdminNoSuchUser", "you are not an LDAP user; name one")
    return await access_keys.add_ldap_key(call, allowed, wanted)


async def list_keys(call: MinioAdminRequest) -> Any:
    allowed, records = await _select_users(call, [call.get_parameter("userDN")])
    found = await _render_users(call, allowed, records)
    return {"serviceAccounts": [key for keys in found.values() for key in keys], "stsKeys": []}


async def list_keys_of_users(call: MinioAdminRequest) -> Any:
    """Uses only what is stored, so it works during an outage and for removed users."""
    is_all = call.get_parameter("all") == "true"
    records: Iterable[SignIn]
    try:
        if is_all:
            listing = replace(call, scope={**call.scope, OPERATION: "list-users"})
            await listing.authorize_iam_action("iam:ListUsers")  # MinIO needs both permissions
            allowed = await _authorize_any_user(call)
            records = ldap_users.iter_records(allowed.directory)
        else:
            allowed, records = await _select_users(call, call.query.get("userDNs", ("",)))
    except AuthError:
        raise access_keys.plain_denial() from None
    needs_keys = call.get_parameter("listType") in ("sts-only", "svcacc-only")
    return {
        dn: {"serviceAccounts": keys or None, "stsKeys": None}
        for dn, keys in (await _render_users(call, allowed, records)).items()
        if keys or not needs_keys
    }


async def _authorize_any_user(call: MinioAdminRequest) -> AuthorizedDirectory:
    return await call.authorize_iam_action("iam:ListAccessKeys", UserName=ldap_holders.ANY_HOLDER)


async def _select_users(
    call: MinioAdminRequest, names: Sequence[str]
) -> tuple[AuthorizedDirectory, list[SignIn]]:
    own = ldap_holders.find_own_record(call)
    if own is not None and all(ldap_holders.is_caller(call, name) for name in names):
        return await call.authorize_iam_action("iam:ListAccessKeys", UserName=own.user), [own]
    allowed = await _authorize_any_user(call)
    return allowed, await ldap_lookups.find_records(allowed.directory, names)


async def _render_users(
    call: MinioAdminRequest, allowed: AuthorizedDirectory, records: Iterable[SignIn]
) -> dict[str, list[dict[str, Any]]]:
    """Returns the keys by DN. Temporary credentials are not stored, so they are never listed."""
    shows = call.get_parameter("listType") in ("", "all", "svcacc-only")
    found: dict[str, list[dict[str, Any]]] = {}
    async for record in iter_in_steps(records):
        if allowed.is_allowed("iam:ListAccessKeys", UserName=record.user):
            keys = found.setdefault(ldap_users.get_dn(record), [])
            keys += access_keys.render_user_keys(call, allowed, record.user) if shows else []
    return found
