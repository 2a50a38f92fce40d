"""The link to a standby as the IAM directory's document holds it, and the changes that it rules out.

It is stored beside the identities and not among them, so no backup, export or listing can contain it.
"""

from __future__ import annotations

import msgspec

from iam.errors import CorruptDirectory
from node.base.errors import CodedError, Unavailable
from node.base.model.standby import Role, StandbyLink


class StoredLink(msgspec.Struct, frozen=True, kw_only=True):
    link: StandbyLink
    copied_version: int = -1  # of the primary's identities that were last copied in this term

    def __repr__(self) -> str:
        return f"StoredLink({self.link.role}, term={self.link.term})"


class IdentitiesReadOnly(CodedError):
    def __init__(self, link: StandbyLink) -> None:
        where = f" at {link.peer_urls[0]}" if link.peer_urls else ""
        super().__init__(
            "AccessDenied",
            f"This store is a read-only standby. Change identities on the primary{where}.",
        )


def encode_link(stored: StoredLink | None) -> bytes:
    return b"" if stored is None else msgspec.msgpack.encode(stored)


def decode_link(data: bytes) -> StoredLink | None:
    try:
        return msgspec.msgpack.decode(data, type=StoredLink) if data else None
    except msgspec.DecodeError as error:
        raise CorruptDirectory(f"the link to the standby cannot be read: {error}") from None


def require_primary(stored: StoredLink | None) -> None:
    """Raises IdentitiesReadOnly at a standby, and Unavailable during a planned switch."""
    if stored is None or stored.link.role is Role.PRIMARY:
        return
    if stored.link.role is Role.PAUSED:
        raise Unavailable("this store takes no changes while its standby is being promoted")
    raise IdentitiesReadOnly(stored.link)
