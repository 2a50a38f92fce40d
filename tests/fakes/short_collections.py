"""A fixture for the folders whose tests run nodes in this process."""

import gc

import pytest


@pytest.fixture(autouse=True, scope="module")
def short_collections():
    """Keeps collections from rescanning the imports and caches of earlier modules.

    Each node collects garbage during a move, and here they share one heap.
    """
    gc.collect()
    gc.freeze()
