"""Taking in the identities of an archive, whichever way it comes: each part judged as the deed that it is."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from iam.errors import AuthError
from iam.imports import Deed, Plan, plan
from iam.model import Directory
from node.errors import CodedError
from node.identity import exports

_TOLD = 20  # of what stands against an import, in one message


class Allowed(Protocol):
    """The identities of the caller's account, and what he may do to them (node.query.inside)."""

    now_s: float
    root_key: str

    @property
    def directory(self) -> Directory: ...
    def may(self, action: str, **given: str) -> bool: ...
    async def change(self, modify: Callable[[Directory], Directory]) -> Directory: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Import:
    """What was done, or would be; what has no counterpart here; and what exists here and means something else."""

    deeds: tuple[Deed, ...]
    lost: tuple[str, ...]
    conflicts: tuple[str, ...]


async def take_in(
    allowed: Allowed, archive: bytes, *, root: str, partial: bool, dry_run: bool
) -> Import:
    """All of it in one change, or nothing: InvalidArchive, AuthError, or a CodedError that names what is in the way.

    `root`: the name of the root there. `partial`: also where something has no counterpart.
    """
    export, strange = exports.read(archive)

    def planned(directory: Directory) -> Plan:
        return plan(directory, export, root=root, root_key=allowed.root_key, now_s=allowed.now_s)

    found = planned(allowed.directory)
    for deed in found.deeds:
        if not allowed.may(deed.action, **deed.given):
            raise AuthError("AccessDenied", f"you may not make the {deed.said} ({deed.action})")
    lost = (*strange, *found.lost)
    if not dry_run:
        _refuse("this exists here and means something else", found.conflicts)
        if not partial:
            _refuse("this has no counterpart here, and would be left out", lost)

        def modify(directory: Directory) -> Directory:
            again = planned(directory)
            if (again.deeds, again.conflicts) != (found.deeds, found.conflicts):
                raise CodedError(
                    "OperationAborted", "others changed identities meanwhile: import again"
                )
            return again.directory

        if found.deeds:
            await allowed.change(modify)
    return Import(deeds=found.deeds, lost=lost, conflicts=found.conflicts)


def _refuse(why: str, found: tuple[str, ...]) -> None:
    if found:
        more = f"; and {len(found) - _TOLD} more" if len(found) > _TOLD else ""
        said = "; ".join(found[:_TOLD])
        raise CodedError("ImportRefused", f"nothing was changed: {why}: {said}{more}")
