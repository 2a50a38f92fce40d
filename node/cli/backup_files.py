"""Reads passphrases, and reads and durably writes backup files. Problems raise ConfigError."""

from __future__ import annotations

import getpass
import os
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from node.base import file_lookup
from node.base.config import text_files
from node.base.errors import ConfigError
from node.base.limits import MIB, MIN_PASSWORD_CHARACTERS
from node.cli.terminal_output import print_line
from node.services.backup import encryption


def read_passphrase(file: Path | None, *, is_new: bool = False) -> str:
    """Returns the only line of `file` ("-" is standard input), or prompts without a file."""
    try:
        if file is None:
            passphrase = _prompt(is_new)
        else:
            text = text_files.read_stdin() if str(file) == "-" else text_files.read(file)
            passphrase = "\n".join(line for line in text.split("\n") if line.strip()) or text.strip(
                "\n"
            )
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot read the passphrase: {error}") from None
    if not passphrase or "\n" in passphrase:
        raise ConfigError("the passphrase must be exactly one line, and not empty")
    if is_new and len(passphrase) < MIN_PASSWORD_CHARACTERS:
        raise ConfigError(f"the passphrase needs at least {MIN_PASSWORD_CHARACTERS} characters")
    if is_new and passphrase != passphrase.strip():
        print_line(
            "warning: the passphrase begins or ends with white space, which is part of it", err=True
        )
    return passphrase


def _prompt(is_new: bool) -> str:
    if not sys.stdin.isatty():
        raise ConfigError("there is no terminal to ask for the passphrase: use --passphrase-file")
    passphrase = getpass.getpass("Passphrase: ")
    if is_new and getpass.getpass("Repeat the passphrase: ") != passphrase:
        raise ConfigError("the two passphrases differ: run the command again")
    return passphrase


def check_backup_path(path: Path) -> None:
    if str(path) == "-":
        raise ConfigError("name the backup file; `-` is accepted only for --passphrase-file")


def read_backup_file(path: Path) -> bytes:
    """Also reads a pipe. Raises InvalidBackup above the size limit."""
    try:
        with path.open("rb") as file:
            encryption.check_file_size(os.fstat(file.fileno()).st_size)
            data = bytearray(file.read(MIB))
            while data.startswith(encryption.MAGIC) and (chunk := file.read(MIB)):
                data += chunk
                encryption.check_file_size(len(data))
            return bytes(data)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from None


def write_backup_file(path: Path, data: bytes, cluster_id: str) -> None:
    """Replaces the file atomically with one that only its owner can read."""
    target = Path(os.path.realpath(path))
    try:
        if not _is_replaceable(path, cluster_id):
            raise ConfigError(
                f"{path} exists and is not a backup of this cluster; choose another name. If this cluster "
                "was restored from it, rename the file once the restore is complete"
            )
        descriptor, temporary = tempfile.mkstemp(dir=target.parent, prefix=".holdfast-backup-")
        try:
            with open(descriptor, "wb") as file:
                file.write(data)
                file.flush()
                os.fsync(descriptor)
            os.replace(temporary, target)
        except BaseException:
            with suppress(OSError):
                os.unlink(temporary)
            raise
        folder = os.open(target.parent, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}") from None


def _is_replaceable(path: Path, cluster_id: str) -> bool:
    """After a disaster, a scheduled backup of the new, empty cluster must not replace that of the lost one."""
    if not file_lookup.is_file(path):
        return not file_lookup.exists(path)
    with path.open("rb") as file:
        header = file.read(encryption.FILE_HEADER_BYTES)
    return not header or encryption.is_file_of_cluster(header, cluster_id)
