"""Reads the users, groups, access keys and policies that MinIO stores as objects of its system bucket."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from typing import Any

from iam.errors import IamError
from iam.foreign_policies import strip_dialect_marker
from iam.imports import IamExport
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


def read_identities(installation: Installation, root_user: str, names: PolicyNames) -> IamExport:
    """Returns the identities as if they were exported. Raises UnreadableSetting, because any file may hold a Deny."""
    files: dict[str, dict[str, Any]] = {
        name: {} for name in ("users", "groups", "svcaccts", "user_mappings", "group_mappings")
    }
    policies, attached = {}, set[str]()
    try:
        for kind, name, stored in _iter_identity_files(installation):
            if kind == "users":
                files["users"][name] = stored["credentials"]
            elif kind == "groups":
                files["groups"][name] = stored
            elif kind == "service-accounts":
                files["svcaccts"][name] = _export_access_key(stored["credentials"], root_user)
            elif kind == "policies":
                policies[names.from_minio(name)] = stored.get("Policy", stored)
            else:
                listed = filter(None, map(str.strip, stored["policy"].split(",")))
                if renamed := [names.from_minio(each) for each in listed]:
                    attached.update(renamed)
                    holder = "group" if kind == "policydb/groups" else "user"
                    files[f"{holder}_mappings"][name] = {"policy": ",".join(renamed)}
        built_in = {
            name: json.loads(strip_dialect_marker(policy.document))
            for name, policy in names.defaults.items()
            if name in attached
        }
        files["policies"] = built_in | policies
        archive = pack_archive({f"{name}.json": json.dumps(each) for name, each in files.items()})
        return minio_archive.read_archive(archive)[0]
    except (AttributeError, LookupError, TypeError, ValueError, ClientError, IamError) as error:
        raise UnreadableSetting(f"{_IAM} has an unknown format ({error!r})") from None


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


def _export_access_key(credentials: dict[str, Any], root_user: str) -> dict[str, Any]:
    """The key's own policy is a claim of its token."""
    claims = json.loads(base64.urlsafe_b64decode(credentials["sessionToken"].split(".")[1] + "=="))
    policy = base64.b64decode(claims.get("sessionPolicy", "")).decode()
    parent = credentials["parentUser"]
    return {
        **credentials,
        "parent": HOLDER if parent == root_user else parent,
        "sessionPolicy": policy or None,
    }
