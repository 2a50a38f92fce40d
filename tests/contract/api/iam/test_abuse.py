"""No invalid IAM or STS request causes a 500, and no secret leaks after it has been issued.

For every action, each parameter is omitted, empty, too long and of the wrong type. Requests bypass the socket.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any
from urllib.parse import urlencode

import pytest

from iam.signer import sign_headers
from node.api.iam.actions import ACTIONS, VERSIONS
from node.api.iam.types import ActionSpec
from node.runtime.guard.policy import ADMIN
from tests.contract.api.iam.documents import ACCOUNT, document, trust
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer

WRONG_VALUES = (
    "", " ", "-1", "0", "1.5", "true", "null", "x" * 3000, "é中🙂", "%", "../../etc/passwd", "'\"<&>;", "a\tb\0",
    "\ufffe", "9" * 30, "*", "{\"a\":[", "[]", "{\"Statement\":{}}", "arn:aws:iam::000000000000:role/x",
    "arn:aws:iam::1:user", "arn::::::::", "v99999999999", "1" * 16,
)  # fmt: skip
GOOD = {
    "UserName": "ann",
    "GroupName": "staff",
    "RoleName": "writer",
    "PolicyName": "mine",
    "PolicyArn": f"arn:aws:iam::{ACCOUNT}:policy/mine",
    "PermissionsBoundary": "arn:aws:iam::aws:policy/readonly",
    "PolicyDocument": document("s3:*"),
    "AssumeRolePolicyDocument": trust("*"),
    "AccessKeyId": "HFNOBODYNOBODY",
    "Status": "Active",
    "VersionId": "v1",
    "Url": "https://login.example.org",
    "ClientID": "web",
    "OpenIDConnectProviderArn": f"arn:aws:iam::{ACCOUNT}:oidc-provider/login.example.org",
    "PolicySourceArn": f"arn:aws:iam::{ACCOUNT}:user/ann",
    "AccountAlias": "first",
    "Description": "what for",
    "ThumbprintList.member.1": "a" * 40,
    "VirtualMFADeviceName": "phone",
    "SerialNumber": f"arn:aws:iam::{ACCOUNT}:mfa/phone",
    "AuthenticationCode1": "000000",
    "AuthenticationCode2": "000000",
    "ActionNames.member.1": "s3:GetObject",
    "PolicyInputList.member.1": document("s3:*"),
    "RoleArn": f"arn:aws:iam::{ACCOUNT}:role/writer",
    "RoleSessionName": "job",
    "WebIdentityToken": "a.b.c",
    "Tags.member.1.Key": "team",
    "Tags.member.1.Value": "red",
    "TagKeys.member.1": "team",
}
WRONG_FORMS = (
    b"", b"=", b"&&&", b"%", b"%ff=%ff", b"Action", b"Action=", b"Action=GetUser&Action=GetUser",
    b"Action=Nothing", b"Action=GetUser&Version=1999-01-01", b"Action.a=GetUser", b"Action=GetUser&a=1&a.b=2",
    b"Action=GetUser&a.b=2&a=1", b"\xff\0", b"Action=GetUser&" + b"a=1&" * 5000, b"x" * 300_000,
    b"Action=GetUser&" + b"a." * 100 + b"b=1", b'{"Action": "GetUser"}',
)  # fmt: skip


class IamClient:
    """Signs requests, passes them to the ASGI application and records the responses."""

    def __init__(self, world: S3TestServer) -> None:
        self.world = world
        self.responses: list[str] = []
        self.secrets: set[str] = {ROOT_SECRET}

    async def ask(
        self,
        service: str,
        form: bytes,
        *,
        key: str = ROOT,
        secret: str = ROOT_SECRET,
        token: str = "",
        region: str = "us-east-1",
        late_s: float = 0.0,
        signed: bytes | None = None,
        anonymous: bool = False,
    ) -> tuple[int, str]:
        """Returns the status and body. `signed` is a different body to compute the signature from."""
        digest = hashlib.sha256(form if signed is None else signed).hexdigest()
        headers = {"host": "holdfast", "content-type": "application/x-www-form-urlencoded"}
        if not anonymous:
            headers |= sign_headers(
                "POST", "/", (), headers, key, secret, region, self.world.clock.now() - late_s,
                digest, service=service, session_token=token,
            )  # fmt: skip
        scope: dict[str, Any] = {
            "type": "http",
            "method": "POST",
            "path": "/",
            "raw_path": b"/",
            "query_string": b"",
            "scheme": "http",
            "client": ("127.0.0.1", 1),
            "headers": [(name.encode(), value.encode()) for name, value in headers.items()],
        }
        sent: list[Any] = []

        async def receive() -> Any:
            return {"type": "http.request", "body": form, "more_body": False}

        async def send(message: Any) -> None:
            sent.append(message)

        await self.world.app(scope, receive, send)
        status, text = sent[0]["status"], sent[1]["body"].decode()
        self.responses.append(text)
        for name in ("SecretAccessKey", "SessionToken"):
            self.secrets.update(re.findall(f"<{name}>(.*?)</{name}>", text))
        return status, text


@pytest.fixture
async def client() -> AsyncIterator[IamClient]:
    world = S3TestServer()
    found = IamClient(world)
    for action, *names in (
        ("CreateUser", "UserName"),
        ("CreateGroup", "GroupName"),
        ("CreateRole", "RoleName", "AssumeRolePolicyDocument"),
        ("CreatePolicy", "PolicyName", "PolicyDocument"),
    ):
        status, text = await found.ask("iam", form_of(ACTIONS[action], {n: GOOD[n] for n in names}))
        assert status == 200, text
    yield found
    unexpected = [line for line in world.logged if line["event"] == "unexpected error"]
    assert not unexpected, unexpected[:3]


def form_of(row: ActionSpec, given: dict[str, str]) -> bytes:
    named = {"Action": row.name, "Version": VERSIONS[row.service], **given}
    return urlencode(named, errors="surrogatepass").encode()


def good(row: ActionSpec) -> dict[str, str]:
    return {
        name: value
        for name, value in GOOD.items()
        if row.parameters.get(name.partition(".")[0], False)
    }


@pytest.mark.parametrize("name", ACTIONS)
async def test_invalid_parameters_cause_no_server_error(name: str, client: IamClient) -> None:
    row = ACTIONS[name]
    base = good(row)
    forms = [form_of(row, base)]
    forms += [form_of(row, {k: v for k, v in base.items() if k != left_out}) for left_out in base]
    for parameter in row.parameters:
        rest = {k: v for k, v in base.items() if k.partition(".")[0] != parameter}
        for shape in (parameter, f"{parameter}.member.1", f"{parameter}.member.1.arn"):
            forms += [form_of(row, {**rest, shape: value}) for value in WRONG_VALUES]
        forms.append(form_of(row, {**rest, f"{parameter}.member.2": "x", f"{parameter}.x": "y"}))
    for form in forms:
        status, text = await client.ask(row.service, form)
        assert status != 500, (form[:300], text)
        assert status == 200 or "<Code>" in text


@pytest.mark.parametrize("form", WRONG_FORMS, ids=range(len(WRONG_FORMS)))
async def test_malformed_form_is_a_client_error(form: bytes, client: IamClient) -> None:
    status, text = await client.ask("iam", form)
    assert 400 <= status < 500, text


async def test_simulation_rejects_tag_key_without_name(client: IamClient) -> None:
    entry = {
        "ContextEntries.member.1.ContextKeyName": "s3:ExistingObjectTag/",
        "ContextEntries.member.1.ContextKeyValues.member.1": "x",
    }
    row = ACTIONS["SimulatePrincipalPolicy"]
    status, text = await client.ask("iam", form_of(row, {**good(row), **entry}))
    assert (status, "there is no condition key" in text) == (400, True)


async def test_no_secret_is_in_logs_errors_or_metrics(client: IamClient) -> None:
    status, text = await client.ask("iam", form_of(ACTIONS["CreateAccessKey"], {"UserName": "ann"}))
    assert status == 200
    key = text.partition("<AccessKeyId>")[2].partition("<")[0]
    secret = text.partition("<SecretAccessKey>")[2].partition("<")[0]
    first = len(client.responses)
    session = form_of(ACTIONS["GetSessionToken"], {})
    assert (await client.ask("sts", session, key=key, secret=secret))[0] == 200
    assert (await client.ask("sts", session, key=key, secret=secret[::-1]))[0] == 403
    assert (await client.ask("sts", session, key="HFNOBODY", secret=secret))[0] == 403
    for name in ("ListAccessKeys", "GetUser", "DeleteUser", "CreateUser"):
        await client.ask("iam", form_of(ACTIONS[name], {"UserName": "ann"}))
    client.world.identities.store.reachable = False
    await client.ask("iam", form_of(ACTIONS["CreateAccessKey"], {"UserName": "ann"}))
    assert (
        len(client.secrets) == 4
    )  # root's secret, the key's, the session's, and the session token
    reported = [text for text in client.responses[first:] if "<Credentials>" not in text]
    world = client.world
    everywhere = "\n".join((*reported, repr(world.logged), str(world.metrics.requests)))
    known = world.identities.node(1).replica.snapshot
    everywhere += (
        repr(known) + repr(vars(world.identity)) + repr(vars(world.identity.token_service))
    )
    assert not [secret for secret in client.secrets if secret in everywhere]


async def test_endless_body_times_out(client: IamClient, monkeypatch: pytest.MonkeyPatch) -> None:
    """A client that sends its body slowly holds an admission slot only until the request times out."""
    monkeypatch.setitem(ADMIN, "query", replace(ADMIN["query"], attempt_s=0.05, total_s=0.05))
    sent: list[Any] = []

    async def drip() -> Any:
        await asyncio.sleep(0.01)
        return {"type": "http.request", "body": b"a", "more_body": True}

    async def send(message: Any) -> None:
        sent.append(message)

    scope = {
        "type": "http", "method": "POST", "path": "/", "raw_path": b"/", "query_string": b"", "scheme": "http",
        "client": ("127.0.0.1", 1), "headers": [(b"content-type", b"application/x-www-form-urlencoded")],
    }  # fmt: skip
    await asyncio.wait_for(client.world.app(scope, drip, send), 30)
    assert sent[0]["status"] == 503


@pytest.mark.parametrize("name", [row.name for row in ACTIONS.values() if row.signed])
async def test_unauthorized_request_is_rejected(name: str, client: IamClient) -> None:
    """Covers no signature, a wrong secret, body, region or service, clock skew, expiry and missing permission."""
    row = ACTIONS[name]
    form, other = form_of(row, good(row)), "sts" if row.service == "iam" else "iam"
    status, text = await client.ask("iam", form_of(ACTIONS["CreateAccessKey"], {"UserName": "ann"}))
    key, secret = (
        re.search(f"<{element}>(.*?)</{element}>", text)[1]  # type: ignore[index]
        for element in ("AccessKeyId", "SecretAccessKey")
    )
    session, token = await client.world.identity.token_service.issue_for_caller(
        (await client.world.identity.get_credential(key, deadline=client.world.deadline())).caller,
        -1,
        deadline=client.world.deadline(),
    )
    ended = {"key": session.access_key_id, "secret": session.secret, "token": token}
    for expected, response in (
        ("MissingAuthenticationToken", await client.ask(row.service, form, anonymous=True)),
        (
            "SignatureDoesNotMatch",
            await client.ask(row.service, form, key=key, secret=secret[::-1]),
        ),
        ("InvalidClientTokenId", await client.ask(row.service, form, key="HFNOBODY")),
        ("SignatureDoesNotMatch", await client.ask(row.service, form, late_s=960)),
        ("SignatureDoesNotMatch", await client.ask(row.service, form, late_s=-960)),
        ("SignatureDoesNotMatch", await client.ask(row.service, form, signed=form + b"&x=y")),
        ("IncompleteSignature", await client.ask(row.service, form, region="eu-west-9")),
        ("IncompleteSignature", await client.ask(other, form)),
        ("ExpiredToken", await client.ask(row.service, form, **ended)),
        (
            "InvalidClientTokenId",
            await client.ask(row.service, form, **{**ended, "token": token[1:]}),
        ),
        *(
            [("AccessDenied", await client.ask(row.service, form, key=key, secret=secret))]
            if not row.skips_authorization
            else []
        ),
    ):
        status, text = response
        assert f"<Code>{expected}</Code>" in text and status in (400, 403), (expected, text)
