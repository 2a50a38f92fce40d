"""Adds three options to pytest: --area selects tests, --results records them, and --resume omits those that passed."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.runner.areas import find_areas, parse_areas
from tests.runner.cpu_clock import CpuClock
from tests.runner.results import START, Result, append_result, hash_sources, read_results


def pytest_addoption(parser):
    add = parser.getgroup("holdfast").addoption
    add("--area", type=parse_areas, help="run only these areas of tests/runner/areas.toml")
    add("--results", type=Path, help="append each test's outcome and CPU time to this file")
    add(
        "--resume",
        choices=("same", "any", "no"),
        default="no",
        help="omit the tests that passed in --results, with the `same` sources or with `any`",
    )


def pytest_configure(config):
    if config.option.results:
        config.pluginmanager.register(Recorder(config))
    elif config.option.resume != "no":
        raise pytest.UsageError("--resume needs --results")


def pytest_collection_modifyitems(config, items):
    if areas := config.option.area:
        _deselect(config, items, {item for item in items if not areas & find_areas(item.path)})


def _deselect(config, items, omitted):
    items[:] = [item for item in items if item not in omitted]
    config.hook.pytest_deselected(items=list(omitted))


def _shares_state(item) -> bool:
    """Returns whether the test may depend on what earlier tests in its file did to a server."""
    fixtures = item._fixtureinfo.name2fixturedefs.values()  # noqa: SLF001 - there is no public way
    return any(each[-1].scope in ("module", "class") for each in fixtures)


class Recorder:
    """Runs in each worker, because only a worker knows which servers belong to its test."""

    def __init__(self, config):
        self._config, self._clock = config, CpuClock()
        self._file = config.option.results.resolve()
        self._reports = []
        self._omitted = []  # the sources with which each omitted test passed
        # All workers must select the same tests, even one that replaces a crashed worker later.
        given = getattr(config, "workerinput", {}).get("earlier_run")
        self._sources, self._passed = given or self._read_earlier_run()

    def _read_earlier_run(self) -> tuple[str, dict[str, str]]:
        try:
            self._file.parent.mkdir(parents=True, exist_ok=True)
            self._file.touch()
        except OSError as error:
            raise pytest.UsageError(f"cannot record the results: {error}") from None
        sources = hash_sources(self._config.rootpath, self._file)
        resume = self._config.option.resume
        latest = {result.test: result for result in read_results(self._file)}
        return sources, {
            test: result.sources
            for test, result in latest.items()
            if result.outcome == "passed"
            if resume == "any" or (resume == "same" and result.sources == sources)
        }

    def pytest_configure_node(self, node):
        node.workerinput["earlier_run"] = self._sources, self._passed

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        passed = {item for item in items if item.nodeid in self._passed}
        repeated = {item.path for item in items if item not in passed and _shares_state(item)}
        omitted = {item for item in passed if not (item.path in repeated and _shares_state(item))}
        _deselect(config, items, omitted)
        self._omitted = [self._passed[item.nodeid] for item in omitted]
        getattr(config, "workeroutput", {})["omitted"] = self._omitted

    def pytest_testnodedown(self, node):
        self._omitted = getattr(node, "workeroutput", {}).get("omitted", self._omitted)

    def pytest_collection_finish(self):
        self._record(START, "passed", self._clock.lap())

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item, call):
        report = yield
        self._reports.append(report)
        if call.when == "teardown":
            reports, self._reports = self._reports, []
            if any(each.failed for each in reports):
                outcome = "failed"
            else:
                ran = any(each.when == "call" and each.passed for each in reports)
                outcome = "passed" if ran else "skipped"
            wall_s = sum(each.duration for each in reports)
            self._record(item.nodeid, outcome, self._clock.lap(), wall_s)
        return report

    def pytest_handlecrashitem(self, crashitem):
        self._record(crashitem, "failed")

    def _record(self, test: str, outcome: str, cpu_s: float = 0.0, wall_s: float = 0.0) -> None:
        result = Result(test, outcome, round(cpu_s, 3), round(wall_s, 3), self._sources)
        append_result(self._file, result)

    def pytest_sessionfinish(self, session):
        if self._omitted and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter):
        if self._omitted:
            changed = sum(sources != self._sources for sources in self._omitted)
            note = f", {changed} of them before the sources changed" if changed else ""
            terminalreporter.write_line(f"resumed: {len(self._omitted)} passed earlier{note}")
