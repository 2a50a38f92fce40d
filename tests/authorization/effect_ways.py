"""Every way to an effect. Each request also carries misleading headers and parameters that its operation ignores."""

import base64
import hashlib
import json
import re
from contextlib import contextmanager
from itertools import count
from urllib.parse import urlencode

import httpx
from botocore.auth import S3SigV4PostAuth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.authorization.effects import ACTIONS, ALL_USERS, ETAG, SETTINGS, SSE, VALUES
from tests.authorization.server import ROOT, TIMEOUT_S, Response

BUCKET = "effects"
SUBJECTS = f"arn:aws:s3:::{BUCKET}/subject/*"
_OWNER = "<Owner><ID>%s</ID></Owner>"
_GRANT = '<Grant><Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance">%s</Grantee><Permission>%s</Permission></Grant>'
_LISTING = {"prefix": VALUES["s3:prefix"], "delimiter": "/", "max-keys": "10"}
_OF_WRITES = {
    name: value
    for setting in ("encrypted", "master key", "class", "redirect", "hold", "retained")
    for name, value in SETTINGS[setting][0].items()
} | {"x-amz-tagging": "state=draft"}
_OF_ACLS = {"x-amz-acl": "public-read"} | {
    f"x-amz-grant-{name}": f"uri={ALL_USERS}"
    for name in ("read", "write", "read-acp", "write-acp", "full-control")
}
_OF_OTHERS = {"x-amz-object-ownership": "ObjectWriter"}
_OF_COPIES = {
    "x-amz-metadata-directive": "COPY",
    "x-amz-copy-source": VALUES["s3:x-amz-copy-source"],
}
_OF_CONDITIONS = {"if-match": ETAG, "if-none-match": "*"}


def tagging_xml(tags):
    listed = "".join(f"<Tag><Key>{k}</Key><Value>{v}</Value></Tag>" for k, v in tags.items())
    return f"<Tagging><TagSet>{listed}</TagSet></Tagging>"


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def statement(effect, action, resource="*", condition=None):
    found = {"Effect": effect, "Action": action, "Resource": resource}
    return found | ({"Condition": condition} if condition else {})


@contextmanager
def user_with_console(server):
    headers = {"x-amz-object-ownership": "ObjectWriter", "x-amz-bucket-object-lock-enabled": "true"}
    server.s3(ROOT, "PUT", f"/{BUCKET}", headers=headers).checked()
    server.admin("/master-keys", b'{"name": "team"}')
    server.query(ROOT, "iam", "CreateUser", UserName="app").checked()
    key = server.query(ROOT, "iam", "CreateAccessKey", UserName="app").checked()
    keys = Credentials(key.field("AccessKeyId"), key.field("SecretAccessKey"))
    with httpx.Client(timeout=TIMEOUT_S, trust_env=False, verify=False) as http:
        yield User(server, keys, http)


class User:
    """A user's requests. Each method for an effect yields the name and the response of every way to it."""

    def __init__(self, server, keys, http):
        self.server, self.keys, self._http, self._numbers = server, keys, http, count()
        self.url = f"http://127.0.0.1:{server.port}"
        self._api = f"http://127.0.0.1:{server.port + 1}/api"
        login = {"access_key": keys.access_key, "secret_key": keys.secret_key}
        self._csrf = http.post(f"{self._api}/login", json=login).json()["csrf"]
        self.set_policy(statement("Allow", "s3:*"))

    def set_policy(self, *statements):
        named = {"UserName": "app", "PolicyName": "p", "PolicyDocument": policy(*statements)}
        self.server.query(ROOT, "iam", "PutUserPolicy", **named).checked()

    def restrict(self, case, version="none"):
        actions, condition = ACTIONS[case.effect.kind], case.condition(version)
        if case.denies:
            self.set_policy(
                statement("Allow", "s3:*"), statement("Deny", actions, SUBJECTS, condition)
            )
        else:
            self.set_policy(
                {"Effect": "Allow", "NotAction": actions, "Resource": "*"},
                statement("Allow", actions, f"arn:aws:s3:::{BUCKET}/free/*"),
                statement("Allow", actions, SUBJECTS, condition),
            )

    def new_key(self, folder="subject"):
        return f"{folder}/{next(self._numbers)}"

    def store(self, key, tags):
        """Stores an object as root, and returns its version."""
        headers = {"x-amz-tagging": urlencode(tags)} if tags else {}
        self.server.s3(ROOT, "PUT", f"/{BUCKET}/{key}", b"x", headers).checked()
        query = urlencode({"versions": "", "prefix": key})
        return self.server.s3(ROOT, "GET", f"/{BUCKET}?{query}").checked().field("VersionId")

    # ---- transports ----
    def signed(self, method, key, query=None, headers=None, body=b""):
        target = f"/{BUCKET}/{key}".rstrip("/") + "?" + urlencode(_LISTING | (query or {}))
        return self.server.s3(self.keys, method, target, body, headers)

    def presigned(self, method, key, query=None, headers=None, body=b""):
        """Moves the x-amz-* headers into the query, as the JavaScript SDK does."""
        moved = {
            name: value for name, value in (headers or {}).items() if name.startswith("x-amz-")
        }
        kept = {name: value for name, value in (headers or {}).items() if name not in moved}
        request = AWSRequest(method, f"{self.url}/{BUCKET}/{key}", params=(query or {}) | moved)
        S3SigV4QueryAuth(self.keys, "s3", "us-east-1").add_auth(request)
        return self._send(method, request.url, headers=kept, content=body)

    def form(self, key, fields):
        fields = {"key": key, **fields}
        conditions = [{"bucket": BUCKET}, *({name: value} for name, value in fields.items())]
        request = AWSRequest("POST", f"{self.url}/{BUCKET}")
        request.context["s3-presign-post-fields"] = fields
        request.context["s3-presign-post-policy"] = {
            "expiration": "2090-01-01T00:00:00Z",
            "conditions": conditions,
        }
        S3SigV4PostAuth(self.keys, "s3", "us-east-1").add_auth(request)
        return self._send("POST", request.url, data=fields, files={"file": b"x"})

    def console(self, method, route, query=None, headers=None, **more):
        headers = {"x-csrf-token": self._csrf, **(headers or {})}
        url = f"{self._api}/buckets/{BUCKET}/{route}"
        return self._send(method, url, params=query, headers=headers, **more)

    def console_operation(self, name, key, query=None, headers=None, body=b""):
        query = {"key": key, **(query or {})}
        return self.console("POST", f"operations/{name}", query, headers, content=body)

    def _send(self, method, url, **more):
        response = self._http.request(method, url, **more)
        return Response(response.status_code, response.content)

    def multipart(self, key, headers, part_headers=None, of_steps=None, repeats=True):
        """Returns the response of the first step that fails, or of the last one."""
        response = self.signed("POST", key, {"uploads": ""}, headers)
        if response.status >= 300:
            return response
        upload, of_steps = {"uploadId": response.field("UploadId")}, of_steps or {}
        body = b"" if part_headers else b"x"
        response = self.signed(
            "PUT", key, upload | {"partNumber": 1}, of_steps | (part_headers or {}), body
        )
        if response.status >= 300:
            return response
        part = f"<Part><PartNumber>1</PartNumber><ETag>{ETAG}</ETag></Part>"
        body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
        if repeats:  # as after a lost response
            self.signed("POST", key, upload, of_steps, body).checked()
        return self.signed("POST", key, upload, of_steps, body)

    def bulk_delete(self, key, version, etag, headers):
        entry = f"<Key>{key}</Key>" + (f"<VersionId>{version}</VersionId>" if version else "")
        entry += f"<ETag>{etag}</ETag>" if etag else ""
        body = f"<Delete><Object>{entry}</Object></Delete>".encode()
        digest = base64.b64encode(hashlib.md5(body).digest()).decode()
        response = self.signed("POST", "", {"delete": ""}, headers | {"Content-MD5": digest}, body)
        code = response.checked().field("Code")
        return Response({None: 200, "AccessDenied": 403}.get(code, 400), response.body)

    # ---- effects ----
    def try_all_ways(self, case):
        """Returns the response of each way, to an object of its own wherever the effect changes it."""
        return dict(getattr(self, f"_{case.effect.kind}")(case, case.effect))

    def _write(self, case, effect):
        self.restrict(case)
        source = self.new_key("free")
        self.store(source, effect.new_tags)
        copied = {"x-amz-copy-source": f"{BUCKET}/{source}"}
        given, key = effect.headers | _OF_OTHERS, self.new_key
        tagged = given | {"x-amz-tagging": urlencode(effect.new_tags)}
        condition = {name: given[name] for name in ("if-none-match",) if name in given}
        yield "put", self.signed("PUT", key(), {}, {"if-none-match": "other"} | tagged, b"x")
        yield "presigned", self.presigned("PUT", key(), {}, tagged, b"x")
        yield "respelled", self.signed("PUT", key(), {}, respell(tagged), b"x")
        replacing = tagged | copied | {"x-amz-tagging-directive": "replace"}
        yield "copy with new tags", self.signed("PUT", key(), {}, replacing)
        misleading = {"x-amz-tagging": "state=draft"}
        yield "copy", self.signed("PUT", key(), {}, given | copied | misleading)
        yield "console copy", self.console_operation("CopyObject", key(), {}, given | copied)
        of_steps = _OF_WRITES | _OF_ACLS | condition
        # A repeated completion finds the new object, so its stored tags are not those of the effect.
        repeats = "ExistingObjectTag" not in case.key
        yield "multipart", self.multipart(key(), tagged, None, of_steps, repeats)
        yield "part copy", self.multipart(key(), tagged, copied, of_steps, repeats)
        if not condition:
            yield "form", self.form(key(), given | {"tagging": tagging_xml(effect.new_tags)})
        if not effect.new_tags and effect.headers == condition:
            yield "console", self.console("PUT", "object", {"key": key()}, condition, content=b"x")

    def _prepare(self, case):
        """Stores the object, and returns its key, its version if the effect names that, and the query."""
        key = self.new_key()
        version = self.store(key, case.effect.stored_tags)
        self.restrict(case, version)
        named = version if case.effect.by_version else ""
        return key, named, {"versionId": named} if named else {}

    def _read(self, case, effect):
        key, version, query = self._prepare(case)
        condition = {"if-match": f'"{ETAG}"'} if effect.if_match else {}
        misleading = _OF_WRITES | _OF_ACLS | _OF_OTHERS | _OF_COPIES
        del misleading[SSE]  # a read refuses it
        yield "get", self.signed("GET", key, query, misleading | condition)
        yield "head", self.signed("HEAD", key, query, misleading | condition)
        yield "presigned", self.presigned("GET", key, query, condition)
        copied = {"x-amz-copy-source": f"{BUCKET}/{key}?{urlencode(query)}".rstrip("?")}
        copied |= {"x-amz-copy-source-if-match": ETAG} if condition else {}
        given = (
            _OF_WRITES | _OF_COPIES | {"x-amz-acl": "public-read", "if-none-match": "*"} | copied
        )
        yield "copy", self.signed("PUT", self.new_key("free"), {}, given)
        yield "part copy", self.multipart(self.new_key("free"), _OF_WRITES, copied)
        yield "console copy", self.console_operation("CopyObject", self.new_key("free"), {}, given)
        if not condition:
            yield "console", self.console("GET", "object", {"key": key, "version": version})
        if not condition and not version:
            form = {"chosen": json.dumps({"keys": [key]}), "csrf": self._csrf, "check": "true"}
            yield "zip", self.console("POST", "zip", data=form)

    def _delete(self, case, effect):
        bypass = {"x-amz-bypass-governance-retention": "true"} if effect.kind == "bypass" else {}
        misleading = (
            bypass | _OF_WRITES | _OF_ACLS | _OF_OTHERS | _OF_COPIES | {"if-none-match": "*"}
        )
        headers = misleading | ({"if-match": ETAG} if effect.if_match else {"if-match": ","})
        for way in (self.signed, self.presigned):
            key, _, query = self._prepare(case)
            yield way.__name__, way("DELETE", key, query, headers)
        key, version, _ = self._prepare(case)
        yield (
            "bulk",
            self.bulk_delete(key, version, effect.if_match and ETAG, misleading | _OF_CONDITIONS),
        )
        if not effect.if_match:
            key, _, query = self._prepare(case)
            yield "console", self.console_operation("DeleteObject", key, query, misleading)

    _bypass = _delete

    def _subresource(self, case, name, operation, variants):
        key, _, query = self._prepare(case)
        for variant, (headers, body) in variants(key).items():
            headers, data = _OF_WRITES | _OF_OTHERS | headers, body.encode()
            addressed = query | {name: ""}
            for way in (self.signed, self.presigned):
                self._reset_tags(case, key)
                yield (
                    f"{variant} {way.__name__}",
                    way("PUT", key, addressed, headers | _OF_CONDITIONS, data),
                )
            self._reset_tags(case, key)
            yield f"{variant} console", self.console_operation(operation, key, query, headers, data)

    def _reset_tags(self, case, key):
        if case.effect.kind == "tag":
            body = tagging_xml(case.effect.stored_tags).encode()
            self.server.s3(ROOT, "PUT", f"/{BUCKET}/{key}?tagging", body).checked()

    def _tag(self, case, effect):
        variants = {"tags": (_OF_ACLS, tagging_xml(effect.new_tags))}
        return self._subresource(case, "tagging", "PutObjectTagging", lambda _: variants)

    def _retain(self, case, effect):
        text = "<Mode>GOVERNANCE</Mode><RetainUntilDate> 20900101T000000Z </RetainUntilDate>"
        variants = {
            "retention": (_OF_ACLS, f"<Retention>{text * bool(effect.setting)}</Retention>")
        }
        return self._subresource(case, "retention", "PutObjectRetention", lambda _: variants)

    def _share(self, case, effect):
        def variants(key):
            owner = self.server.s3(ROOT, "GET", f"/{BUCKET}/{key}?acl").field("ID")
            name = "read" if effect.setting == "public" else effect.setting.split()[1]
            grants = _GRANT % (f"<ID>{owner}</ID>", "FULL_CONTROL")
            grants += _GRANT % (f"<URI>{ALL_USERS}</URI>", name.upper().replace("-", "_"))
            content = f"{_OWNER % owner}<AccessControlList>{grants}</AccessControlList>"
            return {
                "headers": (effect.headers, ""),
                "respelled": (respell(effect.headers), ""),
                "document": ({}, f"<AccessControlPolicy>{content}</AccessControlPolicy>"),
            }

        return self._subresource(case, "acl", "PutObjectAcl", variants)


def respell(headers):
    """Returns other headers with the same effect."""
    other = {name: re.sub("^uri=(.*)", r'uri = "\1"', value) for name, value in headers.items()}
    if other.pop("x-amz-acl", None):
        other["x-amz-grant-read"] = f'uri="{ALL_USERS}"'
    if f"{SSE}-aws-kms-key-id" in other:
        other[f"{SSE}-aws-kms-key-id"] = "arn:aws:kms:eu-west-1:111111111111:key/team"
    if "x-amz-object-lock-retain-until-date" in other:
        other["x-amz-object-lock-retain-until-date"] = "20900101T010000+0100"
    return other
