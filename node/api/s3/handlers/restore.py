"""Handler for RestoreObject, which makes a temporary local copy of an object in cold storage."""

from __future__ import annotations

from node.api.s3.handlers.steps.object_records import read_object_record
from node.api.s3.messages import xml_schema
from node.api.s3.messages.codec import parse_integer
from node.api.s3.response_fields import version_header
from node.api.s3.types import Reply, Request
from node.base.errors import CodedError
from node.base.model.versions import version_id_or_null

_GRAMMAR = {
    "RestoreRequest": "Days? GlacierJobParameters? Type? Tier? Description? SelectParameters? OutputLocation?",
    "GlacierJobParameters": "Tier",
    "SelectParameters": xml_schema.REFUSED,
    "OutputLocation": xml_schema.REFUSED,
}
_MAX_DAYS = 36_500


async def restore_object(request: Request) -> Reply:
    """Returns 202 if a restore was started, or 200 if an existing copy got a new expiry. `Tier` is ignored."""
    document = xml_schema.parse_and_validate(request.document, "RestoreRequest", _GRAMMAR)
    if document.find("{*}Days") is None:
        raise CodedError("MalformedXML", "RestoreRequest must specify Days")
    days = parse_integer(xml_schema.first_child_text(document, "Days"), "Days", 1, _MAX_DAYS)
    record = await read_object_record(request)
    services = request.services
    is_here = await request.store.request_restore(
        request.bucket,
        request.key,
        version_id_or_null(record),
        request.store.trusted_clock.latest_s() + days * services.lifecycle_day_s,
        deadline=request.deadline,
    )
    return Reply(status=200 if is_here else 202, headers=version_header(record))
