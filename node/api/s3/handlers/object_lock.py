"""Handlers for Object Lock: a bucket's default retention, and the retention and legal hold of object versions."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from node.api.s3.handlers.steps.incoming_replicas import authorize_incoming_change
from node.api.s3.handlers.steps.object_records import read_object_record
from node.api.s3.messages import codec, xml_schema
from node.api.s3.messages.xml_bodies import malformed_xml_error
from node.api.s3.response_fields import parse_version_id
from node.api.s3.types import Reply, Request, xml_reply
from node.base.errors import CodedError
from node.base.model.object_lock_rules import (
    OBJECT_LOCK,
    UNPROTECTED,
    DefaultRetention,
    ObjectLockState,
    RetentionMode,
    default_retention,
    lock_state_to_metadata,
)
from node.base.model.objects import Subresource
from node.base.model.replication_conflicts import CHANGE_TIME_HEADER
from node.base.model.versions import ENABLED, VERSIONING
from node.base.xml_writer import element, elements

MAX_RETENTION_YEARS = 100  # for a bucket's default retention
CONFIGURATION_GRAMMAR = {
    "ObjectLockConfiguration": "ObjectLockEnabled? Rule?",
    "Rule": "DefaultRetention?",
    "DefaultRetention": "Mode? Days? Years? DefaultEventHold?",
    "DefaultEventHold": xml_schema.REFUSED,
}
RETENTION_GRAMMAR = {
    "Retention": "Mode? RetainUntilDate? EventHold? EventHoldDuration?",
    "EventHold": xml_schema.REFUSED,
    "EventHoldDuration": xml_schema.REFUSED,
}
LEGAL_HOLD_GRAMMAR = {"LegalHold": "Status?"}
_MODE, _UNTIL, _HOLD = (
    f"x-amz-object-lock-{name}" for name in ("mode", "retain-until-date", "legal-hold")
)


# ---- bucket configuration ------------------------------------------------------------------------
async def get_lock_configuration(request: Request) -> Reply:
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    if OBJECT_LOCK not in info.settings:
        raise CodedError(
            "ObjectLockConfigurationNotFoundError",
            "Object Lock configuration does not exist for this bucket",
            BucketName=request.bucket,
        )
    default = default_retention(info.settings)
    rule = None
    if default is not None:
        period = element(default.unit, default.count)
        rule = element("DefaultRetention", elements(Mode=default.mode), period)
    return xml_reply("ObjectLockConfiguration", elements(ObjectLockEnabled="Enabled", Rule=rule))


async def put_lock_configuration(request: Request) -> Reply:
    """Enables Object Lock permanently. A document without a rule removes the default retention."""
    document = xml_schema.parse_and_validate(
        request.document, "ObjectLockConfiguration", CONFIGURATION_GRAMMAR
    )
    if xml_schema.first_child_text(document, "ObjectLockEnabled") != "Enabled":
        raise malformed_xml_error("ObjectLockEnabled must be Enabled")
    default = ""
    if (retention := document.find("{*}Rule/{*}DefaultRetention")) is not None:
        periods = [
            (unit, t) for unit in ("Days", "Years") for t in xml_schema.child_texts(retention, unit)
        ]
        if len(periods) != 1:
            raise malformed_xml_error("DefaultRetention needs either Days or Years")
        unit, text = periods[0]
        mode = _parse_retention_mode(xml_schema.first_child_text(retention, "Mode"))
        count = _parse_retention_period(unit, text)
        default = str(DefaultRetention(mode=mode, count=count, unit=unit))

    def change(settings: dict[str, str]) -> None:
        if settings.get(VERSIONING) != ENABLED:
            raise CodedError(
                "InvalidBucketState",
                "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration",
            )
        settings[OBJECT_LOCK] = default

    await request.store.configure_bucket(
        request.bucket, change, at_once=True, deadline=request.deadline
    )
    return Reply()


def _parse_retention_period(unit: str, text: str) -> int:
    most = MAX_RETENTION_YEARS * (365 if unit == "Days" else 1)
    try:
        return codec.parse_integer(text.strip(), unit, 1, most)
    except CodedError as error:
        raise CodedError("InvalidRetentionPeriod", str(error)) from error


def parse_bucket_lock_header(headers: Mapping[str, str]) -> dict[str, str]:
    asked = headers.get("x-amz-bucket-object-lock-enabled", "false").lower()
    if asked not in ("true", "false"):
        raise CodedError(
            "InvalidArgument", "x-amz-bucket-object-lock-enabled must be true or false"
        )
    return {VERSIONING: ENABLED, OBJECT_LOCK: ""} if asked == "true" else {}


async def _require_object_lock_enabled(request: Request) -> None:
    info = await request.load_bucket_info()
    if OBJECT_LOCK not in info.settings:
        info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    if OBJECT_LOCK not in info.settings:
        raise CodedError("InvalidRequest", "Bucket is missing Object Lock Configuration")


# ---- versions ----------------------------------------------------------------------------------------
async def get_retention(request: Request) -> Reply:
    found = await _read_lock_state(request)
    if found.mode is None:
        raise _no_lock_configuration_error()
    until = codec.format_iso_date(found.until_ns)
    return xml_reply("Retention", elements(Mode=found.mode, RetainUntilDate=until))


async def put_retention(request: Request) -> Reply:
    """Sets a version's retention. An empty document removes it, if that is allowed."""
    document = xml_schema.parse_and_validate(request.document, "Retention", RETENTION_GRAMMAR)
    await _require_object_lock_enabled(request)
    clock = request.store.trusted_clock
    now_ns = await clock.make_timestamp_ns()
    mode, until_ns = None, 0
    if len(document):
        mode = _parse_retention_mode(xml_schema.first_child_text(document, "Mode"))
        until = xml_schema.first_child_text(document, "RetainUntilDate")
        # A replicated retention may end on its way here.
        until_ns = _parse_retain_until(
            until, 0 if CHANGE_TIME_HEADER in request.headers else now_ns
        )
    bypass = await bypasses_governance(request, request.key)
    await _update_lock_state(
        request,
        lambda current: current.with_retention(mode, until_ns, clock.earliest_ns(), bypass=bypass),
        Subresource.RETENTION,
        ObjectLockState(mode=mode, until_ns=until_ns),
    )
    return Reply()


async def get_legal_hold(request: Request) -> Reply:
    found = await _read_lock_state(request)
    if found.legal_hold is None:
        raise _no_lock_configuration_error()
    return xml_reply("LegalHold", elements(Status="ON" if found.legal_hold else "OFF"))


async def put_legal_hold(request: Request) -> Reply:
    document = xml_schema.parse_and_validate(request.document, "LegalHold", LEGAL_HOLD_GRAMMAR)
    status = xml_schema.first_child_text(document, "Status")
    if status not in ("ON", "OFF"):
        raise malformed_xml_error("The legal hold Status must be ON or OFF")
    await _require_object_lock_enabled(request)
    await _update_lock_state(
        request,
        lambda current: replace(current, legal_hold=status == "ON"),
        Subresource.LEGAL_HOLD,
        ObjectLockState(legal_hold=status == "ON"),
    )
    return Reply()


async def _read_lock_state(request: Request) -> ObjectLockState:
    await _require_object_lock_enabled(request)
    record = await read_object_record(request)
    return await request.store.get_object_lock_state(
        request.bucket, request.key, record, deadline=request.deadline
    )


async def _update_lock_state(
    request: Request,
    change: Callable[[ObjectLockState], ObjectLockState],
    aspect: Subresource,
    wanted: ObjectLockState,
) -> None:
    incoming = await authorize_incoming_change(request)
    await request.store.update_object_lock_state(
        request.bucket,
        request.key,
        change,
        aspect=aspect,
        version=parse_version_id(request.query.get("versionId")),
        incoming=incoming and replace(incoming, protection=wanted),
        deadline=request.deadline,
    )


def _no_lock_configuration_error() -> CodedError:
    return CodedError(
        "NoSuchObjectLockConfiguration",
        "The specified object does not have a ObjectLock configuration",
    )


async def bypasses_governance(request: Request, key: str, version: str | None = None) -> bool:
    """Returns whether the request bypasses GOVERNANCE retention. Raises AuthError if it may not."""
    if request.headers.get("x-amz-bypass-governance-retention", "").lower() != "true":
        return False
    await request.authorize("s3:BypassGovernanceRetention", request.bucket, key, version)
    return True


# ---- headers -----------------------------------------------------------------------------------------
async def parse_lock_headers(request: Request) -> dict[str, str]:
    """Returns the system metadata for the Object Lock headers of a write."""
    headers = request.headers
    if not any(map(headers.get, (_MODE, _UNTIL, _HOLD))):
        return {}
    await _require_object_lock_enabled(request)
    protection = UNPROTECTED
    if headers.get(_MODE) or headers.get(_UNTIL):
        if not (headers.get(_MODE) and headers.get(_UNTIL)):
            raise CodedError("InvalidArgument", f"{_UNTIL} and {_MODE} must both be supplied")
        await request.authorize("s3:PutObjectRetention", request.bucket, request.key)
        try:
            mode = _parse_retention_mode(headers[_MODE])
        except CodedError as error:
            raise CodedError("InvalidArgument", "Unknown wormMode directive.") from error
        now_ns = await request.store.trusted_clock.make_timestamp_ns()
        try:
            until_ns = _parse_retain_until(headers[_UNTIL], now_ns)
        except CodedError as error:
            raise CodedError("InvalidArgument", str(error), ArgumentName=_UNTIL) from error
        protection = ObjectLockState(mode=mode, until_ns=until_ns)
    if hold := headers.get(_HOLD):
        if hold not in ("ON", "OFF"):
            raise CodedError("InvalidArgument", "Legal Hold must be either of 'ON' or 'OFF'")
        await request.authorize("s3:PutObjectLegalHold", request.bucket, request.key)
        protection = replace(protection, legal_hold=hold == "ON")
    return lock_state_to_metadata(protection)


def _parse_retention_mode(text: str) -> RetentionMode:
    try:
        return RetentionMode(text)
    except ValueError:
        raise malformed_xml_error("The retention Mode must be GOVERNANCE or COMPLIANCE") from None


def _parse_retain_until(text: str, now_ns: int) -> int:
    try:
        until_ns = codec.parse_iso_date(text)
    except ValueError, OverflowError:
        raise malformed_xml_error(
            "The retain until date must be provided in ISO 8601 format"
        ) from None
    if until_ns <= now_ns:
        raise CodedError("InvalidArgument", "The retain until date must be in the future!")
    return until_ns


def lock_headers_by_permission(protection: ObjectLockState) -> dict[str, list[tuple[bytes, bytes]]]:
    found: dict[str, list[tuple[bytes, bytes]]] = {}
    if protection.mode is not None:
        found["s3:GetObjectRetention"] = [
            (_MODE.encode(), protection.mode.encode()),
            (_UNTIL.encode(), codec.format_iso_date(protection.until_ns).encode()),
        ]
    if protection.legal_hold is not None:
        hold = b"ON" if protection.legal_hold else b"OFF"
        found["s3:GetObjectLegalHold"] = [(_HOLD.encode(), hold)]
    return found
