"""Reads files of NAME=VALUE lines, as systemd, Docker and a shell's `source` do."""

from __future__ import annotations

import re
from pathlib import Path

from node.base.config import text_files

# The files in each drive with the secrets that a node generated (node.app.launch.secrets_file)
SECRETS_NAME, SPARE_SECRETS_NAME = "holdfast.env", "holdfast.env.copy"
_ASSIGNMENT = re.compile(r"(?:export\s+)?([A-Za-z_][A-Za-z0-9_]*)\s*=\s*(.*)")
_QUOTED = re.compile(r"""(["'])(.*?)\1(?:\s+#.*)?""")


def read_env_file(path: Path) -> dict[str, str]:
    """Returns the variables. Raises OSError or ValueError, which never quotes a line: it may hold a secret."""
    return parse_env_text(text_files.read(path))


def parse_env_text(content: str) -> dict[str, str]:
    variables = {}
    for number, line in enumerate(content.split("\n"), start=1):
        text = line.strip()
        if not text or text.startswith("#"):
            continue
        assignment = _ASSIGNMENT.fullmatch(text)
        if assignment is None:
            raise ValueError(f"line {number} is not of the form NAME=VALUE")
        quoted = _QUOTED.fullmatch(assignment[2])
        variables[assignment[1]] = quoted[2] if quoted else assignment[2]
    return variables
