"""DeleteObjects: up to a thousand keys, each with a permission, an outcome and events of its own."""

from __future__ import annotations

from iam.errors import AuthError
from node.errors import ClientError, HoldfastError, NoSuchKey, PreconditionFailed
from node.model import names
from node.model.notifications import removal_event
from node.model.objects import Conditions, DeleteResult, Deletion
from node.model.versions import shown_id
from node.protocol.record import Kind, Record
from node.s3 import errors
from node.s3.handlers import object_lock
from node.s3.handlers.steps.events import announce_all
from node.s3.messages import documents
from node.s3.messages.codec import NAMESPACE, XML_DECLARATION, escape
from node.s3.replies import requested_version
from node.s3.types import Reply, Request, xml_reply


async def delete_many(request: Request) -> Reply:
    """The answer names the keys in the order of the request."""
    quiet, entries = documents.delete_entries(request.document)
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
    outcomes |= await announce_all(request, events)
    results = [
        _result_element(entry, outcomes[number], quiet) for number, entry in enumerate(entries)
    ]
    return xml_reply(
        f'{XML_DECLARATION}<DeleteResult xmlns="{NAMESPACE}">{"".join(results)}</DeleteResult>'
    )


async def _allowed(request: Request, entry: documents.DeleteEntry) -> Deletion:
    """What is to be done for an entry, if the caller may."""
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
    entry: documents.DeleteEntry, outcome: DeleteResult | AuthError, quiet: bool
) -> str:
    """An entry's element of the answer; "" where the client wants to hear of errors alone."""
    name = f"<Key>{escape(entry.key)}</Key>"
    if entry.version_id:
        name += f"<VersionId>{escape(entry.version_id)}</VersionId>"
    if isinstance(outcome, NoSuchKey):
        outcome = PreconditionFailed() if entry.etag else None
    if isinstance(outcome, AuthError | ClientError | HoldfastError):
        fault = errors.translate(outcome)
        return (
            f"<Error>{name}<Code>{fault.code}</Code>"
            f"<Message>{escape(fault.message)}</Message></Error>"
        )
    if quiet:
        return ""
    if outcome is not None and outcome.kind == Kind.MARKER:
        name += (
            "<DeleteMarker>true</DeleteMarker>"
            f"<DeleteMarkerVersionId>{shown_id(outcome)}</DeleteMarkerVersionId>"
        )
    return f"<Deleted>{name}</Deleted>"
