"""Handlers for Object Lock: a bucket's default retention, and the retention and legal hold of object versions."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime

from node.errors import CodedError
from node.model.objects import Subresource
from node.model.protection import (
    OBJECT_LOCK,
    UNPROTECTED,
    DefaultRetention,
    Mode,
    Protection,
    default_retention,
    protection_annotations,
)
from node.model.versions import ENABLED, VERSIONING
from node.s3.handlers.steps.object_records import head_record
from node.s3.messages import codec, grammar
from node.s3.messages.xml_bodies import malformed
from node.s3.response_fields import requested_version
from node.s3.types import Reply, Request, xml_reply
from node.xml_writer import element, fields

MAX_RETENTION_YEARS = 100  # for a bucket's default retention
CONFIGURATION_GRAMMAR = {
    "ObjectLockConfiguration": "ObjectLockEnabled? Rule?",
    "Rule": "DefaultRetention?",
    "DefaultRetention": "Mode? Days? Years? DefaultEventHold?",
    "DefaultEventHold": grammar.REFUSED,
}
RETENTION_GRAMMAR = {
    "Retention": "Mode? RetainUntilDate? EventHold? EventHoldDuration?",
    "EventHold": grammar.REFUSED,
    "EventHoldDuration": grammar.REFUSED,
}
LEGAL_HOLD_GRAMMAR = {"LegalHold": "Status?"}
_MODE, _UNTIL, _HOLD = (
    f"x-amz-object-lock-{name}" for name in ("mode", "retain-until-date", "legal-hold")
)


# ---- bucket configuration ------------------------------------------------------------------------
async def get_configuration(request: Request) -> Reply:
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
        rule = element("DefaultRetention", fields(Mode=default.mode), period)
    return xml_reply("ObjectLockConfiguration", fields(ObjectLockEnabled="Enabled", Rule=rule))


async def put_configuration(request: Request) -> Reply:
    """Enables Object Lock permanently. A document without a rule removes the default retention."""
    document = grammar.parse_document(
        request.document, "ObjectLockConfiguration", CONFIGURATION_GRAMMAR
    )
    if grammar.child_text(document, "ObjectLockEnabled") != "Enabled":
        raise malformed("ObjectLockEnabled must be Enabled")
    default = ""
    if (retention := document.find("{*}Rule/{*}DefaultRetention")) is not None:
        periods = [
            (unit, t) for unit in ("Days", "Years") for t in grammar.child_texts(retention, unit)
        ]
        if len(periods) != 1:
            raise malformed("DefaultRetention needs either Days or Years")
        mode, (unit, text) = _mode(grammar.child_text(retention, "Mode")), periods[0]
        default = str(DefaultRetention(mode=mode, count=_period(unit, text), unit=unit))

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


def _period(unit: str, text: str) -> int:
    most = MAX_RETENTION_YEARS * (365 if unit == "Days" else 1)
    try:
        return codec.parse_integer(text.strip(), unit, 1, most)
    except CodedError as error:
        raise CodedError("InvalidRetentionPeriod", str(error)) from error


def new_bucket_lock_settings(headers: Mapping[str, str]) -> dict[str, str]:
    asked = headers.get("x-amz-bucket-object-lock-enabled", "false").lower()
    if asked not in ("true", "false"):
        raise CodedError(
            "InvalidArgument", "x-amz-bucket-object-lock-enabled must be true or false"
        )
    return {VERSIONING: ENABLED, OBJECT_LOCK: ""} if asked == "true" else {}


async def _check_bucket(request: Request) -> None:
    info = await request.info()
    if OBJECT_LOCK not in info.settings:
        info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    if OBJECT_LOCK not in info.settings:
        raise CodedError("InvalidRequest", "Bucket is missing Object Lock Configuration")


# ---- versions ----------------------------------------------------------------------------------------
async def get_retention(request: Request) -> Reply:
    found = await _read(request)
    if found.mode is None:
        raise _not_set()
    until = codec.iso_date(found.until_ns)
    return xml_reply("Retention", fields(Mode=found.mode, RetainUntilDate=until))


async def put_retention(request: Request) -> Reply:
    """Sets a version's retention. An empty document removes it, if that is allowed."""
    document = grammar.parse_document(request.document, "Retention", RETENTION_GRAMMAR)
    await _check_bucket(request)
    now_ns = int(request.services.clock.now() * 1e9)
    mode, until_ns = None, 0
    if len(document):
        mode = _mode(grammar.child_text(document, "Mode"))
        until_ns = _until(grammar.child_text(document, "RetainUntilDate"), now_ns)
    bypass = await bypasses_governance(request, request.key)
    await _protect(
        request,
        lambda current: current.retained(mode, until_ns, now_ns, bypass=bypass),
        Subresource.RETENTION,
    )
    return Reply()


async def get_legal_hold(request: Request) -> Reply:
    found = await _read(request)
    if found.legal_hold is None:
        raise _not_set()
    return xml_reply("LegalHold", fields(Status="ON" if found.legal_hold else "OFF"))


async def put_legal_hold(request: Request) -> Reply:
    document = grammar.parse_document(request.document, "LegalHold", LEGAL_HOLD_GRAMMAR)
    status = grammar.child_text(document, "Status")
    if status not in ("ON", "OFF"):
        raise malformed("The legal hold Status must be ON or OFF")
    await _check_bucket(request)
    await _protect(
        request, lambda current: replace(current, legal_hold=status == "ON"), Subresource.LEGAL_HOLD
    )
    return Reply()


async def _read(request: Request) -> Protection:
    await _check_bucket(request)
    record = await head_record(request)
    return await request.store.protection(
        request.bucket, request.key, record, deadline=request.deadline
    )


async def _protect(
    request: Request, change: Callable[[Protection], Protection], aspect: Subresource
) -> None:
    version = requested_version(request.query.get("versionId"))
    await request.store.protect(
        request.bucket,
        request.key,
        change,
        aspect=aspect,
        version=version,
        deadline=request.deadline,
    )


def _not_set() -> CodedError:
    return CodedError(
        "NoSuchObjectLockConfiguration",
        "The specified object does not have a ObjectLock configuration",
    )


async def bypasses_governance(request: Request, key: str) -> bool:
    """Returns whether the request bypasses GOVERNANCE retention. Raises AuthError if it may not."""
    if request.headers.get("x-amz-bypass-governance-retention", "").lower() != "true":
        return False
    await request.allow("s3:BypassGovernanceRetention", request.bucket, key)
    return True


# ---- headers -----------------------------------------------------------------------------------------
async def new_object_lock_metadata(request: Request) -> dict[str, str]:
    """Returns the system metadata for the Object Lock headers of a write."""
    headers = request.headers
    if not any(map(headers.get, (_MODE, _UNTIL, _HOLD))):
        return {}
    await _check_bucket(request)
    protection = UNPROTECTED
    if headers.get(_MODE) or headers.get(_UNTIL):
        if not (headers.get(_MODE) and headers.get(_UNTIL)):
            raise CodedError("InvalidArgument", f"{_UNTIL} and {_MODE} must both be supplied")
        await request.allow("s3:PutObjectRetention", request.bucket, request.key)
        try:
            mode = _mode(headers[_MODE])
        except CodedError as error:
            raise CodedError("InvalidArgument", "Unknown wormMode directive.") from error
        now_ns = int(request.services.clock.now() * 1e9)
        try:
            until_ns = _until(headers[_UNTIL], now_ns)
        except CodedError as error:
            raise CodedError("InvalidArgument", str(error), ArgumentName=_UNTIL) from error
        protection = Protection(mode=mode, until_ns=until_ns)
    if hold := headers.get(_HOLD):
        if hold not in ("ON", "OFF"):
            raise CodedError("InvalidArgument", "Legal Hold must be either of 'ON' or 'OFF'")
        await request.allow("s3:PutObjectLegalHold", request.bucket, request.key)
        protection = replace(protection, legal_hold=hold == "ON")
    return protection_annotations(protection)


def _mode(text: str) -> Mode:
    try:
        return Mode(text)
    except ValueError:
        raise malformed("The retention Mode must be GOVERNANCE or COMPLIANCE") from None


def _until(text: str, now_ns: int) -> int:
    try:
        when = datetime.fromisoformat(text.strip())
        seconds = (when if when.tzinfo else when.replace(tzinfo=UTC)).timestamp()
    except (ValueError, OverflowError):
        raise malformed("The retain until date must be provided in ISO 8601 format") from None
    until_ns = round(seconds * 1000) * 1_000_000
    if until_ns <= now_ns:
        raise CodedError("InvalidArgument", "The retain until date must be in the future!")
    return until_ns


def headers_of(protection: Protection) -> dict[str, list[tuple[bytes, bytes]]]:
    """Returns the Object Lock response headers, grouped by the permission needed to read them."""
    found: dict[str, list[tuple[bytes, bytes]]] = {}
    if protection.mode is not None:
        found["s3:GetObjectRetention"] = [
            (_MODE.encode(), protection.mode.encode()),
            (_UNTIL.encode(), codec.iso_date(protection.until_ns).encode()),
        ]
    if protection.legal_hold is not None:
        hold = b"ON" if protection.legal_hold else b"OFF"
        found["s3:GetObjectLegalHold"] = [(_HOLD.encode(), hold)]
    return found
