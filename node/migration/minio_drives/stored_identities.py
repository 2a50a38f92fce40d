"""Reads the users, groups, access keys and policies that MinIO stores as objects of its system bucket."""

from __future__ import annotations

import base64
import json
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from iam.distinguished_names import is_dn
from iam.errors import IamError
from iam.foreign_policies import strip_dialect_marker, translate_policy
from iam.imports import ForeignKey, IamExport
from iam.model import AccessKey, KeyStatus
from node.api.minio.policy_names import PolicyNames
from node.api.minio.root_keys import HOLDER
from node.base.config.minio_names import MINIO_SYSTEM
from node.base.errors import ClientError
from node.base.model.archives import pack_archive
from node.migration.minio_drives.installation import Installation
from node.migration.minio_drives.key_walk import KeyWalker
from node.migration.minio_drives.stored_settings import UnreadableSetting, read_json
from node.services.identity import minio_archive

_IAM = "config/iam/"
_OPENID_USER = re.compile(r"[\w-]{43}")  # a hash of the issuer and the subject


@dataclass(frozen=True, slots=True)
class SignOnKey:
    """A key that an OpenID user created. `policies` are those of the user's latest sign-in, if MinIO kept them."""

    key: ForeignKey
    claims: Mapping[str, Any]
    policies: str | None


@dataclass(frozen=True, slots=True)
class LdapKey:
    """A key whose owner is the DN of an LDAP user. `groups` are those that MinIO last found."""

    key: ForeignKey
    username: str
    groups: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StoredIdentities:
    export: IamExport
    sign_on_keys: Mapping[str, SignOnKey]
    root_holder: str  # the administrator who gets root's access keys
    ldap_keys: Mapping[str, LdapKey] = field(default_factory=dict)
    ignored_users: int = 0  # built-in users that were enabled, but had no access beside LDAP


def read_identities(
    installation: Installation, root_user: str, *, has_ldap: bool = False
) -> StoredIdentities:
    """Raises UnreadableSetting unless every file can be read, because any of them may hold a Deny."""
    try:
        files: dict[str, dict[str, Any]] = defaultdict(dict)
        for kind, name, stored in _iter_identity_files(installation):
            files[kind][name] = stored
        return parse_identities(files, root_user, has_ldap=has_ldap)
    except (AttributeError, LookupError, TypeError, ValueError, ClientError, IamError) as error:
        raise UnreadableSetting(f"{_IAM} has an unknown format ({error!r})") from None


def parse_identities(
    files: dict[str, dict[str, Any]], root_user: str, *, has_ldap: bool
) -> StoredIdentities:
    """`files` are by kind and name, and are consumed. `has_ldap` tells whether an LDAP server is configured."""
    signed_in = {
        name: files["policydb/sts-users"].pop(name)["policy"]
        for name in list(filter(_OPENID_USER.fullmatch, files["policydb/sts-users"]))
    }
    # Without any mapping, LDAP is new here. With LDAP, MinIO ignores the policies of built-in users and groups.
    used_ldap = has_ldap and any(
        is_dn(name) for kind in ("sts-users", "groups") for name in files[f"policydb/{kind}"]
    )
    if used_ldap:
        files["groups"] = {name: each for name, each in files["groups"].items() if not is_dn(name)}
    holder = root_user if HOLDER in files["users"] else HOLDER
    export = _build_export(files, root_user, holder)
    keys, sign_on_keys, ldap_keys = {}, {}, {}
    for name, key in export.keys.items():
        credentials = files["service-accounts"][name]["credentials"]
        claims = _read_claims(credentials)
        if "ldapUser" in claims:
            groups = tuple(map(str, credentials.get("groups") or ()))
            ldap_keys[name] = LdapKey(key, claims.get("ldapUsername", "").lower(), groups)
        elif "iss" in claims:
            sign_on_keys[name] = SignOnKey(key, claims, signed_in.get(key.owner))
        else:
            keys[name] = key
    ignored = {
        name: replace(user, enabled=False)
        for name, user in export.users.items()
        if used_ldap and user.enabled
    }
    # MinIO ignores a deleted policy, whereas the import would suspect a Deny in it.
    mappings = {
        entry: tuple(name for name in names if name in export.policies)
        for entry, names in export.ldap_mappings.items()
    }
    export = replace(export, keys=keys, users={**export.users, **ignored}, ldap_mappings=mappings)
    return StoredIdentities(export, sign_on_keys, holder, ldap_keys, len(ignored))


def build_access_key(name: str, key: ForeignKey, provider: str, now_s: float) -> AccessKey:
    """Raises MalformedPolicy."""
    return AccessKey(
        id=name,
        secret=key.secret,
        status=KeyStatus.ACTIVE if key.enabled else KeyStatus.INACTIVE,
        created_s=now_s,
        policy="" if key.policy is None else translate_policy(key.policy).text,
        expires_s=key.expires_s,
        title=key.title,
        description=key.description,
        provider=provider,
    )


def _build_export(files: Mapping[str, Mapping[str, Any]], root_user: str, holder: str) -> IamExport:
    """Policies get the names under which `mc admin policy` stores them here, so that scripts keep working."""
    names, attached = PolicyNames(minio_compatible=True), set[str]()

    def rename(mappings: Mapping[str, Any]) -> dict[str, Any]:
        found = {}
        for name, stored in mappings.items():
            listed = filter(None, map(str.strip, stored["policy"].split(",")))
            if renamed := [names.from_minio(each) for each in listed]:
                attached.update(renamed)
                found[name] = {"policy": ",".join(renamed)}
        return found

    archive = {
        "users": {name: each["credentials"] for name, each in files["users"].items()},
        "groups": files["groups"],
        "svcaccts": {
            name: _export_access_key(each["credentials"], root_user, holder)
            for name, each in files["service-accounts"].items()
        },
        "user_mappings": rename(files["policydb/users"]),
        "group_mappings": rename(files["policydb/groups"]),
        "stsuser_mappings": rename(files["policydb/sts-users"]),
    }
    archive["policies"] = {
        name: json.loads(strip_dialect_marker(policy.document))
        for name, policy in names.defaults.items()
        if name in attached
    } | {names.from_minio(n): each.get("Policy", each) for n, each in files["policies"].items()}
    packed = pack_archive({f"{name}.json": json.dumps(each) for name, each in archive.items()})
    return minio_archive.read_archive(packed)[0]


def _iter_identity_files(installation: Installation) -> Iterator[tuple[str, str, Any]]:
    """Yields the kind, name and contents of each. Temporary credentials are left out."""
    suffixes = {
        "users": "/identity.json",
        "service-accounts": "/identity.json",
        "groups": "/members.json",
        "policies": "/policy.json",
        "policydb/users": ".json",
        "policydb/sts-users": ".json",
        "policydb/groups": ".json",
    }
    for kind, suffix in suffixes.items():
        prefix = f"{_IAM}{kind}/"
        for key in KeyWalker().iter_candidates(installation, MINIO_SYSTEM, prefix):
            if key.endswith(suffix) and (stored := read_json(installation, key)) is not None:
                yield kind, key.removeprefix(prefix).removesuffix(suffix), stored


def _export_access_key(credentials: dict[str, Any], root_user: str, holder: str) -> dict[str, Any]:
    """The key's own policy is a claim of its token."""
    policy = base64.b64decode(_read_claims(credentials).get("sessionPolicy", "")).decode()
    parent = credentials["parentUser"]
    return {
        **credentials,
        "parent": holder if parent == root_user else parent,
        "sessionPolicy": policy or None,
    }


def _read_claims(credentials: dict[str, Any]) -> Any:
    return json.loads(base64.urlsafe_b64decode(credentials["sessionToken"].split(".")[1] + "=="))
