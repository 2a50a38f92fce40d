"""Handler for DeleteObjects. Each of up to 1,000 keys has its own authorization, result and event."""

from __future__ import annotations

from iam.errors import AuthError
from node.api.s3 import errors
from node.api.s3.authorization.effect_keys import spell_etag, with_effect
from node.api.s3.handlers import object_lock
from node.api.s3.handlers.steps.events import queue_removal_events, require_event_room
from node.api.s3.handlers.steps.gated_changes import admit_change, note_deleted_keys
from node.api.s3.key_spellings import find_meant_key
from node.api.s3.messages import xml_bodies
from node.api.s3.response_fields import parse_version_id
from node.api.s3.types import Reply, Request, xml_reply
from node.base.errors import ClientError, HoldfastError, NoSuchKey, PreconditionFailed
from node.base.model import names
from node.base.model.notifications import removal_event_name
from node.base.model.objects import Conditions, DeleteRequest, DeleteResult
from node.base.model.versions import client_visible_id
from node.base.protocol.record import Record, RecordKind
from node.base.xml_writer import EMPTY, Xml, element, elements, join
from node.runtime.guard.time_slice import iter_in_slices


async def delete_objects(request: Request) -> Reply:
    """Deletes the keys and reports the results in request order."""
    quiet, entries = xml_bodies.parse_delete_entries(request.document)
    await request.store.head_bucket(request.bucket, deadline=request.deadline)
    outcomes: dict[int, DeleteResult | AuthError] = {}
    allowed: dict[int, DeleteRequest] = {}
    async for number, entry in iter_in_slices(enumerate(entries), request.services.clock.monotonic):
        try:
            allowed[number] = await _authorize_deletion(request, entry)
        except (AuthError, HoldfastError) as error:
            outcomes[number] = error
    if allowed:
        await admit_change(request)
    gone = await request.store.delete_batch(
        request.bucket, tuple(allowed.values()), deadline=request.deadline
    )
    note_deleted_keys(request, ((one.key, one.version) for one in allowed.values()))
    outcomes |= zip(allowed, gone, strict=True)
    events = {}
    for number, outcome in outcomes.items():
        if isinstance(outcome, Record):
            name = removal_event_name(outcome, entries[number].version_id)
            events[number] = allowed[number].key, name, outcome
    outcomes |= await queue_removal_events(request, events)
    results = [
        _render_result(entry, outcomes[number], quiet) for number, entry in enumerate(entries)
    ]
    return xml_reply("DeleteResult", results)


async def _authorize_deletion(
    request: Request, entry: xml_bodies.DeleteObjectsEntry
) -> DeleteRequest:
    names.check_object_key(entry.key)
    action = "s3:DeleteObjectVersion" if entry.version_id else "s3:DeleteObject"
    version = parse_version_id(entry.version_id or None)
    key = await find_meant_key(request, request.bucket, entry.key)
    single = with_effect(request, {"s3:if-match": spell_etag(entry.etag)} if entry.etag else {})
    await single.authorize(action, request.bucket, key, version)
    await require_event_room(request, key, version)
    return DeleteRequest(
        key=key,
        version=version,
        conditions=Conditions(if_match=(entry.etag,) if entry.etag else ()),
        bypass_governance=await object_lock.bypasses_governance(single, key, version),
    )


def _render_result(
    entry: xml_bodies.DeleteObjectsEntry, outcome: DeleteResult | AuthError, quiet: bool
) -> Xml:
    """Returns an entry's result element, which is empty for a success in quiet mode."""
    name = elements(Key=entry.key, VersionId=entry.version_id or None)
    if isinstance(outcome, NoSuchKey):
        outcome = PreconditionFailed() if entry.etag else None
    if isinstance(outcome, AuthError | ClientError | HoldfastError):
        fault = errors.to_error_response(outcome)
        return element("Error", name, elements(Code=fault.code, Message=fault.message))
    if quiet:
        return EMPTY
    if outcome is not None and outcome.kind == RecordKind.MARKER:
        marker = elements(DeleteMarker=True, DeleteMarkerVersionId=client_visible_id(outcome))
        name = join(name, marker)
    return element("Deleted", name)
