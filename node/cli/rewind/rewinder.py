"""Rewinds the keys under a prefix. It only adds versions and delete markers, so it needs no state to be repeated."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from itertools import islice
from typing import Literal

from node.cli.client import RequestFailed
from node.cli.rewind.copying import VersionCopier
from node.cli.rewind.history import KeyHistory, find_shortest_expiration_days, list_histories
from node.cli.rewind.session import BucketSession
from node.cli.terminal_output import print_line

_THREADS = 8
_BATCH_KEYS = 100
_MAX_OUTAGES = 8  # consecutive keys for which the node was unreachable, or it or the bucket full
Outcome = Literal["restored", "deleted", "unchanged", "skipped"]
_PLANNED = {"restored": "would restore", "deleted": "would delete", "skipped": "would skip"}


class Rewinder:
    def __init__(
        self, session: BucketSession, prefix: str, moment: datetime, *, dry_run: bool, force: bool
    ) -> None:
        self._session, self._prefix, self._moment = session, prefix, moment
        self._dry_run, self._force = dry_run, force
        self._require_versioning()
        self._copier = VersionCopier(session)
        self._expiration_days = find_shortest_expiration_days(session, prefix)
        self.counts: Counter[Outcome] = Counter()
        self._outages = 0

    def run(self) -> None:
        """Prints a line for each key that is not unchanged. Raises RequestFailed if it cannot continue."""
        self._check_selection()
        if self._expiration_days is not None:
            print_line(
                f"warning: a lifecycle rule deletes old versions after {self._expiration_days} days. "
                "Those that it has deleted cannot be restored, and it will delete those that a rewind replaces.",
                err=True,
            )
        histories = list_histories(self._session, self._prefix, self._moment)
        pool = ThreadPoolExecutor(_THREADS)
        try:
            while batch := list(islice(histories, _BATCH_KEYS)):
                self._require_versioning()
                for history, result in zip(batch, pool.map(self._try_key, batch), strict=True):
                    self._report(history.current.key, result)
        finally:
            self._copier.interrupted.set()
            pool.shutdown(cancel_futures=True)

    def _check_selection(self) -> None:
        """Catches a mistyped prefix or year. The bucket's age cannot, because migrated versions are older."""
        where = self._session.bucket + (f" under {self._prefix!r}" if self._prefix else "")
        oldest = None
        for history in list_histories(self._session, self._prefix, self._moment):
            if self._force or history.earlier is not None:
                return
            oldest = min(oldest or history.first_modified, history.first_modified)
        if oldest is None:
            raise RequestFailed(f"there are no versions in {where}")
        first = oldest.isoformat(timespec="milliseconds").replace("+00:00", "Z")
        raise RequestFailed(
            f"no version in {where} is as old as {self._moment.isoformat()}. Nothing was changed. "
            f"Choose a later time: the first upload was at {first}. "
            "Only if you want to hide every object there, add --force"
        )

    def _require_versioning(self) -> None:
        if self._session.get_setting("versioning").findtext("{*}Status") != "Enabled":
            raise RequestFailed(
                f"versioning of {self._session.bucket} is off or suspended, so a rewind would destroy the "
                f"current objects. Turn it on with `holdfast bucket versioning {self._session.bucket} on`; "
                "changes made without versioning cannot be undone."
            )

    def _report(self, key: str, result: Outcome | RequestFailed) -> None:
        outcome: Outcome = "skipped" if isinstance(result, RequestFailed) else result
        self.counts[outcome] += 1
        if outcome == "unchanged":
            return
        reason = f": {result}" if outcome == "skipped" else ""
        print_line(f"{_PLANNED[outcome] if self._dry_run else outcome} {key!r}{reason}")
        is_outage = isinstance(result, RequestFailed) and (
            result.status in (0, 507) or str(result).startswith("QuotaExceeded:")
        )
        self._outages = self._outages + 1 if is_outage else 0
        if self._outages >= _MAX_OUTAGES:
            raise RequestFailed(f"the rewind is incomplete; correct this and repeat it: {result}")

    def _try_key(self, history: KeyHistory) -> Outcome | RequestFailed:
        try:
            return self._rewind_key(history)
        except RequestFailed as error:
            if error.status == 412:
                return RequestFailed("it changed during the rewind", error.status)
            return error

    def _rewind_key(self, history: KeyHistory) -> Outcome:
        current, earlier = history.current, history.earlier
        if earlier == current:
            return "unchanged"
        if not self._force and (doubt := self._describe_doubt(history)):
            raise RequestFailed(f"{doubt}; see --force", 409)
        condition = {"if-none-match": "*"} if current.is_marker else {"if-match": current.etag}
        if earlier is None or earlier.is_marker:
            if current.is_marker:
                return "unchanged"
            if not self._dry_run:
                self._session.request("DELETE", current.key, (), condition)
            return "deleted"
        attributes = self._copier.read_attributes(earlier)
        if self._copier.is_copy(current, earlier, attributes):
            return "unchanged"
        if not self._dry_run:
            self._copier.copy(earlier, attributes, condition)
        return "restored"

    def _describe_doubt(self, history: KeyHistory) -> str:
        """Returns why a key without a version of that time may have existed nevertheless, or ""."""
        if history.earlier is not None:
            return ""
        if history.has_later_null:
            return "it was written without versioning since then, so its earlier state is unknown"
        days = self._expiration_days
        if days is not None and (datetime.now(UTC) - self._moment).days >= days:
            return "it is either newer, or a lifecycle rule has deleted its version of that time"
        return ""
