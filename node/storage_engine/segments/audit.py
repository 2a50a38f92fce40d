"""Background checks of the segments: that their files exist, and that their counters match the index."""

from __future__ import annotations

from collections.abc import Callable

from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.errors import from_os_error
from node.storage_engine.segments import entries
from node.storage_engine.segments.copier import SWITCHED_PER_TURN, ShardCopier
from node.storage_engine.segments.entries import StoredShard
from node.storage_engine.segments.holes import survey_index
from node.storage_engine.segments.worker import Steps, release_lock


class SegmentAuditor:
    def __init__(self, catalog: Catalog, copier: ShardCopier, log: Callable[[str], None]) -> None:
        self._catalog = catalog
        self._copier = copier
        self._log = log
        self._queued: set[int] = set()  # missing segments whose repairs this process has queued

    def check_files(self) -> Steps:
        """Finds missing files, rechecks those known to be truncated, and queues the repair of lost shards.

        The entries keep referring to such a file until they are repaired, so nothing is lost if it is restored.
        """
        segments = self._catalog.segments
        segments.needs_file_check = False
        expected = set(segments.table.list_numbers())
        gone = dict.fromkeys(expected.difference((yield self._list_files)), 0)
        suspects = segments.missing.keys() | (segments.truncated & expected)
        missing = gone | segments.find_truncated(suspects.difference(gone))
        self._queued = {n for n in self._queued if missing.get(n) == segments.missing.get(n, -1)}
        segments.missing = missing
        for number in sorted(missing.keys() - self._queued):
            segments.seal(number)  # an open descriptor would go on accepting shards
            self._copier.seal(number)
            segments.close_reader(number)
            if segments.table.get(number).live:
                self._log(f"segment {number} is missing or truncated; repairs are queued")
            offset = 0
            while page := segments.table.list_shards(number, offset, SWITCHED_PER_TURN):
                offset = page[-1].location.offset + 1
                for shard in page:
                    if shard.key and segments.is_missing(shard.location):
                        entries.queue_shard_repair(self._catalog, StoredShard.from_index(shard))
                yield release_lock
            self._queued.add(number)

    def _list_files(self) -> list[int]:
        try:
            return self._catalog.segments.directory.list_numbers()
        except OSError as error:
            raise from_os_error(error, "listing the segments", writing=False) from error

    def audit_next_counter(self, first: int) -> Steps:
        """Sets a segment's live bytes to the sum of its index rows, which the scrub has just made complete."""
        segments, table = self._catalog.segments, self._catalog.segments.table
        segments.audit_from = None
        for number in table.list_numbers(first, 1):
            segments.audit_from = number + 1
            survey = yield from survey_index(table, number)
            usage = survey.usage
            if survey.live is not None and (survey.live != usage.live or survey.end > usage.size):
                self._log(f"segment {number} has {survey.live} live bytes, not {usage.live}")
                size = max(usage.size, survey.end)
                table.set(number, usage._replace(size=size, live=survey.live, tolerated=0))
        yield release_lock
