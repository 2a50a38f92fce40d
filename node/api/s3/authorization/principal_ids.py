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
from node.base.errors import HoldfastError, NoSuchBucket
from node.base.model.buckets import BucketInfo
from node.base.protocol.bucket_labels import UNLABELED
from node.services.identity.service import IdentityService
from node.services.objects.store import ObjectStore

POLICY = "policy"
PRINCIPALS = "policy-principals"
_BACKFILL_PAGE = 50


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


class _PolicyChanged(Exception):
    """A bucket's policy was replaced after its principals were resolved."""


class PrincipalIdBackfill:
    """A startup job that completes what older versions wrote: the ids of a policy's principals, and a bucket's labels.

    It visits only unlabeled buckets, so a later start has nothing to do. The last node of an upgrade starts after the
    last old node has stopped, so it finds all that remain.
    """

    def __init__(self, store: ObjectStore, identity: IdentityService) -> None:
        self._store = store
        self._identity = identity
        self._after: str | None = ""

    def is_due(self) -> bool:
        return self._after is not None

    async def run_once(self, deadline: float) -> None:
        """Works for half of the time left. The next run continues after the last completed bucket."""
        now = self._store.cluster.clock.monotonic
        until = (now() + deadline) / 2
        while self._after is not None:
            page = await self._store.buckets.list_page(
                self._after, _BACKFILL_PAGE, label=UNLABELED, deadline=deadline
            )
            for info in page.buckets:
                if now() >= until:
                    return
                # A changed policy is left to the next start.
                with suppress(NoSuchBucket, _PolicyChanged):
                    await self._complete_bucket(info, deadline)
                self._after = info.name
            self._after = page.next_after

    async def _complete_bucket(self, info: BucketInfo, deadline: float) -> None:
        document: Document | None = None
        ids: Ids = ()
        if POLICY in info.settings and load_principal_ids(info) is None:
            with suppress(MalformedPolicy):  # from a newer version, which stores the ids itself
                document = parse(info.settings[POLICY], PolicyKind.RESOURCE)
                ids = (await self._identity.resolve_principals(document, deadline=deadline)).ids
        await self._identity.get_directory(deadline=deadline)  # the labels depend on the accounts

        def change(settings: dict[str, str]) -> None:
            if settings.get(POLICY) != info.settings.get(POLICY):
                raise _PolicyChanged
            if document is not None and ids:
                set_policy_and_ids(settings, document, ids)

        await self._store.buckets.configure(info.name, change, add_labels=True, deadline=deadline)
