"""Corrects the policies that an earlier Holdfast version mistranslated when it imported them."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from .imports import IamExport, ImportPlan, ImportStep, plan_import_in_steps
from .model import AccessKey, Directory
from .row_map import Steps, run_steps


def plan_corrections(
    directory: Directory, export: IamExport, *, root: str, now_s: float
) -> ImportPlan:
    """Returns the replacements as `steps`. `conflicts` and `differences` name what the operator has to review."""
    return run_steps(plan_corrections_in_steps(directory, export, root, now_s))


def plan_corrections_in_steps(
    directory: Directory, export: IamExport, root: str, now_s: float
) -> Steps[ImportPlan]:
    found = yield from plan_import_in_steps(directory, export, root, "", now_s)
    policies = {each.name: each for each in found.outdated if not each.owner}
    keys = {each.name: each for each in found.outdated if each.owner}
    steps = [
        ImportStep("iam:CreatePolicyVersion", {"PolicyName": name}, f"policy {name}")
        for name in policies
    ]
    steps += [
        # Changing the policy of a key is as powerful as creating a key.
        ImportStep(
            "iam:CreateAccessKey", {"UserName": each.owner}, f"policy of the access key {name}"
        )
        for name, each in keys.items()
    ]
    edit = msgspec.structs.replace

    def correct_key(key: AccessKey) -> AccessKey:
        return edit(key, policy=keys[key.id].text) if key.id in keys else key

    users = (directory.user_index[name] for name in {each.owner for each in keys.values()})
    new_users = [
        edit(each, access_keys=tuple(map(correct_key, each.access_keys))) for each in users
    ]
    new_policies = [
        edit(directory.policy_index[name], document=each.text, changed_s=now_s)
        for name, each in policies.items()
    ]
    new = directory.with_changes(*new_users, *new_policies) if steps else directory
    return replace(
        found, directory=new, deeds=tuple(steps), lost=(), outdated=(), differences=found.surplus
    )
