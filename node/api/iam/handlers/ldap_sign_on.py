"""MinIO's STS action AssumeRoleWithLDAPIdentity, which exchanges a user name and a password for a session."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from iam import ldap_users, own_keys
from iam.errors import DirectoryError
from iam.ldap_users import LdapUser
from iam.model import Directory
from node.api.iam.errors import IamApiError
from node.api.iam.handlers import provider_sessions
from node.api.iam.responses import Element
from node.api.iam.types import ActionSpec, IamRequest
from node.base.errors import Unavailable
from node.runtime.observe import audit
from node.services.identity.ldap_service import LdapService
from node.services.identity.providers import LDAP_IDENTITY
from node.services.identity.stored_link import IdentitiesReadOnly

_DEFAULT_S = 3600
_PARAMETERS = {"LDAPUsername": True, "LDAPPassword": True, "Policy": False}


def parse_parameters(form: Mapping[str, Any]) -> dict[str, Any]:
    return provider_sessions.parse_parameters(form, _PARAMETERS, ("TokenRevokeType",))


async def sign_in_with_password(call: IamRequest, *, may_shorten: bool = False) -> Element:
    ldap = call.identity.ldap
    if ldap is None:
        raise IamApiError("InvalidParameterValue", "LDAP is not configured: set HOLDFAST_LDAP.")
    # This comes first, so that a change that is stored during the lookup is noticed.
    directory, has_quorum = await provider_sessions.read_directory(call)
    address = call.context["aws:SourceIp"]
    user = await ldap.authenticate(
        call["LDAPUsername"], call["LDAPPassword"], address, deadline=call.deadline
    )
    audit.record_targets({"LDAPUsername": user.username, "DN": user.dn})
    credentials = await provider_sessions.issue_credentials(
        call,
        directory,
        ldap_users.build_sign_in(user, call.now_s),
        partial(_record_user, call, ldap, user, has_quorum),
        default_s=_DEFAULT_S,
        may_shorten=may_shorten,
    )
    return {"Credentials": credentials}


async def _record_user(
    call: IamRequest, ldap: LdapService, user: LdapUser, has_quorum: bool, directory: Directory
) -> provider_sessions.Recorded:
    """The session follows the record, so the login fails if that cannot be stored and is not current."""
    sign_in = ldap_users.build_sign_in(user, call.now_s)
    old = own_keys.find_record(directory, sign_in)
    is_current = old is not None and ldap_users.is_current(old, sign_in, ldap.provider.max_age_s)
    if old is None or not is_current or (has_quorum and not ldap.is_stored(old, user)):
        try:
            directory = await call.update_directory(ldap.confirm_user, directory, user)
        except Unavailable, DirectoryError, IdentitiesReadOnly:
            if not is_current:
                raise
    record = own_keys.find_record(directory, sign_in)
    assert record is not None
    return directory, ldap_users.strip_for_session(record)


ACTION = ActionSpec(
    name=LDAP_IDENTITY,
    service="sts",
    handler=sign_in_with_password,
    parameters={},
    signed=False,
    skips_authorization=True,
)
