import gc

import pytest


@pytest.fixture(autouse=True)
def no_garbage_collection():
    """A search allocates millions of acyclic tuples, which the collector would rescan in vain."""
    gc.disable()
    yield
    gc.enable()
