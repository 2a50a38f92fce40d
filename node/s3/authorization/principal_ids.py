"""Stores the unique ids of a bucket policy's principals, so that a new user with a reused name gains no access.

Older versions evaluate names and leave the stored ids unchanged when they replace a policy, so the ids carry a
digest of their policy text. A policy without ids gets them when it is first read, or soon after the node starts.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import MutableMapping
from contextlib import suppress

from iam.document import Document, PolicyKind, parse
from iam.errors import MalformedPolicy
from iam.model import Ids
from node.errors import HoldfastError
from node.identity.service import IdentityService
from node.model.buckets import BucketInfo
from node.objects.store import ObjectStore

POLICY = "policy"
PRINCIPALS = "policy-principals"


def set_policy_and_ids(settings: MutableMapping[str, str], document: Document, ids: Ids) -> None:
    settings[POLICY] = document.text
    settings.pop(PRINCIPALS, None)
    if ids:
        settings[PRINCIPALS] = json.dumps({"of": document_digest(document.text), "ids": dict(ids)})


def load_principal_ids(info: BucketInfo) -> Ids | None:
    """Returns the stored ids, or None if they were never resolved or an older version has replaced the policy."""
    found = json.loads(info.settings.get(PRINCIPALS, "{}"))
    if found.get("of") != document_digest(info.settings.get(POLICY, "")):
        return None
    return tuple(found["ids"].items())


def document_digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]


async def resolve_principal_ids(
    store: ObjectStore,
    identity: IdentityService,
    info: BucketInfo,
    document: Document,
    deadline: float,
) -> Ids:
    """Returns the ids of the policy's principals, resolving and storing them if necessary. Raises Unavailable."""
    ids = load_principal_ids(info)
    if ids is not None:
        return ids
    ids = (await identity.resolve_principals(document, deadline=deadline)).ids
    if not ids:
        return ids

    def change(settings: dict[str, str]) -> None:
        if settings.get(POLICY) == document.text:
            set_policy_and_ids(settings, document, ids)

    with suppress(HoldfastError):  # the next reader tries again
        await store.configure_bucket(info.name, change, deadline=deadline)
    return ids


class PrincipalIdBackfill:
    """A startup job that stores the principal ids of bucket policies that an older version wrote without them.

    The last node of an upgrade starts after the last old node has stopped, so it finds all remaining policies.
    """

    def __init__(self, store: ObjectStore, identity: IdentityService) -> None:
        self._store = store
        self._identity = identity
        self._done = False

    def is_due(self) -> bool:
        return not self._done

    async def run_once(self, deadline: float) -> None:
        """Checks all buckets. The job runs again until one run succeeds."""
        for info in await self._store.list_buckets(deadline=deadline):
            if POLICY not in info.settings or load_principal_ids(info) is not None:
                continue
            # Written by a newer version, which stores the ids itself.
            with suppress(MalformedPolicy):
                document = parse(info.settings[POLICY], PolicyKind.RESOURCE)
                await resolve_principal_ids(self._store, self._identity, info, document, deadline)
        self._done = True
