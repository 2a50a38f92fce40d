"""Prints each failure when it happens, because a run that a time limit ends never reaches its summary."""

import pytest

MAX_LINES = 25


class EarlyFailures:
    def __init__(self, config):
        self._plugins = config.pluginmanager

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report):
        if report.failed and (terminal := self._plugins.get_plugin("terminalreporter")):
            lines = report.longreprtext.splitlines()
            reasons = [line for line in lines if line.startswith((">", "E "))] or lines
            terminal.write_line("\n".join(["", f"FAILED {report.nodeid}", *reasons[:MAX_LINES]]))


def pytest_configure(config):
    config.pluginmanager.register(EarlyFailures(config))
