"""Tags of objects: a new description of the same data."""

from __future__ import annotations

from node import limits
from node.protocol import record as records
from node.s3.authorization.context import tag_context
from node.s3.handlers.configuration import TAGGING_GRAMMAR, tagging_text, tags_of
from node.s3.handlers.steps.records import head_record, revise_record
from node.s3.messages import grammar
from node.s3.messages.codec import XML_DECLARATION
from node.s3.replies import version_header
from node.s3.types import Reply, Request, xml_reply


async def get(request: Request) -> Reply:
    record = await head_record(request)
    reply = xml_reply(XML_DECLARATION + tagging_text(record.tags))
    reply.headers += version_header(record)
    return reply


async def put(request: Request) -> Reply:
    """Authorizes by itself, since conditions may ask for the tags that are to be set."""
    document = grammar.read(request.document, "Tagging", TAGGING_GRAMMAR)
    tags = tags_of(document, limits.MAX_TAGS)
    request.context.update(tag_context(tags))
    version = "Version" if "versionId" in request.query else ""
    await request.allow(f"s3:PutObject{version}Tagging", request.bucket, request.key)
    record = await revise_record(request, lambda record: records.replace(record, tags=tags))
    return Reply(headers=version_header(record))


async def delete(request: Request) -> Reply:
    record = await revise_record(request, lambda record: records.replace(record, tags={}))
    return Reply(status=204, headers=version_header(record))
