"""Handlers that get, put and delete object tags."""

from __future__ import annotations

from node.api.s3.handlers.bucket_configuration import (
    TAGGING_GRAMMAR,
    parse_tags,
    render_tag_elements,
)
from node.api.s3.handlers.steps.object_records import read_object_record, update_object_record
from node.api.s3.messages import xml_schema
from node.api.s3.response_fields import version_header
from node.api.s3.types import Reply, Request, xml_reply
from node.base import limits
from node.base.protocol import record as records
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
    tags = parse_new_tags(request)
    record = await update_object_record(request, lambda record: records.replace(record, tags=tags))
    return Reply(headers=version_header(record))


async def delete_tagging(request: Request) -> Reply:
    record = await update_object_record(request, lambda record: records.replace(record, tags={}))
    return Reply(status=204, headers=version_header(record))
