"""Reproduces how older Holdfast versions translated MinIO policies, to find stored policies that need correcting.

Before feature level 4 they were stored as AWS policies, which grant different permissions than the originals.
"""

from __future__ import annotations

import json
from typing import Any

from .actions import KNOWN
from .foreign_policies import as_list, drop_empty_fields
from .minio.actions import equivalent_holdfast_actions, is_administrative, service_prefix


def reproduce_legacy_translation(document: dict[str, Any]) -> str:
    """Returns the text that was stored for a valid policy, or "" if none was."""
    if not document.get("Statement"):
        return ""
    document = drop_empty_fields(document)
    statements = [new for old in document["Statement"] for new in _translate_statement(old)]
    return json.dumps({"Version": "2012-10-17", **document, "Statement": statements})


def _translate_statement(raw: dict[str, Any]) -> list[dict[str, Any]]:
    allows = raw["Effect"] == "Allow"
    within_s3 = dict(raw)
    if allows and "Resource" in raw:
        resources = as_list(raw["Resource"])
        within_s3["Resource"] = ["arn:aws:s3:::*" if each == "*" else each for each in resources]
    if "NotAction" in raw:
        return [within_s3]
    of_s3: list[str] = []
    of_cluster: list[str] = []
    others: list[str] = []
    for action in as_list(raw["Action"]):
        if service_prefix(action) in ("s3", "*"):
            of_s3.append("s3:*" if allows and action == "*" else action)
        elif service_prefix(action) not in ("admin", "kms"):
            others.append(action)
        elif is_administrative(action):
            of_cluster += equivalent_holdfast_actions(action)
        elif action.lower() in KNOWN:
            of_cluster.append(action)
    found = (
        {**within_s3, "Action": of_s3},
        {**raw, "Action": of_cluster, "Resource": "*"},
        {"Resource": "*", **raw, "Action": others},
    )
    return [statement for statement in found if statement["Action"]]
