"""What is said about an object without its bytes: GetObjectAttributes."""

from __future__ import annotations

from node import limits
from node.buckets.encryption import check_customer_key
from node.errors import CodedError
from node.model.cold import storage_class
from node.protocol.record import Record
from node.s3.handlers.steps.records import head_record
from node.s3.messages import codec, encryption
from node.s3.messages.codec import NAMESPACE, XML_DECLARATION, escape
from node.s3.replies import checksum_elements, checksum_type, last_modified, version_header
from node.s3.types import Reply, Request, xml_reply

_KNOWN = ("ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize")


async def get_attributes(request: Request) -> Reply:
    version = "Version" if "versionId" in request.query else ""
    await request.allow(f"s3:GetObject{version}", request.bucket, request.key)
    wanted = [
        name
        for item in request.headers.get("x-amz-object-attributes", "").split(",")
        if (name := item.strip())
    ]
    if not wanted or any(name not in _KNOWN for name in wanted):
        raise CodedError(
            "InvalidArgument",
            "Invalid attribute name specified."
            if wanted
            else "The x-amz-object-attributes header specifying the attributes to be retrieved is "
            "either missing or empty",
            ArgumentName="x-amz-object-attributes",
        )
    record = await head_record(request)
    check_customer_key(record, encryption.customer_key(request.headers))
    text = ""
    if "ETag" in wanted:
        text += f"<ETag>{escape(record.etag)}</ETag>"
    if "Checksum" in wanted and record.checksums:
        # Without the number of parts, which is said beside it.
        sums = {name: value.partition("-")[0] for name, value in record.checksums.items()}
        kind = f"<ChecksumType>{checksum_type(record.checksums)}</ChecksumType>"
        text += f"<Checksum>{checksum_elements(sums, with_type=False)}{kind}</Checksum>"
    if "ObjectParts" in wanted and "-" in record.etag:
        text += _parts(request, record)
    if "StorageClass" in wanted:
        text += f"<StorageClass>{storage_class(record)}</StorageClass>"
    if "ObjectSize" in wanted:
        text += f"<ObjectSize>{record.size}</ObjectSize>"
    reply = xml_reply(
        f'{XML_DECLARATION}<GetObjectAttributesResponse xmlns="{NAMESPACE}">{text}'
        "</GetObjectAttributesResponse>"
    )
    reply.headers += [last_modified(record.mtime_ns), *version_header(record)]
    return reply


def _parts(request: Request, record: Record) -> str:
    headers = request.headers
    limit = min(
        codec.integer(headers.get("x-amz-max-parts", "1000"), "max-parts", 0, 2**31 - 1),
        limits.MAX_LIST_KEYS,
    )
    after = codec.integer(
        headers.get("x-amz-part-number-marker", "0"), "part-number-marker", 0, 2**31 - 1
    )
    left = [part for part in record.parts if part.number > after]
    page = left[:limit]
    text = (
        f"<PartsCount>{len(record.parts)}</PartsCount><PartNumberMarker>{after}</PartNumberMarker>"
        f"<NextPartNumberMarker>{page[-1].number if page else after}</NextPartNumberMarker>"
        f"<MaxParts>{limit}</MaxParts><IsTruncated>{str(len(left) > limit).lower()}</IsTruncated>"
    )
    # As S3 has it, single parts are told only where they have checksums.
    text += "".join(
        f"<Part><PartNumber>{part.number}</PartNumber><Size>{part.size}</Size>"
        f"{checksum_elements(part.checksums, with_type=False)}</Part>"
        for part in page
        if part.checksums
    )
    return f"<ObjectParts>{text}</ObjectParts>"
