"""Corrects the policies that an earlier Holdfast version mistranslated when it imported them."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from .directory import build_next_version
from .imports import IamExport, ImportPlan, ImportStep, plan_import
from .model import AccessKey, Directory, Policy


def plan_corrections(
    directory: Directory, export: IamExport, *, root: str, now_s: float
) -> ImportPlan:
    """Returns the replacements as `deeds`. `conflicts` and `differences` name what the operator has to review."""
    found = plan_import(directory, export, root=root, root_key="", now_s=now_s)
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

    def correct_policy(old: Policy) -> Policy:
        outdated = policies.get(old.name)
        return old if outdated is None else edit(old, document=outdated.text, changed_s=now_s)

    users = (edit(u, access_keys=tuple(map(correct_key, u.access_keys))) for u in directory.users)
    new = build_next_version(
        directory, policies=tuple(map(correct_policy, directory.policies)), users=tuple(users)
    )
    new = new if steps else directory
    return replace(
        found, directory=new, deeds=tuple(steps), lost=(), outdated=(), differences=found.surplus
    )
