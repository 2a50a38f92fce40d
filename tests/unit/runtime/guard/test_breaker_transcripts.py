from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests import ROOT
from tests.unit.runtime.guard.breaker_replay import BreakerReplayer

_TRANSCRIPTS = sorted((ROOT / "tests" / "transcripts" / "breaker").glob("*.txt"))


def test_transcripts_exist() -> None:
    assert len(_TRANSCRIPTS) >= 6


@pytest.mark.parametrize("path", _TRANSCRIPTS, ids=lambda path: path.stem)
def test_breaker_matches_transcript(path: Path) -> None:
    """HOLDFAST_REWRITE_TRANSCRIPTS=1 regenerates the files. Review the diff before you commit it."""
    golden = path.read_text()
    replayed = BreakerReplayer().replay(golden)
    if os.environ.get("HOLDFAST_REWRITE_TRANSCRIPTS"):
        path.write_text(replayed)
    assert replayed == golden
