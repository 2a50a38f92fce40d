"""Handlers for a bucket's inventory configurations, which are identified by id."""

from __future__ import annotations

from node.api.s3.handlers.bucket_configuration import find_bucket_owner
from node.api.s3.messages import codec, xml_schema
from node.api.s3.types import Reply, Request, reply_from_xml, xml_reply
from node.base import limits
from node.base.errors import CodedError
from node.base.model.inventory_manifest import data_file_key
from node.base.model.inventory_rules import (
    InventoryConfig,
    parse_configuration,
    read_inventory_documents,
    write_inventory_documents,
)
from node.base.xml_writer import Xml, elements

ROOT = "InventoryConfiguration"
GRAMMAR = {
    ROOT: "Destination IsEnabled Filter? Id IncludedObjectVersions OptionalFields? Schedule",
    "Destination": "S3BucketDestination",
    "S3BucketDestination": "AccountId? Bucket Format Prefix? Encryption?",
    "Encryption": "SSE-S3? SSE-KMS?",
    "SSE-S3": "",
    "SSE-KMS": "KeyId",
    "Filter": "Prefix",
    "OptionalFields": "Field*",
    "Schedule": "Frequency",
}


async def get_inventory(request: Request) -> Reply:
    """Returns one configuration. As on AWS, an empty id lists all of them."""
    if not request.query["id"]:
        return await list_inventories(request)
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    text = read_inventory_documents(info.settings).get(request.query["id"])
    if text is None:
        raise _not_found_error()
    return reply_from_xml(Xml(text))


async def list_inventories(request: Request) -> Reply:
    token = request.query.get("continuation-token", "")
    after = _parse_continuation_token(token) if token else ""
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    documents = read_inventory_documents(info.settings)
    left = [name for name in documents if name > after]
    page = left[: limits.INVENTORIES_LISTED]
    more = len(left) > len(page)
    following = codec.encode_continuation_token(page[-1]) if more else None
    listed = [Xml(documents[name]) for name in page]
    summary = elements(
        IsTruncated=more, ContinuationToken=token or None, NextContinuationToken=following
    )
    return xml_reply("ListInventoryConfigurationsResult", listed, summary)


def _parse_continuation_token(token: str) -> str:
    try:
        return codec.parse_continuation_token(token)
    except CodedError:
        raise CodedError(
            "MalformedContinuationToken", "The continuation token provided is incorrect"
        ) from None


async def put_inventory(request: Request) -> Reply:
    """Stores a configuration. The destination bucket must have the same owner and be writable by the caller."""
    document = xml_schema.parse_and_validate(request.document, ROOT, GRAMMAR)
    inventory = parse_configuration(document)
    if inventory.inventory_id != request.query.get("id"):
        raise CodedError("IdMismatch", "Document ID does not match the specified configuration ID.")
    await _check_destination_bucket(request, inventory)
    text = xml_schema.serialize_document(document)

    def change(settings: dict[str, str]) -> None:
        documents = read_inventory_documents(settings) | {inventory.inventory_id: text}
        write_inventory_documents(settings, documents)

    await request.store.configure_bucket(request.bucket, change, deadline=request.deadline)
    return Reply()


async def _check_destination_bucket(request: Request, inventory: InventoryConfig) -> None:
    source = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    owner = await find_bucket_owner(request, inventory.bucket)
    account = request.services.identity.get_account_id(source.owner)
    if owner != source.owner or inventory.account not in ("", account):
        raise CodedError(
            "InvalidS3DestinationBucket",
            "The destination bucket does not exist or has another owner.",
            DestinationBucket=inventory.bucket,
        )
    key = data_file_key(source.name, inventory, "x")
    await request.authorize("s3:PutObject", inventory.bucket, key)


async def delete_inventory(request: Request) -> Reply:
    def change(settings: dict[str, str]) -> None:
        documents = read_inventory_documents(settings)
        if documents.pop(request.query.get("id", ""), None) is None:
            raise _not_found_error()
        write_inventory_documents(settings, documents)

    await request.store.configure_bucket(request.bucket, change, deadline=request.deadline)
    return Reply(status=204)


def _not_found_error() -> CodedError:
    return CodedError("NoSuchConfiguration", "The specified configuration does not exist.")
