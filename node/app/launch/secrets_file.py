"""Reads and writes one copy of holdfast.env, the file with the secrets that a node generated or received by joining.

The checksum is in a comment, so a shell and earlier releases can read the file. It is in the first line, so a truncated
file cannot pass for one that never had a checksum. It covers only the values, so it survives an editor's changes of
encoding, line endings, quotes and comments.

Commands read the file at each run, so the modules that only a node needs are imported late.
"""

from __future__ import annotations

import contextlib
import enum
import errno
import hashlib
import json
import os
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from node.base.config import text_files
from node.base.config.env_files import SECRETS_NAME, SPARE_SECRETS_NAME, parse_env_text
from node.base.limits import MAX_CONFIG_BYTES

FILE_NAMES = (SECRETS_NAME, SPARE_SECRETS_NAME)
# The key that the root password gave before `holdfast secrets separate`. It is no setting, so it is in a comment.
PASSWORD_KEK = "password_kek"
# The settings that a node received when it joined, as JSON. They are only defaults, so they too are in a comment.
INHERITED = "inherited"
STORED_AS_VARIABLES = ("root_user", "root_password", "cluster_secret")
_VARIABLES = {name: f"HOLDFAST_{name.upper()}" for name in STORED_AS_VARIABLES}
_CHECKSUM_LINE = re.compile(r"^# checksum (\S*)", re.MULTILINE)
_KEK_LINE = re.compile(r"^# previous key ([0-9a-f]{64})\s*$", re.MULTILINE)
_INHERITED_LINE = re.compile(r"^# inherited (\{.*\})\s*$", re.MULTILINE)
_ADVICE = "# Do not edit: another cluster secret here makes users and keys unreadable. See docs/operate/secrets.md.\n"
_HEADER = (
    "# The secrets of this node. Back them up: its users and keys cannot be read without them.\n"
    "# Settings have no effect here. Put them in the environment, or in a file for `holdfast serve --config`.\n"
)


class CopyState(enum.IntEnum):
    """Ordered by how far the copy can be trusted."""

    MISSING = 0  # or without any value
    DAMAGED = 1
    UNCHECKED = 2  # has no checksum: from an earlier release, or edited
    INTACT = 3


@dataclass(frozen=True, slots=True)
class SecretsCopy:
    path: Path
    state: CopyState
    values: Mapping[str, str] = field(default_factory=dict, repr=False)  # by setting name
    text: str = field(default="", repr=False)
    problem: str = ""
    has_io_error: bool = False  # the drive may recover
    is_access_denied: bool = False


def read_copies(folder: str) -> list[SecretsCopy]:
    return [_read_copy(Path(folder, name)) for name in FILE_NAMES]


def _read_copy(path: Path) -> SecretsCopy:
    try:
        with path.open("rb") as file:
            with contextlib.suppress(OSError):  # the page cache would hide damage on the disk
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            text = text_files.decode(file.read(MAX_CONFIG_BYTES + 1))
        variables = parse_env_text(text)
        if inherited := _INHERITED_LINE.search(text):
            decode_inherited(inherited[1])
    except FileNotFoundError, NotADirectoryError:
        return SecretsCopy(path, CopyState.MISSING)
    except PermissionError:  # as after a restore with sudo
        quoted = shlex.quote(str(path))
        remedy = f"as root, run `chown {os.geteuid()} {quoted} && chmod 600 {quoted}`"
        problem = f"cannot be read by this user: {remedy}, and restart the node"
        return SecretsCopy(path, CopyState.DAMAGED, problem=problem, is_access_denied=True)
    except (OSError, ValueError) as error:
        return SecretsCopy(
            path,
            CopyState.DAMAGED,
            problem=f"cannot be read ({error})",
            has_io_error=isinstance(error, OSError),
        )
    values = {name: variables[key] for name, key in _VARIABLES.items() if variables.get(key)}
    if kek := _KEK_LINE.search(text):
        values[PASSWORD_KEK] = kek[1]
    if inherited:
        values[INHERITED] = inherited[1]
    if not (checksum := _CHECKSUM_LINE.search(text)):
        return SecretsCopy(path, CopyState.UNCHECKED if values else CopyState.MISSING, values, text)
    if checksum[1] != _compute_checksum(values):
        return SecretsCopy(path, CopyState.DAMAGED, values, text, "does not match its checksum")
    return SecretsCopy(path, CopyState.INTACT, values, text)


def repair_copy(copy: SecretsCopy, values: Mapping[str, str]) -> bool:
    """Makes the file an intact copy of `values`, durably. Returns whether it lacked them. Raises OSError."""
    from node.storage_engine import folder_files

    if copy.is_access_denied:  # it may be the only copy of the right secret
        raise PermissionError(errno.EACCES, f"{copy.path.name} {copy.problem}")
    first_line = f"# checksum {_compute_checksum(values)}\n"
    owner = copy.path.with_name(folder_files.FORMAT_NAME)
    if copy.values == values and copy.state >= CopyState.UNCHECKED:
        if copy.state is CopyState.UNCHECKED:  # keeps the operator's own lines
            text = first_line + _ADVICE + copy.text.replace(_ADVICE, "")
            write_private_file(copy.path, text.encode(), owner)
        return False
    if any(not values.get(name, "").startswith(text) for name, text in copy.values.items()):
        # This may be an edit, or the last copy of another node's secrets.
        name = f"{SECRETS_NAME}.replaced-{_compute_checksum(copy.values)}"
        write_private_file(copy.path.with_name(name), copy.text.encode(), owner)
    lines = [first_line, _ADVICE, _HEADER]
    if PASSWORD_KEK in values:
        lines.append(f"# previous key {values[PASSWORD_KEK]}\n")
    if INHERITED in values:
        lines.append(f"# inherited {values[INHERITED]}\n")
    lines += [_format_assignment(key, values[n]) for n, key in _VARIABLES.items() if n in values]
    write_private_file(copy.path, "".join(lines).encode(), owner)
    return True


def decode_inherited(text: str) -> dict[str, str]:
    """Raises ValueError. Omits settings that this version does not know."""
    from node.base.config.declarations import BY_NAME

    return {name: str(value) for name, value in json.loads(text).items() if name in BY_NAME}


def can_store(text: str) -> bool:
    """Returns whether this module and a shell both read the value back unchanged."""
    return text.isprintable() and not ("'" in text and re.search(r'["$`\\]', text))


def _format_assignment(variable: str, text: str) -> str:
    quote = "" if re.fullmatch(r"[\w@%+=:,./-]+", text) else '"' if "'" in text else "'"
    return f"{variable}={quote}{text}{quote}\n"


def write_private_file(path: Path, data: bytes, owned_like: Path, mode: int = 0o600) -> None:
    """Replaces the file atomically and durably. Under sudo, `owned_like` keeps it readable for the node."""
    from node.storage_engine import folder_files

    temporary = path.with_name(f"{path.name}.new")
    temporary.unlink(missing_ok=True)
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        with contextlib.suppress(OSError):  # there is no such file yet, or this user is not root
            model = owned_like.stat()
            os.fchown(file.fileno(), model.st_uid, model.st_gid)
            os.fchmod(file.fileno(), mode)
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    folder_files.sync_directory(str(path.parent))


def _compute_checksum(values: Mapping[str, str]) -> str:
    lines = "".join(f"{name}={text}\n" for name, text in sorted(values.items()))
    return hashlib.sha256(lines.encode()).hexdigest()[:16]
