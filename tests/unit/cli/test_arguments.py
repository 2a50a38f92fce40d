"""One syntax for durations, times, objects and drives."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from node.base.errors import ConfigError
from node.cli import arguments
from tests.unit.cli.commands import CLUSTER, DRIVE, ROOT, Node, node, run

assert node  # a fixture
NOW = datetime(2026, 3, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90s", 90), ("15m", 900), ("12h", 43200), ("30d", 2592000), ("1h30m", 5400)],
)
def test_a_duration_is_also_a_future_and_a_past_time(text: str, seconds: int) -> None:
    assert arguments.parse_duration(text) == seconds
    assert arguments.parse_duration(arguments.format_duration_argument(seconds)) == seconds
    assert arguments.parse_future_time(text, NOW) == NOW + timedelta(seconds=seconds)
    assert arguments.parse_past_time(text, NOW) == NOW - timedelta(seconds=seconds)


@pytest.mark.parametrize(
    "text", ["", "90", "h", "-1h", "1.5h", "1w", "1M", "1h\n", "9" * 5000 + "d"]
)
def test_other_text_is_no_duration_or_time(text: str) -> None:
    for parse in (arguments.parse_duration, arguments.parse_future_time, arguments.parse_past_time):
        with pytest.raises(ConfigError):
            parse(text)


def test_a_plain_number_keeps_its_released_unit() -> None:
    assert arguments.parse_duration("60", plain_unit="m") == 3600
    assert arguments.parse_duration("60s", plain_unit="m") == 60
    assert arguments.parse_duration("1.5", plain_unit="s") == 2


def test_times_must_lie_on_the_right_side_of_now() -> None:
    assert arguments.parse_future_time("2026-03-02", NOW) == NOW + timedelta(hours=12)
    assert arguments.parse_past_time("2026-03-01T12:00+01:00", NOW) == NOW - timedelta(hours=1)
    for text in ("2026-02-01", "0s", "999999999d"):
        with pytest.raises(ConfigError):
            arguments.parse_future_time(text, NOW)
    for text in ("2026-03-02T00:00Z", "2026-02-01T10:00", "999999999d"):
        with pytest.raises(ConfigError):
            arguments.parse_past_time(text, NOW)


def test_objects_are_a_bucket_and_a_prefix() -> None:
    assert arguments.parse_object_path("s3://photos/2026//a/") == ("photos", "2026//a/")
    assert arguments.split_object_path("photos/", "2026/") == ("photos", "2026/")
    for text, prefix in (("photos/a", "b"), ("/photos", ""), ("s3://", ""), ("photos", "\udcff")):
        with pytest.raises(ConfigError):
            arguments.split_object_path(text, prefix)


@pytest.mark.parametrize("text", ["photos", "photos/", "s3://photos", "s3://photos/"])
def test_a_bucket_may_be_written_as_a_url(node: str, text: str) -> None:
    run("migrate", "pause", text, "--console", node, **ROOT)
    assert "/photos/" in Node.asked[0][1] and "s3" not in Node.asked[0][1]


def test_a_folder_is_never_taken_for_its_bucket(node: str) -> None:
    words = ("s3://photos/2026/", "--force", "--yes", "--endpoint", node, "--console", node)
    assert run("bucket", "delete", *words, **ROOT).exit_code != 0
    assert not [path for _, path, _, _ in Node.asked if "2026" not in path and "photos" in path]


def script_drives(drives: dict[str, list[str]]) -> None:
    """The first node is the one that responds."""
    nodes = [
        {"name": name, "state": "up", "drives": [{**DRIVE, "path": path} for path in paths]}
        for name, paths in drives.items()
    ]
    Node.answers = {
        "/admin/v1/cluster": (200, {**CLUSTER, "node": nodes[0]["name"], "nodes": nodes}),
        "/admin/v1/drives/accept": (204, None),
        "/admin/v1/drives/rebuild": (204, None),
    }


def list_changes() -> list[Any]:
    return [json.loads(body) for method, _, _, body in Node.asked if method == "POST"]


@pytest.mark.parametrize("verb", ["accept", "rebuild"])
@pytest.mark.parametrize("text", ["n2:9002:/b", "N2:9002/b/", "n2:/b", "n2/b", "/b", "/x/../b"])
def test_a_drive_needs_only_what_identifies_it(node: str, verb: str, text: str) -> None:
    script_drives({"n1:9002": ["/a"], "n2:9002": ["/a", "/b"]})
    assert run("drive", verb, text, "--console", node, **ROOT).exit_code == 0
    assert list_changes() == [{"node": "n2:9002", "path": "/b"}]


@pytest.mark.parametrize("text", ["/a", "/b", "n9:/a", "n2:b", "n2:9002:data/b"])
def test_an_unclear_drive_is_refused(node: str, text: str) -> None:
    script_drives({"n1:9002": ["/a"], "n2:9002": ["/a", "/b"], "offline:9002": []})
    result = run("drive", "rebuild", text, "--console", node, **ROOT)
    assert isinstance(result.exception, ConfigError) and not list_changes()


@pytest.mark.parametrize("verb", ["add", "remove", "accept", "rebuild"])
@pytest.mark.parametrize("text", ["b", "./b", "a/../b"])
def test_a_relative_path_works_only_on_the_machine_of_the_node(
    node: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, verb: str, text: str
) -> None:
    def is_refused() -> bool:
        result = run("drive", verb, text, "--console", node, **ROOT)
        return isinstance(result.exception, ConfigError) and not list_changes()

    monkeypatch.chdir(tmp_path)
    (tmp_path / "a").mkdir()
    script_drives({"local:9002": [str(tmp_path / "only-in-a-container")]})
    assert is_refused()
    script_drives({"local:9002": [str(tmp_path / "a")]})
    with monkeypatch.context() as patch:
        patch.setattr("socket.socket.bind", Mock(side_effect=OSError))  # not an address of ours
        assert is_refused()
    assert not is_refused()
    assert f'{tmp_path}/b"' in json.dumps(list_changes()[0])
