"""Reads a source bucket's settings and converts them into settings for the destination bucket.

The settings are applied to a draft, with the caller's permissions, so every loss is known before a bucket exists.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from xml.etree.ElementTree import Element

import msgspec

from node.api.http.asgi import Scope
from node.api.s3 import imported_settings as foreign
from node.api.s3.bucket_imports import DryRunStore, parse_quota
from node.api.s3.imported_settings import SETTINGS, UnsupportedSetting
from node.api.s3.types import S3Services
from node.base.errors import ClientError, CodedError, TargetFailed
from node.base.model import setting_kinds as kinds
from node.base.model.encryption import DEFAULT_ENCRYPTION
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.setting_kinds import SettingKind
from node.migration.source import Source
from node.runtime.network.http_client import HttpResponse
from node.services.buckets.quota import QUOTA, set_quota
from node.services.identity.callers import Caller
from node.services.remote_s3.client import error_from_response

_LISTING = "ListBucketResult"  # what SeaweedFS returns for an unknown subresource
# Responses that mean that a setting is absent or that the server lacks the feature.
_ABSENT_STATUSES = (204, 404, 405, 501)
_ABSENT_CODES = ("NotImplemented", "InvalidRequest", "InvalidArgument")


@dataclass(frozen=True, slots=True)
class PlannedSettings:
    """The settings planned for the destination bucket, with those that were carried over and those that were lost."""

    settings: dict[str, str]
    carried: tuple[str, ...]
    losses: tuple[UnsupportedSetting, ...]

    @property
    def default_master_key_id(self) -> str:
        """The master key that default encryption names, or ""."""
        return self.settings.get(DEFAULT_ENCRYPTION, "").partition(" ")[2]


async def plan_settings(
    source: Source,
    services: S3Services,
    scope: Scope,
    caller: Caller,
    names: tuple[str, str],
    *,
    of_minio: bool,
    deadline: float,
) -> PlannedSettings:
    """`names` are those of the bucket at the source and here.

    Raises TargetFailed if the source is unreachable, and AuthError if the caller may not apply a setting here.
    """
    source_name, bucket = names
    responses = await asyncio.gather(*(source.fetch_setting(setting.query) for setting in SETTINGS))
    draft = DryRunStore(services)
    await draft.client.create_bucket(scope, caller, bucket, deadline=deadline)

    async def put(operation: str, document: bytes) -> None:
        await draft.client.run_operation(
            scope, caller, operation, bucket, document=document, deadline=deadline
        )

    async def apply(setting: SettingKind, response: HttpResponse) -> list[UnsupportedSetting]:
        try:
            if setting is kinds.POLICY:
                text = _parse_policy(response)
                if text:
                    async with draft.without_new_policy_block(bucket, None, deadline):
                        return await foreign.apply_policy(
                            text, put, source_name, bucket, of_minio=of_minio
                        )
            elif (root := _parse_setting(setting, response)) is not None:
                return await foreign.apply_setting(setting, root, put)
        except ClientError as error:
            return [
                foreign.describe_unsupported(setting, f"cannot be read at the source ({error})")
            ]
        return []

    carried, losses = list[str](), list[UnsupportedSetting]()
    for setting, response in zip(SETTINGS, responses, strict=True):
        before = draft.drafts[bucket].settings
        losses += await apply(setting, response)
        if draft.drafts[bucket].settings != before:
            carried.append(setting.title)
    settings = dict(draft.drafts[bucket].settings)
    try:
        if reported := await _fetch_quota(source):
            set_quota(settings, parse_quota({"quota.json": reported}))
            carried.append("quota")
    except ClientError as error:
        losses.append(UnsupportedSetting(foreign.QUOTA, "quota", str(error)))
    return PlannedSettings(settings, tuple(carried), tuple(losses))


async def is_versioned(source: Source) -> bool:
    """Returns whether versioning is or was enabled. Raises CodedError if the keys or the bucket are wrong."""
    response = await source.fetch_setting(kinds.VERSIONING.query)
    if response.status in (401, 403, 404):
        raise CodedError("SourceRefuses", f"{source.name} {error_from_response(response)}")
    try:
        return _parse_setting(kinds.VERSIONING, response) is not None
    except ClientError as error:
        raise CodedError("SourceRefuses", f"the versioning of {source.name}: {error}") from None


def _read_setting_body(response: HttpResponse) -> bytes:
    """Returns b"" if the setting is absent. Raises CodedError if the response is inconclusive."""
    if response.status == 200:
        return response.body.strip()
    error = error_from_response(response)
    code = error.code if isinstance(error, CodedError) else ""
    if response.status in _ABSENT_STATUSES or (response.status == 400 and code in _ABSENT_CODES):
        return b""
    raise CodedError("SourceRefuses", str(error))


def _parse_setting(setting: SettingKind, response: HttpResponse) -> Element | None:
    """Returns None if nothing is set. Raises CodedError for an unparsable response."""
    body = _read_setting_body(response)
    if not body:
        return None
    root = foreign.parse_xml(body)
    if foreign.document_has_settings(setting, root) and root.tag != _LISTING:
        return root
    if root.tag in ("html", "Error"):
        raise CodedError("SourceRefuses", f"returned an <{root.tag}> document")
    return None


def _parse_policy(response: HttpResponse) -> bytes:
    body = _read_setting_body(response)
    return b"" if body.startswith(b"<") and foreign.parse_xml(body).tag == _LISTING else body


async def _fetch_quota(source: Source) -> str:
    """Returns the quota as MinIO, RustFS and Holdfast report it, or "". S3 has no quotas."""
    try:
        response = await source.fetch_quota()
        reported = msgspec.json.decode(response.body, type=dict[str, object])
    except TargetFailed, msgspec.DecodeError:
        return ""
    if response.status in (401, 403) and "Code" in reported:
        raise CodedError(
            "AccessDenied",
            f"cannot be read at the source (returned {response.status} {reported['Code']})",
        )
    is_set = any(reported.get(limit) for limit in ("quota", "size", "rate", "requests"))
    return response.body.decode() if response.status == 200 and is_set else ""


def diff_settings(
    planned: PlannedSettings, local_settings: Mapping[str, str]
) -> list[UnsupportedSetting]:
    """Returns the settings in which the bucket here differs from the source, including those that are lost."""
    found = list(planned.losses)
    lost = {loss.name for loss in found}
    compared = [(s.name, s.title, _stored_setting_name(s)) for s in SETTINGS if s.operation]
    for name, title, key in (*compared, (foreign.QUOTA, "quota", QUOTA)):
        theirs, ours = planned.settings.get(key), local_settings.get(key)
        if name in lost or _normalize_setting(theirs) == _normalize_setting(ours):
            continue
        if key not in local_settings:
            reason = "is set at the source and not here"
        elif key not in planned.settings:
            reason = "is set here and not at the source"
        else:
            reason = "differs from the source"
        found.append(UnsupportedSetting(name, title, reason))
    return found


def format_loss(loss: UnsupportedSetting) -> str:
    return f"bucket {loss}" + (f" (--accept-loss {loss.name})" if loss.name else "")


def _stored_setting_name(setting: SettingKind) -> str:
    return OBJECT_LOCK if setting is kinds.OBJECT_LOCK else setting.query


def _normalize_setting(stored: str | None) -> object:
    """Normalizes a stored setting for comparison: MinIO shuffles actions and tags in each response."""
    if stored and stored.lstrip().startswith("{"):
        return _normalize_json(msgspec.json.decode(stored))
    if stored and stored.startswith("<"):
        return _normalize_xml(foreign.parse_xml(stored.encode()))
    return stored


def _normalize_json(value: object) -> object:
    if isinstance(value, dict):
        return sorted((name, repr(_normalize_json(each))) for name, each in value.items())
    if isinstance(value, list):
        return sorted(repr(_normalize_json(each)) for each in value)
    return value


def _normalize_xml(element: Element) -> str:
    children = [_normalize_xml(child) for child in element]
    if element.tag not in ("CORSConfiguration", "RoutingRules"):  # their first matching rule wins
        children.sort()
    return repr((element.tag, (element.text or "").strip(), children))
