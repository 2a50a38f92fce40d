"""Leaves tests that run no product code to the full run, until one of their inputs changes."""

import hashlib
from pathlib import Path


def read_passed(record):
    """Returns the digest of each file in a record, which is the output of `sha256sum` in the record's folder."""
    lines = Path(record).read_text().splitlines()
    return {(record.parent / name).resolve(): digest for digest, name in map(str.split, lines)}


def is_unchanged(record, folder=None):
    """Returns whether all files in the record still match it, and `folder` has no others."""
    passed = read_passed(record)
    if folder and any(
        path.is_file() and path.resolve() not in passed for path in folder.rglob("*")
    ):
        return False
    return all(
        path.is_file() and hashlib.sha256(path.read_bytes()).hexdigest() == digest
        for path, digest in passed.items()
    )
