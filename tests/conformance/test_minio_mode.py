"""What HOLDFAST_COMPATIBILITY=minio changes in the S3 API, and that AWS mode keeps AWS's behavior."""

from __future__ import annotations

import base64
import hmac
import json
import time
from email.utils import formatdate

import pytest

from tests.conformance.one_node import run_one_node
from tests.fakes.s3_server import ROOT, ROOT_SECRET
from tests.interop.minio_requests import SOSAPI, assume_role
from tests.interop.request_recorder import Recorder

KEYS = (ROOT, ROOT_SECRET)
APP = "https://app.example"
ALLOW_ORIGIN = "access-control-allow-origin"
PUBLIC = {"x-amz-acl": "public-read"}


@pytest.fixture(scope="module")
def node():
    with run_one_node(minio_compatible=True, cors_origins=("https://*.example",)) as one:
        yield one


@pytest.fixture
def raw(node):
    return Recorder(node.url, KEYS)


def preflight(raw, path, origin=APP):
    asked = {"Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "x-amz-date"}
    return raw.attempt(f"OPTIONS {path}", {"Origin": origin, **asked}, signer="anonymous")


def test_aws_mode_refuses_what_widens_access():
    with run_one_node() as node:
        raw, bucket = Recorder(node.url, KEYS), node.bucket()
        refusals = {
            "403 AccessForbidden": preflight(raw, f"/{bucket}/key"),
            "400 AccessControlListNotSupported": raw.attempt(f"PUT /{bucket}/key", PUBLIC),
            "400 ValidationError": assume_role(raw, "no role"),
            "400 InvalidRequest": raw.attempt("GET /", signer="v2"),
        }
        for outcome, response in refusals.items():
            assert response.outcome == outcome
            assert "HOLDFAST_COMPATIBILITY" in response.text("Message")
        assert preflight(raw, "/").outcome == "403 AccessForbidden"
        assert ALLOW_ORIGIN not in raw.attempt(f"GET /{bucket}", {"Origin": APP}).headers
        dummy = {"RoleArn": "arn:xxx:xxx:xxx:xxxx", "RoleSessionName": "any"}
        response = assume_role(raw, "a dummy role", headers={"Origin": APP}, **dummy)
        assert (response.outcome, response.headers[ALLOW_ORIGIN]) == ("403 AccessDenied", None)
        assert raw.attempt(f"GET /{bucket}/{SOSAPI}/system.xml").outcome == "404 NoSuchKey"
        for method in ("GET", "DELETE"):
            assert (
                raw.attempt(f"{method} /{bucket}/key?versionId=").outcome == "400 InvalidArgument"
            )


def test_configured_origins_are_allowed_where_no_rules_exist(raw, bucket):
    for path in ("/", f"/{bucket}", f"/{bucket}/key", "/missing/key"):
        allowed = preflight(raw, path)
        assert (allowed.status, allowed.headers[ALLOW_ORIGIN]) == (204, APP)
        assert allowed.headers["access-control-allow-headers"] == "x-amz-date"
        assert raw.attempt(f"GET {path}", {"Origin": APP}).headers[ALLOW_ORIGIN] == APP
        other = "https://app.example.org"
        assert preflight(raw, path, other).outcome == "403 AccessForbidden"
        assert ALLOW_ORIGIN not in raw.attempt(f"GET {path}", {"Origin": other}).headers
    assert assume_role(raw, "", headers={"Origin": APP}).headers[ALLOW_ORIGIN] == APP
    assert raw.attempt(f"GET /{bucket}").headers["vary"] == "Origin"


def test_the_rules_of_a_bucket_replace_the_default(s3, raw, bucket):
    rule = {"AllowedMethods": ["PUT"], "AllowedOrigins": ["https://mine"], "AllowedHeaders": ["*"]}
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    assert preflight(raw, f"/{bucket}/key", "https://mine").outcome == "200"
    assert preflight(raw, f"/{bucket}/key").outcome == "403 AccessForbidden"
    assert ALLOW_ORIGIN not in raw.attempt(f"GET /{bucket}", {"Origin": APP}).headers


@pytest.mark.parametrize(
    "acl", [PUBLIC, {"x-amz-grant-read": 'uri="http://acs.amazonaws.com/groups/global/AllUsers"'}]
)
def test_acl_headers_have_no_effect_even_after_acls_are_enabled(node, raw, acl):
    bucket = node.new_name()
    raw.send("", f"PUT /{bucket}", acl)
    raw.send("", f"PUT /{bucket}/key", acl, "x")
    raw.send("", f"PUT /{bucket}/copy", acl | {"x-amz-copy-source": f"{bucket}/key"})
    assert raw.attempt(f"PUT /{bucket}/key?acl", acl).outcome == "501 NotImplemented"
    controls = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    node.server.client("s3").put_bucket_ownership_controls(
        Bucket=bucket, OwnershipControls=controls
    )
    for path in ("", "/key", "/copy"):
        assert raw.attempt(f"GET /{bucket}{path}", signer="anonymous").outcome == "403 AccessDenied"
    raw.send("", f"PUT /{bucket}/key", acl, "x")  # the owner has now asked for ACLs
    assert raw.attempt(f"GET /{bucket}/key", signer="anonymous").body == b"x"


def test_an_ignored_acl_needs_no_permission(node, raw):
    raw.send("", "PUT /avatars")
    with node.server.guest_allowed("s3:PutObject"):
        assert raw.attempt("PUT /avatars/key", PUBLIC, keys=node.server.guest_key).outcome == "200"


def test_signature_version_2_in_the_header(raw, bucket):
    raw.send("", f"PUT /{bucket}/a%20b", {"x-amz-meta-a": "1"}, "x", signer="v2")
    assert raw.attempt(f"GET /{bucket}/a%20b?versionId=null", signer="v2").body == b"x"
    wrong = raw.attempt("GET /", signer="v2", keys=(ROOT, "wrong"))
    assert wrong.outcome == "403 SignatureDoesNotMatch"
    changed = raw.attempt(
        f"PUT /{bucket}/b", {"x-amz-meta-a": "1"}, signer="v2", removed="x-amz-meta-a"
    )
    assert changed.outcome == "403 SignatureDoesNotMatch"
    for value in ("AWS ", f"AWS {ROOT}", "AWS :"):
        assert raw.attempt("GET /", {"Authorization": value}, signer="anonymous").status == 400


@pytest.mark.parametrize("header", ["Date", "x-amz-date"])
@pytest.mark.parametrize(("age_s", "outcome"), [(0, "200"), (3600, "403 RequestTimeTooSkewed")])
def test_a_version_2_signature_expires(raw, header, age_s, outcome):
    date = formatdate(time.time() - age_s, usegmt=True)
    text = f"GET\n\n\n{date}\n/" if header == "Date" else f"GET\n\n\n\nx-amz-date:{date}\n/"
    signature = base64.b64encode(hmac.digest(ROOT_SECRET.encode(), text.encode(), "sha1")).decode()
    headers = {header: date, "Authorization": f"AWS {ROOT}:{signature}"}
    assert raw.attempt("GET /", headers, signer="anonymous").outcome == outcome


def test_small_differences_that_applications_rely_on(raw):
    raw.send("", "PUT /small")
    assert raw.attempt("PUT /small").outcome == "409 BucketAlreadyOwnedByYou"
    upload = f"/small/key?uploadId={raw.send('', 'POST /small/key?uploads').text('UploadId')}"
    assert [raw.attempt(f"DELETE {upload}").outcome for _ in range(2)] == ["204", "204"]
    rule = "<Rule><Status>Enabled</Status><Expiration><Days>9</Days></Expiration></Rule>"
    raw.send(
        "", "PUT /small?lifecycle", body=f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>"
    )
    assert "x-amz-expiration" in raw.send("", "PUT /small/key").headers


def create_versioned_key(raw, bucket):
    """Returns the id of the only version of `key`."""
    raw.send("", f"PUT /{bucket}")
    enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    raw.send("", f"PUT /{bucket}?versioning", body=enabled)
    return raw.send("", f"PUT /{bucket}/key", body="kept").headers["x-amz-version-id"]


@pytest.mark.parametrize(
    ("line", "action", "version_action"),
    [
        ("GET /%s/key?versionId=", "GetObject", "GetObjectVersion"),
        ("GET /%s/key?tagging&versionId=", "GetObjectTagging", "GetObjectVersionTagging"),
        ("DELETE /%s/key?tagging&versionId=", "DeleteObjectTagging", "DeleteObjectVersionTagging"),
        ("DELETE /%s/key?versionId=", "DeleteObject", "DeleteObjectVersion"),
    ],
)
def test_an_empty_version_id_is_authorized_as_no_version(node, raw, line, action, version_action):
    bucket = node.new_name()
    version, guest = create_versioned_key(raw, bucket), node.server.guest_key
    with node.server.guest_allowed(f"s3:{version_action}"):
        assert raw.attempt(line % bucket, keys=guest).outcome == "403 AccessDenied"
    with node.server.guest_allowed(f"s3:{action}"):
        raw.send("", line % bucket, keys=guest)
    assert raw.send("", f"GET /{bucket}/key?versionId={version}").body == b"kept"


def test_an_empty_version_id_sets_no_condition_key(node, raw):
    version = create_versioned_key(raw, "conditions")
    statement = {
        "Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::conditions/*",
        "Condition": {"Null": {"s3:VersionId": "false"}},
    }  # fmt: skip
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    raw.send("", "PUT /conditions?policy", body=json.dumps(policy))
    guest, path = node.server.guest_key, "/conditions/key?versionId="
    with node.server.guest_allowed("s3:*"):
        assert raw.attempt(f"DELETE {path}{version}", keys=guest).outcome == "403 AccessDenied"
        assert raw.send("", f"DELETE {path}", keys=guest).headers["x-amz-delete-marker"] == "true"


@pytest.mark.parametrize(
    "query", ["versionId=%s&versionId=", "versionId=&versionId=%s", "versionId=%ff"]
)
def test_an_unclear_version_id_is_not_taken_for_an_empty_one(node, raw, query):
    bucket = node.new_name()
    version = create_versioned_key(raw, bucket)
    assert raw.attempt(f"DELETE /{bucket}/key?{query.replace('%s', version)}").status == 400
    assert raw.send("", f"GET /{bucket}/key").body == b"kept"


def test_sosapi_objects_are_authorized_like_others(raw, bucket):
    path = f"/{bucket}/{SOSAPI}/system.xml"
    found = raw.attempt(f"GET {path}")
    assert (found.text("ProtocolVersion"), found.text("CapacityInfo")) == ('"1.0"', "true")
    assert raw.attempt(f"HEAD {path}").headers["content-length"] == str(len(found.body))
    assert raw.attempt(f"GET {path}", {"Range": "bytes=1-4"}).body == b"?xml"
    assert raw.attempt(f"GET {path}", signer="anonymous").outcome == "403 AccessDenied"
