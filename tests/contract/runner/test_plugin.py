"""A run of real pytest records each test, and a resumed run omits only what has passed."""

import subprocess
import sys

import pytest

from tests import ROOT
from tests.runner.report import describe_stage
from tests.runner.results import read_results

TESTS = """
import os, pytest

def act(name):
    with open(os.environ["RAN"], "a") as ran:
        print(name, file=ran)
    match os.environ.get(name):
        case "fail": assert False
        case "skip": pytest.skip("a sample outcome: a resumed run must repeat a skipped test")
        case "crash": os._exit(1)

@pytest.fixture(scope="module")
def server():
    yield
    assert "teardown" not in os.environ

@pytest.mark.parametrize("name", "abc")
def test_alone(name):
    act(name)

@pytest.mark.parametrize("name", "xy")
def test_with_a_server(server, name):
    act(name)
"""


class Project:
    def __init__(self, folder):
        self.folder, self.log = folder / "project", folder / "ran"
        self.results = self.folder / "kept/core.jsonl"
        self.folder.mkdir()
        (self.folder / "pytest.ini").write_text("[pytest]\nmarkers =\n full\n ci_cases")
        (self.folder / "test_it.py").write_text(TESTS)

    def run(self, *options, code=0, **variables):
        """Returns the names of the tests that ran."""
        self.log.write_text("")
        env = {
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTEST_PLUGINS": "xdist.plugin,tests.runner.plugin,tests.runner.ci_cases",
            "PYTHONPATH": ROOT,
            "RAN": self.log,
        }
        command = [sys.executable, "-m", "pytest", f"--results={self.results}", "--resume=same"]
        done = subprocess.run(
            [*command, *options], cwd=self.folder, env=env | variables, capture_output=True, text=True, timeout=100
        )  # fmt: skip
        self.output = done.stdout + done.stderr
        assert done.returncode == code, self.output
        return "".join(sorted(self.log.read_text().split()))


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_a_killed_run_continues_with_what_has_not_passed(project):
    assert project.run(b="skip", c="crash", code=1) == "abc"
    with project.results.open("ab") as file:
        file.write(b'\n{"test": "test_it.py::test_alone[c]", "outcome": "passed", \xff')
    assert project.run(y="fail", code=1) == "bcxy"
    assert project.run(teardown="fail", code=1) == "xy"
    assert project.run() == "xy"
    assert project.run() == "" and "5 passed earlier" in project.output


def test_a_pass_counts_for_other_sources_only_on_request(project):
    assert project.run(a="fail", code=1) == "abcxy"
    (project.folder / "fix.py").touch()
    assert project.run("--resume=any") == "a"
    assert "4 of them before the sources changed" in project.output
    assert project.run() == "bcxy"


def test_a_later_failure_or_crashed_worker_cancels_a_pass(project):
    assert project.run() == "abcxy"
    assert project.run("-n1", "--resume=no", a="fail", b="crash", code=1) == "abcxy"
    assert project.run("-n1", b="crash", code=1) == "ab"
    assert "3 passed earlier" in project.output


def test_a_file_is_charged_for_its_child_processes(project):
    (project.folder / "test_child.py").write_text(
        "import subprocess, sys\n"
        "def test_child():\n"
        "    subprocess.run([sys.executable, '-c', 'import time\\nwhile time.process_time() < 0.3: pass'])"
    )
    project.run()
    (child,) = (each for each in read_results(project.results) if "child" in each.test)
    assert child.cpu_s > 0.2
    total, *rows = describe_stage(project.results, rows=9, by_test=False, budget=True)
    assert "6 tests" in total and "budget" in total
    assert [f"{child.cpu_s:.1f}", "s", "test_child.py"] in map(str.split, rows)


def test_ci_cases_divides_the_cases_and_refuses_an_unknown_one(project):
    def mark(ids):
        text = TESTS.replace("def test_alone", f"@pytest.mark.ci_cases({ids})\ndef test_alone")
        (project.folder / "test_it.py").write_text(text)

    mark("'b'")
    assert project.run("-m", "not full") == "bxy"
    assert project.run("-m", "full", "--resume=no") == "ac"
    mark("'b', 'renamed'")
    assert project.run(code=2) == "" and "renamed" in project.output


def test_an_area_selects_its_files():
    files = ["tests/unit/locks/test_lease.py", "tests/unit/iam/test_mfa.py"]
    command = [sys.executable, "-m", "pytest", "--collect-only", "--area=access,minio", *files]
    listed = subprocess.check_output(command, cwd=ROOT, text=True, timeout=100)
    assert [file for file in files if file in listed] == files[1:]
