"""Parses a bucket's S3 Inventory configurations and computes when the next report is due."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from xml.etree.ElementTree import Element

import msgspec
from defusedxml.ElementTree import fromstring

from iam.sized_cache import parsed_text_cache
from node.base.errors import CodedError
from node.base.limits import MAX_CONFIGURATION_BYTES, MAX_INVENTORIES
from node.base.model.config_xml import child_text, malformed_xml_error
from node.base.model.encryption import EncryptionSettings, SseMethod, master_key_name
from node.base.model.inventory_columns import OPTIONAL

INVENTORY = "inventory"  # bucket setting: the configurations by id, as JSON
_ID = re.compile(r"[A-Za-z0-9._-]{1,64}")
_BUCKET = re.compile(r"arn:[a-z-]+:s3:::([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])")
_SUNDAY = 3  # days from the Unix epoch to the first Sunday


@dataclass(frozen=True, slots=True, kw_only=True)
class InventoryConfig:
    """One inventory configuration. `bucket`, `directory`, `account` and `encryption` describe the destination.

    `fields` are in column order. `account` is "" if the destination's owner was not specified.
    """

    inventory_id: str
    enabled: bool
    prefix: str
    all_versions: bool
    weekly: bool
    fields: tuple[str, ...]
    bucket: str
    directory: str
    account: str
    encryption: EncryptionSettings | None

    def is_due(self, last_s: float, now_s: float, day_s: float) -> bool:
        """Returns whether midnight UTC (on a Sunday, if weekly) has passed since the report begun at `last_s`."""
        last, now = int(last_s // day_s), int(now_s // day_s)
        if self.weekly:
            last, now = (last - _SUNDAY) // 7, (now - _SUNDAY) // 7
        return now > last


def read_inventory_documents(settings: Mapping[str, str]) -> dict[str, str]:
    """Returns the XML of a bucket's configurations, keyed and sorted by id."""
    text = settings.get(INVENTORY)
    return msgspec.json.decode(text, type=dict[str, str]) if text else {}


def write_inventory_documents(settings: dict[str, str], documents: Mapping[str, str]) -> None:
    """Stores the configurations in `settings`. Raises TooManyConfigurations."""
    text = msgspec.json.encode(documents, order="sorted").decode()
    if len(documents) > MAX_INVENTORIES or len(text) > MAX_CONFIGURATION_BYTES:
        raise CodedError(
            "TooManyConfigurations",
            f"A bucket can have at most {MAX_INVENTORIES} inventory configurations, with a "
            f"total size of at most {MAX_CONFIGURATION_BYTES} bytes",
        )
    if documents:
        settings[INVENTORY] = text
    else:
        settings.pop(INVENTORY, None)


@parsed_text_cache(1024)
def parse_stored_inventory(text: str) -> InventoryConfig:
    """Parses a stored configuration, which was validated when it was written."""
    return parse_configuration(fromstring(text))


def parse_configuration(document: Element) -> InventoryConfig:
    """Validates and parses a configuration. Raises CodedError if it is invalid or unsupported."""
    inventory_id = child_text(document, "Id")
    if not _ID.fullmatch(inventory_id):
        raise CodedError(
            "InvalidConfigurationId",
            "The specified configuration id is invalid: use 1 to 64 letters, digits, dots, "
            "dashes and underscores",
        )
    there = document.find("{*}Destination/{*}S3BucketDestination")
    if there is None:
        raise malformed_xml_error("Destination has no S3BucketDestination")
    file_format = _parse_choice(there, "Format", "CSV", "ORC", "Parquet")
    if file_format != "CSV":
        raise CodedError("NotImplemented", f"The format {file_format} is not implemented: use CSV")
    bucket = _BUCKET.fullmatch(child_text(there, "Bucket"))
    if bucket is None:
        raise CodedError(
            "InvalidS3DestinationBucket", "Invalid bucket ARN: use arn:aws:s3:::BUCKET"
        )
    return InventoryConfig(
        inventory_id=inventory_id,
        enabled=_parse_choice(document, "IsEnabled", "true", "false") == "true",
        prefix=document.findtext("{*}Filter/{*}Prefix") or "",
        all_versions=_parse_choice(document, "IncludedObjectVersions", "All", "Current") == "All",
        weekly=_parse_choice(document.find("{*}Schedule"), "Frequency", "Daily", "Weekly")
        == "Weekly",
        fields=_parse_optional_fields(document),
        bucket=bucket[1],
        directory=there.findtext("{*}Prefix") or "",
        account=child_text(there, "AccountId"),
        encryption=_parse_encryption(there.find("{*}Encryption")),
    )


def _parse_optional_fields(document: Element) -> tuple[str, ...]:
    wanted = [
        (field.text or "").strip() for field in document.iterfind("{*}OptionalFields/{*}Field")
    ]
    for name in wanted:
        if name in _UNSUPPORTED_FIELDS:
            raise CodedError("NotImplemented", f"The field {name} is not implemented")
        if name not in OPTIONAL:
            raise malformed_xml_error(f"{name[:100]} is not an inventory field")
    if len(set(wanted)) < len(wanted):
        raise malformed_xml_error("A field is specified twice")
    return tuple(name for name in OPTIONAL if name in wanted)


_UNSUPPORTED_FIELDS = (
    "ObjectLockEventHoldStatus",
    "ObjectLockEventHoldDuration",
    "IntelligentTieringReferenceDate",
)


def _parse_encryption(element: Element | None) -> EncryptionSettings | None:
    """Returns None if the destination's default encryption applies."""
    if element is None or not len(element):
        return None
    if len(element) > 1:
        raise malformed_xml_error("Encryption must contain only one of SSE-S3 and SSE-KMS")
    key = element.find("{*}SSE-KMS")
    if key is None:
        return EncryptionSettings(method=SseMethod.S3)
    return EncryptionSettings(
        method=SseMethod.KMS, key_id=master_key_name(child_text(key, "KeyId"))
    )


def _parse_choice(element: Element | None, name: str, *values: str) -> str:
    found = child_text(element, name)
    if found not in values:
        raise malformed_xml_error(f"{name} must be one of {', '.join(values)}")
    return found
