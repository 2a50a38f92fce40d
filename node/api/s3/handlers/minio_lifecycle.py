"""Accepts the forms of lifecycle rules that MinIO allows and AWS does not."""

from __future__ import annotations

from xml.etree.ElementTree import Element, SubElement

from node.api.s3.messages import xml_schema
from node.api.s3.types import Request
from node.base.config.feature_levels import SCALE
from node.base.model.lifecycle_rules import LifecycleRule, parse_rules


async def accept_minio_rules(
    request: Request, document: Element
) -> tuple[LifecycleRule | None, ...]:
    """Returns the rules of a PutBucketLifecycleConfiguration request, and adapts the document that will be stored."""
    if request.services.minio_compatible:
        for rule in document:
            if rule.find("{*}Filter") is None and rule.find("{*}Prefix") is None:
                SubElement(rule, "Filter")  # MinIO applies such a rule to every object
        request.document = xml_schema.serialize_document(document).encode()
    rules = parse_rules(document)
    expirations = document.iterfind("{*}Rule/{*}NoncurrentVersionExpiration")
    if any(each.find("{*}NoncurrentDays") is None for each in expirations):
        # Older nodes cannot parse the configuration then, even if this rule is disabled.
        await request.store.require_feature_level(SCALE, deadline=request.deadline)
    return rules
