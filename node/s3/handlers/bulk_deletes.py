"""Handler for DeleteObjects. Each of up to 1,000 keys has its own authorization, result and event."""

from __future__ import annotations

from iam.errors import AuthError
from node.errors import ClientError, HoldfastError, NoSuchKey, PreconditionFailed
from node.model import names
from node.model.notifications import removal_event
from node.model.objects import Conditions, DeleteResult, Deletion
from node.model.versions import client_visible_id
from node.protocol.record import Kind, Record
from node.s3 import errors
from node.s3.handlers import object_lock
from node.s3.handlers.steps.events import queue_removal_events
from node.s3.messages import xml_bodies
from node.s3.response_fields import requested_version
from node.s3.types import Reply, Request, xml_reply
from node.xml_writer import EMPTY, Xml, element, fields, join


async def delete_many(request: Request) -> Reply:
    """Deletes the keys and reports the results in request order."""
    quiet, entries = xml_bodies.delete_entries(request.document)
    await request.store.head_bucket(request.bucket, deadline=request.deadline)
    outcomes: dict[int, DeleteResult | AuthError] = {}
    allowed: dict[int, Deletion] = {}
    for number, entry in enumerate(entries):
        try:
            allowed[number] = await _allowed(request, entry)
        except (AuthError, HoldfastError) as error:
            outcomes[number] = error
    gone = await request.store.delete_all(
        request.bucket, tuple(allowed.values()), deadline=request.deadline
    )
    outcomes |= zip(allowed, gone, strict=True)
    events = {
        number: (entries[number].key, removal_event(record, entries[number].version_id), record)
        for number, record in outcomes.items()
        if isinstance(record, Record)
    }
    outcomes |= await queue_removal_events(request, events)
    results = [
        _result_element(entry, outcomes[number], quiet) for number, entry in enumerate(entries)
    ]
    return xml_reply("DeleteResult", results)


async def _allowed(request: Request, entry: xml_bodies.DeleteEntry) -> Deletion:
    names.check_key(entry.key)
    action = "s3:DeleteObjectVersion" if entry.version_id else "s3:DeleteObject"
    version = requested_version(entry.version_id or None)
    await request.allow(action, request.bucket, entry.key, version)
    return Deletion(
        key=entry.key,
        version=version,
        conditions=Conditions(if_match=(entry.etag,) if entry.etag else ()),
        bypass_governance=await object_lock.bypasses_governance(request, entry.key),
    )


def _result_element(
    entry: xml_bodies.DeleteEntry, outcome: DeleteResult | AuthError, quiet: bool
) -> Xml:
    """Returns an entry's result element, which is empty for a success in quiet mode."""
    name = fields(Key=entry.key, VersionId=entry.version_id or None)
    if isinstance(outcome, NoSuchKey):
        outcome = PreconditionFailed() if entry.etag else None
    if isinstance(outcome, AuthError | ClientError | HoldfastError):
        fault = errors.translate(outcome)
        return element("Error", name, fields(Code=fault.code, Message=fault.message))
    if quiet:
        return EMPTY
    if outcome is not None and outcome.kind == Kind.MARKER:
        name = join(
            name, fields(DeleteMarker=True, DeleteMarkerVersionId=client_visible_id(outcome))
        )
    return element("Deleted", name)
