"""Compares the grammars of S3 configuration documents with botocore's model, and round-trips documents."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import botocore.session
import pytest
from botocore.parsers import create_parser
from botocore.serialize import create_serializer
from hypothesis import given, settings
from hypothesis import strategies as st

from node.api.s3.handlers import (
    bucket_configuration,
    bucket_encryption,
    inventory,
    object_lock,
    website,
)
from node.api.s3.handlers.bucket_configuration import BucketSubresource
from node.api.s3.messages import xml_schema

MODEL = botocore.session.get_session().get_service_model("s3")
KEPT = {
    "PutBucketTagging": bucket_configuration.TAGGING,
    "PutPublicAccessBlock": bucket_configuration.PUBLIC_ACCESS_BLOCK,
    "PutBucketCors": bucket_configuration.CORS,
    "PutBucketLifecycleConfiguration": bucket_configuration.LIFECYCLE,
    "PutBucketOwnershipControls": bucket_configuration.OWNERSHIP,
    "PutBucketRequestPayment": bucket_configuration.REQUEST_PAYMENT,
    "PutBucketAccelerateConfiguration": bucket_configuration.ACCELERATE,
    "PutBucketNotificationConfiguration": bucket_configuration.NOTIFICATION,
    "PutBucketReplication": bucket_configuration.REPLICATION,
    "PutBucketWebsite": website.CONFIGURATION,
}
EACH = pytest.mark.parametrize("name", KEPT)
# The root and grammar of the documents that accept less than the model allows.
NARROWER = {
    "PutBucketEncryption": (
        bucket_encryption.ENCRYPTION.root,
        bucket_encryption.ENCRYPTION.grammar,
    ),
    "PutBucketLogging": (bucket_configuration.LOGGING.root, bucket_configuration.LOGGING.grammar),
    "PutBucketInventoryConfiguration": (inventory.ROOT, inventory.GRAMMAR),
    "PutObjectLockConfiguration": ("ObjectLockConfiguration", object_lock.CONFIGURATION_GRAMMAR),
    "PutObjectRetention": ("Retention", object_lock.RETENTION_GRAMMAR),
    "PutObjectLegalHold": ("LegalHold", object_lock.LEGAL_HOLD_GRAMMAR),
}
# Valid XML 1.0 text, except the carriage return, which botocore does not escape.
TEXT = st.text(st.characters(exclude_categories=("Cs", "Cc"), include_characters="\t\n"))


def payload_of(name: str) -> tuple[str, Any]:
    """Returns the name and shape of the input member that is the document."""
    shape = MODEL.operation_model(name).input_shape
    member = shape.serialization["payload"]
    return member, shape.members[member]


def elements(shape: Any, name: str, found: dict[str, str]) -> None:
    """Adds the model's grammar for an element to `found`."""
    if shape.type_name == "structure":
        children = []
        for member, inner in shape.members.items():
            required = member in shape.required_members
            if inner.type_name == "list" and inner.serialization.get("flattened"):
                child = inner.serialization.get(
                    "name", inner.member.serialization.get("name", member)
                )
                children.append(child + ("+" if required else "*"))
                elements(inner.member, child, found)
            else:
                child = inner.serialization.get("name", member)
                children.append(child + ("" if required else "?"))
                elements(inner, child, found)
        found[name] = " ".join(sorted(children))
    elif shape.type_name == "list":
        child = shape.member.serialization["name"]
        found[name] = f"{child}*"
        elements(shape.member, child, found)


@EACH
def test_the_grammar_is_that_of_the_model(name: str) -> None:
    kept = KEPT[name]
    found: dict[str, str] = {}
    elements(payload_of(name)[1], kept.root, found)
    if name == "PutBucketReplication":  # MinIO's extension
        found["Rule"] = " ".join(sorted([*found["Rule"].split(), "DeleteReplication?"]))
        found["DeleteReplication"] = "Status"
    assert found == {n: " ".join(sorted(text.split())) for n, text in kept.grammar.items()}


@pytest.mark.parametrize("name", NARROWER)
def test_no_element_of_the_model_is_unknown(name: str) -> None:
    """Unsupported elements must be rejected by name."""
    root, ours = NARROWER[name]
    found: dict[str, str] = {}
    elements(payload_of(name)[1], root, found)
    left = [root]
    while left:
        parent = left.pop()
        if ours.get(parent) != xml_schema.REFUSED:
            theirs, mine = (
                {child.rstrip("?*+") for child in known.get(parent, "").split()}
                for known in (found, ours)
            )
            assert theirs == mine, parent
            left += theirs


def instances(shape: Any) -> st.SearchStrategy[Any]:
    match shape.type_name:
        case "structure":
            required = {
                n: instances(m) for n, m in shape.members.items() if n in shape.required_members
            }
            optional = {n: instances(m) for n, m in shape.members.items() if n not in required}
            return st.fixed_dictionaries(required, optional=optional)
        case "list":
            return st.lists(instances(shape.member), min_size=1, max_size=3)
        case "boolean":
            return st.booleans()
        case "integer" | "long":
            return st.integers(0, 10**6)
        case "timestamp":
            moments = st.datetimes(datetime(1970, 1, 1), timezones=st.just(UTC))
            return moments.map(lambda moment: moment.replace(microsecond=0))
        case _:
            return st.sampled_from(shape.enum) if shape.enum else TEXT


def round_trip(name: str, kept: BucketSubresource, document: dict[str, Any]) -> Any:
    """Serializes a document with botocore, stores it as the product does, and parses it with botocore."""
    operation = MODEL.operation_model(name)
    member, shape = payload_of(name)
    request = create_serializer("rest-xml", include_validation=False).serialize_to_request(
        {"Bucket": "bucket", member: document}, operation
    )
    read = xml_schema.parse_and_validate(request["body"], kept.root, kept.grammar)
    answer = {
        "body": xml_schema.serialize_document(read).encode(),
        "headers": {},
        "status_code": 200,
    }
    found = create_parser("rest-xml").parse(answer, shape)
    del found["ResponseMetadata"]
    return found


@EACH
@settings(max_examples=60)
@given(data=st.data())
def test_documents_read_back_as_they_were_written(name: str, data: st.DataObject) -> None:
    document = data.draw(instances(payload_of(name)[1]))
    assert round_trip(name, KEPT[name], document) == document
