"""Archives that another server gave out: files by their names, read within bounds, and written."""

from __future__ import annotations

import io
import zipfile
import zlib
from collections.abc import Mapping

from node import limits
from node.config.text_files import encoding_of
from node.errors import ClientError

# What systems add when a folder is packed again after a look into it.
_ADDED = ("__MACOSX/", ".DS_Store", "Thumbs.db", "desktop.ini")


class InvalidArchive(ClientError):
    """The archive cannot be read."""

    code = "InvalidArchive"


def unpack(raw: bytes) -> dict[str, str]:
    """The texts of a zip archive by their paths. InvalidArchive says what is wrong with it, and what to do."""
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
                    data = file.read(left + 1)  # what it says of its size may be wrong
                left -= len(data)
                if left < 0:
                    most = limits.ARCHIVE_UNPACKED_BYTES // limits.MIB
                    raise InvalidArchive(
                        f"the archive has more than {most} MiB when it is unpacked"
                    )
                if name in found:
                    raise InvalidArchive(f"the archive has {name} twice")
                found[name] = _text(name, data)
    except zipfile.BadZipFile as error:
        raise InvalidArchive(
            f"this is no whole zip archive ({error}): copy it again, or export it again"
        ) from None
    except (zlib.error, EOFError, OSError, NotImplementedError, RuntimeError) as error:
        raise InvalidArchive(f"the archive cannot be unpacked: {error}") from None
    return found


def pack(files: Mapping[str, str]) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, text in files.items():
            archive.writestr(name, text)
    return buffer.getvalue()


def _text(name: str, data: bytes) -> str:
    """Editors write marks and UTF-16 as well."""
    try:
        return data.decode(encoding_of(data) or "utf-8")
    except UnicodeDecodeError:
        raise InvalidArchive(f"{name} in the archive is not UTF-8") from None
