"""Finds the Chromium that the browser tests run."""

import shutil

import pytest

OPTIONS = ["--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]


def find_chromium() -> str:
    """Prefers the headless shell, which saves the CPU time of drawing a browser window around each page."""
    found = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    return found or pytest.skip(
        "Chromium is not installed; `make test-setup` installs it on Debian"
    )
