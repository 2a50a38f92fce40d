"""Repeatable S3 requests that show which operations a server permits to each user.

Nothing here uses the product's code: botocore signs the requests, and http.client sends them.
"""

from __future__ import annotations

import base64
import hashlib
import http.client
import itertools
import re
from dataclasses import dataclass, field
from urllib.parse import quote, urlsplit

from botocore.auth import S3SigV4Auth, S3SigV4PostAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

BUCKETS = ("data", "data-eu")
UNTIL = "2040-01-01T00:00:00Z"
ALLOWED, DENIED, MISSING = "allowed", "denied", "not implemented"


@dataclass(frozen=True)
class Probe:
    """A request template. `request` is the method and the path, with placeholders in braces."""

    name: str
    request: str
    headers: dict = field(default_factory=dict)
    body: str = ""


_TAGS = "<Tagging><TagSet><Tag><Key>team</Key><Value>red</Value></Tag></TagSet></Tagging>"
_RETAIN = (
    f"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{UNTIL}</RetainUntilDate></Retention>"
)
_SHORTEN = _RETAIN.replace("2040", "2039")
_HOLD = "<LegalHold><Status>OFF</Status></LegalHold>"
_DELETE = "<Delete><Object><Key>%s</Key>%s</Object></Delete>"
_COMPLETE = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>%s</ETag></Part></CompleteMultipartUpload>"
_POLICY = (
    '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"AWS":["*"]},'
    '"Action":["s3:GetObject"],"Resource":["arn:aws:s3:::{bucket}/unused"]}]}'
)
_LIFECYCLE = (
    "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status><Filter><Prefix>unused/</Prefix></Filter>"
    "<Expiration><Days>9</Days></Expiration></Rule></LifecycleConfiguration>"
)
_ENCRYPTION = (
    "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256"
    "</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
)
_LOCK = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"
_VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
_CORS = (
    "<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin>"
    "</CORSRule></CORSConfiguration>"
)
_LOCKED = {"x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": UNTIL}
_BYPASS = {"x-amz-bypass-governance-retention": "true"}
_ATTRIBUTES = {"x-amz-object-attributes": "ETag"}
_SOURCE = {"x-amz-copy-source": "/{bucket}/{folder}tagged"}
_VERSION_SOURCE = {"x-amz-copy-source": "/{bucket}/{folder}tagged?versionId={tagged}"}
_FORM = {"content-type": "multipart/form-data; boundary=cut"}
_PRIVATE = {"x-amz-acl": "private"}
_OBJECT, _NEW = "/{bucket}/{folder}tagged", "/{bucket}/{folder}new-{number}"
_UPLOAD = "/{bucket}/{folder}parts?uploadId={upload}"

OBJECT_PROBES = (
    *(
        Probe(name + suffix, f"{method} {_OBJECT}?{query}{version}".rstrip("?&"), headers, body)
        for name, method, query, headers, body in (
            ("GetObject", "GET", "", {}, ""),
            ("HeadObject", "HEAD", "", {}, ""),
            ("GetObjectAttributes", "GET", "attributes&", _ATTRIBUTES, ""),
            ("GetObjectTagging", "GET", "tagging&", {}, ""),
            ("PutObjectTagging", "PUT", "tagging&", {}, _TAGS),
            ("GetObjectAcl", "GET", "acl&", {}, ""),
            ("PutObjectAcl", "PUT", "acl&", _PRIVATE, ""),
            ("GetObjectRetention", "GET", "retention&", {}, ""),
            ("PutObjectRetention", "PUT", "retention&", {}, _RETAIN),
            ("GetObjectLegalHold", "GET", "legal-hold&", {}, ""),
            ("PutObjectLegalHold", "PUT", "legal-hold&", {}, _HOLD),
        )
        for suffix, version in (("", ""), (" by version", "versionId={tagged}"))
    ),
    Probe("GetObject without tags", "GET /{bucket}/{folder}plain"),
    Probe("GetObject of the null version", "GET /{bucket}/{folder}plain?versionId=null"),
    Probe("GetObject of a missing key", "GET /{bucket}/{folder}missing"),
    Probe("HeadObject of a missing key", "HEAD /{bucket}/{folder}missing"),
    Probe("GetObject of a folder", "GET /{bucket}/{folder}"),
    Probe("GetObject with a referer", f"GET {_OBJECT}", {"referer": "https://example.com/a"}),
    Probe("GetObjectTagging of a missing key", "GET /{bucket}/{folder}missing?tagging"),
    Probe(
        "PutObjectTagging of other tags",
        "PUT /{bucket}/{folder}spare-{spare}?tagging",
        {},
        _TAGS.replace("red", "blue"),
    ),
    Probe("DeleteObjectTagging", "DELETE /{bucket}/{folder}spare-{spare}?tagging"),
    Probe(
        "DeleteObjectTagging by version",
        "DELETE /{bucket}/{folder}spare-{spare}?tagging&versionId={spare_id}",
    ),
    Probe("PutObject", f"PUT {_NEW}", {}, "x"),
    Probe("PutObject with tags", f"PUT {_NEW}", {"x-amz-tagging": "team=red"}, "x"),
    Probe("PutObject with other tags", f"PUT {_NEW}", {"x-amz-tagging": "team=blue&cost=1"}, "x"),
    Probe("PutObject with an ACL", f"PUT {_NEW}", _PRIVATE, "x"),
    Probe(
        "PutObject with encryption", f"PUT {_NEW}", {"x-amz-server-side-encryption": "AES256"}, "x"
    ),
    Probe("PutObject with a retention", f"PUT {_NEW}", _LOCKED, "x"),
    Probe(
        "PutObject with a legal hold", f"PUT {_NEW}", {"x-amz-object-lock-legal-hold": "ON"}, "x"
    ),
    Probe("PostObject", "POST /{bucket}"),
    Probe(
        "PostObject with encryption", "POST /{bucket}", {"x-amz-server-side-encryption": "AES256"}
    ),
    Probe("CopyObject", f"PUT {_NEW}", _SOURCE),
    Probe("CopyObject by version", f"PUT {_NEW}", _VERSION_SOURCE),
    Probe(
        "CopyObject with new tags",
        f"PUT {_NEW}",
        _SOURCE | {"x-amz-tagging-directive": "REPLACE", "x-amz-tagging": "team=blue"},
    ),
    Probe(
        "CopyObject from another bucket", f"PUT {_NEW}", {"x-amz-copy-source": "/data/pub/plain"}
    ),
    Probe(
        "CopyObject of a missing key",
        f"PUT {_NEW}",
        {"x-amz-copy-source": "/{bucket}/{folder}missing"},
    ),
    Probe("DeleteObject", f"DELETE {_NEW}"),
    Probe("DeleteObject with tags", "DELETE /{bucket}/{folder}spare-{spare}"),
    Probe("DeleteObject by version", "DELETE /{bucket}/{folder}spare-{spare}?versionId={spare_id}"),
    Probe(
        "DeleteObject with a needless bypass",
        "DELETE /{bucket}/{folder}spare-{spare}?versionId={spare_id}",
        _BYPASS,
    ),
    Probe(
        "DeleteObject with a bypass",
        "DELETE /{bucket}/{folder}locked-{locked}?versionId={locked_id}",
        _BYPASS,
    ),
    Probe(
        "PutObjectRetention with a bypass",
        "PUT /{bucket}/{folder}locked-{locked}?retention",
        _BYPASS,
        _SHORTEN,
    ),
    Probe("DeleteObjects", "POST /{bucket}?delete", {}, _DELETE % ("{folder}new-{number}", "")),
    Probe(
        "DeleteObjects by version",
        "POST /{bucket}?delete",
        {},
        _DELETE % ("{folder}spare-{spare}", "<VersionId>{spare_id}</VersionId>"),
    ),
    Probe(
        "DeleteObjects with a bypass",
        "POST /{bucket}?delete",
        _BYPASS,
        _DELETE % ("{folder}locked-{locked}", "<VersionId>{locked_id}</VersionId>"),
    ),
    Probe("CreateMultipartUpload", f"POST {_NEW}?uploads"),
    Probe("CreateMultipartUpload with tags", f"POST {_NEW}?uploads", {"x-amz-tagging": "team=red"}),
    Probe("CreateMultipartUpload with a retention", f"POST {_NEW}?uploads", _LOCKED),
    Probe("UploadPart", f"PUT {_UPLOAD}&partNumber=2", {}, "x"),
    Probe("UploadPartCopy", f"PUT {_UPLOAD}&partNumber=2", _SOURCE),
    Probe("UploadPartCopy by version", f"PUT {_UPLOAD}&partNumber=2", _VERSION_SOURCE),
    Probe("ListParts", f"GET {_UPLOAD}"),
    Probe(
        "CompleteMultipartUpload", f"POST {_UPLOAD}", {}, _COMPLETE % hashlib.md5(b"x").hexdigest()
    ),
    Probe("AbortMultipartUpload", f"DELETE {_UPLOAD}"),
    *(
        Probe(name + suffix, f"GET /{{bucket}}?{query}{more}".rstrip("?&"))
        for name, query in (
            ("ListObjects", ""),
            ("ListObjectsV2", "list-type=2&"),
            ("ListObjectVersions", "versions&"),
            ("ListMultipartUploads", "uploads&"),
        )
        for suffix, more in ((" of all", ""), (" of a folder", "prefix={folder}&delimiter=/"))
    ),
    Probe("ListObjectsV2 of the top", "GET /{bucket}?list-type=2&prefix=&delimiter=/&max-keys=5"),
)

BUCKET_PROBES = (
    Probe("ListBuckets", "GET /"),
    Probe("HeadBucket", "HEAD /{bucket}"),
    Probe("CreateBucket", "PUT /{bucket}-{number}"),
    Probe(
        "CreateBucket with object lock",
        "PUT /{bucket}-{number}",
        {"x-amz-bucket-object-lock-enabled": "true"},
    ),
    Probe("DeleteBucket", "DELETE /{bucket}"),
    *(
        Probe(f"Get {query}", f"GET /{{bucket}}?{query}")
        for query in (
            "location",
            "versioning",
            "tagging",
            "policy",
            "policyStatus",
            "acl",
            "cors",
            "lifecycle",
            "encryption",
            "object-lock",
            "notification",
            "replication",
            "website",
            "logging",
            "accelerate",
            "requestPayment",
            "publicAccessBlock",
            "ownershipControls",
        )
    ),
    Probe("Put acl", "PUT /{bucket}?acl", _PRIVATE),
    *(
        Probe(f"Put {query}", f"PUT /{{bucket}}?{query}", {}, body)
        for query, body in (
            ("versioning", _VERSIONING),
            ("tagging", _TAGS),
            ("policy", _POLICY),
            ("lifecycle", _LIFECYCLE),
            ("encryption", _ENCRYPTION),
            ("object-lock", _LOCK),
            ("cors", _CORS),
            ("notification", "<NotificationConfiguration/>"),
        )
    ),
    *(
        Probe(f"Delete {query}", f"DELETE /{{bucket}}?{query}")
        for query in (
            "tagging",
            "policy",
            "lifecycle",
            "encryption",
            "cors",
            "replication",
            "website",
        )
    ),
)
PROBES = {probe.name: probe for probe in (*OBJECT_PROBES, *BUCKET_PROBES)}


def _form(keys, bucket, key, fields):
    """Returns the body of a browser's upload, signed in its fields."""
    fields = {"key": key, **fields}
    if keys:
        request = AWSRequest()
        conditions = [{"bucket": bucket}, *({name: value} for name, value in fields.items())]
        request.context["s3-presign-post-fields"] = fields
        request.context["s3-presign-post-policy"] = {"expiration": UNTIL, "conditions": conditions}
        S3SigV4PostAuth(Credentials(*keys), "s3", "us-east-1").add_auth(request)
    parts = [
        *((f'"{name}"', value) for name, value in fields.items()),
        ('"file"; filename="x"', "x"),
    ]
    field = "--cut\r\nContent-Disposition: form-data; name=%s\r\n\r\n%s\r\n"
    return "".join(field % part for part in parts) + "--cut--\r\n"


class ProbeClient:
    """Sends probes to one server. Its root creates the objects that a probe needs, and replaces those used up."""

    def __init__(self, url, root):
        self.url, self.root = url, root
        self.connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=120)
        self.numbers = itertools.count()
        self.stock = {}
        for bucket in BUCKETS:
            self.as_root(f"PUT /{bucket}", {"x-amz-bucket-object-lock-enabled": "true"})
        self.as_root("PUT /data/pub/plain", {}, "x")

    def send(self, keys, request, headers=(), body=""):
        """Returns the response and its body. `keys` is None for an anonymous request."""
        method, path = request.split(" ", 1)
        path, data = quote(path, safe="/?&="), body.encode()
        name, _, query = path.partition("?")
        path = f"{name}?{query.replace('/', '%2F')}" if query else name
        digest = base64.b64encode(hashlib.md5(data).digest()).decode()
        has_digest = bool(data) and headers != _FORM
        headers = {"user-agent": "probe/1", **dict(headers)} | (
            {"content-md5": digest} if has_digest else {}
        )
        if "x-amz-copy-source" in headers:
            headers["x-amz-copy-source"] = quote(headers["x-amz-copy-source"], safe="/?=")
        signed = AWSRequest(method, self.url + path, headers, data)
        if keys:
            region = "" if path.startswith("/minio/admin/") else "us-east-1"  # as `mc` signs
            S3SigV4Auth(Credentials(*keys), "s3", region).add_auth(signed)
        for is_last in (False, True):
            try:
                self.connection.request(method, path, data, dict(signed.headers))
                response = self.connection.getresponse()
                return response, response.read().decode(errors="replace")
            except ConnectionError:  # servers close idle connections, and some after an error
                self.connection.close()
                if is_last:
                    raise
        raise AssertionError("unreachable")

    def as_root(self, request, headers=(), body=""):
        response, text = self.send(self.root, request, headers, body)
        assert response.status < 300, (self.url, request, text)
        return response, text

    def ask(self, keys, probe, bucket, folder):
        """Returns ALLOWED, DENIED or MISSING, and the response's status and body."""
        wanted = " ".join((probe.request, probe.body, *probe.headers.values()))
        values = {"bucket": bucket, "folder": folder, "number": str(next(self.numbers))}
        used = [kind for kind in ("spare", "locked", "upload") if f"{{{kind}}}" in wanted]
        for kind in ("tagged", *used):
            if (kind, bucket, folder) not in self.stock:
                self.stock[kind, bucket, folder] = self._create(kind, f"/{bucket}/{folder}")
            values |= self.stock[kind, bucket, folder]

        def filled(text):
            return re.sub(r"\{(\w+)\}", lambda found: values[found[1]], text)

        headers = {name: filled(value) for name, value in probe.headers.items()}
        if probe.name.startswith("PostObject"):
            form = _form(keys, bucket, filled("{folder}new-{number}"), headers)
            response, text = self.send(None, filled(probe.request), _FORM, form)
            if not keys and response.status == 400:  # MinIO takes no form without a signature
                return DENIED, response.status, text
        else:
            response, text = self.send(keys, filled(probe.request), headers, filled(probe.body))
        # MinIO reports a retention that the caller may not bypass as a fault of the request.
        if response.status == 403 or "<Code>AccessDenied" in text or "WORM protected" in text:
            return DENIED, response.status, text
        if not probe.name.startswith(("UploadPart", "ListParts")):
            for kind in used:
                del self.stock[kind, bucket, folder]
        if probe.name.startswith("CreateBucket") and response.status == 200:
            self.as_root(filled(probe.request).replace("PUT", "DELETE"))
        assert response.status < 500 or response.status == 501, (self.url, probe.name, text)
        return MISSING if response.status == 501 else ALLOWED, response.status, text

    def _create(self, kind, folder):
        def put(name, headers):
            return self.as_root(f"PUT {folder}{name}", headers, "x")[0].headers["x-amz-version-id"]

        tags = {"x-amz-tagging": "team=red"}
        if kind == "tagged":
            put("plain", {})
            return {kind: put(kind, tags | _LOCKED)}
        if kind == "upload":
            text = self.as_root(f"POST {folder}parts?uploads")[1]
            upload = re.search("<UploadId>(.*)</UploadId>", text)[1]
            self.as_root(f"PUT {folder}parts?uploadId={upload}&partNumber=1", {}, "x")
            return {kind: upload}
        number = str(next(self.numbers))
        version = put(f"{kind}-{number}", tags | (_LOCKED if kind == "locked" else {}))
        return {kind: number, f"{kind}_id": version}
