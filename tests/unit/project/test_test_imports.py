"""What several test files share belongs in a support module, so that each test file can be changed or deleted alone."""

import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[2]
IMPORT = re.compile(r"^ *(?:from [\w.]+ )?import (?:\([^)]*\)|.*)", re.MULTILINE)


def find_test_imports(source: str) -> list[str]:
    return [each for each in IMPORT.findall(source) if re.search(r"\btest_\w", each)]


def test_no_module_imports_a_test_file() -> None:
    found = {path: find_test_imports(path.read_text()) for path in TESTS.rglob("*.py")}
    assert TESTS / "conftest.py" in found
    assert {path: imports for path, imports in found.items() if imports} == {}


@pytest.mark.parametrize(
    "source", ["import a.test_b", "  from .test_a import b", "from a import (\n  b,\n  test_c,\n)"]
)
def test_every_form_of_import_is_found(source: str) -> None:
    assert find_test_imports(source) == [source]
