"""Policies as MinIO and RustFS have them, said in the names that actions have here.

Their language is AWS's, with actions of their own for the cluster and for identities, which AWS and Holdfast name
otherwise. These have no resources there; here they concern "*". What a policy gives never grows by the translation: an
action without a counterpart is left out and told.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from .actions import KNOWN
from .effects import parse_new
from .errors import MalformedPolicy

_S3 = "arn:aws:s3:::*"
_EVERYTHING = ("admin:*", "iam:*", "kms:*")
_KEYS = "iam:CreateAccessKey"

# What their actions are here; "" for what nobody does.
_ADMIN: Mapping[str, str] = {
    "Heal": "admin:GetRepair admin:PauseRepair admin:GetCensus admin:StartCensus",
    "StorageInfo": "admin:GetCluster",
    "ServerInfo": "admin:GetCluster",
    "DataUsageInfo": "admin:ListBuckets",
    "OBDInfo": "admin:GetCluster",
    "ForceUnlock": "admin:ReleaseLock",
    "TopLocksInfo": "admin:ListLocks",
    "ServerTrace": "admin:GetTrace",
    "ConsoleLog": "admin:GetLogs",
    "ServiceRestart": "admin:RestartNode",
    "ServiceStop": "admin:StopNode",
    "KMSCreateKey": "kms:CreateKey",
    "KMSKeyStatus": "kms:ListKeys",
    "CreateUser": f"iam:CreateUser iam:DeleteAccessKey {_KEYS}",
    "DeleteUser": "iam:DeleteUser",
    "ListUsers": "iam:ListUsers iam:ListAttachedUserPolicies iam:ListAccessKeys",
    "GetUser": "iam:GetUser iam:ListAttachedUserPolicies iam:ListGroupsForUser",
    "EnableUser": "iam:SetUserEnabled",
    "DisableUser": "iam:SetUserEnabled",
    "CreateServiceAccount": _KEYS,
    "UpdateServiceAccount": f"iam:UpdateAccessKey iam:DeleteAccessKey {_KEYS}",
    "RemoveServiceAccount": "iam:DeleteAccessKey",
    "ListServiceAccounts": "iam:ListAccessKeys",
    "AddUserToGroup": "iam:CreateGroup iam:AddUserToGroup",
    "RemoveUserFromGroup": "iam:DeleteGroup iam:RemoveUserFromGroup",
    "GetGroup": "iam:GetGroup iam:ListAttachedGroupPolicies",
    "ListGroups": "iam:ListGroups",
    "CreatePolicy": "iam:CreatePolicy iam:CreatePolicyVersion",
    "DeletePolicy": "iam:DeletePolicy",
    "GetPolicy": "iam:GetPolicyVersion iam:ListPolicies",
    "ListUserPolicies": "iam:ListPolicies",
    "AttachUserOrGroupPolicy": "iam:AttachUserPolicy iam:DetachUserPolicy iam:AttachGroupPolicy iam:DetachGroupPolicy",
    "UpdatePolicyAssociation": "iam:AttachUserPolicy iam:DetachUserPolicy iam:AttachGroupPolicy iam:DetachGroupPolicy",
    "SetBucketQuota": "admin:SetBucketQuota",
    "GetBucketQuota": "admin:ListBuckets",
    **dict.fromkeys(
        """
        BandwidthMonitor Profiling InspectData LicenseInfo ServerUpdate ServiceFreeze ConfigUpdate
        ListTemporaryAccounts EnableGroup DisableGroup SetBucketTarget GetBucketTarget ReplicationDiff
        ImportBucketMetadata ExportBucketMetadata SetTier ListTier ExportIAM ImportIAM ListBatchJobs DescribeBatchJob
        StartBatchJob CancelBatchJob GenerateBatchJob Rebalance Decommission SiteReplicationAdd SiteReplicationDisable
        SiteReplicationRemove SiteReplicationResync SiteReplicationInfo SiteReplicationOperation
        """.split(),  # noqa: SIM905
        "",
    ),
}
_FREE = "admin:Prometheus"  # anybody may read metrics here
_KMS: Mapping[str, str] = {
    "CreateKey": "kms:CreateKey",
    "ListKeys": "kms:ListKeys",
    "KeyStatus": "kms:ListKeys",
    **dict.fromkeys(("Status", "Metrics", "API", "Version", "DeleteKey", "ImportKey"), ""),
}
_THEIRS = {"admin": _ADMIN, "kms": _KMS}


class Translated(NamedTuple):
    """`text` is a policy that Holdfast takes; `lost` says what of the original is not in it."""

    text: str
    lost: tuple[str, ...]


def plain(document: Any) -> Any:
    """A policy without the members that say nothing: RustFS writes all that a statement can have."""
    if not isinstance(document, dict):
        return document
    listed = document.get("Statement")
    statements = [
        {k: v for k, v in each.items() if v or k == "Resource"} if isinstance(each, dict) else each
        for each in (listed if isinstance(listed, list) else [listed])
    ]
    return {k: v for k, v in document.items() if v} | {"Statement": statements}


def is_empty(document: Any) -> bool:
    """Whether an access key with this policy may all that its user may."""
    return not document or (isinstance(document, dict) and not document.get("Statement"))


def translated(document: Any) -> Translated:
    """Of a policy as JSON has it. MalformedPolicy where it cannot be said here."""
    document = plain(document)
    if not isinstance(document, dict):
        raise MalformedPolicy("a policy is a JSON object")
    listed = document.get("Statement")
    statements: list[Any] = []
    lost: list[str] = []
    for raw in listed if isinstance(listed, list) else [listed]:
        if not isinstance(raw, dict):
            raise MalformedPolicy("must be an object", "Statement")
        statements += _statements(raw, lost)
    if not statements:
        raise MalformedPolicy("; ".join(lost) or "there is no statement", "Statement")
    # Older documents have no version, and mean the language with variables all the same.
    whole = {"Version": "2012-10-17", **document}
    text = json.dumps({**whole, "Statement": statements})
    parse_new(text)
    return Translated(text, tuple(lost))


def as_written(document: Any) -> Translated:
    """Of a policy that Holdfast has written itself."""
    text = json.dumps(document)
    parse_new(text)
    return Translated(text, ())


def _statements(raw: dict[str, Any], lost: list[str]) -> list[dict[str, Any]]:
    """One for what concerns buckets, one for what their names of the cluster's actions say, and one for the rest."""
    element = "NotAction" if "NotAction" in raw else "Action"
    named = raw.get(element, [])
    actions = [str(each) for each in (named if isinstance(named, list) else [named])]
    services = {each: each.partition(":")[0].lower() for each in actions}
    theirs = [each for each in actions if services[each] in _THEIRS]
    allows = raw.get("Effect") == "Allow"
    if element == "NotAction":
        if theirs:
            raise MalformedPolicy("NotAction with actions of the cluster has no counterpart here")
        return [_within_s3(raw) if allows else raw]
    of_s3 = [each for each in actions if services[each] in ("s3", "*")]
    others = [each for each in actions if each not in theirs and each not in of_s3]
    found = []
    if of_s3:
        if allows:
            of_s3 = ["s3:*" if each == "*" else each for each in of_s3]
        found.append(_within_s3({**raw, "Action": of_s3}) if allows else {**raw, "Action": of_s3})
    if theirs and (ours := _ours(theirs, lost)):
        found.append({**raw, "Action": ours, "Resource": "*"})
    if others:
        found.append({"Resource": "*", **raw, "Action": others})
    for statement in found[1:]:
        statement.pop("Sid", None)  # each is there once
    return found


def _within_s3(statement: dict[str, Any]) -> dict[str, Any]:
    """There, "*" are buckets and objects. Here it would be users, too."""
    resources = statement.get("Resource")
    if resources == "*":
        return {**statement, "Resource": _S3}
    if isinstance(resources, list) and "*" in resources:
        return {**statement, "Resource": [_S3 if each == "*" else each for each in resources]}
    return statement


def _ours(actions: Iterable[str], lost: list[str]) -> list[str]:
    """Our names of actions that may have wildcards."""
    found: dict[str, None] = {}
    for action in actions:
        service, _, pattern = action.partition(":")
        if action.lower() in KNOWN and pattern not in _THEIRS[service.lower()]:
            found[action] = None  # by our name
            continue
        if pattern == "*":
            found |= dict.fromkeys(_EVERYTHING if service.lower() == "admin" else ("kms:*",))
            continue
        table = _THEIRS[service.lower()]
        fitting = [name for name in table if fnmatchcase(name.lower(), pattern.lower())]
        ours = [each for name in fitting for each in table[name].split()]
        if not ours and not fnmatchcase(_FREE.lower(), action.lower()):
            lost.append(f"nobody does {action} here")
        found |= dict.fromkeys(ours)
    return list(found)
