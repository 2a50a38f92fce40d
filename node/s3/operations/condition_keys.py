"""Extracts IAM condition keys from the XML body of a request."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from node import limits
from node.s3.authorization.context import lock_context
from node.s3.handlers import object_lock
from node.s3.handlers.configuration import tags_of
from node.s3.messages import grammar, xml_bodies
from node.s3.types import Request


def retention(request: Request) -> Mapping[str, Any]:
    if not request.document:
        return {}
    found = grammar.parse_document(request.document, "Retention", object_lock.RETENTION_GRAMMAR)
    mode, until = (grammar.child_text(found, name) for name in ("Mode", "RetainUntilDate"))
    return lock_context(mode, until, "", request.services.clock.now())


def legal_hold(request: Request) -> Mapping[str, Any]:
    if not request.document:
        return {}
    found = grammar.parse_document(request.document, "LegalHold", object_lock.LEGAL_HOLD_GRAMMAR)
    return lock_context("", "", grammar.child_text(found, "Status"), 0.0)


def new_bucket(request: Request) -> Mapping[str, Any]:
    if not request.document.strip():
        return {}
    place = xml_bodies.location_constraint(request.document)
    document = xml_bodies.parse(request.document, "CreateBucketConfiguration")
    tags = tags_of(document, limits.MAX_BUCKET_TAGS, "Tags")
    found: dict[str, Any] = {f"aws:RequestTag/{name}": value for name, value in tags.items()}
    if tags:
        found["aws:TagKeys"] = tuple(tags)
    return found | ({"s3:LocationConstraint": place} if place else {})
