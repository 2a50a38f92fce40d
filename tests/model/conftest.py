import gc
import hashlib
from pathlib import Path

import pytest

FOLDER = Path(__file__).parent


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Leaves the models in passed.sha256 to the full run, until one of them changes.

    They import no product code, so no other change can affect their results.
    """
    lines = (FOLDER / "passed.sha256").read_text().splitlines()
    passed = {FOLDER / name: digest for digest, name in map(str.split, lines)}
    current = {path: hashlib.sha256(path.read_bytes()).hexdigest() for path in FOLDER.glob("*.py")}
    if passed.items() <= current.items():
        for item in items:
            if item.path in passed:
                item.add_marker("full")


@pytest.fixture(autouse=True)
def no_garbage_collection():
    """A search allocates millions of acyclic tuples, which the collector would rescan in vain."""
    gc.disable()
    yield
    gc.enable()
