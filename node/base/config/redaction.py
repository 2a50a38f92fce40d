"""Keeps secrets out of messages that quote a URL or a path."""

from __future__ import annotations

import os
import re

PEM_START = "-----BEGIN "


def strip_url_credentials(url: str) -> str:
    """Removes all between the scheme and the last @, because a password in a malformed URL may contain anything."""
    return re.sub(r"\A(\w+://)?.*@", r"\1", url, flags=re.DOTALL)


def describe_secret_file(path: str) -> str:
    """Returns the path if it or its folder exists. Otherwise the user may have given the secret instead of its file."""
    folder = os.path.dirname(path)
    is_path = os.path.lexists(path) or (folder.strip("/") and os.path.isdir(folder))
    return path if is_path else "the file that it names"
