"""Tests that the console's vendored libraries match their recorded checksums and include their licences."""

from __future__ import annotations

import hashlib

from tests import ROOT

VENDOR = ROOT / "node/api/console/static/vendor"


def test_vendored_files_match_their_checksums() -> None:
    lines = (VENDOR / "SOURCES.txt").read_text("utf-8").splitlines()
    named = {name: digest for digest, name, _ in map(str.split, lines[1:])}
    there = {
        path.name: hashlib.sha256(path.read_bytes()).hexdigest()
        for path in VENDOR.iterdir()
        if path.name != "SOURCES.txt"
    }
    assert named == there
    sources = {source for *_, source in map(str.split, lines[1:])}
    licences = [name for name in named if name.endswith(".LICENSE.txt")]
    assert len(licences) == len(sources)
