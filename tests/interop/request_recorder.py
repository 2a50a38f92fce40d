"""Sends raw S3 requests, and reduces each response to the parts that two servers should agree on.

Nothing here uses the product's code: botocore signs the requests, and http.client sends them.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import http.client
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit
from xml.etree import ElementTree

from botocore.auth import HmacV1Auth, S3SigV4Auth, S3SigV4QueryAuth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

_HEADERS = """
cache-control content-disposition content-encoding content-language content-range etag expires x-amz-checksum-crc32
x-amz-checksum-sha256 x-amz-delete-marker x-amz-mp-parts-count x-amz-object-lock-legal-hold x-amz-object-lock-mode
x-amz-storage-class x-amz-tagging-count x-amz-website-redirect-location
"""
_CORS_HEADERS = "allow-origin allow-credentials allow-methods allow-headers"
# Each server chooses these values, so only their presence is compared.
_OPAQUE_HEADERS = ("x-amz-version-id", "x-amz-copy-source-version-id", "x-amz-expiration")
_OPAQUE_ELEMENTS = """
AccessKeyId ContinuationToken CreationDate Expiration Initiated LastModified Location NextContinuationToken
NextVersionIdMarker SecretAccessKey SessionToken UploadId VersionId DeleteMarkerVersionId
"""
_IGNORED_ELEMENTS = ("Owner", "Initiator", "ResponseMetadata", "Message")
# Holdfast gives every object this checksum, as AWS does. One request compares them; the others would only repeat it.
_DEFAULT_CHECKSUM = ("ChecksumAlgorithm", "ChecksumType", "ChecksumCRC64NVME")

Summary = dict[str, str]


@dataclass(frozen=True)
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def text(self, tag: str) -> str:
        """Returns the text of the first element with this name."""
        return ElementTree.fromstring(self.body).findtext(f".//{{*}}{tag}", "")

    @property
    def outcome(self) -> str:
        """The status and the error code, if any, such as "404 NoSuchKey"."""
        has_code = self.status >= 400 and self.body.startswith(b"<")
        return f"{self.status} {self.text('Code')}" if has_code else str(self.status)


class Recorder:
    """A client of one server. `summaries` has the response to each request that was given a name."""

    def __init__(self, url: str, keys: Sequence[str]) -> None:
        self.url, self.keys = url, keys
        self.summaries: dict[str, Summary] = {}

    def attempt(
        self,
        line: str,
        headers: Mapping[str, str] | None = None,
        body: str | bytes | None = b"",
        *,
        signer: str = "v4",
        region: str = "us-east-1",
        keys: Sequence[str] = (),
        removed: str = "",
        lifetime_s: int = 3600,
    ) -> Response:
        """Sends `line`, which is a method and a path.

        A body of None is sent without Content-Length. The header `removed` is dropped after signing.
        """
        method, path = line.split(" ", 1)
        data = body.encode() if isinstance(body, str) else body or b""
        request = AWSRequest(method, self.url + path, dict(headers or {}), data)
        if data.startswith(b"<") and "Content-MD5" not in request.headers:
            request.headers["Content-MD5"] = base64.b64encode(hashlib.md5(data).digest()).decode()
        _sign(request, signer, Credentials(*(keys or self.keys)), region, lifetime_s)
        if (
            body is not None
            and method in ("PUT", "POST")
            and "Content-Length" not in request.headers
        ):
            request.headers["Content-Length"] = str(len(data))
        del request.headers[removed]
        return _exchange(request, data)

    def send(
        self, name: str, line: str, *more: Any, status_only: bool = False, **options: Any
    ) -> Response:
        """Like `attempt`, and records the response. A request without a name prepares others and must succeed."""
        response = self.attempt(line, *more, **options)
        if not name:
            assert response.status < 300, (self.url, line, response)
            return response
        assert name not in self.summaries, name
        details = {} if status_only else _describe(line.split()[0], response)
        self.summaries[name] = {"status": response.outcome, **details}
        return response

    def note(self, name: str, value: object) -> None:
        """Records a fact that a scenario derived from responses."""
        self.summaries[name] = {"value": str(value)}


def _sign(
    request: AWSRequest, signer: str, credentials: Credentials, region: str, lifetime_s: int
) -> None:
    signers = {
        "v4": lambda: S3SigV4Auth(credentials, "s3", region),
        "v2": lambda: HmacV1Auth(credentials),
        "presigned": lambda: S3SigV4QueryAuth(credentials, "s3", region, lifetime_s),
        "sts": lambda: SigV4Auth(credentials, "sts", region),
    }
    if signer != "anonymous":
        signers[signer]().add_auth(request)


def _exchange(request: AWSRequest, data: bytes) -> Response:
    address = urlsplit(request.url).netloc
    with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        connection.putrequest(request.method, request.url.split(address, 1)[1])
        for name, value in request.headers.items():
            connection.putheader(name, value)
        connection.endheaders(data)
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


def _describe(method: str, response: Response) -> Summary:
    headers = response.headers
    cors = (f"access-control-{name}" for name in _CORS_HEADERS.split())
    found = {name: headers[name].lower() for name in cors if name in headers}
    if response.status >= 300:
        return found
    found |= {name: headers[name] for name in _HEADERS.split() if name in headers}
    found |= {name: "*" for name in _OPAQUE_HEADERS if name in headers}
    found |= {n.lower(): v for n, v in headers.items() if n.lower().startswith("x-amz-meta-")}
    if "last-modified" in headers and method in ("GET", "HEAD") and response.body[:1] != b"<":
        found |= {name: headers.get(name, "") for name in ("content-type", "content-length")}
    if response.body.startswith(b"<"):
        _flatten(ElementTree.fromstring(response.body), "", found)
    elif response.body:
        short = len(response.body) <= 40
        found["body"] = response.body.decode() if short else hashlib.md5(response.body).hexdigest()
    return found


def _flatten(element: ElementTree.Element, path: str, found: Summary) -> None:
    """Adds the text of each leaf under its path. The texts of repeated elements are joined in their order."""
    for child in element:
        tag = child.tag.rpartition("}")[2]
        if tag in _IGNORED_ELEMENTS or tag in _DEFAULT_CHECKSUM:
            continue
        if len(child):
            _flatten(child, f"{path}{tag}/", found)
        elif child.text:
            text = "*" if tag in _OPAQUE_ELEMENTS.split() and child.text != "null" else child.text
            found[path + tag] = f"{found[path + tag]} {text}" if path + tag in found else text
    if not path and not len(element) and element.text:
        found["text"] = element.text


def describe_difference(first: Summary, second: Summary) -> tuple[str, str] | None:
    """Returns what each response has that the other lacks, or None if they agree."""
    if first == second:
        return None
    if first.get("status") != second.get("status"):
        return first["status"], second["status"]
    names = sorted(name for name in first | second if first.get(name) != second.get(name))
    one, other = (
        "; ".join(f"{name}={each[name]}" for name in names if name in each)
        for each in (first, second)
    )
    return one, other
