"""Checks that this machine has what a configured broker needs: its optional library, and its files."""

from __future__ import annotations

import os
import shlex
import sys
from importlib.util import find_spec

from node.base.config.brokers import KINDS, BrokerConfig
from node.base.config.redaction import describe_secret_file


def describe_missing_requirement(broker: BrokerConfig) -> str:
    """Returns a text that follows "the broker NAME", or "" if nothing is missing."""
    libraries = KINDS[broker.kind].libraries
    if not all(map(_is_installed, libraries)):
        installer = [sys.executable, "-m", "pip", "install"]
        if find_spec("pip") is None:  # as in the environments that uv creates
            installer = ["uv", "pip", "install", "--python", sys.executable]
        command = shlex.join([*installer, *libraries])
        return f"needs a library that is not installed, or has another version; run: {command}"
    for option, path in broker.options.items():
        if option.endswith("_file") and path and not _is_readable(path):
            return f"has the option {option}, but {describe_secret_file(path)} cannot be read"
    return ""


def _is_installed(requirement: str) -> bool:
    """Takes NAME~=X.Y.Z, and compares X.Y."""
    from importlib import metadata  # imported late, because every command loads this module

    name, _, wanted = requirement.partition("~=")
    try:
        return metadata.version(name).split(".")[:2] == wanted.split(".")[:2]
    except metadata.PackageNotFoundError:
        return False


def _is_readable(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.R_OK)
