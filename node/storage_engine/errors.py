"""DriveError, the storage engine's exception, which is returned to the node as a Failed reply."""

from __future__ import annotations

import errno

from node.base.protocol.drive_ops import DriveFault, Failed


class DriveError(Exception):
    """A failed drive operation. `condemns` takes the drive out of service until it is verified again."""

    def __init__(self, fault: DriveFault, detail: str = "", *, condemns: bool = False) -> None:
        super().__init__(f"{fault}: {detail}")
        self.fault = fault
        self.detail = detail
        self.condemns = condemns

    def to_reply(self) -> Failed:
        return Failed(str(self.fault), self.detail)


def from_os_error(error: OSError, action: str, *, writing: bool) -> DriveError:
    """Converts an OSError. A read error affects only one file, but a write error condemns the drive."""
    detail = f"{action}: {error.strerror or error}"
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return DriveError(DriveFault.NO_SPACE, detail)
    if error.errno == errno.ENOENT:
        return DriveError(DriveFault.NOT_FOUND, detail)
    return DriveError(
        DriveFault.IO, detail, condemns=writing or error.errno in (errno.EROFS, errno.ENODEV)
    )
