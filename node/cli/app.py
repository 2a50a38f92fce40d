"""The application with all commands loaded, for completion scripts, the manual and tests."""

from node.cli.catalog import ENTRIES
from node.cli.loader import build_app

app = build_app(ENTRIES.values())
