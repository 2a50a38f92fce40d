"""Names the objects of the benchmarks."""

from __future__ import annotations

import hashlib


def name_key(number: int, *, in_order: bool = False) -> str:
    """Returns a name that looks random but is the same in every run, so that a later run finds the object.

    Names that are written in sorted order flatter a log-structured catalog, because it never has to merge its files.
    """
    if in_order:
        return f"{number:08d}"
    return hashlib.blake2b(b"%d" % number, digest_size=8).hexdigest()
