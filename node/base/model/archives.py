"""Reads and writes the zip archives of IAM and bucket exports, with limits on size and file count."""

from __future__ import annotations

import io
import zipfile
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from iam.errors import AuthError
from node.base import limits
from node.base.config.text_files import encoding_from_bom
from node.base.errors import ClientError

# Files that operating systems add when a user unpacks and repacks an archive.
_ADDED = ("__MACOSX/", ".DS_Store", "Thumbs.db", "desktop.ini")
# zipfile does not limit the output of bzip2 and LZMA.
_METHODS = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)
_ENTRY_SIGNATURE = b"PK\x01\x02"


class InvalidArchive(ClientError):
    """The archive cannot be read."""

    code = "InvalidArchive"


def unpack_archive(raw: bytes) -> dict[str, str]:
    """Returns the text of each file in a zip archive by path. Raises InvalidArchive."""
    found: dict[str, str] = {}
    with _open_archive(raw) as archive:
        entries = _list_files(archive)
        if sum(entry.file_size for _, entry in entries) > limits.ARCHIVE_UNPACKED_BYTES:
            most = limits.ARCHIVE_UNPACKED_BYTES // limits.MIB
            raise InvalidArchive(f"the archive exceeds {most} MiB when unpacked")
        if sum(entry.compress_size for _, entry in entries) > len(raw):
            raise zipfile.BadZipFile("its files overlap")
        for name, entry in entries:
            if name in found:
                raise InvalidArchive(f"the archive contains {name} twice")
            if entry.compress_type not in _METHODS:
                raise InvalidArchive(
                    f"{name} in the archive is not compressed with Deflate: pack it again with `zip -r`"
                )
            with archive.open(entry) as file:
                # A file that is longer than declared ends here, and fails its checksum.
                found[name] = _decode_text(name, file.read(entry.file_size + 1))
    if sum(map(_count_json_values, found.values())) > limits.ARCHIVE_JSON_VALUES:
        raise InvalidArchive(f"the archive has more than {limits.ARCHIVE_JSON_VALUES} JSON values")
    return found


def require_small_archive(raw: bytes, missing_permission: str) -> None:
    """Raises AuthError, without unpacking anything, unless the archive is cheap to read.

    It is for a caller whose permissions depend on the names inside the archive.
    """
    most = limits.RESTRICTED_ARCHIVE_BYTES
    if len(raw) <= most:
        with _open_archive(raw) as archive:
            if sum(entry.file_size for _, entry in _list_files(archive)) <= most:
                return
    raise AuthError(
        "AccessDenied",
        f"Access Denied: importing more than {most // limits.MIB} MiB requires {missing_permission}",
    )


@contextmanager
def _open_archive(raw: bytes) -> Iterator[zipfile.ZipFile]:
    # zipfile builds every entry when it opens an archive, whatever number the archive declares.
    if raw.count(_ENTRY_SIGNATURE) > limits.ARCHIVE_FILES:
        raise InvalidArchive(f"the archive has more than {limits.ARCHIVE_FILES} files")
    try:
        with zipfile.ZipFile(io.BytesIO(raw)) as archive:
            yield archive
    except zipfile.BadZipFile as error:
        raise InvalidArchive(
            f"this is not a complete zip archive ({error}): copy or export it again"
        ) from None
    except (zlib.error, EOFError, OSError, RuntimeError, ValueError, OverflowError) as error:
        raise InvalidArchive(f"the archive cannot be unpacked: {error}") from None


def _list_files(archive: zipfile.ZipFile) -> list[tuple[str, zipfile.ZipInfo]]:
    named = [(entry.filename.replace("\\", "/"), entry) for entry in archive.infolist()]
    if not all(name for name, _ in named):
        raise zipfile.BadZipFile("a file has no name")
    return [
        (name, entry)
        for name, entry in named
        if not (name.startswith(_ADDED) or name.endswith(("/", *_ADDED)))
    ]


def _count_json_values(text: str) -> int:
    """Estimates the values from above. An object counts thrice, as does an escape, which may hide one in a string."""
    return text.count(",") + text.count("[") + 3 * (text.count("{") + text.count("\\u00"))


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
