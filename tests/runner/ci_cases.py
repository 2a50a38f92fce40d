"""`@pytest.mark.ci_cases(ID, ...)` names the cases of a test that CI runs, and marks its other cases `full`.

An ID is what pytest prints in brackets after the test's name. A * stands for any text.
"""

from fnmatch import fnmatchcase

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem():
    cases = yield
    if isinstance(cases, list):
        in_ci = [case for case in cases if not case.get_closest_marker("full")]
        if in_ci and (marker := in_ci[0].get_closest_marker("ci_cases")):
            _keep_in_ci(in_ci, marker.args)
    return cases


def _keep_in_ci(cases, patterns):
    ids = {case: case.callspec.id for case in cases if hasattr(case, "callspec")}
    kept = set()
    for pattern in patterns or [""]:
        found = {case for case in ids if fnmatchcase(ids[case], str(pattern))}
        if not found:  # a renamed case must not leave CI unnoticed
            raise pytest.Collector.CollectError(
                f"{cases[0].originalname}: ci_cases names {pattern!r}, but the cases are {list(ids.values())}"
            )
        kept |= found
    for case in ids.keys() - kept:
        case.add_marker("full")
