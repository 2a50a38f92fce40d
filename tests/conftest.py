"""Settings for all tests, and their division between `make test` and `make test-system`."""

import gc
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from node.runtime.system.system_resources import tune_malloc

pytest_plugins = [
    "tests.early_failures",
    "tests.framework_caches",
    "tests.runner.ci_cases",
    "tests.runner.plugin",
]

# A busy machine must not fail a property test, so neither profile has a time limit. The default profile repeats the
# same examples in every run. `make test-full` selects "explore", which draws new ones.
UNTIMED = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("holdfast", UNTIMED, derandomize=True, database=None)
settings.register_profile("explore", UNTIMED, derandomize=False)
settings.load_profile("holdfast")

ROOT = Path(__file__).parent
CORE = {"conformance", "model", "smoke"}
SYSTEM = {
    "authorization",
    "cluster",
    "interop",
    "browser",
    "compat",
    "containers",
    "contract",
    "property",
}
# Core, except that the stage `simulation` runs the tests marked `system`. Those must not depend on real time.
MIXED = {"crash", "sim", "unit"}


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Marks the system tests, and refuses a test that neither make target would run."""
    for item in items:
        if item.get_closest_marker("soak"):
            item.add_marker("full")  # so that "not full" leaves out every long test
        folder = item.path.relative_to(ROOT).parts[0]
        if folder in SYSTEM:
            item.add_marker("system")
        elif folder not in CORE | MIXED or (folder in CORE and item.get_closest_marker("system")):
            raise pytest.UsageError(f"{item.nodeid} would run in no make target; see {__file__}")


def pytest_itemcollected(item):
    """Makes the run's timeout a minimum. A `timeout` marker would otherwise shorten that of a low-priority run."""
    minimum_s = float(item.config.getini("timeout"))
    marker = item.get_closest_marker("timeout")
    if marker and marker.args[0] < minimum_s:
        item.add_marker(pytest.mark.timeout(minimum_s), append=False)


def pytest_configure():
    """Sets up memory management as a node does."""
    tune_malloc()
    gc.set_threshold(50_000, 20, 50)


def pytest_collection_finish():
    """Keeps the garbage collector from rescanning the imported modules and collected tests."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 2, 2)  # frees the clusters of finished tests soon
