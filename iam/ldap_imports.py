"""Extends the plan of an import (`iam.imports`) with the policies of LDAP users and groups.

A DN names the same entry on both servers, so a mapping that exists here is no conflict, and gains what it is missing.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace

import msgspec

from . import ldap_mappings
from .directory import check_limit
from .distinguished_names import is_dn
from .errors import GroupExists
from .foreign_policies import are_equivalent
from .imports import IamExport, ImportPlan, ImportStep, plan_import_in_steps
from .ldap_mappings import MappingKind, derive_mapping_name
from .model import Directory, Policy
from .policies import MAX_IMPORTED_ATTACHED, MAX_POLICIES
from .row_map import Steps

# Takes the place of a Deny that is lost. The members of an LDAP group are unknown, so they cannot be disabled.
DENY_ALL = "import-deny-all"
_DENY_ALL_TEXT = json.dumps(
    {"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Action": "*", "Resource": "*"}]}
)


def plan_import_with_ldap(
    directory: Directory, export: IamExport, root: str, root_key: str, now_s: float
) -> Steps[ImportPlan]:
    """Like `plan_import_in_steps`, which reports the mappings as lost."""
    wanted: dict[str, tuple[MappingKind, str]] = {}  # by the name here, which all spellings share
    policies: dict[str, tuple[str, ...]] = {}
    for (kind, dn), names in export.ldap_mappings.items():
        name = derive_mapping_name(MappingKind(kind), dn)
        wanted.setdefault(name, (MappingKind(kind), dn))
        policies[name] = tuple(dict.fromkeys((*policies.get(name, ()), *names)))
        yield
    mapped = {dn for _, dn in export.ldap_mappings}
    rest = replace(
        export,
        # The plan imports MinIO's built-in policies only if they are attached. No group can have these names.
        groups_have={**export.groups_have, **{f"/{name}": each for name, each in policies.items()}},
        others=tuple(name for name in export.others if name not in mapped),
    )
    plan = yield from plan_import_in_steps(directory, rest, root, root_key, now_s)
    planner = _MappingPlanner(plan, export.policies, now_s)
    for name, (kind, dn) in wanted.items():
        planner.import_mapping(kind, dn, policies[name])
        yield
    if wanted and not export.ours:
        planner.lost += [
            f"the policies of {name!r} for an LDAP group, because a built-in group has this name"
            for name in sorted(filter(is_dn, export.groups_have))
        ]
    return replace(
        plan,
        directory=planner.directory,
        deeds=(*plan.steps, *planner.steps),
        lost=(*plan.lost, *planner.lost),
        conflicts=(*plan.conflicts, *planner.conflicts),
        surplus=(*plan.surplus, *planner.surplus),
    )


class _MappingPlanner:
    def __init__(self, plan: ImportPlan, documents: Mapping[str, object], now_s: float) -> None:
        self.directory = plan.directory
        self._local_names = plan.policy_names
        self._may_deny = {
            name: '"Deny"' in json.dumps(document)
            for name, document in documents.items()
            if name not in plan.policy_names
        }
        self._now_s = now_s
        self.steps: list[ImportStep] = []
        self.lost: list[str] = []
        self.conflicts: list[str] = []
        self.surplus: list[str] = []

    def import_mapping(self, kind: MappingKind, dn: str, exported: tuple[str, ...]) -> None:
        what, local = f"the LDAP {kind} '{dn}'", self._local_names
        policies = [*dict.fromkeys(local[name] for name in exported if name in local)]
        existing = ldap_mappings.find_mapping(self.directory, kind, dn)
        here = existing.policies if existing else ()
        if lacking := [n for n in exported if n not in local and self._may_deny.get(n, True)]:
            reason = f"the policy {lacking[0]!r} is not imported and may deny"
            if here and DENY_ALL not in here:  # an administrator has decided what it may do
                self.lost.append(f"new policies of {what}: {reason}")
                return
            self.lost.append(
                f"the access of {what}, which is denied everything until you detach {DENY_ALL}: {reason}"
            )
            self._ensure_deny_all()
            policies.append(DENY_ALL)
        self.surplus += [
            f"{what} has the policy {each!r} here and not in the archive"
            for each in here
            if each not in policies
        ]
        if new := [each for each in dict.fromkeys(policies) if each not in here]:
            self._attach(kind, dn, what, new)

    def _attach(self, kind: MappingKind, dn: str, what: str, new: list[str]) -> None:
        name, before = derive_mapping_name(kind, dn), self.directory
        try:
            directory = ldap_mappings.ensure_mapping(before, kind, dn, self._now_s)
        except GroupExists:
            self.conflicts.append(f"the group {name!r} has the name that {what} needs")
            return
        if directory is not before:
            self.steps.append(ImportStep("iam:CreateGroup", {"GroupName": name}, what[4:]))
        mapping = directory.groups_without_members[name]
        policies = (*mapping.policies, *new)
        check_limit("attached policy", dn, len(policies) - 1, MAX_IMPORTED_ATTACHED)
        self.directory = directory.with_changes(msgspec.structs.replace(mapping, policies=policies))
        for each in new:
            given = {"GroupName": name, "PolicyName": each}
            self.steps.append(
                ImportStep("iam:AttachGroupPolicy", given, f"policy {each} for {what}")
            )

    def _ensure_deny_all(self) -> None:
        existing = self.directory.policy_index.get(DENY_ALL)
        if existing is None:
            check_limit("policy", DENY_ALL, len(self.directory.custom_policy_index), MAX_POLICIES)
            policy = Policy(name=DENY_ALL, document=_DENY_ALL_TEXT, created_s=self._now_s)
            self.directory = self.directory.with_changes(policy)
            given = {"PolicyName": DENY_ALL}
            self.steps.append(ImportStep("iam:CreatePolicy", given, f"policy {DENY_ALL}"))
        elif not are_equivalent(existing.document, _DENY_ALL_TEXT):
            self.conflicts.append(
                f"the policy {DENY_ALL!r} already exists with a different document"
            )
