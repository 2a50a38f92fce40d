"""When each access key was last used: in memory first, and now and then in a document of the cluster.

A request costs one look into a dict. A node adds to the document what is news: a key that has no use there, or one
that is KEY_USE_GRAIN_S older. So a key in constant use costs a write in a quarter of an hour, whichever nodes it asks;
and a power-off forgets a minute of one that is seldom used. Nothing secret is in it, and nobody is judged by it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping

import msgspec

from node.buckets.documents import DocumentConflict
from node.identity.ports import Documents
from node.limits import KEY_USE_GRAIN_S, KEY_USE_NOTED_S
from node.runtime.ports import Clock

_NAME = "config/iam/uses"


class Use(msgspec.Struct, array_like=True, frozen=True):
    """`at_s`: wall clock; the key may have been used for KEY_USE_GRAIN_S more."""

    at_s: int
    service: str
    region: str


_stored = msgspec.msgpack.Decoder(dict[str, Use])


class KeyUses:
    """Of the keys in the directory; `here` has those that this node saw, and no more of them than there are keys."""

    def __init__(self, documents: Documents, clock: Clock) -> None:
        self._documents = documents
        self._clock = clock
        self._here: dict[str, Use] = {}
        self._there: dict[str, Use] = {}  # the document, as this node saw it last

    def note(self, access_key: str, service: str, region: str) -> None:
        """A request was signed with that key, rightly."""
        now_s = int(self._clock.now())
        last = self._here.get(access_key)
        if last is None or abs(now_s - last.at_s) >= KEY_USE_NOTED_S:
            self._here[access_key] = Use(now_s, service, region)

    async def known(self, *, deadline: float) -> Mapping[str, Use]:
        """The last use of each key that was ever used. Unavailable when that cannot be known now."""
        await self._read(deadline)
        return self._there | self._news(1)

    def is_due(self) -> bool:
        """Whether the document seems to lack something."""
        return bool(self._news(KEY_USE_GRAIN_S))

    async def store(self, keys: Collection[str], *, deadline: float) -> None:
        """Brings the news into the document. `keys`: all that exist; others are forgotten."""
        self._here = {key: use for key, use in self._here.items() if key in keys}
        version = await self._read(deadline)
        if not self.is_due():
            return  # another node has told the same
        every = self._there | self._news(1)
        merged = {key: use for key, use in every.items() if key in keys}
        with contextlib.suppress(DocumentConflict):  # another node was quicker: the next time
            await self._documents.write(
                _NAME, msgspec.msgpack.encode(merged), expected=version, deadline=deadline
            )
            self._there = merged

    async def _read(self, deadline: float) -> int:
        """-> the document's version, 0 for none."""
        document = await self._documents.read(_NAME, deadline=deadline)
        self._there = {} if document is None else _stored.decode(document.data)
        return 0 if document is None else document.version

    def _news(self, older_s: int) -> dict[str, Use]:
        """Uses of which the document has none, one that is so much older, or one of a clock that was ahead."""
        ahead_s = self._clock.now() + KEY_USE_GRAIN_S
        return {
            key: use
            for key, use in self._here.items()
            if (there := self._there.get(key)) is None
            or use.at_s - there.at_s >= older_s
            or there.at_s > ahead_s
        }
