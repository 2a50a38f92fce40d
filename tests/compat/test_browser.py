"""Browser uploads to an in-memory S3 server. test_other_clients.py repeats them on clusters."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compat.browser import browser_scenario
from tests.fakes.s3_server import S3TestServer, client_of, listening


@pytest.mark.timeout(240)
def test_a_page_uploads_by_a_form_and_by_fetch(tmp_path: Path) -> None:
    with listening(S3TestServer()) as world:
        browser_scenario(client_of(world, signature_version="s3v4"), tmp_path / "profile")
