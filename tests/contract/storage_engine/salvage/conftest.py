from __future__ import annotations

import pytest

from node.storage_engine.catalog import segment_store
from node.storage_engine.salvage import journal, journal_upkeep, journaled_database


@pytest.fixture(autouse=True)
def small_journal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a few writes span many pages, files and passes. The tests run the upkeep's steps themselves."""
    monkeypatch.setattr(journal_upkeep.JournalUpkeep, "start", lambda _: None)
    monkeypatch.setattr(journal, "PAGE_BYTES", 2000)
    monkeypatch.setattr(journaled_database, "MAX_FILE_BYTES", 60_000)
    monkeypatch.setattr(journal_upkeep, "MIN_BYTES", 20_000)
    monkeypatch.setattr(journal_upkeep, "BUSY_MIN_BYTES", 20_000)
    monkeypatch.setattr(segment_store, "MAX_SEGMENT_BYTES", 30_000)
