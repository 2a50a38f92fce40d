"""Whom a bucket's policy means: the ids that its names had when it was stored, kept beside it (iam.ids).

Older programs judge by the names, and leave the ids as they are where they replace a policy. So the ids say to which
text they belong; a policy that has none gets them when it is read, at the latest soon after this node has started.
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
from node.model.buckets import BucketInfo
from node.objects.api import ObjectStore
from node.s3.ports import Identity

POLICY = "policy"
PRINCIPALS = "policy-principals"


def store_policy(settings: MutableMapping[str, str], document: Document, ids: Ids) -> None:
    """Makes it the bucket's policy."""
    settings[POLICY] = document.text
    settings.pop(PRINCIPALS, None)
    if ids:
        settings[PRINCIPALS] = json.dumps({"of": _digest(document.text), "ids": dict(ids)})


def stored_ids(info: BucketInfo) -> Ids | None:
    """None: nobody has looked yet whom the policy means, or an older program has replaced it."""
    found = json.loads(info.settings.get(PRINCIPALS, "{}"))
    if found.get("of") != _digest(info.settings.get(POLICY, "")):
        return None
    return tuple(found["ids"].items())


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]


async def resolve_ids(
    store: ObjectStore, identity: Identity, info: BucketInfo, document: Document, deadline: float
) -> Ids:
    """Whom the policy of this bucket means. Unavailable when that cannot be known now."""
    ids = stored_ids(info)
    if ids is not None:
        return ids
    ids = (await identity.principals_of(document, deadline=deadline)).ids
    if not ids:
        return ids

    def change(settings: dict[str, str]) -> None:
        if settings.get(POLICY) == document.text:
            store_policy(settings, document, ids)

    with suppress(HoldfastError):  # then the next one who reads it does
        await store.configure_bucket(info.name, change, deadline=deadline)
    return ids


class PrincipalIdBackfill:
    """Once after each start, so that nobody takes the name of whom an older program's policy means.

    The last node of an upgrade starts when the last older one has ended: it finds all that is left.
    """

    def __init__(self, store: ObjectStore, identity: Identity) -> None:
        self._store = store
        self._identity = identity
        self._done = False

    def is_due(self) -> bool:
        return not self._done

    async def run_once(self, deadline: float) -> None:
        """Again, until every bucket could be looked at."""
        for info in await self._store.list_buckets(deadline=deadline):
            if POLICY not in info.settings or stored_ids(info) is not None:
                continue
            with suppress(MalformedPolicy):  # a newer program's, who sees to it
                document = parse(info.settings[POLICY], PolicyKind.RESOURCE)
                await resolve_ids(self._store, self._identity, info, document, deadline)
        self._done = True
