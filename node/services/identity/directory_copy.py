"""Copies all identities of one Holdfast cluster to another that has none. No I/O.

The copy keeps secrets and creation times, from which unique and canonical ids are derived, so trust policies and
bucket policies name the same principals afterwards. Master keys are copied by name only: migrated objects are
encrypted again, so the old keys' secrets need not leave their cluster.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from iam import master_keys, stored
from iam.entities import DirectoryDocument
from iam.errors import CorruptDirectory
from iam.model import Directory
from iam.row_documents import write_document
from iam.row_map import Steps, run_steps
from node.base.errors import CodedError
from node.base.limits import ARCHIVE_BYTES, MIB

_with = msgspec.structs.replace


def export_directory(directory: Directory) -> bytes:
    """Returns all identities with their secrets. Raises CodedError if they are too large for one import."""
    document = directory.to_document()
    names_only = tuple(_with(key, versions=()) for key in document.master_keys)
    data = stored.encode_document(_with(document, master_keys=names_only))
    if len(data) > ARCHIVE_BYTES:
        raise CodedError(
            "LimitExceeded", f"The identities exceed the limit of {ARCHIVE_BYTES // MIB} MiB."
        )
    return data


def read_export(data: bytes) -> Steps[Directory]:
    """Validates an export. Raises CodedError."""
    try:
        return (yield from stored.decode_in_steps(data))
    except CorruptDirectory as error:
        raise CodedError("InvalidArchive", str(error)) from None


def apply_export(
    here: Directory, exported: Directory, root_key: str, new_secret: Callable[[], bytes]
) -> Directory:
    """Returns `here` with the exported identities, or `here` itself if it has them. Raises CodedError."""
    ours, theirs = here.to_document(), exported.to_document()
    if theirs.account != ours.account:
        raise CodedError("InvalidArchive", "The export is not that of a whole cluster.")
    if root_key in exported.all_access_key_ids:
        raise CodedError(
            "ImportRefused",
            f"Nothing was changed: the access key {root_key!r} is the root user of this cluster.",
        )
    if _identities_only(ours) != _identities_only(theirs):
        if _identities_only(ours) != DirectoryDocument():
            raise CodedError(
                "ImportRefused",
                "Nothing was changed: this cluster has identities of its own, or those of the source "
                "have changed since they were copied.",
            )
        merged = _with(theirs, version=ours.version + 1, master_keys=ours.master_keys)
        here = here.with_rows(run_steps(write_document(here.rows, merged)))
    for key in theirs.master_keys:
        here = master_keys.create(here, key.name, new_secret())
    return here


def _identities_only(document: DirectoryDocument) -> DirectoryDocument:
    return _with(document, version=0, master_keys=())
