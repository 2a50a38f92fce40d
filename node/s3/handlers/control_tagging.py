"""Handlers for the S3 Control tagging operations, which Terraform uses to read and write bucket tags."""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import parse_qsl

from node import limits
from node.s3.handlers.configuration import TAGGING, tag_elements, tagging_document, tags_of
from node.s3.messages import grammar, xml_bodies
from node.s3.messages import headers as wire
from node.s3.types import Reply, Request, xml_reply
from node.xml_writer import fields

_NAMESPACE = "http://awss3control.amazonaws.com/doc/2018-08-20/"
_GRAMMAR = {"TagResourceRequest": "Tags", "Tags": "Tag*", "Tag": "Key Value"}


def _kept(text: str | None) -> dict[str, str]:
    if not text:
        return {}
    return tags_of(xml_bodies.parse(text.encode(), TAGGING.root), limits.MAX_BUCKET_TAGS)


async def list_tags(request: Request) -> Reply:
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    tags = tag_elements(_kept(info.settings.get(TAGGING.setting)))
    return xml_reply("ListTagsForResourceResult", fields(Tags=tags), namespace=_NAMESPACE)


async def tag(request: Request) -> Reply:
    """Adds tags to the bucket's existing ones."""
    document = grammar.parse_document(request.document, "TagResourceRequest", _GRAMMAR)
    new = tags_of(document, limits.MAX_BUCKET_TAGS, "Tags")
    return await _change(request, lambda tags: tags | new)


async def untag(request: Request) -> Reply:
    query = parse_qsl(request.raw_query.decode("latin-1"), keep_blank_values=True)
    gone = {value for name, value in query if name == "tagKeys"}
    return await _change(
        request, lambda tags: {name: tags[name] for name in tags if name not in gone}
    )


async def _change(request: Request, change: Callable[[dict[str, str]], dict[str, str]]) -> Reply:
    def apply(settings: dict[str, str]) -> None:
        tags = change(_kept(settings.pop(TAGGING.setting, None)))
        wire.check_tags(tags, limits.MAX_BUCKET_TAGS)
        if tags:
            settings[TAGGING.setting] = tagging_document(tags)

    await request.store.configure_bucket(request.bucket, apply, deadline=request.deadline)
    return Reply(status=204)
