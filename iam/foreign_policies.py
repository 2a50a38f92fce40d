"""Imports policies written for MinIO or RustFS, and reports where Holdfast grants less than they do.

A policy is stored as it was written, with the element that selects MinIO's dialect (``iam.minio``).
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

from .document import DIALECT, MINIO, VERSIONS, Document, Effect, PolicyKind, parse
from .errors import MalformedPolicy
from .minio.actions import is_admin_action_supported, is_administrative
from .minio.grammar import correct_element_case
from .minio.requests import S3_ARN
from .minio.statements import VARIABLE, allows_only_some_kms_keys, is_minio_policy_variable
from .strict_validation import parse_submitted_policy

_MARK = f'"{DIALECT}":"{MINIO}",'
_NOT_SERVED = (
    "s3:PutObjectFanOut",
    "s3:ResetBucketReplicationState",
)
# The statements of MinIO's built-in policies that allow exactly what one of ours allows.
ALL_OF_S3 = {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::*"]}
ALL_OF_MINIO = (
    {"Effect": "Allow", "Action": ["admin:*"]},
    {"Effect": "Allow", "Action": ["kms:*"]},
    ALL_OF_S3,
)
# What MinIO allows and Holdfast refuses, whatever the policies are.
GENERAL_DIFFERENCES = (
    "every request with x-amz-bypass-governance-retention needs s3:BypassGovernanceRetention, and one that "
    "changes a retention also needs s3:PutObjectRetention",
    "GetObjectTagging of a missing key and DeleteBucketWebsite need a permission; MinIO answers them for anyone",
    "a condition must also hold for what a request really reads, stores or deletes; MinIO does not test the tags "
    "that a copy reads and keeps, the fields of a form, the versions in DeleteObjects, the status in "
    "PutObjectLegalHold, or the days of an upload's retention",
    "users need a permission to see their own user and to manage their own service accounts",
)


class TranslatedPolicy(NamedTuple):
    """An imported policy in its stored form (`text`), with the parts of the original that have no effect (`lost`)."""

    text: str
    lost: tuple[str, ...]


def drop_empty_fields(document: Any) -> Any:
    """Returns the policy without empty members: RustFS writes every member that a statement can have."""
    if not isinstance(document, dict):
        return document
    statements = [
        {k: v for k, v in each.items() if v} if isinstance(each, dict) else each
        for each in as_list(document.get("Statement"))
    ]
    return {k: v for k, v in document.items() if v} | {"Statement": statements}


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def is_empty_policy(document: Any) -> bool:
    document = correct_element_case(document)
    return not document or (isinstance(document, dict) and not document.get("Statement"))


def inherits_user_policy(document: Any) -> bool:
    """Returns whether a new key with this policy has its user's rights. With a version and no statement it has none."""
    document = correct_element_case(document)
    return is_empty_policy(document) and not (document and document.get("Version"))


def translate_policy(document: Any) -> TranslatedPolicy:
    """Returns the stored form of a user's, a group's or a key's policy. Raises MalformedPolicy."""
    if not isinstance(document, dict):
        raise MalformedPolicy("a policy is a JSON object")
    document = correct_element_case(document)
    if document.get("Version") and not document.get("Statement"):
        # MinIO allows nothing by such a policy. A document here needs a statement.
        nothing = {"Effect": "Allow", "NotAction": ["*"], "Resource": [f"{S3_ARN}*"]}
        document = {**document, "Statement": [nothing]}
    document = drop_empty_fields(document)
    for statement in document["Statement"]:
        if isinstance(statement, dict):
            statement.pop("Principal", None)  # MinIO ignores it: the policy is its holder's
    text = _add_dialect_marker(document)
    return TranslatedPolicy(
        text, tuple(dict.fromkeys(_describe_unsupported_parts(parse_submitted_policy(text))))
    )


def translate_policy_text(source: str) -> TranslatedPolicy:
    """Like `translate_policy`, but keeps the layout where possible, for clients that compare what they read back."""
    document = _parse_json(source)
    found = translate_policy(document)
    marked = source.replace("{", "{" + _MARK, 1)
    if DIALECT in document or json.loads(marked) != json.loads(found.text):
        return found
    return found._replace(text=parse(marked).text)  # the source may repeat a key, or be too long


def encode_native_policy(document: Any) -> TranslatedPolicy:
    text = json.dumps(document, separators=(",", ":"))
    parse_submitted_policy(text)
    return TranslatedPolicy(text, ())


def strip_dialect_marker(text: str) -> str:
    """Returns a stored policy for MinIO's clients, without the element that selects their dialect."""
    if text.partition("{")[2].startswith(_MARK):
        return text.replace(_MARK, "", 1)
    document = json.loads(text)
    return json.dumps(document) if document.pop(DIALECT, None) else text


def render_built_in_policy(text: str) -> str:
    """Returns a built-in policy in MinIO's grammar, which lacks the resource "*"."""
    document = json.loads(text)
    (statement,) = document["Statement"]
    if statement["Action"] == ["*"]:
        return json.dumps({**document, "Statement": ALL_OF_MINIO})
    return json.dumps({**document, "Statement": [{**statement, "Resource": [f"{S3_ARN}*"]}]})


def translate_bucket_policy(
    source: bytes | str, bucket: str, *, into: str = ""
) -> TranslatedPolicy:
    """Returns MinIO's policy of `bucket` as a policy for the bucket `into`. Raises MalformedPolicy.

    As at MinIO, the result applies to anonymous requests only. Its text is "" if no statement concerns them.
    """
    document = drop_empty_fields(correct_element_case(_parse_json(source)))
    if not isinstance(document, dict):
        raise MalformedPolicy("a policy is a JSON object")
    statements, lost = [], []
    listed = [] if document["Statement"] == [None] else document["Statement"]
    for number, statement in enumerate(listed, 1):
        if not isinstance(statement, dict):
            raise MalformedPolicy("must be an object", "Statement")
        principal = statement.get("Principal")
        if "*" in as_list(principal.get("AWS") if isinstance(principal, dict) else principal):
            statements.append(_rename_bucket(statement, bucket, into or bucket))
        else:
            lost.append(f"statement {number} is left out: it names principals, so MinIO ignores it")
    if not statements:
        return TranslatedPolicy("", tuple(lost))
    text = _add_dialect_marker({**document, "Statement": statements})
    parsed = parse_submitted_policy(text, PolicyKind.RESOURCE, bucket=into or bucket)
    if any(
        e.effect is Effect.DENY and "s3:DeleteObjectVersion" in e.actions for e in parsed.statements
    ):
        lost.append("its Deny of s3:DeleteObjectVersion is enforced here; MinIO ignores it")
    return TranslatedPolicy(text, (*lost, *dict.fromkeys(_describe_unsupported_parts(parsed))))


def list_minio_differences(text: str) -> tuple[str, ...]:
    """Returns what a stored policy allows in MinIO but not here, in addition to its `lost` parts."""
    document = parse(text)
    found = []
    for statement in document.statements if document.minio else ():
        if statement.effect is Effect.DENY:
            continue
        actions, everywhere = statement.actions, f"{S3_ARN}*" in statement.resources
        s3_only = "allows S3 actions only; at MinIO it also allows administration"
        if statement.not_action:
            if "*" not in actions and (
                statement.not_resource or _matches_minio_admin_resource(statement.resources)
            ):
                found.append(f"NotAction {s3_only}")
        elif "*" in actions:
            found.append(f'the action "*" {s3_only}')
            if not everywhere:
                found.append('the action "*" is limited to its resources; MinIO ignores them')
        else:
            found += [f"Holdfast does not serve {each}" for each in actions if each in _NOT_SERVED]
    return tuple(dict.fromkeys(found))


def are_equivalent(one: str, other: str) -> bool:
    """Returns whether two policies, or "" for none, differ at most in layout, order and statement ids.

    MinIO keeps actions, resources and condition values in sets, and writes them in a new order each time.
    """
    return one == other or (
        bool(one and other) and _normalize_policy(one) == _normalize_policy(other)
    )


def _normalize_policy(text: str) -> object:
    document = json.loads(text)
    statements = [
        {name: value for name, value in each.items() if name != "Sid"}
        for each in as_list(document["Statement"])
    ]
    return document.get(DIALECT), document.get("Version"), _to_frozenset(statements)


def _to_frozenset(value: Any) -> object:
    if isinstance(value, dict):
        return frozenset((name, _to_frozenset(each)) for name, each in value.items())
    return frozenset(
        _to_frozenset(each) if isinstance(each, dict) else json.dumps(each).strip('"')
        for each in as_list(value)
    )


def _parse_json(source: bytes | str) -> Any:
    try:
        return json.loads(source)
    except (ValueError, RecursionError) as error:
        raise MalformedPolicy(f"the document is not JSON: {error}") from None


def _add_dialect_marker(document: dict[str, Any]) -> str:
    whole = {DIALECT: MINIO, "Version": VERSIONS[0], **document}
    return json.dumps(whole, separators=(",", ":"), ensure_ascii=False)


def _matches_minio_admin_resource(resources: tuple[str, ...]) -> bool:
    """MinIO matches an administration request as the resource "/"."""
    return any(not each.removeprefix(S3_ARN).strip("*?/") for each in resources)


def _rename_bucket(statement: dict[str, Any], old: str, new: str) -> dict[str, Any]:
    def moved(resource: Any) -> Any:
        if isinstance(resource, str) and resource.startswith(S3_ARN + old):
            return S3_ARN + new + resource.removeprefix(S3_ARN + old)
        return resource

    names = {"Resource", "NotResource"} & statement.keys() if old != new else ()
    return statement | {name: [*map(moved, as_list(statement[name]))] for name in names}


def _describe_unsupported_parts(document: Document) -> Iterator[str]:
    for statement in document.statements:
        if statement.effect is Effect.ALLOW and not statement.not_action:
            for action in statement.actions:
                if is_administrative(action) and not is_admin_action_supported(action):
                    yield f"Holdfast does not serve {action}"
        if allows_only_some_kms_keys(statement):
            yield "KMS actions cannot be allowed on single keys"
        values = (value for condition in statement.conditions for value in condition.values)
        for text in (*statement.resources, *values):
            for name in VARIABLE.findall(text):
                if not is_minio_policy_variable(name):
                    yield f"${{{name}}} is not a variable of MinIO and is matched as text"


# Former names, kept for code that imports them.
plain = drop_empty_fields
translated = translate_policy
as_written = encode_native_policy
Translated = TranslatedPolicy
is_empty = is_empty_policy
