import gc
from pathlib import Path

import pytest

from tests.runner.passed_inputs import is_unchanged, read_passed

RECORD = Path(__file__).with_name("passed.sha256")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Leaves the models in passed.sha256 to the full run, until one of them changes.

    They import no product code, so no other change can affect their results.
    """
    if is_unchanged(RECORD):
        passed = read_passed(RECORD)
        for item in items:
            if item.path in passed:
                item.add_marker("full")


@pytest.fixture(autouse=True)
def no_garbage_collection():
    """A search allocates millions of acyclic tuples, which the collector would rescan in vain."""
    gc.disable()
    yield
    gc.enable()
