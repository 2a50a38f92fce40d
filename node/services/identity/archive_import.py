"""Imports an IAM archive, authorizing each step as the IAM action that it corresponds to."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from iam.errors import AuthError
from iam.import_corrections import plan_corrections_in_steps
from iam.imports import ImportPlan, ImportStep, OutdatedPolicy
from iam.ldap_imports import plan_import_with_ldap
from iam.model import Directory
from iam.row_map import Steps, run_steps
from node.base.errors import CodedError
from node.base.model.archives import require_small_archive
from node.services.identity import minio_archive
from node.services.identity.steps import iter_in_steps, run_in_steps

_MAX_LISTED = 20  # problems listed in one error message
_PLANS_IN_STEPS = 3  # after as many concurrent changes, an import is planned without a pause


class _DirectoryChanged(Exception):
    def __init__(self, directory: Directory) -> None:
        self.directory = directory


class AuthorizedDirectory(Protocol):
    now_s: float
    root_key: str
    store_id: str

    @property
    def directory(self) -> Directory: ...
    def is_allowed(self, action: str, **given: str) -> bool: ...
    async def update(self, modify: Callable[[Directory], Directory]) -> Directory: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportResult:
    """The steps performed (or planned, in a dry run), the items that cannot be imported, and the conflicts."""

    steps: tuple[ImportStep, ...]
    lost: tuple[str, ...]
    conflicts: tuple[str, ...]
    differences: tuple[str, ...] = ()


async def import_archive(
    identities: AuthorizedDirectory, archive: bytes, *, root: str, partial: bool, dry_run: bool
) -> ImportResult:
    """Imports the archive atomically. Raises InvalidArchive, AuthError, or a CodedError that lists the problems.

    `root` is the source server's root user. `partial` skips items that cannot be imported instead of failing.
    """
    _authorize_unpacking(identities, archive)
    export, problems = minio_archive.read_archive(
        archive, identities.directory, identities.store_id
    )

    def planned(directory: Directory) -> Steps[ImportPlan]:
        return plan_import_with_ldap(directory, export, root, identities.root_key, identities.now_s)

    found = await _authorize_plan(identities, await run_in_steps(planned(identities.directory)))
    lost = (*problems, *found.lost)
    conflicts = (*found.conflicts, *map(_describe_outdated_policy, found.outdated))
    if not dry_run:
        _raise_if_problems("these items conflict with existing identities", conflicts)
        if not partial:
            _raise_if_problems("these items cannot be imported and would be left out", lost)
        await _apply_plan(identities, found, planned)
    differences = (*found.surplus, *found.differences)
    return ImportResult(steps=found.steps, lost=lost, conflicts=conflicts, differences=differences)


async def correct_imported_policies(
    identities: AuthorizedDirectory, archive: bytes, *, root: str, dry_run: bool
) -> ImportResult:
    """Replaces the policies of the archive that are stored as an earlier version translated them, in one change."""
    _authorize_unpacking(identities, archive)
    export, _ = minio_archive.read_archive(archive, identities.directory, identities.store_id)

    def planned(directory: Directory) -> Steps[ImportPlan]:
        return plan_corrections_in_steps(directory, export, root, identities.now_s)

    found = await _authorize_plan(identities, await run_in_steps(planned(identities.directory)))
    if not dry_run:
        await _apply_plan(identities, found, planned)
    return ImportResult(
        steps=found.steps, lost=(), conflicts=found.conflicts, differences=found.differences
    )


def _authorize_unpacking(identities: AuthorizedDirectory, archive: bytes) -> None:
    if not (
        identities.is_allowed("iam:CreateUser", UserName="*")
        or identities.is_allowed("iam:CreatePolicyVersion", PolicyName="*")
    ):
        require_small_archive(archive, "iam:CreateUser or iam:CreatePolicyVersion for every name")


async def _authorize_plan(identities: AuthorizedDirectory, found: ImportPlan) -> ImportPlan:
    async for step in iter_in_steps(found.steps):
        if not identities.is_allowed(step.action, **step.given):
            raise AuthError(
                "AccessDenied", f"not authorized to create the {step.said} ({step.action})"
            )
    return found


async def _apply_plan(
    identities: AuthorizedDirectory,
    found: ImportPlan,
    planned: Callable[[Directory], Steps[ImportPlan]],
) -> None:
    base, plan, plans = identities.directory, found, 1

    def modify(directory: Directory) -> Directory:
        is_current = directory.rows is base.rows
        if not is_current and plans < _PLANS_IN_STEPS:
            raise _DirectoryChanged(directory)
        again = plan if is_current else run_steps(planned(directory))
        if (again.steps, again.conflicts) != (found.steps, found.conflicts):
            raise CodedError(
                "OperationAborted", "identities were changed during the import; run it again"
            )
        return again.directory

    while found.steps:
        try:
            await identities.update(modify)
            return
        except _DirectoryChanged as changed:
            base, plans = changed.directory, plans + 1
            plan = await run_in_steps(planned(base))


def _describe_outdated_policy(found: OutdatedPolicy) -> str:
    what = "the policy of the access key" if found.owner else "the policy"
    return (
        f"{what} {found.name!r} was imported by an earlier version and grants different "
        "permissions than in MinIO: run `holdfast iam correct` to replace it"
    )


def _raise_if_problems(why: str, found: tuple[str, ...]) -> None:
    if found:
        more = f"; and {len(found) - _MAX_LISTED} more" if len(found) > _MAX_LISTED else ""
        listed = "; ".join(found[:_MAX_LISTED])
        raise CodedError("ImportRefused", f"nothing was changed: {why}: {listed}{more}")
