"""Handlers for the S3 Control tagging operations, which Terraform uses to read and write bucket tags."""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import parse_qsl

from node.api.s3.handlers.bucket_configuration import (
    TAGGING,
    parse_tags,
    render_tag_elements,
    render_tagging_document,
)
from node.api.s3.messages import headers as wire
from node.api.s3.messages import xml_bodies, xml_schema
from node.api.s3.types import Reply, Request, xml_reply
from node.base import limits
from node.base.xml_writer import elements

_NAMESPACE = "http://awss3control.amazonaws.com/doc/2018-08-20/"
_GRAMMAR = {"TagResourceRequest": "Tags", "Tags": "Tag*", "Tag": "Key Value"}


def _parse_stored_tags(text: str | None) -> dict[str, str]:
    if not text:
        return {}
    return parse_tags(xml_bodies.parse_xml(text.encode(), TAGGING.root), limits.MAX_BUCKET_TAGS)


async def list_tags(request: Request) -> Reply:
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    tags = render_tag_elements(_parse_stored_tags(info.settings.get(TAGGING.setting)))
    return xml_reply("ListTagsForResourceResult", elements(Tags=tags), namespace=_NAMESPACE)


async def tag_resource(request: Request) -> Reply:
    document = xml_schema.parse_and_validate(request.document, "TagResourceRequest", _GRAMMAR)
    new = parse_tags(document, limits.MAX_BUCKET_TAGS, "Tags")
    return await _update_tags(request, lambda tags: tags | new)


async def untag_resource(request: Request) -> Reply:
    query = parse_qsl(request.raw_query.decode("latin-1"), keep_blank_values=True)
    gone = {value for name, value in query if name == "tagKeys"}
    return await _update_tags(
        request, lambda tags: {name: tags[name] for name in tags if name not in gone}
    )


async def _update_tags(
    request: Request, change: Callable[[dict[str, str]], dict[str, str]]
) -> Reply:
    def apply(settings: dict[str, str]) -> None:
        tags = change(_parse_stored_tags(settings.pop(TAGGING.setting, None)))
        wire.check_tags(tags, limits.MAX_BUCKET_TAGS)
        if tags:
            settings[TAGGING.setting] = render_tagging_document(tags)

    await request.store.configure_bucket(request.bucket, apply, deadline=request.deadline)
    return Reply(status=204)
