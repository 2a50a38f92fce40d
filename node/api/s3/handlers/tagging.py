"""Handlers that get, put and delete object tags."""

from __future__ import annotations

from node.api.s3.handlers.bucket_configuration import (
    TAGGING_GRAMMAR,
    parse_tags,
    render_tag_elements,
)
from node.api.s3.handlers.steps.events import queue_event_notification
from node.api.s3.handlers.steps.incoming_replicas import authorize_incoming_change
from node.api.s3.handlers.steps.object_records import read_object_record
from node.api.s3.messages import xml_schema
from node.api.s3.response_fields import parse_version_id, version_header
from node.api.s3.types import Reply, Request, xml_reply
from node.base import limits
from node.base.model.event_names import TAGS_DELETED, TAGS_PUT
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.base.xml_writer import elements


async def get_tagging(request: Request) -> Reply:
    record = await read_object_record(request)
    reply = xml_reply("Tagging", elements(TagSet=render_tag_elements(record.tags)))
    reply.headers += version_header(record)
    return reply


def parse_new_tags(request: Request) -> dict[str, str]:
    document = xml_schema.parse_and_validate(request.document, "Tagging", TAGGING_GRAMMAR)
    return parse_tags(document, limits.MAX_TAGS)


async def put_tagging(request: Request) -> Reply:
    record = await _set_tags(request, parse_new_tags(request), TAGS_PUT)
    return Reply(headers=version_header(record))


async def delete_tagging(request: Request) -> Reply:
    record = await _set_tags(request, {}, TAGS_DELETED)
    return Reply(status=204, headers=version_header(record))


async def _set_tags(request: Request, tags: dict[str, str], event: str) -> Record:
    written = await request.store.update_metadata(
        request.bucket,
        request.key,
        lambda record: records.replace(record, tags=tags),
        version=parse_version_id(request.query.get("versionId")),
        sets_tags=True,
        incoming=await authorize_incoming_change(request),
        deadline=request.deadline,
    )
    if written.tags == tags:  # otherwise a replicated change has lost to a newer one
        await queue_event_notification(request, event, written)
    return written
