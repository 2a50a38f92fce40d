"""Generates invalid requests for every S3 operation, from the operation table and botocore's model.

Each query parameter, header and body element in turn is omitted, empty, too long and of the wrong type. Other cases
break the framing, the signature or the whole body. A new operation is covered automatically.
"""

from __future__ import annotations

import json
import re
import socket
import time
import xml.etree.ElementTree as ET
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import quote

from botocore.serialize import create_serializer

from iam.model import canonical_id
from iam.signer import encode_pairs, sign_headers
from node.api.s3.errors import http_status_for, known_error_codes
from node.api.s3.operations.table import OPERATIONS
from node.api.s3.types import BodyKind, Operation, ResourceLevel
from tests.fakes.response_schema import service_model

BUCKET, EMPTY_BUCKET, KEY = "abused-bucket", "empty-bucket", "abused-key"
RESPONSE_TIMEOUT_S = 60.0

Pairs = tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One request. `path` is URL-encoded, `query` and `headers` are not, and `raw` has extra unsigned header lines."""

    label: str
    method: str
    path: str
    query: Pairs = ()
    headers: Pairs = ()
    body: bytes = b""
    raw: tuple[bytes, ...] = ()
    announce: bool = True  # send Content-Length
    secret: str | None = None  # overrides the client's secret; "" means unsigned
    payload: str = "UNSIGNED-PAYLOAD"


WRONG_VALUES = (
    "", " ", "-1", "0", "1.5", "true", "null", "abc", "9" * 30, "x" * 3000, "a,b,,c", "é中🙂", "%", "%zz%",
    "../../etc/passwd", "'\"<&>;", "a\tb", "=", "*", "1e9", "Mon, 99 Foo 2024 25:61:61 GMT", "bytes=9-1",
    "bytes=-0,5-", "AAAA====", "{\"a\":[", "arn:aws:s3:::x",
)  # fmt: skip
# Only a query can carry these values.
WRONG_QUERY_VALUES = ("\0", "a\nb\rc", "\x7f\x1b[2J", "\ufffe", "a" * 20_000)
WRONG_DOCUMENTS = (
    b"", b" ", b"<", b"<a", b"<a/>", b"</a>", b"\0\0\0", b"\xff\xfe<\0a\0/\0>\0", b"{}", b"<a>" * 2000,
    b"<!DOCTYPE a [<!ENTITY b \"c\">]><a>&b;</a>", b"<?xml version='1.0' encoding='utf-99'?><a/>",
    b"<?xml version=\"1.1\"?><a>&#0;</a>", b"<a xmlns:p='q'><p:b/></a>", b"<a>" + b"x" * 3_000_000 + b"</a>",
    b"<a>" + b"<b/>" * 70_000 + b"</a>", b"<a>\xc3\x28</a>",
)  # fmt: skip
ODD_PATHS = (
    "/", "//", "///", "/%2F", "/%00", "/a", "/A_B", "/..", "/../..", "/a%2fb", "/" + "a" * 300, "/192.168.1.1",
    "/xn--bucket", f"/{BUCKET}//", f"/{BUCKET}/.", f"/{BUCKET}/..", f"/{BUCKET}/../x", f"/{BUCKET}/%2E%2E/x",
    f"/{BUCKET}/%00", f"/{BUCKET}/a%00b", f"/{BUCKET}/%01%1f%7f", f"/{BUCKET}/%0d%0aX-A:%20b",
    f"/{BUCKET}/" + "k" * 1024, f"/{BUCKET}/" + "k" * 1025, f"/{BUCKET}/" + "%C3%A9" * 512,
    f"/{BUCKET}/" + "%C3%A9" * 513, f"/{BUCKET}/%C3%28", f"/{BUCKET}/%ff%fe", f"/{BUCKET}/%ED%A0%80", f"/{BUCKET}/%",
    f"/{BUCKET}/%zz", f"/{BUCKET}/a/b/c/", f"/{BUCKET}//a//b//", f"/{BUCKET}/%F0%9F%99%82", "/minio/health/x",
    "/holdfast", "/.sys/config", "/%2Esys/config%2Fiam%2Fdirectory", f"/{BUCKET}/a;b=c&d", f"/{BUCKET}/a+b%20c%2B",
)  # fmt: skip
WRONG_FRAMING: tuple[tuple[bytes, ...], ...] = (
    (b"Content-Length: -1",), (b"Content-Length: +5",), (b"Content-Length: 1e3",), (b"Content-Length: abc",),
    (b"Content-Length: ",), (b"Content-Length: 99999999999999999999999999",), (b"Content-Length: 5, 5",),
    (b"Content-Length: 3", b"Content-Length: 5"), (b"Content-Length: 5", b"Transfer-Encoding: chunked"),
    (b"Transfer-Encoding: chunked", b"Content-Length: 5"), (b"Transfer-Encoding: gzip",),
    (b"Transfer-Encoding: chunked, gzip",), (b"Transfer-Encoding: xchunked",), (b"Transfer-Encoding : chunked",),
    (b"Content-Length: 5", b"Host: another"), (b"X-Big: " + b"x" * 40_000,), (b"X-Null: a\0b",), (b"no colon",),
    (b": no name",), (b"Content-Length: 500",), (b"Content-Length: 2",), (b"Content-Length: 6000000000000",),
)  # fmt: skip
# Values that some operations need for a valid request.
_GOOD_QUERY = {"partNumber": "1", "uploadId": "{upload}", "events": "s3:ObjectCreated:*"}
_GOOD_HEADERS = {"x-amz-copy-source": f"/{BUCKET}/another-key", "x-minio-force-delete": "true"}
_NEEDED_QUERY = dict.fromkeys(
    (f"{op}BucketInventoryConfiguration" for op in ("Get", "Put", "Delete")), (("id", "i"),)
)
_PREFLIGHT = (("origin", "https://a.example"), ("access-control-request-method", "PUT"))
_NEEDED_HEADERS = {
    "GetObjectAttributes": (("x-amz-object-attributes", "ETag,ObjectSize"),),
    "OptionsService": _PREFLIGHT,
    "OptionsBucket": _PREFLIGHT,
    "OptionsObject": _PREFLIGHT,
    "PostObject": (("content-type", "multipart/form-data; boundary=b"),),
}
_EXPECTED_ERRORS = {
    "RestoreObject": "InvalidObjectState",  # the object is not in cold storage
    "OptionsService": "AccessForbidden",  # the server is not in MinIO mode
}
_TARGETS = {
    "DeleteBucket": f"/{EMPTY_BUCKET}",
    "ForceDeleteBucket": f"/{EMPTY_BUCKET}",  # the other bucket has Object Lock
    "ForceDeleteObject": f"/{EMPTY_BUCKET}/{KEY}",
}
GOOD_DOCUMENTS = {
    "CreateBucket": b"",
    "PutBucketEncryption": b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>"
    b"<SSEAlgorithm>AES256</SSEAlgorithm>"
    b"</ApplyServerSideEncryptionByDefault><BucketKeyEnabled>false</BucketKeyEnabled></Rule>"
    b"</ServerSideEncryptionConfiguration>",
    "PutBucketCors": b"<CORSConfiguration><CORSRule><ID>i</ID><AllowedHeader>x-*</AllowedHeader>"
    b"<AllowedMethod>PUT</AllowedMethod><AllowedOrigin>*</AllowedOrigin><ExposeHeader>ETag</ExposeHeader>"
    b"<MaxAgeSeconds>5</MaxAgeSeconds></CORSRule></CORSConfiguration>",
    "PutBucketRequestPayment": b"<RequestPaymentConfiguration><Payer>BucketOwner</Payer>"
    b"</RequestPaymentConfiguration>",
    "PutBucketAccelerateConfiguration": b"<AccelerateConfiguration><Status>Suspended</Status>"
    b"</AccelerateConfiguration>",
    "PutBucketLifecycleConfiguration": b"<LifecycleConfiguration><Rule><ID>i</ID><Filter><And><Prefix>p</Prefix>"
    b"<Tag><Key>a</Key><Value>b</Value></Tag><ObjectSizeGreaterThan>1</ObjectSizeGreaterThan></And></Filter>"
    b"<Status>Enabled</Status><Expiration><Days>3000</Days></Expiration><NoncurrentVersionExpiration>"
    b"<NoncurrentDays>9</NoncurrentDays><NewerNoncurrentVersions>2</NewerNoncurrentVersions>"
    b"</NoncurrentVersionExpiration></Rule></LifecycleConfiguration>",
    "PutObjectLockConfiguration": b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>"
    b"<DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>",
    "PutObjectRetention": b"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>2090-01-01T00:00:00Z"
    b"</RetainUntilDate></Retention>",
    "PutObjectLegalHold": b"<LegalHold><Status>OFF</Status></LegalHold>",
    "RestoreObject": b"<RestoreRequest><Days>1</Days></RestoreRequest>",
    "PutBucketLogging": b"<BucketLoggingStatus/>",
    "PutBucketWebsite": b"<WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
    b"<ErrorDocument><Key>error.html</Key></ErrorDocument><RoutingRules><RoutingRule><Condition>"
    b"<KeyPrefixEquals>a/</KeyPrefixEquals></Condition><Redirect><ReplaceKeyPrefixWith>b/</ReplaceKeyPrefixWith>"
    b"</Redirect></RoutingRule></RoutingRules></WebsiteConfiguration>",
    "PutBucketNotificationConfiguration": b"<NotificationConfiguration/>",
    "PutBucketInventoryConfiguration": b"<InventoryConfiguration><Destination><S3BucketDestination>"
    b"<AccountId>000000000000</AccountId><Bucket>arn:aws:s3:::"
    + BUCKET.encode()
    + b"</Bucket><Format>CSV</Format>"
    b"<Prefix>p</Prefix><Encryption><SSE-KMS><KeyId>k</KeyId></SSE-KMS></Encryption></S3BucketDestination>"
    b"</Destination><IsEnabled>false</IsEnabled><Filter><Prefix>f</Prefix></Filter><Id>i</Id>"
    b"<IncludedObjectVersions>All</IncludedObjectVersions><OptionalFields><Field>Size</Field></OptionalFields>"
    b"<Schedule><Frequency>Daily</Frequency></Schedule></InventoryConfiguration>",
    "PutBucketReplication": b"<ReplicationConfiguration><Role>r</Role><Rule><ID>i</ID><Priority>1</Priority>"
    b"<Filter><Prefix>replicated/</Prefix></Filter><Status>Enabled</Status><Destination>"
    b"<Bucket>arn:aws:s3:::there</Bucket></Destination><DeleteMarkerReplication><Status>Disabled</Status>"
    b"</DeleteMarkerReplication></Rule></ReplicationConfiguration>",
    "PutBucketVersioning": b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>",
    "DeleteObjects": b"<Delete><Quiet>false</Quiet><Object><Key>k</Key><VersionId>null</VersionId>"
    b"<ETag>&quot;e&quot;</ETag></Object></Delete>",
    "CompleteMultipartUpload": b"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>"
    b"<ETag>&quot;0cc175b9c0f1b6a831c399e269772661&quot;</ETag><ChecksumCRC64NVME>jC+ERbTL/Dw=</ChecksumCRC64NVME>"
    b"</Part></CompleteMultipartUpload>",
}
GOOD_DOCUMENTS["PutBucketPolicy"] = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": {
            "Effect": "Deny",
            "Principal": {"AWS": "arn:aws:iam::000000000000:user/x"},
            "Action": "s3:GetObject",
            "Resource": f"arn:aws:s3:::{BUCKET}/*",
            "Condition": {"StringEquals": {"s3:ExistingObjectTag/a": "${aws:username}"}},
        },
    }
).encode()
_GRANTS = (
    '<AccessControlPolicy xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"><Owner><ID>{0}</ID></Owner>'
    '<AccessControlList><Grant><Grantee xsi:type="CanonicalUser"><ID>{0}</ID></Grantee>'
    "<Permission>FULL_CONTROL</Permission></Grant></AccessControlList></AccessControlPolicy>"
).format(canonical_id("root"))
GOOD_DOCUMENTS |= dict.fromkeys(("PutBucketAcl", "PutObjectAcl"), _GRANTS.encode())
GOOD_DOCUMENTS["PutBucketOwnershipControls"] = (
    b"<OwnershipControls><Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership></Rule></OwnershipControls>"
)
GOOD_DOCUMENTS["PutPublicAccessBlock"] = (
    b"<PublicAccessBlockConfiguration><BlockPublicAcls>false</BlockPublicAcls></PublicAccessBlockConfiguration>"
)
GOOD_DOCUMENTS["PostObject"] = (
    b'--b\r\nContent-Disposition: form-data; name="key"\r\n\r\nform-key\r\n'
    b'--b\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n\r\ncontent\r\n--b--\r\n'
)
# The form above is anonymous, so a bucket policy must allow it.
_FORMS_ALLOWED = {
    "Effect": "Allow",
    "Principal": "*",
    "Action": "s3:PutObject",
    "Resource": f"arn:aws:s3:::{BUCKET}/form-key",
}
_MORE_HEADERS = (
    "content-md5", "content-type", "content-encoding", "x-amz-tagging", "x-amz-checksum-crc32", "x-amz-trailer",
    "x-amz-checksum-sha256", "x-amz-decoded-content-length", "x-amz-sdk-checksum-algorithm", "x-amz-meta-m",
    "x-amz-storage-class", "x-amz-expected-bucket-owner", "x-amz-security-token", "if-match", "if-none-match",
    "if-modified-since", "range", "x-amz-copy-source", "x-amz-date", "x-holdfast-replica",
)  # fmt: skip


def valid_case(row: Operation, upload: str) -> Case:
    """Returns a valid request for the operation."""
    path = {
        ResourceLevel.SERVICE: "/",
        ResourceLevel.BUCKET: f"/{BUCKET}",
        ResourceLevel.OBJECT: f"/{BUCKET}/{KEY}",
    }
    needed = dict(_NEEDED_QUERY.get(row.name, ()))
    query = [pair for pair in needed.items() if pair[0] not in row.query]
    for item in row.query:
        name, _, value = item.partition("=")
        value = value or needed.get(name) or _GOOD_QUERY.get(name, "")
        query.append((name, value.replace("{upload}", upload)))
    body = b""
    if row.body is BodyKind.XML or row.name in GOOD_DOCUMENTS:
        good_document = GOOD_DOCUMENTS.get(row.name)
        body = _document_of(row.name) if good_document is None else good_document
    elif row.body is BodyKind.PAYLOAD:
        body = GOOD_DOCUMENTS.get(row.name, b"a")
    return Case(
        label=row.name,
        method=row.method,
        path=_TARGETS.get(row.name, path[row.level]),
        query=tuple(query),
        headers=(
            *((name, _GOOD_HEADERS.get(name, "x")) for name in row.headers),
            *_NEEDED_HEADERS.get(row.name, ()),
        ),
        body=body,
    )


def _document_of(name: str) -> bytes:
    """Returns a request body with every element in botocore's model of the operation."""
    model = service_model()
    operation = model.operation_model(name)
    shape = operation.input_shape
    payload = shape.serialization.get("payload", "")
    named = {"Bucket": BUCKET, payload: sample_value(shape.members[payload])}
    if "Key" in shape.members:
        named["Key"] = KEY
    body = create_serializer("rest-xml", include_validation=False).serialize_to_request(
        named, operation
    )["body"]
    assert isinstance(body, bytes)
    return body


def sample_value(shape: Any) -> Any:
    """Returns a value of the shape with all nested members."""
    match shape.type_name:
        case "structure":
            return {name: sample_value(member) for name, member in shape.members.items()}
        case "list":
            return [sample_value(shape.member)]
        case "boolean":
            return True
        case "integer" | "long":
            return 1
        case "timestamp":
            return "2030-01-01T00:00:00Z"
        case _:
            return next(iter(shape.enum), "a")


def generate_cases(row: Operation, upload: str) -> Iterator[Case]:
    """Yields a valid request, followed by all invalid ones."""
    base = valid_case(row, upload)
    yield base
    yield from _signatures(base)
    if not row.implemented:
        yield from _few_parameters(row, base)
        return
    yield from _parameters(row, base)
    yield from _documents(row, base)
    yield from _framing(base)


def _parameters(row: Operation, base: Case) -> Iterator[Case]:
    query, headers = _known_parameters(row)
    for name in sorted({*query, *row.optional, *dict(base.query)}):
        left = tuple(pair for pair in base.query if pair[0] != name)
        if left != base.query:
            yield replace(base, label=f"{row.name} without {name}", query=left)
        for value in (*WRONG_VALUES, *WRONG_QUERY_VALUES):
            yield replace(
                base, label=f"{row.name} ?{name}={value[:30]!r}", query=(*left, (name, value))
            )
        yield replace(
            base, label=f"{row.name} twice {name}", query=(*base.query, (name, "1"), (name, "2"))
        )
    for name in sorted({*headers, *row.headers, *_MORE_HEADERS}):
        left = tuple(pair for pair in base.headers if pair[0] != name)
        if left != base.headers:
            yield replace(base, label=f"{row.name} without {name}", headers=left)
        for value in WRONG_VALUES if name in headers else WRONG_VALUES[:8]:
            yield replace(
                base,
                label=f"{row.name} {name}: {value[:30]!r}",
                headers=(*left, (name, value.strip())),
            )
    for name in ("unknown", "acl2", "X-Amz-Signature", "x-id", "torrents", "", "é"):
        for value in ("", "1"):
            yield replace(
                base, label=f"{row.name} ?{name}={value}", query=(*base.query, (name, value))
            )


def _few_parameters(row: Operation, base: Case) -> Iterator[Case]:
    """Varies only the query, which is all that an unimplemented operation reads."""
    for name in dict(base.query):
        for value in (*WRONG_VALUES[:8], *WRONG_QUERY_VALUES):
            query = (*(pair for pair in base.query if pair[0] != name), (name, value))
            yield replace(base, label=f"{row.name} ?{name}={value[:30]!r}", query=query)
    yield replace(base, label=f"{row.name} with a body", body=b"<a>")


def _known_parameters(row: Operation) -> tuple[set[str], set[str]]:
    """Returns the operation's query and header names in botocore's model."""
    model = service_model()
    query: set[str] = set()
    headers: set[str] = set()
    if row.name in model.operation_names:
        shape = model.operation_model(row.name).input_shape
        for member in shape.members.values() if shape is not None else ():
            place, name = member.serialization.get("location"), member.serialization.get("name", "")
            if place == "querystring":
                query.add(name)
            elif place in ("header", "headers"):
                headers.add(name.lower() if place == "header" else f"{name}m".lower())
    return query, headers - {"content-length", "expect"}


def _documents(row: Operation, base: Case) -> Iterator[Case]:
    if not base.body and row.body is BodyKind.NONE:
        return
    for document in WRONG_DOCUMENTS:
        yield replace(base, label=f"{row.name} body {document[:40]!r}", body=document)
    if row.body is not BodyKind.XML or not base.body:
        return
    if base.body[:1] == b"{":
        yield from _json_documents(row, base)
        return
    for path in _elements(base.body):
        yield replace(
            base, label=f"{row.name} without <{path}>", body=_changed(base.body, path, None)
        )
        for value in WRONG_VALUES:
            changed = _changed(base.body, path, value)
            yield replace(base, label=f"{row.name} <{path}>{value[:30]!r}", body=changed)
    yield replace(base, label=f"{row.name} body cut", body=base.body[: len(base.body) // 2])


def _json_documents(row: Operation, base: Case) -> Iterator[Case]:
    """Replaces each JSON value with values of other types and with each invalid string."""
    values = [value for value in re.findall(rb': ("[^"]*"|\{[^{}]*\})', base.body) if value]
    for value in values:
        for other in (
            b"null",
            b"1e999",
            b"[]",
            b"{}",
            b"[[]]",
            b"true",
            b'"*"',
            *map(_json, WRONG_VALUES),
        ):
            changed = base.body.replace(value, other, 1)
            yield replace(base, label=f"{row.name} {value!r} as {other[:30]!r}", body=changed)


def _json(value: Any) -> bytes:
    return json.dumps(value).encode()


def _elements(document: bytes) -> list[str]:
    """Returns the tags of all elements below the root."""
    return [element.tag for element in ET.fromstring(document).iter()][1:]


def _changed(document: bytes, tag: str, value: str | None) -> bytes:
    root = ET.fromstring(document)
    for parent in root.iter():
        for child in list(parent):
            if child.tag == tag and value is None:
                parent.remove(child)
            elif child.tag == tag:
                child.text = value
    return ET.tostring(root)


def _framing(base: Case) -> Iterator[Case]:
    for lines in WRONG_FRAMING:
        yield replace(
            base, label=f"{base.label} {lines[0][:40]!r}", raw=lines, announce=False, body=b"<abc>"
        )
    for line in (b"", b"GET", b"GET  HTTP/1.1", b"\x16\x03\x01\x02", b"PRI * HTTP/2.0"):
        yield replace(base, label=f"{base.label} first line {line!r}", method="", raw=(line,))


def _signatures(base: Case) -> Iterator[Case]:
    yield replace(base, label=f"{base.label} with a wrong secret", secret="x" * 20)
    for text in (
        "", "AWS4-HMAC-SHA256", "AWS4-HMAC-SHA256 Credential=", "AWS rootkey:signature", "Bearer x", "Basic eDp5",
        "AWS4-HMAC-SHA256 Credential=a/b/c/d/e, SignedHeaders=, Signature=", "AWS4-ECDSA-P256-SHA256 Credential=a",
        "AWS4-HMAC-SHA256 Credential=a/20240101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=zz",
    ):  # fmt: skip
        yield replace(
            base,
            label=f"{base.label} authorization {text[:30]!r}",
            secret="",
            raw=(b"Authorization: " + text.encode(), b"x-amz-content-sha256: UNSIGNED-PAYLOAD"),
        )
    for name, value in (
        ("X-Amz-Signature", "0" * 64), ("X-Amz-Algorithm", "AWS4-HMAC-SHA256"), ("Signature", "x"),
        ("AWSAccessKeyId", "rootkey"), ("X-Amz-Expires", "-5"),
    ):  # fmt: skip
        yield replace(
            base,
            label=f"{base.label} presigned by {name}",
            secret="",
            query=(*base.query, (name, value)),
        )


def odd_path_cases() -> Iterator[Case]:
    for path in ODD_PATHS:
        for method in ("GET", "HEAD", "PUT", "DELETE", "POST"):
            body = b"a" if method == "PUT" and path.count("/") > 1 else b""
            yield Case(label=f"{method} {path[:60]}", method=method, path=path, body=body)
    for method in ("OPTIONS", "TRACE", "CONNECT", "PATCH", "LINK", "PROPFIND"):
        yield Case(label=method, method=method, path=f"/{BUCKET}/{KEY}")


def is_destructive(row: Operation) -> bool:
    """Returns whether the operation deletes something that `RawClient.prepare` created."""
    if row.method == "POST":
        return "uploadId" in row.required_query_parameters
    return row.method == "DELETE" and row.required_query_parameters <= {"uploadId"}


def query_cases(row: Operation, upload: str) -> Iterator[Case]:
    """Yields the cases that vary only the query or body, and so can reach the store."""
    base = valid_case(row, upload)
    for case in (*_parameters(row, base), *_documents(row, base)):
        if (case.query, case.body) != (base.query, base.body) and case.headers == base.headers:
            yield case


def checksum_cases(algorithm: str, right: str, path: str) -> Iterator[tuple[Case, bool]]:
    """Yields uploads of b"content" with a checksum, and whether each is valid."""
    data = b"content"
    header = f"x-amz-checksum-{algorithm.lower()}"
    wrong = ("B" if right[0] == "A" else "A") + right[1:]
    values = (
        (right, True),
        (wrong, False),
        ("", False),
        (right[:-4], False),
        ("?", False),
    )
    for value, fine in values:
        yield (
            Case(
                label=f"{algorithm} header {value}",
                method="PUT",
                path=path,
                headers=((header, value),),
                body=data,
            ),
            fine,
        )
    trailers = [(f"{header}:{value}\r\n".encode(), fine) for value, fine in values]
    trailers += [
        (b"", False),
        (f"{header}:{right}\r\n{header}:{right}\r\n".encode(), False),
        (f"x-amz-checksum-other:{right}\r\n".encode(), False),
        (f"{header} {right}\r\n".encode(), False),
    ]
    for trailer, fine in trailers:
        for framed, sound in (
            (b"7\r\n" + data + b"\r\n0\r\n" + trailer + b"\r\n", True),
            (b"8\r\n" + data + b"\r\n0\r\n" + trailer + b"\r\n", False),
            (b"7\r\n" + data + b"\r\n", False),
            (b"zz\r\n" + data + b"\r\n0\r\n" + trailer + b"\r\n", False),
        ):
            yield (
                Case(
                    label=f"{algorithm} trailer {trailer!r} in {framed[:4]!r}",
                    method="PUT",
                    path=path,
                    headers=(
                        ("content-encoding", "aws-chunked"),
                        ("x-amz-trailer", header),
                        ("x-amz-decoded-content-length", str(len(data))),
                    ),
                    body=framed,
                    payload="STREAMING-UNSIGNED-PAYLOAD-TRAILER",
                ),
                fine and sound,
            )


@dataclass(slots=True)
class Response:
    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def code(self) -> str:
        return self.body.decode("utf-8", "replace").partition("<Code>")[2].partition("</Code>")[0]


@dataclass(slots=True)
class RawClient:
    """Sends cases to an S3 port and validates the responses."""

    host: str
    port: int
    access_key: str
    secret: str
    problems: list[str] = field(default_factory=list)
    sent: int = 0
    _idle: socket.socket | None = None

    def ask(self, case: Case) -> Response | None:
        """Returns the response, or None if the server closed the connection without one.

        Well-framed requests share a connection. Any other gets its own and half-closes it.
        """
        self.sent += 1
        framed = not case.raw and case.announce and len(case.body) < 65536
        connection = self._idle if framed else None
        if connection is None:
            connection = socket.create_connection((self.host, self.port), RESPONSE_TIMEOUT_S)
        else:
            self._idle = None
        with suppress(OSError):  # the server may reject a request before reading all of it
            connection.sendall(self._wire(case))
            if not framed:
                connection.shutdown(socket.SHUT_WR)
        try:
            response = _read_response(connection, case.method)
            closing = response.headers.get("connection") == "close"
            if framed and not closing and "transfer-encoding" not in response.headers:
                self._idle = connection
            return response
        except ConnectionError, ValueError:
            return None
        finally:
            if connection is not self._idle:
                connection.close()

    def __del__(self) -> None:
        if self._idle is not None:
            self._idle.close()

    def check(self, case: Case) -> Response | None:
        """Sends the case and records any unacceptable response in `problems`."""
        try:
            response = self.ask(case)
        except TimeoutError:
            self.problems.append(f"{case.label}: no response within {RESPONSE_TIMEOUT_S} s")
            return None
        if response is None:
            if case.method and not case.raw:
                self.problems.append(f"{case.label}: the connection was closed without a response")
            return None
        problem = _problem(case, response)
        if problem:
            self.problems.append(f"{case.label}: {response.status} {response.code} {problem}")
        return response

    def prepare(self) -> str:
        """Creates the buckets, objects and a multipart upload. Returns the upload ID."""
        locked = (("x-amz-bucket-object-lock-enabled", "true"),)
        self.ask(Case(label="bucket", method="PUT", path=f"/{BUCKET}", headers=locked))
        self.ask(Case(label="source", method="PUT", path=f"/{BUCKET}/another-key", body=b"content"))
        cors = GOOD_DOCUMENTS["PutBucketCors"]
        self.ask(
            Case(label="CORS", method="PUT", path=f"/{BUCKET}", query=(("cors", ""),), body=cors)
        )
        inventory = next(row for row in OPERATIONS if row.name == "PutBucketInventoryConfiguration")
        self.ask(valid_case(inventory, ""))
        policy = _json({"Statement": _FORMS_ALLOWED})
        self.ask(
            Case(
                label="policy",
                method="PUT",
                path=f"/{BUCKET}",
                query=(("policy", ""),),
                body=policy,
            )
        )
        return self._recreate()

    def _recreate(self) -> str:
        """Creates what a successful request can destroy. Returns the upload ID."""
        self.ask(Case(label="empty bucket", method="PUT", path=f"/{EMPTY_BUCKET}"))
        put = self.ask(Case(label="object", method="PUT", path=f"/{BUCKET}/{KEY}", body=b"content"))
        begun = self.ask(
            Case(label="upload", method="POST", path=f"/{BUCKET}/{KEY}", query=(("uploads", ""),))
        )
        assert put is not None and put.status == 200, put
        assert begun is not None and begun.status == 200, begun
        upload = begun.body.decode().partition("<UploadId>")[2].partition("</UploadId>")[0]
        self.ask(
            Case(
                label="part",
                method="PUT",
                path=f"/{BUCKET}/{KEY}",
                query=(("partNumber", "1"), ("uploadId", upload)),
                body=b"a",
            )
        )
        return upload

    def send_invalid_requests(self, row: Operation) -> None:
        upload = self.prepare()
        for number, case in enumerate(list(generate_cases(row, upload))):
            response = self.check(_with_upload(case, upload))
            if number == 0:
                self._check_valid(row, response)
            if is_destructive(row) and response is not None and response.status < 300:
                upload = self._recreate()

    def _check_valid(self, row: Operation, response: Response | None) -> None:
        status = response.status if response is not None else 0
        if code := _EXPECTED_ERRORS.get(row.name):
            if response is None or response.code != code:
                self.problems.append(f"{row.name}: {status} instead of {code}")
            return
        # A 404 is correct for a configuration, retention or legal hold that was never set.
        absent = (
            status == 404
            and row.method == "GET"
            and (
                row.level is ResourceLevel.BUCKET
                or {"retention", "legal-hold"} & row.required_query_parameters
            )
        )
        if (status < 300 or bool(absent)) is not row.implemented:
            self.problems.append(f"{row.name}: {status} for a good request")

    def _wire(self, case: Case) -> bytes:
        query = encode_pairs(case.query)
        target = f"{case.path}?{query}" if query else case.path
        if not case.method:
            return b"\r\n".join((*case.raw, b"", b""))
        named = {"host": f"{self.host}:{self.port}"}
        for name, value in case.headers:
            named[name] = value
        lines = [f"{n}: {v}".encode() for n, v in named.items()]
        if case.secret != "":
            given = {n: v for n, v in named.items() if n != "x-amz-date"}
            added = sign_headers(
                case.method,
                quote(case.path, safe="/%~"),
                case.query,
                {n: _folded(v) for n, v in given.items()},
                self.access_key,
                self.secret if case.secret is None else case.secret,
                "us-east-1",
                time.time(),
                case.payload,
            )
            lines += [f"{n}: {v}".encode() for n, v in added.items()]
        if case.announce and (case.body or case.method in ("PUT", "POST")):
            lines.append(b"Content-Length: %d" % len(case.body))
        head = f"{case.method} {target} HTTP/1.1".encode()
        return b"\r\n".join((head, *lines, *case.raw, b"", case.body))


def _folded(value: str) -> str:
    """Normalizes spaces in a header value as SigV4 does."""
    return value if "  " not in value else " ".join(value.split())


def _with_upload(case: Case, upload: str) -> Case:
    """Substitutes the current upload ID, because an earlier case may have ended the upload."""
    query = tuple(
        (n, upload if n == "uploadId" and len(v) > 20 and v.isascii() and "x" * 20 not in v and "a" * 20 not in v
         and "9" * 20 not in v else v)
        for n, v in case.query
    )  # fmt: skip
    return replace(case, query=query)


def _problem(case: Case, response: Response) -> str:
    text = response.body.decode("utf-8", "replace")
    if "Traceback" in text or ".py" in text:
        return "reveals server internals"
    if response.status < 400:
        return "" if response.status in (200, 204, 206, 304) else "is not an S3 status"
    if response.status in (500, 502, 503, 504):
        return f"is a server error: {text[:300]}"
    if case.method == "HEAD":
        return "has a body" if response.body else ""
    try:
        root = ET.fromstring(text)
    except ET.ParseError as error:
        return f"is not XML ({error}): {text[:200]}"
    if root.tag != "Error" or response.code not in known_error_codes():
        return f"is not an S3 error: {text[:200]}"
    if http_status_for(response.code) != response.status:
        return "has the wrong status for its code"
    ids = response.headers.get("x-amz-request-id", ""), response.headers.get("x-amz-id-2", "")
    if (root.findtext("RequestId"), root.findtext("HostId")) != ids:
        return "lacks the request IDs"
    return ""


def _read_response(connection: socket.socket, method: str) -> Response:
    data = b""
    while b"\r\n\r\n" not in data:
        more = connection.recv(65536)
        if not more:
            raise ConnectionError(f"no response, only {data[:100]!r}")
        data += more
    head, _, body = data.partition(b"\r\n\r\n")
    first, *lines = head.decode("latin-1").split("\r\n")
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    want = 0 if method == "HEAD" else int(headers.get("content-length", 0))
    while len(body) < want and (more := connection.recv(65536)):
        body += more
    return Response(int(first.split()[1]), headers, body[:want] if method != "HEAD" else body)


def all_operations() -> tuple[Operation, ...]:
    return OPERATIONS


def operation_id(row: Any) -> str:
    return str(row.name)
