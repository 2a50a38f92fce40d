"""The requests that are sent to both MinIO and Holdfast. Each scenario has its own buckets."""

from __future__ import annotations

import base64
import hashlib
import io
import json
import tarfile
import zipfile
import zlib
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest import mock
from urllib.parse import quote, urlencode

from tests.interop.request_recorder import Recorder, Response
from tests.servers.process import until

USER = ("reader", "reader-secret-key")  # has the policy `readonly`; the test creates it
SOSAPI = ".system-d26a9498-cb7c-4a87-a44a-8ae204f5ba6c"
_PAST, _FUTURE = "Sat, 01 Jan 2000 00:00:00 GMT", "Sun, 01 Jan 2090 00:00:00 GMT"
_DIGITS = "0123456789"
_ETAG = f'"{hashlib.md5(_DIGITS.encode()).hexdigest()}"'
_VERSIONING = "<VersioningConfiguration><Status>%s</Status></VersioningConfiguration>"
_TAGS = "<Tagging><TagSet><Tag><Key>team</Key><Value>red</Value></Tag></TagSet></Tagging>"
_LOCATION = "<CreateBucketConfiguration><LocationConstraint>%s</LocationConstraint></CreateBucketConfiguration>"
_RULE = "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status>%s</Rule></LifecycleConfiguration>"
_PART = b"p" * (5 << 20)


def _policy(action: str, resource: str, **more: object) -> str:
    statement = {"Effect": "Allow", "Action": [action], "Resource": [f"arn:aws:s3:::{resource}"]}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | more]})


def buckets(s3: Recorder) -> None:
    s3.send("create a bucket", "PUT /basic")
    s3.send("create an existing bucket", "PUT /basic")
    s3.send("create a bucket with an invalid name", "PUT /a")
    s3.send("create a bucket with upper-case letters", "PUT /Upper")
    s3.send("list buckets", "GET /")
    s3.send("head a bucket", "HEAD /basic")
    for method in ("GET", "HEAD", "DELETE"):
        s3.send(f"{method} a missing bucket", f"{method} /missing")
    s3.send("put into a missing bucket", "PUT /missing/key", body="x")
    unset = "location versioning tagging policy policyStatus lifecycle encryption object-lock cors website "
    for name in (unset + "replication notification logging accelerate requestPayment").split():
        s3.send(f"get the unset {name}", f"GET /basic?{name}")
    for name in ("tagging", "policy", "lifecycle", "encryption"):
        s3.send(f"delete the unset {name}", f"DELETE /basic?{name}")
    s3.send("put bucket tags", "PUT /basic?tagging", body=_TAGS)
    s3.send("get bucket tags", "GET /basic?tagging")
    s3.send("put malformed bucket tags", "PUT /basic?tagging", body="<Tagging>")
    s3.send("", "PUT /basic/key", body="x")
    s3.send("delete a bucket with objects", "DELETE /basic")
    s3.send("", "PUT /empty")
    s3.send("delete a bucket", "DELETE /empty")


def objects(s3: Recorder) -> None:
    s3.send("", "PUT /objects")
    described = {
        "Content-Type": "text/plain", "Cache-Control": "no-cache", "Content-Disposition": "inline",
        "Content-Encoding": "identity", "Content-Language": "en", "Expires": _FUTURE, "x-amz-meta-Job": "7",
    }  # fmt: skip
    s3.send("put an object", "PUT /objects/key", described, _DIGITS)
    s3.send("get an object", "GET /objects/key")
    s3.send("head an object", "HEAD /objects/key")
    s3.send("override response headers", "GET /objects/key?response-content-type=a%2Fb")
    s3.send("get with an unknown parameter", "GET /objects/key?v=1")
    s3.send(
        "get attributes",
        "GET /objects/key?attributes",
        {"x-amz-object-attributes": "ETag,ObjectSize"},
    )
    for method in ("GET", "HEAD", "DELETE"):
        s3.send(f"{method} a missing key", f"{method} /objects/missing")
    keys = {"a folder": "dir/", "Unicode": "ü ß+&=?.txt", "two slashes": "a//b", "dots": "a/../b"}
    for name, key in keys.items():
        s3.send(f"put a key with {name}", f"PUT /objects/{quote(key)}")
    s3.send("get an empty object without a type", f"GET /objects/{quote(keys['Unicode'])}")
    s3.send("put a key of 1,025 bytes", "PUT /objects/" + "k/" * 512 + "k")
    s3.send("put a key with a segment of 300 bytes", "PUT /objects/" + "k" * 300)
    s3.send("put 3 KB of metadata", "PUT /objects/meta", {"x-amz-meta-a": "v" * 3000})
    wrong = base64.b64encode(bytes(16)).decode()
    s3.send("put with a wrong MD5", "PUT /objects/bad", {"Content-MD5": wrong}, "x")
    s3.send("put with a malformed MD5", "PUT /objects/bad", {"Content-MD5": "?"}, "x")
    crc = base64.b64encode(zlib.crc32(b"x").to_bytes(4)).decode()
    s3.send("put with a checksum", "PUT /objects/sum", {"x-amz-checksum-crc32": crc}, "x")
    s3.send("get a checksum", "GET /objects/sum", {"x-amz-checksum-mode": "ENABLED"})
    s3.send("put with a wrong checksum", "PUT /objects/sum", {"x-amz-checksum-crc32": crc}, "y")
    s3.send("put without a length", "PUT /objects/nothing", body=None)
    s3.send("put with tags", "PUT /objects/tagged", {"x-amz-tagging": "a=1"}, "x")
    s3.send("head with tags", "HEAD /objects/tagged")
    s3.send("replace tags", "PUT /objects/tagged?tagging", body=_TAGS)
    s3.send("get tags", "GET /objects/tagged?tagging")
    s3.send("delete tags", "DELETE /objects/tagged?tagging")
    s3.send("get no tags", "GET /objects/tagged?tagging")
    s3.send("tag a missing key", "PUT /objects/missing?tagging", body=_TAGS)
    eleven = "&".join(f"t{number}=1" for number in range(11))
    s3.send("put with 11 tags", "PUT /objects/tagged", {"x-amz-tagging": eleven})
    source = {"x-amz-copy-source": "/objects/key"}
    s3.send("copy", "PUT /objects/copy", source)
    s3.send("get a copy", "GET /objects/copy")
    replacing = source | {"x-amz-metadata-directive": "REPLACE", "Content-Type": "a/b"}
    s3.send("copy with new metadata", "PUT /objects/copy", replacing)
    s3.send("get a copy with new metadata", "GET /objects/copy")
    s3.send("copy onto itself", "PUT /objects/key", source)
    s3.send("copy a missing key", "PUT /objects/copy", {"x-amz-copy-source": "/objects/missing"})
    s3.send(
        "copy if it matches", "PUT /objects/copy", source | {"x-amz-copy-source-if-match": '"0"'}
    )
    listed = "<Object><Key>copy</Key></Object><Object><Key>missing</Key></Object>"
    s3.send("delete several", "POST /objects?delete", body=f"<Delete>{listed}</Delete>")
    s3.send(
        "delete quietly",
        "POST /objects?delete",
        body=f"<Delete><Quiet>true</Quiet>{listed}</Delete>",
    )
    archive, packed = io.BytesIO(), io.BytesIO()
    with zipfile.ZipFile(archive, "w") as files:
        files.writestr("inner", "x")
    s3.send("", "PUT /objects/a.zip", body=archive.getvalue(), status_only=True)
    s3.send("get a file in a ZIP archive", "GET /objects/a.zip/inner", {"x-minio-extract": "true"})
    with tarfile.open(fileobj=packed, mode="w") as members:
        members.addfile(tarfile.TarInfo("member"))
    extract = {"x-amz-meta-snowball-auto-extract": "true"}
    s3.send("extract a tar archive", "PUT /objects/a.tar", extract, packed.getvalue())
    select = (
        "<SelectObjectContentRequest><Expression>select * from s3object</Expression><ExpressionType>SQL"
        "</ExpressionType><InputSerialization><CSV/></InputSerialization><OutputSerialization><CSV/>"
        "</OutputSerialization></SelectObjectContentRequest>"
    )
    s3.send("select", "POST /objects/key?select&select-type=2", body=select, status_only=True)


def ranges_and_conditions(s3: Recorder) -> None:
    s3.send("", "PUT /ranges")
    s3.send("", "PUT /ranges/key", body=_DIGITS)
    s3.send("", "PUT /ranges/empty")
    for text in ("2-4", "7-", "-3", "-30", "5-99", "10-", "-0", "4-2", "0-1,4-5", "x"):
        s3.send(f"get the range {text}", "GET /ranges/key", {"Range": f"bytes={text}"})
    s3.send("head a range", "HEAD /ranges/key", {"Range": "bytes=2-4"})
    s3.send("get a range of an empty object", "GET /ranges/empty", {"Range": "bytes=0-"})
    conditions = {
        "If-Match": (_ETAG, '"0"', "*"), "If-None-Match": (_ETAG, '"0"', "*"),
        "If-Modified-Since": (_PAST, _FUTURE), "If-Unmodified-Since": (_PAST, _FUTURE),
    }  # fmt: skip
    for header, values in conditions.items():
        for value in values:
            s3.send(f"get with {header}: {value}", "GET /ranges/key", {header: value})
    s3.send("create only, key exists", "PUT /ranges/key", {"If-None-Match": "*"}, "x")
    s3.send("create only, key is new", "PUT /ranges/new", {"If-None-Match": "*"}, "x")
    s3.send("replace another ETag", "PUT /ranges/key", {"If-Match": '"0"'}, "x")
    s3.send("replace the same ETag", "PUT /ranges/key", {"If-Match": _ETAG}, "x")
    s3.send("replace a missing key", "PUT /ranges/missing", {"If-Match": _ETAG}, "x")
    s3.send("delete another ETag", "DELETE /ranges/key", {"If-Match": '"0"'})


def listings(s3: Recorder) -> None:
    s3.send("", "PUT /listings")
    for key in ("a", "b/1", "b/2", "c d+e", "d/e/f"):
        s3.send("", f"PUT /listings/{quote(key)}", body=key)
    queries = (
        "", "delimiter=%2F", "prefix=b%2F", "prefix=none", "marker=b%2F1", "list-type=2", "delimiter=%2F&list-type=2",
        "list-type=2&start-after=b%2F2", "list-type=2&max-keys=0", "list-type=2&max-keys=-1",
        "list-type=2&max-keys=2", "encoding-type=url&list-type=2&prefix=c", "delimiter=e&list-type=2",
        "continuation-token=%21&list-type=2", "list-type=2&prefix=%2Fb", "versions",
    )  # fmt: skip
    for query in queries:
        s3.send(f"list ?{query}", f"GET /listings?{query}".rstrip("?"))
    s3.note("list default checksums", s3.send("", "GET /listings").text("ChecksumAlgorithm"))
    token = s3.send("", "GET /listings?list-type=2&max-keys=2").text("NextContinuationToken")
    s3.send(
        "list the next page",
        f"GET /listings?list-type=2&continuation-token={quote(token, safe='')}",
    )


def multipart_uploads(s3: Recorder) -> None:
    def complete(name: str, *parts: tuple[int, bytes]) -> None:
        listed = "".join(
            f"<Part><PartNumber>{number}</PartNumber><ETag>{hashlib.md5(data).hexdigest()}</ETag></Part>"
            for number, data in parts
        )
        s3.send(
            name,
            f"POST {upload}",
            body=f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>",
        )

    s3.send("", "PUT /parts")
    s3.send("", "PUT /parts/source", body=_DIGITS)
    begun = s3.send("begin an upload", "POST /parts/key?uploads", {"Content-Type": "a/b"})
    upload = f"/parts/key?uploadId={begun.text('UploadId')}"
    s3.send("upload a part", f"PUT {upload}&partNumber=1", body=_PART)
    s3.send("", f"PUT {upload}&partNumber=2", body="end")
    copied = {"x-amz-copy-source": "/parts/source", "x-amz-copy-source-range": "bytes=0-2"}
    s3.send("copy a part", f"PUT {upload}&partNumber=3", copied)
    s3.send("upload part 10,001", f"PUT {upload}&partNumber=10001", body="x")
    s3.send("list parts", f"GET {upload}")
    s3.send("list a page of parts", f"GET {upload}&max-parts=1")
    s3.send("list the uploads of a key", "GET /parts?uploads&prefix=key")
    s3.send("list uploads by prefix", "GET /parts?uploads&prefix=k")
    complete("complete without parts")
    complete("complete out of order", (2, b"end"), (1, _PART))
    complete("complete with a wrong ETag", (1, b"other"))
    complete("complete with a small part", (2, b"end"), (3, b"012"))
    complete("complete", (1, _PART), (2, b"end"))
    s3.send("head a multipart object", "HEAD /parts/key")
    s3.send("get a part", "GET /parts/key?partNumber=2")
    s3.send("get a missing part", "GET /parts/key?partNumber=3")
    s3.send("upload to a completed upload", f"PUT {upload}&partNumber=1", body="x")
    upload = f"/parts/key?uploadId={s3.send('', 'POST /parts/key?uploads').text('UploadId')}"
    s3.send("abort", f"DELETE {upload}")
    s3.send("abort again", f"DELETE {upload}")


def versions(s3: Recorder) -> None:
    s3.send("", "PUT /versions")
    s3.send("", "PUT /versions/key", body="null")
    s3.send("enable versioning", "PUT /versions?versioning", body=_VERSIONING % "Enabled")
    s3.send("get versioning", "GET /versions?versioning")
    first = s3.send("put a version", "PUT /versions/key", body="one").headers["x-amz-version-id"]
    s3.send("", "PUT /versions/key", body="two")
    s3.send("get a version", f"GET /versions/key?versionId={first}")
    s3.send("get the null version", "GET /versions/key?versionId=null")
    s3.send("get a malformed version", "GET /versions/key?versionId=%21")
    s3.send(
        "copy a version",
        "PUT /versions/copy",
        {"x-amz-copy-source": f"/versions/key?versionId={first}"},
    )
    marker = s3.send("add a delete marker", "DELETE /versions/key").headers["x-amz-version-id"]
    s3.send("get a deleted key", "GET /versions/key")
    s3.send("get a delete marker", f"GET /versions/key?versionId={marker}")
    s3.send("list versions", "GET /versions?versions")
    s3.send("remove a delete marker", f"DELETE /versions/key?versionId={marker}")
    s3.send("delete a version", f"DELETE /versions/key?versionId={first}")
    s3.send("get a deleted version", f"GET /versions/key?versionId={first}")
    s3.send("delete a missing key with versioning", "DELETE /versions/missing")
    s3.send("suspend versioning", "PUT /versions?versioning", body=_VERSIONING % "Suspended")
    s3.send("put while suspended", "PUT /versions/key", body="three")
    excluded = _VERSIONING.replace("</Status>", "</Status><ExcludeFolders>true</ExcludeFolders>")
    s3.send(
        "exclude folders from versioning", "PUT /versions?versioning", body=excluded % "Enabled"
    )

    s3.send("create a locked bucket", "PUT /locked", {"x-amz-bucket-object-lock-enabled": "true"})
    lock = {
        "x-amz-object-lock-mode": "GOVERNANCE",
        "x-amz-object-lock-retain-until-date": "2090-01-01T00:00:00Z",
    }
    locked = s3.send("put a locked version", "PUT /locked/key", lock, "<x/>").headers[
        "x-amz-version-id"
    ]
    s3.send("head a locked version", "HEAD /locked/key")
    s3.send("delete a locked version", f"DELETE /locked/key?versionId={locked}")
    bypass = {"x-amz-bypass-governance-retention": "true"}
    s3.send("bypass governance", f"DELETE /locked/key?versionId={locked}", bypass)


def empty_version_ids(s3: Recorder) -> None:
    """minio-java 9 adds an empty versionId to presigned URLs."""

    def send(line: str, *more: object, **options: Any) -> None:
        s3.send(f"{line} {options or ''}".strip(), line, *more, **options)

    s3.send("", "PUT /blank", {"x-amz-bucket-object-lock-enabled": "true"})
    s3.send("", "PUT /blank/key", body="one")
    for signer, body in (("presigned", ""), ("v4", "two")):  # botocore cannot presign a body
        send("PUT /blank/key?versionId=", {}, body, signer=signer)
        send("GET /blank/key?versionId=", signer=signer)
        send("HEAD /blank/key?versionId=", signer=signer)
    send("GET /blank/key?versionId")
    send("GET /blank/key?versionId=%20")
    send("GET /blank/key?versionId=&versionId=")
    send("GET /blank/key?attributes&versionId=", {"x-amz-object-attributes": "ETag"})
    send("GET /blank/key?acl&versionId=", status_only=True)
    until_2090 = "<Mode>GOVERNANCE</Mode><RetainUntilDate>2090-01-01T00:00:00Z</RetainUntilDate>"
    documents = {
        "tagging": _TAGS,
        "retention": f"<Retention>{until_2090}</Retention>",
        "legal-hold": "<LegalHold><Status>ON</Status></LegalHold>",
    }
    for name, document in documents.items():
        send(f"PUT /blank/key?{name}&versionId=", {}, document)
        send(f"GET /blank/key?{name}&versionId=")
    send("DELETE /blank/key?tagging&versionId=")
    source = {"x-amz-copy-source": "/blank/key?versionId="}
    send("PUT /blank/copy?versionId=", source)
    upload = s3.send("", "POST /blank/parts?uploads&versionId=").text("UploadId")
    s3.send("", f"PUT /blank/parts?partNumber=1&uploadId={upload}&versionId=", source)
    s3.send("", f"DELETE /blank/parts?uploadId={upload}&versionId=")
    send("DELETE /blank/key?versionId=")
    entry = "<Delete><Object><Key>copy</Key><VersionId></VersionId></Object></Delete>"
    s3.send("delete several with an empty version id", "POST /blank?delete", body=entry)
    for query in (
        "key-marker=&version-id-marker=",
        "key-marker=copy&version-id-marker=",
        "versionId=",
    ):
        listed = s3.send("", f"GET /blank?versions&{query}").body
        counts = listed.count(b"<Version>"), listed.count(b"<DeleteMarker>")
        s3.note(f"versions and delete markers with {query}", counts)


def lifetimes(s3: Recorder) -> None:
    s3.send("", "PUT /lifetimes")
    s3.send("", "PUT /lifetimes/key", body="x")
    for ahead_s in (-5, 60):
        date = datetime.now(UTC) + timedelta(seconds=ahead_s)
        with mock.patch("botocore.auth.get_current_datetime", return_value=date):
            for seconds in (-1, 0, 604_800, 604_801, 10**20):
                name = f"presign for {seconds} s, dated {ahead_s:+} s"
                s3.send(name, "GET /lifetimes/key", signer="presigned", lifetime_s=seconds)


def admin_regions(s3: Recorder) -> None:
    for region in ("", "us-east-1", "eu-west-1", "auto"):
        for path in ("v3/info", "v2/info"):
            line = f"GET /minio/admin/{path}"
            s3.send(f"{line} for '{region}'", line, region=region, status_only=True)
        line, keys = "GET /minio/admin/v3/info", (s3.keys[0], "wrong")
        s3.send(f"{line} for '{region}' with a wrong secret", line, region=region, keys=keys)


def lifecycle(s3: Recorder) -> None:
    s3.send("", "PUT /rules")
    expire, everything = "<Expiration><Days>9</Days></Expiration>", "<Filter></Filter>"
    newer = "<NewerNoncurrentVersions>%d</NewerNoncurrentVersions>"
    newer = f"<NoncurrentVersionExpiration>{newer}</NoncurrentVersionExpiration>"
    all_versions = "</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions>"
    rules = {
        "that expires": f"<Filter><Prefix>a</Prefix></Filter>{expire}",
        "without a filter": expire,
        "without an action": everything,
        "for all versions": everything + expire.replace("</Days>", all_versions),
        "for delete markers": f"{everything}<DelMarkerExpiration><Days>1</Days></DelMarkerExpiration>",
        "that keeps 0 versions": everything + newer % 0,
        "that keeps 500 versions": everything + newer % 500,
        "that keeps 3 versions": everything + newer % 3,
    }  # fmt: skip
    for name, rule in rules.items():
        s3.send(f"put a rule {name}", "PUT /rules?lifecycle", body=_RULE % rule)
    s3.send("get a rule that keeps 3 versions", "GET /rules?lifecycle")


def signatures(s3: Recorder) -> None:
    s3.send(
        "create a bucket in any region",
        "PUT /signed",
        body=_LOCATION % "eu-west-1",
        region="eu-west-1",
    )
    s3.send("get the location of that bucket", "GET /signed?location")
    s3.send("", "PUT /signed/key", body="x")
    for region in ("auto", "eu-west-1", "US", ""):
        s3.send(f"sign for the region '{region}'", "GET /signed/key", region=region)
        s3.send(
            f"presign for the region '{region}'",
            "GET /signed/key",
            signer="presigned",
            region=region,
        )
    s3.send(
        "version 2: put",
        "PUT /signed/a%20b",
        {"x-amz-meta-a": "1", "Content-Type": "a/b"},
        "x",
        signer="v2",
    )
    for path in (
        "/",
        "/signed/a%20b",
        "/signed/?prefix=a",
        "/signed/?versioning",
        "/signed/key?v=1",
    ):
        s3.send(f"version 2: get {path}", f"GET {path}", signer="v2", status_only=True)
    for signer in ("v4", "v2"):
        s3.send(
            f"{signer}: a wrong secret",
            "GET /signed/key",
            signer=signer,
            keys=(s3.keys[0], "wrong"),
        )
        s3.send(
            f"{signer}: an unknown key", "GET /signed/key", signer=signer, keys=("nobody", "wrong")
        )
    s3.send(
        "a signed length that was removed",
        "DELETE /signed/none",
        {"Content-Length": "0"},
        removed="Content-Length",
    )
    s3.send("get anonymously", "GET /signed/key", signer="anonymous")
    s3.send("list buckets anonymously", "GET /", signer="anonymous")
    public = _policy("s3:GetObject", "signed/*", Principal={"AWS": ["*"]})
    s3.send("put a bucket policy", "PUT /signed?policy", body=public)
    s3.send("get a public object", "GET /signed/key", signer="anonymous")
    s3.send(
        "override headers anonymously",
        "GET /signed/key?response-content-type=a%2Fb",
        signer="anonymous",
    )
    s3.send("put a malformed bucket policy", "PUT /signed?policy", body="{")


def storage_classes(s3: Recorder) -> None:
    s3.send("", "PUT /classes")
    for name in ("STANDARD", "REDUCED_REDUNDANCY", "STANDARD_IA", "GLACIER", "UNKNOWN"):
        s3.send(f"put as {name}", f"PUT /classes/{name}", {"x-amz-storage-class": name}, "x")
    reduced = {"x-amz-storage-class": "REDUCED_REDUNDANCY"}
    s3.send("head REDUCED_REDUNDANCY", "HEAD /classes/REDUCED_REDUNDANCY")
    s3.send("list REDUCED_REDUNDANCY", "GET /classes?list-type=2&prefix=R")
    s3.send("", "PUT /classes/copy", reduced | {"x-amz-copy-source": "/classes/STANDARD"})
    s3.send("head a copy to REDUCED_REDUNDANCY", "HEAD /classes/copy")


def acls(s3: Recorder) -> None:
    public, grant = {"x-amz-acl": "public-read"}, {"x-amz-grant-read": 'id="someone"'}
    s3.send("create a bucket with public-read", "PUT /acls", public)
    s3.send("put with public-read", "PUT /acls/key", public, "x")
    s3.send("put with a grant", "PUT /acls/other", grant, "x")
    s3.send("put with an unknown ACL", "PUT /acls/other", {"x-amz-acl": "none"}, "x")
    s3.send("copy with public-read", "PUT /acls/copy", public | {"x-amz-copy-source": "/acls/key"})
    s3.send("begin an upload with public-read", "POST /acls/parts?uploads", public)
    for name, path in (("bucket", "/acls"), ("object", "/acls/key")):
        s3.send(f"set the {name} ACL to private", f"PUT {path}?acl", {"x-amz-acl": "private"})
        s3.send(f"set the {name} ACL to public-read", f"PUT {path}?acl", public)
        found = s3.send(f"get the {name} ACL", f"GET {path}?acl", status_only=True)
        s3.note(
            f"the grants of the {name}", (found.body.count(b"<Grant>"), found.text("Permission"))
        )
        s3.send(f"write back the {name} ACL", f"PUT {path}?acl", body=found.body)
        s3.send(f"the {name} stays private", f"GET {path}", signer="anonymous")


def cors(s3: Recorder) -> None:
    s3.send("", "PUT /cors")
    origin = {"Origin": "http://app.example"}
    asking = origin | {
        "Access-Control-Request-Method": "PUT",
        "Access-Control-Request-Headers": "content-type,x-amz-date",
    }
    for path in ("/", "/cors", "/cors/key?uploads", "/missing/key"):
        s3.send(f"preflight for {path}", f"OPTIONS {path}", asking, signer="anonymous")
    stored = s3.send("put with an origin", "PUT /cors/key", origin, "x")
    s3.note(
        "the ETag is exposed",
        "etag" in stored.headers.get("access-control-expose-headers", "").lower(),
    )
    s3.send("get with an origin", "GET /cors/key", origin)
    s3.send("fail with an origin", "GET /cors/key", origin, signer="anonymous")
    s3.send("miss a bucket with an origin", "GET /missing", origin)
    listed = s3.send("", "GET /", origin)
    s3.note("list buckets with an origin", listed.headers["access-control-allow-origin"])
    s3.note(
        "assume a role with an origin",
        assume_role(s3, "", headers=origin).headers["access-control-allow-origin"],
    )
    rule = "<CORSRule><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin></CORSRule>"
    s3.send(
        "put CORS rules", "PUT /cors?cors", body=f"<CORSConfiguration>{rule}</CORSConfiguration>"
    )


def assume_role(
    s3: Recorder, name: str, keys=(), headers=None, region="us-east-1", **parameters: str
):
    form = urlencode({"Action": "AssumeRole", "Version": "2011-06-15", **parameters})
    headers = {"Content-Type": "application/x-www-form-urlencoded", **(headers or {})}
    return s3.send(
        name, "POST /", headers, form, signer="sts", keys=keys, region=region, status_only=True
    )


def session_keys(issued: Response) -> list[str]:
    return [issued.text(tag) for tag in ("AccessKeyId", "SecretAccessKey", "SessionToken")]


def temporary_credentials(s3: Recorder) -> None:
    def try_session(name: str, keys=(), **parameters: str) -> list[str]:
        issued = assume_role(s3, f"assume {name}", keys, **parameters)
        session = session_keys(issued)
        for line in ("GET /sessions/a", "GET /sessions/b", "PUT /sessions/c"):
            s3.send(f"{line} with {name}", line, keys=session, status_only=True)
        return session

    for path in ("", "/a", "/b"):
        s3.send("", f"PUT /sessions{path}")
    only_a = _policy("s3:GetObject", "sessions/a")
    try_session("root's rights")
    try_session("root's narrowed rights", Policy=only_a)
    session = try_session("a user's rights", USER)
    try_session("a user's narrowed rights", USER, Policy=only_a)
    try_session("more than a user's rights", USER, Policy=_policy("s3:*", "*"))
    try_session("a dummy role", USER, RoleArn="arn:xxx:xxx:xxx:xxxx", RoleSessionName="anything")
    assume_role(s3, "assume with a short dummy role", RoleArn="none", RoleSessionName="a b")
    assume_role(s3, "assume for an empty region", region="")
    assume_role(s3, "assume with temporary credentials", session)
    assume_role(s3, "assume with a malformed policy", Policy="{")
    for seconds in (1, 604_800, 31_536_000, 31_536_001):
        assume_role(s3, f"assume for {seconds} s", USER, DurationSeconds=str(seconds))


def veeam(s3: Recorder) -> None:
    s3.send("", "PUT /veeam")
    capacity = f"GET /veeam/{SOSAPI}/capacity.xml"
    until("the first check of the drives", lambda: s3.attempt(capacity).status == 200)
    for name in ("system.xml", "capacity.xml", "other.xml"):
        for method in ("GET", "HEAD"):
            s3.send(f"{method} {name}", f"{method} /veeam/{SOSAPI}/{name}", status_only=True)
    path = f"/veeam/{SOSAPI}/system.xml"
    s3.send("get system.xml anonymously", f"GET {path}", signer="anonymous")
    s3.send(
        "get system.xml of a missing bucket", f"GET /missing/{SOSAPI}/system.xml", status_only=True
    )
    s3.note(
        "get a range of system.xml",
        s3.send("", f"GET {path}", {"Range": "bytes=1-4"}, status_only=True).body,
    )
    s3.send("list the SOSAPI objects", "GET /veeam?list-type=2")
    s3.send("put system.xml", f"PUT {path}", body="mine")
    s3.note("a stored system.xml is served", s3.send("", f"GET {path}").body == b"mine")


SCENARIOS = (
    *(buckets, objects, ranges_and_conditions, listings, multipart_uploads, versions, lifecycle),
    *(signatures, storage_classes, acls, cors, temporary_credentials, veeam),
    *(empty_version_ids, lifetimes, admin_regions),
)
