"""The zip container of an import. It is refused with InvalidArchive, or its files survive packing them again."""

import io
import zipfile

from node.base import limits
from node.base.model.archives import InvalidArchive, pack_archive, unpack_archive


def zipped(method, zip64=False):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, data in (("a/users.json", b"{}" * 20), ("é", "x".encode("utf-16"))):
            entry = zipfile.ZipInfo(name)
            entry.compress_type = method
            with archive.open(entry, "w", force_zip64=zip64) as file:
                file.write(data)
    return buffer.getvalue()


METHODS = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA)
SEEDS = [*map(zipped, METHODS), zipped(zipfile.ZIP_DEFLATED, zip64=True)]
TOKENS = [b"PK\1\2", b"PK\3\4", b"PK\5\6", b"PK\6\6", b"PK\6\7", b"\xff" * 4, b"\1\0\x08\0"]
FINDINGS = {
    "file without a name": SEEDS[0].replace(b"a/users", b"\0/users"),
    "name that is not UTF-8": SEEDS[0].replace("é".encode(), b"\xff\xff"),
    "negative offset": SEEDS[0][10:],
}


def check(data):
    try:
        files = unpack_archive(data)
    except InvalidArchive:
        return
    assert sum(map(len, files.values())) <= limits.ARCHIVE_UNPACKED_BYTES
    assert unpack_archive(pack_archive(files)).keys() == files.keys()
