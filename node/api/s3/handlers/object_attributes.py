"""Handler for GetObjectAttributes."""

from __future__ import annotations

from node.api.s3.handlers.steps.object_records import read_object_record
from node.api.s3.messages import codec, encryption
from node.api.s3.response_fields import (
    detect_checksum_type,
    last_modified_header,
    render_checksum_values,
    version_header,
)
from node.api.s3.types import Reply, Request, xml_reply
from node.base.errors import CodedError
from node.base.model.cold_storage import storage_class
from node.base.protocol.record import Record
from node.base.xml_writer import Content, Xml, element, elements, join
from node.services.encryption import check_customer_key

_KNOWN = ("ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize")


async def get_object_attributes(request: Request) -> Reply:
    version = "Version" if "versionId" in request.query else ""
    await request.authorize(f"s3:GetObject{version}", request.bucket, request.key)
    header = "x-amz-object-attributes"
    wanted = [name for item in request.headers.get(header, "").split(",") if (name := item.strip())]
    if not wanted:
        message = f"The {header} header specifying the attributes to be retrieved is either missing or empty"
        raise CodedError("InvalidArgument", message, ArgumentName=header)
    if any(name not in _KNOWN for name in wanted):
        message = "Invalid attribute name specified."
        raise CodedError("InvalidArgument", message, ArgumentName=header)
    record = await read_object_record(request)
    check_customer_key(record, encryption.parse_customer_key(request.headers))
    # Omit the part count suffix, which ObjectParts reports.
    sums = {name: value.partition("-")[0] for name, value in record.checksums.items()}
    kind = elements(ChecksumType=detect_checksum_type(record.checksums))
    with_parts = "ObjectParts" in wanted and "-" in record.etag
    values: dict[str, Content] = {
        "ETag": record.etag,
        "Checksum": join(render_checksum_values(sums, with_type=False), kind) if sums else None,
        "ObjectParts": _render_parts(request, record) if with_parts else None,
        "StorageClass": storage_class(record),
        "ObjectSize": record.size,
    }
    content = elements(**{name: value for name, value in values.items() if name in wanted})
    reply = xml_reply("GetObjectAttributesResponse", content)
    reply.headers += [last_modified_header(record.mtime_ns), *version_header(record)]
    return reply


def _render_parts(request: Request, record: Record) -> Xml:
    headers = request.headers
    limit, after = codec.parse_max_parts_and_marker(
        headers.get("x-amz-max-parts", "1000"), headers.get("x-amz-part-number-marker", "0")
    )
    left = [part for part in record.parts if part.number > after]
    page = left[:limit]
    summary = elements(
        PartsCount=len(record.parts),
        PartNumberMarker=after,
        NextPartNumberMarker=page[-1].number if page else after,
        MaxParts=limit,
        IsTruncated=len(left) > limit,
    )
    # As in S3, only parts with checksums are listed.
    parts = [
        element(
            "Part",
            elements(PartNumber=part.number, Size=part.size),
            render_checksum_values(part.checksums, with_type=False),
        )
        for part in page
        if part.checksums
    ]
    return join(summary, parts)
