"""Lists what a running process has open."""

import os
from contextlib import suppress


def read_open_files(pid="self") -> dict[int, str]:
    """Returns the target of each descriptor."""
    found = {}
    for name in os.listdir(f"/proc/{pid}/fd"):
        with suppress(FileNotFoundError):  # closed since the listing
            found[int(name)] = os.readlink(f"/proc/{pid}/fd/{name}")
    return found
