"""Applies bucket configuration from another S3 server, and reports the settings that Holdfast cannot import.

`holdfast migrate` reads the documents from the server and `holdfast bucket import` from an archive. Both apply them
through the S3 operations, so the same code authorizes and validates them as for any client.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from xml.etree.ElementTree import Element

from iam import master_keys
from iam.errors import InvalidName, MalformedPolicy, NodesTooOld
from iam.foreign_policies import translate_bucket_policy
from iam.model import Directory
from node.api.s3.messages import xml_bodies, xml_schema
from node.api.s3.messages.xml_parser import parse_untrusted_xml
from node.base.errors import ClientError
from node.base.model.encryption import master_key_name
from node.base.model.setting_kinds import (
    ACCESS_LOG,
    ACL,
    CORS,
    ENCRYPTION,
    INVENTORY,
    LIFECYCLE,
    NOTIFICATIONS,
    OBJECT_LOCK,
    OWNERSHIP,
    PAYMENT,
    POLICY,
    PUBLIC_ACCESS_BLOCK,
    REPLICATION,
    TAGS,
    VERSIONING,
    WEBSITE,
    SettingKind,
)

# Performs an S3 operation, such as PutBucketCors, with a document on the bucket being configured.
Put = Callable[[str, bytes], Awaitable[object]]


# The order matters: object lock needs versioning, and a policy may deny the operations that would follow it.
SETTINGS = (
    *(VERSIONING, OBJECT_LOCK, PUBLIC_ACCESS_BLOCK, OWNERSHIP, LIFECYCLE, CORS, TAGS, ENCRYPTION),
    *(NOTIFICATIONS, WEBSITE, PAYMENT, POLICY, REPLICATION, ACCESS_LOG, INVENTORY, ACL),
)
QUOTA, EXCLUSIONS, MFA_DELETE = "quota", "versioning-exclusions", "mfa-delete"
LOSS_NAMES = (*(setting.name for setting in SETTINGS), QUOTA, EXCLUSIONS, MFA_DELETE)
# Without these, data is destroyed or exposed, so accepting all losses at once does not cover them.
CRITICAL = frozenset({VERSIONING.name, OBJECT_LOCK.name, ENCRYPTION.name})


@dataclass(frozen=True, slots=True)
class UnsupportedSetting:
    """A bucket setting, or a part of one, that cannot be imported. `name` lets an operator accept its loss."""

    name: str
    title: str
    reason: str

    def __str__(self) -> str:
        return f"{self.title}: {self.reason}"


def describe_unsupported(setting: SettingKind, reason: object) -> UnsupportedSetting:
    return UnsupportedSetting(setting.name, setting.title, str(reason))


def parse_xml(data: bytes) -> Element:
    """Returns the root of an XML document, without namespaces and comments. Raises MalformedXML."""
    try:
        root = parse_untrusted_xml(data)
    except ValueError:
        raise xml_bodies.malformed_xml_error("the document is not well-formed XML") from None
    for element in root.iter():
        element.tag = xml_bodies.strip_namespace(element.tag)
    return root


def document_has_settings(setting: SettingKind, root: Element) -> bool:
    """Returns whether the document sets anything. Servers also return empty documents."""
    if setting is ACL:
        # Garage names no owner, and lists the permissions of its access keys as grants.
        owner = root.findtext("Owner/ID")
        return any(
            one.findtext("URI")
            or one.findtext("EmailAddress")
            or (owner and one.findtext("ID", owner) != owner)
            for one in root.iterfind(f"{ACL.sign}/Grantee")
        )
    return any(
        len(one) or (one.text or "").strip() or setting is NOTIFICATIONS
        for one in root.iterfind(setting.sign)
    )


async def apply_setting(setting: SettingKind, root: Element, put: Put) -> list[UnsupportedSetting]:
    """Applies as much of an XML document as possible and returns the rest. Raises AuthError."""
    if not setting.operation:
        return [describe_unsupported(setting, "must be configured again on this cluster")]
    try:
        if setting is VERSIONING:
            return await _apply_versioning(root, put)
        if setting in (LIFECYCLE, NOTIFICATIONS):
            return await _apply_supported_rules(setting, root, put)
        if setting is ENCRYPTION:
            _translate_kms_key(root)
        await put(setting.operation, _serialize_document(setting, list(root)))
    except (ClientError, InvalidName) as error:
        return [describe_unsupported(setting, error)]
    return []


async def apply_policy(
    text: bytes, put: Put, bucket: str, into: str, *, of_minio: bool
) -> list[UnsupportedSetting]:
    """Applies the policy of `bucket` to the bucket `into` and returns what is lost. Raises AuthError."""
    lost: tuple[str, ...] = ()
    try:
        if of_minio:
            translated = translate_bucket_policy(text, bucket, into=into)
            text, lost = translated.text.encode(), translated.lost
        if text:
            await put(POLICY.operation, text)
    except (ClientError, MalformedPolicy, NodesTooOld) as error:
        return [describe_unsupported(POLICY, error)]
    return [describe_unsupported(POLICY, line) for line in lost]


async def _apply_versioning(root: Element, put: Put) -> list[UnsupportedSetting]:
    """Applies the status separately, so that an unsupported extension cannot prevent versioning."""
    await put(VERSIONING.operation, _serialize_document(VERSIONING, root.findall("Status")))
    losses = []
    excluded = [one.text or "" for one in root.iterfind("ExcludedPrefixes/Prefix")]
    if root.findtext("ExcludeFolders") == "true":
        excluded.append("folder objects")
    if excluded:
        reason = f"versioning in Holdfast also applies to {', '.join(excluded)}"
        losses.append(UnsupportedSetting(EXCLUSIONS, "versioning exclusions", reason))
    if "Enabled" in (root.findtext("MfaDelete"), root.findtext("MFADelete")):
        reason = "Holdfast does not require an MFA code to delete a version"
        losses.append(UnsupportedSetting(MFA_DELETE, "MFA delete", reason))
    return losses


async def _apply_supported_rules(
    setting: SettingKind, root: Element, put: Put
) -> list[UnsupportedSetting]:
    """Applies the rules that are valid here, so that one unsupported rule does not cost the others."""
    rules = [rule for rule in root if rule.tag != "ExpiryUpdatedAt"]  # MinIO's bookkeeping
    with suppress(ClientError):
        await put(setting.operation, _serialize_document(setting, rules))
        return []
    kept, losses = [], []
    for number, rule in enumerate(rules, start=1):
        try:
            await put(setting.operation, _serialize_document(setting, [rule]))
            kept.append(rule)
        except ClientError as error:
            name = rule.findtext("ID") or rule.findtext("Id") or number
            losses.append(describe_unsupported(setting, f"rule {name}: {error}"))
    if kept:
        try:
            await put(setting.operation, _serialize_document(setting, kept))
        except ClientError as error:
            reason = f"only the last valid rule is kept: {error}"
            losses.append(describe_unsupported(setting, reason))
    return losses


def _translate_kms_key(root: Element) -> None:
    """Replaces the id of a KMS key by the name of its master key here. Raises InvalidName."""
    for key in root.iterfind("Rule/*/KMSMasterKeyID"):
        if key.text and key.text.strip():
            key.text = master_key_name(key.text.strip())
            master_keys.create(Directory(), key.text, b"")  # validates the name


def _serialize_document(setting: SettingKind, children: list[Element]) -> bytes:
    root = Element(setting.root)
    root.extend(children)
    return xml_schema.serialize_document(root).encode()
