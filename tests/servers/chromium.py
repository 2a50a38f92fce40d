"""Finds the Chromium that the browser tests run."""

import shutil

from tests.servers.process import report_missing

OPTIONS = ["--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]


def find_chromium() -> str:
    """Prefers the headless shell, which saves the CPU time of drawing a browser window around each page."""
    found = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    return found or report_missing("Chromium")
