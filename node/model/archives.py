"""Reads and writes the zip archives of IAM and bucket exports, with limits on size and file count."""

from __future__ import annotations

import io
import zipfile
import zlib
from collections.abc import Mapping

from node import limits
from node.config.text_files import encoding_from_bom
from node.errors import ClientError

# Files that operating systems add when a user unpacks and repacks an archive.
_ADDED = ("__MACOSX/", ".DS_Store", "Thumbs.db", "desktop.ini")


class InvalidArchive(ClientError):
    """The archive cannot be read."""

    code = "InvalidArchive"


def unpack_archive(raw: bytes) -> dict[str, str]:
    """Returns the text of each file in a zip archive by path. Raises InvalidArchive."""
    found: dict[str, str] = {}
    left = limits.ARCHIVE_UNPACKED_BYTES
    try:
        with zipfile.ZipFile(io.BytesIO(raw)) as archive:
            entries = archive.infolist()
            if len(entries) > limits.ARCHIVE_FILES:
                raise InvalidArchive(f"the archive has more than {limits.ARCHIVE_FILES} files")
            for entry in entries:
                name = entry.filename.replace("\\", "/")
                if entry.is_dir() or name.startswith(_ADDED) or name.endswith(_ADDED):
                    continue
                with archive.open(entry) as file:
                    data = file.read(left + 1)  # the declared size may be wrong
                left -= len(data)
                if left < 0:
                    most = limits.ARCHIVE_UNPACKED_BYTES // limits.MIB
                    raise InvalidArchive(f"the archive exceeds {most} MiB when unpacked")
                if name in found:
                    raise InvalidArchive(f"the archive contains {name} twice")
                found[name] = _decode_text(name, data)
    except zipfile.BadZipFile as error:
        raise InvalidArchive(
            f"this is not a complete zip archive ({error}): copy or export it again"
        ) from None
    except (zlib.error, EOFError, OSError, NotImplementedError, RuntimeError) as error:
        raise InvalidArchive(f"the archive cannot be unpacked: {error}") from None
    return found


def pack_archive(files: Mapping[str, str]) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    return buffer.getvalue()


def _decode_text(name: str, data: bytes) -> str:
    """Decodes a file. An editor may have saved it with a byte order mark or as UTF-16."""
    try:
        return data.decode(encoding_from_bom(data) or "utf-8")
    except UnicodeDecodeError:
        raise InvalidArchive(f"{name} in the archive is not UTF-8") from None
