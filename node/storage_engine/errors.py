"""DriveError, the storage engine's exception, which is returned to the node as a Failed reply."""

from __future__ import annotations

import errno
import os
import shlex
import traceback

from node.base.protocol.drive_ops import DriveFault, Failed

CATALOG_DAMAGE = frozenset({DriveFault.CORRUPT, DriveFault.ROLLED_BACK})
NO_SPACE_ERRORS = (errno.ENOSPC, errno.EDQUOT)


def mentions_no_space(detail: str) -> bool:
    """RocksDB has no error code for a full file system or an exceeded quota."""
    return any(os.strerror(number) in detail for number in NO_SPACE_ERRORS)


class DriveError(Exception):
    """A failed drive operation. `condemns` takes the drive out of service until it is verified again."""

    def __init__(self, fault: DriveFault, detail: str = "", *, condemns: bool = False) -> None:
        super().__init__(f"{fault}: {detail}")
        self.fault = fault
        self.detail = detail
        self.condemns = condemns

    @property
    def lacks_space(self) -> bool:
        return self.fault is DriveFault.NO_SPACE or mentions_no_space(self.detail)

    def to_reply(self) -> Failed:
        return Failed(str(self.fault), self.detail)


class UnsupportedCatalogError(DriveError):
    """The catalog is intact but from a newer release, so no remedy for damage applies."""


def add_remedy(error: DriveError, path: str, *, no_parity: bool) -> DriveError:
    """Adds what the operator should do to an error that reports a damaged catalog. Returns others unchanged."""
    fault = error.fault
    if fault not in CATALOG_DAMAGE or isinstance(error, UnsupportedCatalogError):
        return error
    if no_parity:
        fault = DriveFault.CORRUPT  # the node would try to rebuild a rolled-back drive
        remedy = (
            "no other drive has its data: keep its files, stop the node and run "
            f"`holdfast drive salvage {shlex.quote(path)}`"
        )
    elif fault is DriveFault.ROLLED_BACK:
        remedy = "it will be rebuilt as soon as the other drives of its erasure set allow it"
    else:
        remedy = "rebuild the drive with `holdfast drive rebuild`"
    return DriveError(fault, f"{error.detail}; {remedy}", condemns=error.condemns)


def from_os_error(error: OSError, action: str, *, writing: bool) -> DriveError:
    """Converts an OSError. A read error affects only one file, but a write error condemns the drive."""
    detail = f"{action}: {error.strerror or error}"
    if error.errno in NO_SPACE_ERRORS:
        return DriveError(DriveFault.NO_SPACE, detail)
    if error.errno == errno.ENOENT:
        return DriveError(DriveFault.NOT_FOUND, detail)
    return DriveError(
        DriveFault.IO, detail, condemns=writing or error.errno in (errno.EROFS, errno.ENODEV)
    )


def release_frames(error: BaseException | None) -> None:
    """Call it on an error that is kept: a cursor in its traceback would keep a closed catalog locked."""
    while error is not None:
        traceback.clear_frames(error.__traceback__)
        error = error.__context__
