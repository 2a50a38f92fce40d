"""No response, log or trace repeats a credential of the request, and no signature tests a console cookie."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import random
import time
from collections.abc import Iterator
from urllib.parse import urlencode
from xml.etree import ElementTree

import pytest

from iam.canonical import EMPTY_SHA256, format_amz_date, format_iso_date
from iam.signer import sign_headers
from node.api.admin.session import all_cookie_names
from tests.fakes.s3_server import (
    ROOT,
    ROOT_SECRET,
    FakeSettings,
    S3TestServer,
    make_s3_client,
    serve_s3,
)
from tests.servers.process import Response, request

SSE_KEY = "x-amz-server-side-encryption-customer-key"
# Each value has a place for the secret. The last two are what an authenticating proxy adds.
HEADERS = {
    "cookie": "theme=dark; other_application={}",
    "proxy-authorization": "Basic {}",
    "x-amz-security-token": "{}",
    "x-amz-mfa": "serial {}",
    SSE_KEY: "{}",
    "x-amz-copy-source-server-side-encryption-customer-key": "{}",
    "referer": "http://host/data/page?X-Amz-Security-Token={0}&X-Amz-Signature={0}",
    "x-forwarded-access-token": "{}",
    "cf-access-jwt-assertion": "{}",
}
TARGETS = ("/data/key", "/data/missing", "/data", "/", "/absent/key")
STYLES = ("v4", "v4 wrong", "v4 query", "v2", "v2 query", "scheme", "bare", "anonymous", "form", "sts")  # fmt: skip


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    settings = FakeSettings(minio_compatible=True, website_domain="web.test")
    with serve_s3(S3TestServer(settings)) as found:
        s3 = make_s3_client(found)
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="key", Body=b"text")
        logging = {"LoggingEnabled": {"TargetBucket": "data", "TargetPrefix": "log/"}}
        s3.put_bucket_logging(Bucket="data", BucketLoggingStatus=logging)
        found.trace.detailed_until = float("inf")
        yield found


def sign(
    world: S3TestServer, method: str, path: str, headers: dict[str, str], secret: str = ROOT_SECRET
) -> dict[str, str]:
    headers = {"host": f"127.0.0.1:{world.port}"} | headers
    return headers | sign_headers(
        method, path, (), headers, ROOT, secret, "us-east-1", time.time(), EMPTY_SHA256
    )


def send_form(world: S3TestServer, secret: str, headers: dict[str, str], sign: bool) -> Response:
    conditions = [["eq", f"${SSE_KEY}", secret]]
    document = {"expiration": format_iso_date(time.time() + 60), "conditions": conditions}
    policy = base64.b64encode(json.dumps(document).encode())
    signature = hmac.digest(ROOT_SECRET.encode() if sign else b"wrong", policy, "sha1")
    fields = {
        "key": "form",
        "AWSAccessKeyId": ROOT,
        "policy": policy.decode(),
        "signature": base64.b64encode(signature).decode(),
        "file": "text",
    }
    parts = [
        f'--b\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
        for name, value in fields.items()
    ]
    headers = headers | {"content-type": "multipart/form-data; boundary=b"}
    response = request("POST", f"{world.url}/data", "".join(parts) + "--b--\r\n", headers)
    assert policy not in response.body
    return response


def send_generated(world: S3TestServer, style: str, rng: random.Random, secret: str) -> Response:
    names = rng.sample(sorted(HEADERS), rng.randint(1, 4))
    headers = {name: HEADERS[name].format(secret) for name in names}
    method, path = rng.choice(("GET", "PUT", "HEAD")), rng.choice(TARGETS)
    now, query = format_amz_date(time.time()), {}
    match style:
        case "v4":
            headers = sign(world, method, path, headers)
        case "v4 wrong":
            headers = sign(world, method, path, headers, "wrong")
            headers["authorization"] = headers["authorization"][:-64] + secret
        case "v4 query":
            query = {
                "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
                "X-Amz-Credential": f"{ROOT}/{now[:8]}/us-east-1/s3/aws4_request",
                "X-Amz-Date": now,
                "X-Amz-Expires": "60",
                "X-Amz-SignedHeaders": ";".join(sorted(["host", *names])),
                "X-Amz-Signature": secret,
                rng.choice((SSE_KEY, "X-Amz-Security-Token")): secret,
            }
        case "v2":
            headers |= {"authorization": f"AWS {ROOT}:{secret}", "x-amz-date": now}
        case "v2 query":
            expires = str(int(time.time()) + 60)
            query = {"AWSAccessKeyId": ROOT, "Expires": expires, "Signature": secret}
            query[rng.choice((SSE_KEY, "x-amz-security-token"))] = secret
        case "scheme":
            headers["authorization"] = (
                f"{rng.choice(('Basic', 'Bearer', 'AWS4-HMAC-SHA256'))} {secret}"
            )
        case "bare":
            headers["authorization"] = rng.choice(("", "AWS4-")) + secret
        case "anonymous":
            headers["host"] = rng.choice(("data.web.test", "127.0.0.1"))
        case "form":
            return send_form(world, secret, headers, sign=rng.random() < 0.5)
        case "sts":
            action = rng.choice(
                ("AssumeRoleWithWebIdentity", "AssumeRoleWithLDAPIdentity", "GetUser")
            )
            form = {"Action": action, "Version": "2011-06-15", "LDAPUsername": "ann"}
            form |= {"WebIdentityToken": secret, "LDAPPassword": secret}
            headers["content-type"] = "application/x-www-form-urlencoded"
            headers = sign(world, "POST", "/", headers) if rng.random() < 0.5 else headers
            return request("POST", world.url, urlencode(form), headers)
    target = f"{path}?{urlencode(query)}" if query else path
    return request(method, world.url + target, None, headers)


@pytest.mark.parametrize("style", STYLES)
def test_nothing_repeats_a_credential(world: S3TestServer, style: str) -> None:
    rng = random.Random(style)
    for number in range(40):
        secret = rng.randbytes(32).hex()
        response = send_generated(world, style, rng, secret)
        traced, _ = world.trace.read_page(None, lambda _: True, 100)
        seen = (response.headers.items(), response.body, world.logged, world.store.access_lines)
        assert secret[:16] not in repr((seen, traced)), number


def test_an_error_has_no_hash_with_which_to_test_guesses(world: S3TestServer) -> None:
    def details(headers: dict[str, str]) -> tuple[str, str]:
        signed = sign(world, "GET", "/data/key", headers, "wrong")
        error = ElementTree.fromstring(request("GET", f"{world.url}/data/key", None, signed).body)
        return error.findtext("CanonicalRequest", ""), error.findtext("StringToSign", "")

    canonical, text = details({"range": "bytes=0-1"})
    assert "range:bytes=0-1" in canonical
    assert text.endswith(hashlib.sha256(canonical.encode()).hexdigest())
    canonical, text = details({"cookie": "pin=1234"})
    assert "cookie:[hidden]" in canonical and text.endswith("\n[hidden]")


def test_a_signature_covers_any_cookie_but_the_consoles(world: S3TestServer) -> None:
    def status(cookie: str) -> int:
        signed = sign(world, "GET", "/data/key", {"cookie": cookie})
        return request("GET", f"{world.url}/data/key", None, signed).status

    assert status("AWSALB=node2; theme=dark") == 200
    names = [*all_cookie_names("http"), *all_cookie_names("https"), "__Secure-holdfast_login"]
    for name in names:
        assert status(f'a="; {name}=right; b="') == 403
