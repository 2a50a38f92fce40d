"""Extracts IAM condition keys from the XML body of a request."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from node.api.s3.authorization.acl_keys import describe_acl_document
from node.api.s3.authorization.effect_keys import object_lock_keys, tag_keys
from node.api.s3.handlers import object_lock, tagging
from node.api.s3.handlers.bucket_configuration import parse_tags
from node.api.s3.messages import xml_bodies, xml_schema
from node.api.s3.types import Request
from node.base import limits


def tagging_condition_keys(request: Request) -> Mapping[str, Any]:
    return tag_keys(tagging.parse_new_tags(request))


def acl_condition_keys(request: Request) -> Mapping[str, Any]:
    return describe_acl_document(request.document) if request.document else {}


def retention_condition_keys(request: Request) -> Mapping[str, Any]:
    if not request.document:
        return {}
    found = xml_schema.parse_and_validate(
        request.document, "Retention", object_lock.RETENTION_GRAMMAR
    )
    mode, until = (xml_schema.first_child_text(found, name) for name in ("Mode", "RetainUntilDate"))
    return object_lock_keys(mode, until, "", request.services.clock.now())


def legal_hold_condition_keys(request: Request) -> Mapping[str, Any]:
    if not request.document:
        return {}
    found = xml_schema.parse_and_validate(
        request.document, "LegalHold", object_lock.LEGAL_HOLD_GRAMMAR
    )
    return object_lock_keys("", "", xml_schema.first_child_text(found, "Status"), 0.0)


def create_bucket_condition_keys(request: Request) -> Mapping[str, Any]:
    if not request.document.strip():
        return {}
    place = xml_bodies.parse_location_constraint(request.document)
    document = xml_bodies.parse_xml(request.document, "CreateBucketConfiguration")
    tags = parse_tags(document, limits.MAX_BUCKET_TAGS, "Tags")
    found: dict[str, Any] = {f"aws:RequestTag/{name}": value for name, value in tags.items()}
    if tags:
        found["aws:TagKeys"] = tuple(tags)
    return found | ({"s3:LocationConstraint": place} if place else {})
