"""No test escapes the areas, and the models that CI omits cannot depend on the product."""

import argparse
import ast
import hashlib
import sys

import pytest

from tests.runner.areas import AREAS, TESTS, find_areas, list_test_files, matches, parse_areas
from tests.runner.passed_inputs import is_unchanged
from tests.unit.project import documents


def test_every_file_has_an_area_and_every_pattern_a_file():
    files = list_test_files()
    assert [file for file in files if not find_areas(file)] == [], "see tests/runner/areas.toml"
    patterns = {pattern for area in AREAS.values() for pattern in area}
    assert [each for each in patterns if not any(matches(file, each) for file in files)] == []


def test_the_manual_describes_every_area():
    manual = documents.read_document("docs/design/testing.md")
    rows = documents.find_table(manual, "| area | subjects |")
    assert [documents.split_cells(row)[0].strip("`") for row in rows] == list(AREAS)


def test_an_unknown_area_is_refused():
    assert parse_areas("S3, repair layout") == {"s3", "repair", "layout"}
    with pytest.raises(argparse.ArgumentTypeError, match="repairs"):
        parse_areas("s3 repairs")


@pytest.mark.parametrize("change", ["edited", "added", "deleted"])
def test_any_change_to_their_inputs_returns_tests_to_ci(tmp_path, change):
    (folder := tmp_path / "chart").mkdir()
    (folder / "values").write_text("a")
    record = tmp_path / "passed.sha256"
    record.write_text(f"{hashlib.sha256(b'a').hexdigest()}  chart/values\n")
    assert is_unchanged(record, folder)
    if change == "deleted":
        (folder / "values").unlink()
    else:
        (folder / ("values" if change == "edited" else "new")).write_text("b")
    assert not is_unchanged(record, folder)


def test_models_that_run_only_after_a_change_import_only_each_other():
    names = (TESTS / "model/passed.sha256").read_text().split()[1::2]
    imported = set()
    for name in names:
        for node in ast.walk(ast.parse((TESTS / "model" / name).read_text())):
            if isinstance(node, ast.Import):
                imported |= {each.name for each in node.names}
            elif isinstance(node, ast.ImportFrom):
                imported.add(node.module)
    imported -= {f"tests.model.{name.removesuffix('.py')}" for name in names}
    assert {name.partition(".")[0] for name in imported} - sys.stdlib_module_names == {"pytest"}
