"""The system documents in which the two stores keep track of their link.

    standby/state      at the standby: how far it has come
    standby/contact    at both: the latest exchange
    standby/mark       at the primary: a counter that only the standby raises, which reveals a rollback
    standby/verify     at the primary: its version changes with each request for a comparison

Each value names its link and term, so those of earlier ones count as absent and need no cleanup.
"""

from __future__ import annotations

import hashlib
import math

import msgspec

from node.base.model.standby import StandbyLink, StandbyProgress
from node.services.documents.store import DocumentCorrupt, DocumentStore

ALL_BUCKETS = ""


class Moment(msgspec.Struct, frozen=True, order=True):
    """A time just before the standby asked the primary for news."""

    monotonic: float = -math.inf  # orders the moments of one process
    standby_s: float = 0.0
    primary_s: float = 0.0
    switch_id: str = ""  # of the planned switch for which the primary was paused then


class ComparisonCursor(msgspec.Struct, frozen=True, kw_only=True):
    """How far a comparison has come. Every difference before the position has been corrected."""

    started_s: float
    is_needed: bool  # changes may be missing from the log, so the lag grows until it ends
    is_scheduled: bool = False
    bucket: str = ""
    after: str = ""
    keys: int = 0
    corrected: int = 0


class FollowerState(msgspec.Struct, kw_only=True):
    complete: Moment = Moment()  # everything that was acknowledged before it is here
    mark: int = 0  # the primary has confirmed it
    proposed_mark: int = 0  # the primary may have it
    comparisons: dict[str, ComparisonCursor] = {}  # by bucket, or ALL_BUCKETS
    verify_request: int = 0
    is_rejoining: bool = False  # a former primary that has not yet found all that it had not sent
    has_identities: bool = False  # of this term
    progress: StandbyProgress = StandbyProgress()
    saved_s: float = 0.0


class Contact(msgspec.Struct, frozen=True, kw_only=True):
    time_s: float = 0.0
    error: str = ""
    progress: StandbyProgress = StandbyProgress()  # at the primary: what the standby reported


def identify_term(link: StandbyLink) -> str:
    return f"{hashlib.sha256(link.secret).hexdigest()[:16]}-{link.term}"


class TermDocument[T]:
    """A value that holds for one term of one link."""

    def __init__(self, documents: DocumentStore, name: str, kind: type[T]) -> None:
        self._documents = documents
        self._name = name
        self._kind = kind

    async def read(self, link: StandbyLink, *, deadline: float) -> tuple[T | None, int]:
        """Returns the value and the document's version. A lost value counts as absent, which is safe for each."""
        try:
            document = await self._documents.read(self._name, deadline=deadline)
        except DocumentCorrupt as error:
            return None, error.version
        if document is None:
            return None, 0
        if document.annotations.get("term") != identify_term(link):
            return None, document.version
        return msgspec.msgpack.decode(document.data, type=self._kind), document.version

    async def write(
        self, link: StandbyLink, value: T, *, expected: int | None, deadline: float
    ) -> int:
        """Returns the new version. Raises DocumentConflict."""
        written = await self._documents.write(
            self._name,
            msgspec.msgpack.encode(value),
            expected=expected,
            annotations={"term": identify_term(link)},
            deadline=deadline,
        )
        return written.version


class LinkDocuments:
    def __init__(self, documents: DocumentStore) -> None:
        self.state = TermDocument(documents, "standby/state", FollowerState)
        self.contact = TermDocument(documents, "standby/contact", Contact)
        self.mark = TermDocument(documents, "standby/mark", int)
        self.verify = TermDocument(documents, "standby/verify", float)
