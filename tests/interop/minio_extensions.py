"""Requests with MinIO's own headers and spellings of keys, for the comparison in test_minio_requests.py."""

from __future__ import annotations

import re

from tests.interop.request_recorder import Recorder

FORCE = {"x-minio-force-delete": "true"}
_VERSIONED = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def _note_keys(s3: Recorder, name: str, bucket: str) -> None:
    s3.note(name, re.findall(b"<Key>(.*?)<", s3.send("", f"GET /{bucket}?versions").body))


def leading_slashes(s3: Recorder) -> None:
    s3.send("", "PUT /slashes")
    for key in ("/up/a", "//up/b", "up/c", "a%20b"):
        s3.send("", f"PUT /slashes/{key}", body=key)
    for key in ("/up/a", "up/a", "up/b", "/up/c"):
        s3.send(f"get the key {key}", f"GET /slashes/{key}")
    for source in ("/slashes//up/a", "slashes/%2Fup/a", "slashes/a+b"):
        s3.send(f"copy from {source}", "PUT /slashes//copy", {"x-amz-copy-source": source})
    s3.send("list a prefix with a leading slash", "GET /slashes?list-type=2&prefix=%2Fup")
    s3.send("start an upload with a leading slash", "POST /slashes//up/d?uploads")
    uploads = s3.send("", "GET /slashes?prefix=%2Fup%2Fd&uploads=")
    s3.note("list uploads with a leading slash", uploads.text("Key"))
    s3.send("delete with a leading slash", "DELETE /slashes//up/c")
    listed = "<Delete><Object><Key>/up/a</Key></Object></Delete>"
    s3.send("delete several with a leading slash", "POST /slashes?delete", body=listed)
    _note_keys(s3, "the keys that had leading slashes", "slashes")


def forced_deletion(s3: Recorder) -> None:
    for bucket in ("forced", "forced-versions"):
        s3.send("", f"PUT /{bucket}")
        if bucket != "forced":
            s3.send("", f"PUT /{bucket}?versioning", body=_VERSIONED)
        for key in ("f/a", "f/a", "f/s/b", "foo", "foo", "g/a", "h", "h", "i/", "i/x"):
            s3.send("", f"PUT /{bucket}/{key}")
        for key in ("f/", "fo", "g", "h?versionId=null", "i/", "missing"):
            s3.send(f"force {bucket}/{key}", f"DELETE /{bucket}/{key}", FORCE)
            _note_keys(s3, f"left after forcing {bucket}/{key}", bucket)
        s3.send(f"force {bucket}", f"DELETE /{bucket}", FORCE)
        s3.send(f"head {bucket} afterwards", f"HEAD /{bucket}")
    s3.send("", "PUT /forced-names")
    for key in ("a", "b"):
        s3.send("", f"PUT /forced-names/{key}")
    s3.send("force /b", "DELETE /forced-names//b", FORCE)
    s3.send("", "DELETE /forced-names/a/", FORCE)
    s3.send("head a after forcing a/", "HEAD /forced-names/a", status_only=True)
    s3.send("force a missing bucket", "DELETE /missing", FORCE)
    s3.send("", "PUT /forced-lock", {"x-amz-bucket-object-lock-enabled": "true"})
    s3.send("force a key under Object Lock", "DELETE /forced-lock/key", FORCE)
    s3.send("force a bucket with Object Lock", "DELETE /forced-lock", FORCE)


def other_headers(s3: Recorder) -> None:
    s3.send("force the creation of a bucket", "PUT /created", {"x-minio-force-create": "true"})
    s3.send("", "PUT /headers")
    for name, value in (("source-mtime", "2020-01-01T00:00:00Z"), ("source-etag", "abc")):
        s3.send(f"put with {name}", "PUT /headers/key", {f"x-minio-{name}": value}, "x")
    s3.send("", "PUT /headers/city?x-amz-meta-city=Z%C3%BCrich", signer="presigned")
    city = s3.send("", "HEAD /headers/city").headers["x-amz-meta-city"]
    s3.note("non-ASCII metadata is encoded", city.startswith("=?"))
    listed = "<Delete><Object><Key>key</Key></Object></Delete>"
    s3.send("force DeleteObjects", "POST /headers?delete", FORCE, listed)


SCENARIOS = (leading_slashes, forced_deletion, other_headers)
