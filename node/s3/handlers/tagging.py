"""Handlers that get, put and delete object tags."""

from __future__ import annotations

from node import limits
from node.protocol import record as records
from node.s3.authorization.context import tag_context
from node.s3.handlers.configuration import TAGGING_GRAMMAR, tag_elements, tags_of
from node.s3.handlers.steps.object_records import head_record, update_record
from node.s3.messages import grammar
from node.s3.response_fields import version_header
from node.s3.types import Reply, Request, xml_reply
from node.xml_writer import fields


async def get(request: Request) -> Reply:
    record = await head_record(request)
    reply = xml_reply("Tagging", fields(TagSet=tag_elements(record.tags)))
    reply.headers += version_header(record)
    return reply


async def put(request: Request) -> Reply:
    """Sets the tags. Authorizes after parsing, because policy conditions may refer to the new tags."""
    document = grammar.parse_document(request.document, "Tagging", TAGGING_GRAMMAR)
    tags = tags_of(document, limits.MAX_TAGS)
    request.context.update(tag_context(tags))
    version = "Version" if "versionId" in request.query else ""
    await request.allow(f"s3:PutObject{version}Tagging", request.bucket, request.key)
    record = await update_record(request, lambda record: records.replace(record, tags=tags))
    return Reply(headers=version_header(record))


async def delete(request: Request) -> Reply:
    record = await update_record(request, lambda record: records.replace(record, tags={}))
    return Reply(status=204, headers=version_header(record))
