"""Browser uploads to an in-memory S3 server. test_other_clients.py repeats them on clusters."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compat.cross_origin_site import check_browser_uploads
from tests.fakes.s3_server import S3TestServer, make_s3_client, serve_s3


@pytest.mark.timeout(240)
def test_a_page_uploads_by_a_form_and_by_fetch(tmp_path: Path) -> None:
    with serve_s3(S3TestServer()) as world:
        check_browser_uploads(make_s3_client(world, signature_version="s3v4"), tmp_path / "profile")
