"""Adds MinIO's identities to a directory. No I/O."""

from __future__ import annotations

import json
from collections.abc import Sequence

from iam import directory as ops
from iam import own_keys
from iam.errors import AuthError, IamError, LimitExceeded
from iam.foreign_policies import translate_policy
from iam.imports import plan_import
from iam.model import AccessKey, Directory, KeyStatus
from node.base.config.openid_providers import SignOnProvider
from node.migration.minio_drives.stored_identities import SignOnKey, StoredIdentities
from node.migration.minio_drives.stored_settings import UnreadableSetting
from node.services.identity import openid
from node.services.identity.sign_on import SignOnRules


def add_identities(
    directory: Directory, stored: StoredIdentities, rules: SignOnRules, root_user: str, now_s: float
) -> tuple[Directory, Sequence[str]]:
    """Returns the directory, and what could not be added. Raises UnreadableSetting at a collision or a limit."""
    try:
        plan = plan_import(
            directory, stored.export, root=stored.root_holder, root_key=root_user, now_s=now_s
        )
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
    return directory, lost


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
    return ops.add_access_key(
        directory,
        key.owner,
        AccessKey(
            id=name,
            secret=key.secret,
            status=KeyStatus.ACTIVE if key.enabled else KeyStatus.INACTIVE,
            created_s=now_s,
            policy="" if key.policy is None else translate_policy(key.policy).text,
            expires_s=key.expires_s,
            title=key.title,
            description=key.description,
            provider=provider.id,
        ),
        is_imported=True,
    )


def _get_issue_time(stored: SignOnKey) -> float:
    issued_s = stored.claims.get("iat")
    return issued_s if isinstance(issued_s, int | float) else 0


def _issued(provider: SignOnProvider, stored: SignOnKey) -> bool:
    if role := stored.claims.get("roleArn"):
        return bool(provider.role_policies) and str(role).endswith(f"/{provider.role_id}")
    return not provider.role_policies and openid.is_for(stored.claims, provider.client_id)
