"""Tests the options that the benchmark commands share."""

import pytest

from bench.compare.command import build_parser


def parse_result_path(path):
    return build_parser("bench.compare", "", []).parse_args(["--json", str(path)]).json


@pytest.mark.parametrize("name", [".", "file/results.json", "file/folder/results.json"])
def test_an_unusable_result_path_is_refused_before_the_run(tmp_path, capsys, name):
    (tmp_path / "file").touch()
    with pytest.raises(SystemExit):
        parse_result_path(tmp_path / name)
    assert "cannot write a file" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["file", "results.json", "folder/results.json"])
def test_a_result_path_may_be_new_or_an_earlier_result(tmp_path, name):
    (tmp_path / "file").touch()
    assert parse_result_path(tmp_path / name) == tmp_path / name
