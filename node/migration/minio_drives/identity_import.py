"""Adds MinIO's identities to a directory. No I/O."""

from __future__ import annotations

import json
from collections.abc import Sequence

from iam import directory as ops
from iam import own_keys
from iam.errors import AuthError, IamError, LimitExceeded
from iam.imports import plan_import_in_steps
from iam.ldap_imports import plan_import_with_ldap
from iam.model import Directory
from iam.row_map import run_steps
from node.base.config.feature_levels import LDAP_USERS
from node.base.config.openid_providers import SignOnProvider
from node.migration.minio_drives.ldap_key_import import add_ldap_keys, describe_lost_key
from node.migration.minio_drives.stored_identities import (
    SignOnKey,
    StoredIdentities,
    build_access_key,
)
from node.migration.minio_drives.stored_settings import UnreadableSetting
from node.services.identity import openid
from node.services.identity.sign_on import SignOnRules


def add_identities(
    directory: Directory,
    stored: StoredIdentities,
    rules: SignOnRules,
    root_user: str,
    now_s: float,
    *,
    stores_ldap: bool = True,
) -> tuple[Directory, Sequence[str]]:
    """Returns the directory, and what could not be added. Raises UnreadableSetting at a collision or a limit."""
    planned = plan_import_with_ldap if stores_ldap else plan_import_in_steps
    try:
        plan = run_steps(planned(directory, stored.export, stored.root_holder, root_user, now_s))
    except LimitExceeded as error:
        raise UnreadableSetting(str(error)) from None
    if plan.conflicts:
        raise UnreadableSetting("; ".join(plan.conflicts[:10]))
    directory, lost = plan.directory, list(plan.lost)
    # A claim would silently go without such a policy.
    lacks_deny = any(
        name not in directory.policy_index and '"Deny"' in json.dumps(document)
        for name, document in stored.export.policies.items()
    )
    # All keys of a person get the rights of one sign-in, so the claims of the newest token come last.
    by_age = sorted(stored.sign_on_keys.items(), key=lambda each: _get_issue_time(each[1]))
    for name, each in by_age:
        try:
            if lacks_deny:
                raise AuthError("AccessDenied", "a policy with a Deny was not imported")
            if name not in directory.all_access_key_ids:
                directory = _add_sign_on_key(directory, name, each, rules, now_s)
        except IamError as error:
            lost.append(f"the access key {name!r} of an OpenID user: {error}")
    if stored.ignored_users:
        lost.append(
            f"the access of the built-in users ({stored.ignored_users}), who are disabled here because MinIO denies "
            "them everything while it uses LDAP: enable those that you need with `mc admin user enable`"
        )
    if stores_ldap:
        directory, lost_keys = add_ldap_keys(directory, stored.ldap_keys, now_s)
        return directory, lost + lost_keys
    reason = f"this needs feature level {LDAP_USERS}"
    if stored.export.ldap_mappings:
        lost.append(f"the policies of all LDAP users and groups: {reason}")
    return directory, lost + [describe_lost_key(name, reason) for name in stored.ldap_keys]


def _add_sign_on_key(
    directory: Directory, name: str, stored: SignOnKey, rules: SignOnRules, now_s: float
) -> Directory:
    """The takeover counts as a sign-in that any real one replaces (decision 0061)."""
    provider = next((each for each in rules.providers.values() if _issued(each, stored)), None)
    if provider is None:
        raise AuthError("AccessDenied", "its provider is not in MinIO's variables")
    claims = {**stored.claims, "iat": 0, "exp": 0}
    if stored.policies is not None:
        claims[provider.claim] = stored.policies
    sign_in, key = rules.build_sign_in(provider, claims, directory, now_s), stored.key
    if sign_in.user != key.owner:
        raise AuthError("AccessDenied", "it belongs to another user than its claims name")
    directory = own_keys.record_sign_in(directory, sign_in, rules.max_age_s)
    new = build_access_key(name, key, provider.id, now_s)
    return ops.add_access_key(directory, key.owner, new, is_imported=True)


def _get_issue_time(stored: SignOnKey) -> float:
    issued_s = stored.claims.get("iat")
    return issued_s if isinstance(issued_s, int | float) else 0


def _issued(provider: SignOnProvider, stored: SignOnKey) -> bool:
    if role := stored.claims.get("roleArn"):
        return bool(provider.role_policies) and str(role).endswith(f"/{provider.role_id}")
    return not provider.role_policies and openid.is_for(stored.claims, provider.client_id)
