"""Tests the console and the admin API over HTTP: authentication, authorization, errors and pages."""

from __future__ import annotations

import asyncio
import html
import html.parser
import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace

import httpx
import pytest

from iam import directory as ops
from iam import policies
from node.api.admin import models
from node.api.console.middleware import select_request_limits_policy
from node.base import limits
from node.base.errors import QuorumLost
from node.runtime.guard.policy import ADMIN
from tests.fakes.console_server import Console, degraded_status
from tests.fakes.virtual_time import run_virtual
from tests.unit.services.identity.identity_cluster import ROOT_PASSWORD, ROOT_USER, change
from tests.unit.services.identity.identity_cluster import IdentityCluster as Identities

ADMIN_V1 = "/admin/v1"
KEYS = {"access_key": ROOT_USER, "secret_key": ROOT_PASSWORD}


@pytest.fixture
def console() -> Console:
    return Console()


async def _user(console: Console, name: str, policy: str = "") -> tuple[str, str]:
    key = await console.identities.new_key(name)
    if policy:
        deadline = console.identities.by(5)
        await change(
            console.identities.identity(), policies.attach, policy, user=name, deadline=deadline
        )
    return key


def _code(answer: httpx.Response) -> tuple[int, str]:
    return answer.status_code, answer.json()["code"]


# ---- sessions ---------------------------------------------------------------------------------------
async def test_login_and_logout(console: Console) -> None:
    async with console.client() as client:
        assert _code(await client.get("/api/cluster")) == (401, "NotLoggedIn")
        answer = await client.post("/api/login", json=KEYS)
        assert answer.status_code == 200
        assert answer.json()["root"] is True and ROOT_PASSWORD not in answer.text
        cookie = answer.headers["set-cookie"].lower()
        assert "httponly" in cookie and "samesite=strict" in cookie
        assert (await client.get("/api/cluster")).json()["nodes"][0]["self"] is True
        token = {"X-CSRF-Token": answer.json()["csrf"]}
        assert (await client.post("/api/logout", headers=token)).status_code == 204
        assert _code(await client.get("/api/cluster")) == (401, "NotLoggedIn")


@pytest.mark.parametrize(("proxy", "secure"), [("10.0.0.7", True), ("192.0.2.7", False)])
async def test_cookie_is_secure_behind_a_trusted_tls_proxy(
    console: Console, proxy: str, secure: bool
) -> None:
    async with console.client(proxy) as client:
        forwarded = {"X-Forwarded-For": "198.51.100.9", "X-Forwarded-Proto": "https"}
        answer = await client.post("/api/login", json=KEYS, headers=forwarded)
        assert ("; secure" in answer.headers["set-cookie"].lower()) == secure


async def test_session_is_valid_on_every_node() -> None:
    identities = Identities()
    client = await Console(identities, 1).logged_in()
    cookies = dict(client.cookies)
    async with Console(identities, 2).client() as other:
        other.cookies.update(cookies)
        assert (await other.get("/api/cluster")).status_code == 200


async def test_wrong_key_and_wrong_secret_look_the_same(console: Console) -> None:
    async with console.client() as client:
        answers = [
            await client.post("/api/login", json=KEYS | change)
            for change in ({"access_key": "missing"}, {"secret_key": "wrong-password"})
        ]
    assert [_code(each) for each in answers] == [(401, "LoginRefused")] * 2
    assert answers[0].content == answers[1].content
    assert "set-cookie" not in answers[0].headers


async def test_only_failed_logins_are_throttled(console: Console) -> None:
    wrong = KEYS | {"secret_key": "wrong-password"}
    async with console.client("198.51.100.9") as client:
        for _ in range(3 * limits.LOGIN_BURST):
            assert (await client.post("/api/login", json=KEYS)).status_code == 200
        for _ in range(limits.LOGIN_BURST):
            assert (await client.post("/api/login", json=wrong)).status_code == 401
        answer = await client.post("/api/login", json=KEYS)
        assert _code(answer) == (429, "TooManyAttempts")
        assert 0 < int(answer.headers["retry-after"]) <= limits.LOGIN_REFILL_S
        async with console.client("198.51.100.10") as other:
            assert (await other.post("/api/login", json=KEYS)).status_code == 200
        console.clock.shift_s += limits.LOGIN_REFILL_S
        assert (await client.post("/api/login", json=KEYS)).status_code == 200


async def test_identity_timeout_at_login_is_503(console: Console) -> None:
    console.identities.store.hanging = True
    given = {"access_key": "HFSOMEBODY", "secret_key": "some-secret"}
    async with console.client() as client:
        for _ in range(2):
            begun = console.clock.monotonic()
            answer = await client.post("/api/login", json=given)
            assert _code(answer) == (503, "ServiceUnavailable")
            assert console.clock.monotonic() - begun < limits.CONSOLE_IDENTITY_TIMEOUT_S + 2
        assert (await client.post("/api/login", json=KEYS)).status_code == 200


async def test_disabling_a_user_ends_their_session(console: Console) -> None:
    access_key, secret = await _user(console, "ann", "readwrite")
    client = await console.logged_in(access_key, secret)
    assert (await client.get("/api/buckets")).status_code == 200
    deadline = console.identities.by(5)
    await change(
        console.identities.identity(3), ops.set_user_enabled, "ann", False, deadline=deadline
    )
    assert _code(await client.get("/api/buckets")) == (401, "NotLoggedIn")


async def test_bucket_policy_applies_to_the_console(console: Console) -> None:
    client = await console.logged_in(*await _user(console, "ann", "readwrite"))
    assert (await client.post("/api/buckets", json={"name": "mine"})).status_code == 201
    path = "/api/buckets/mine/object?key=k"
    assert (await client.put(path, content=b"x")).status_code == 201
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::mine/*",
    }
    await console.store.configure_bucket(
        "mine",
        lambda settings: settings.update(policy=json.dumps({"Statement": statement})),
        deadline=console.identities.by(5),
    )
    assert _code(await client.get(path)) == (403, "AccessDenied")
    assert (await client.put(path, content=b"y")).status_code == 201


async def test_changes_require_the_csrf_token(console: Console) -> None:
    client = await console.logged_in()
    good = client.headers["X-CSRF-Token"]
    new = {"name": "bucket-one"}
    for headers in (
        {"X-CSRF-Token": ""},
        {"X-CSRF-Token": "0" * len(good)},
        {"X-CSRF-Token": "ü"},
        {"X-CSRF-Token": good, "Sec-Fetch-Site": "cross-site"},
    ):
        sent = [(k.encode(), v.encode()) for k, v in headers.items()]
        assert _code(await client.post("/api/buckets", json=new, headers=sent)) == (
            403,
            "AccessDenied",
        )
    cross = {"Sec-Fetch-Site": "cross-site"}
    assert _code(await client.post("/api/login", json=KEYS, headers=cross))[0] == 403
    assert (await client.get("/api/buckets")).json() == {"buckets": [], "next_after": None}
    assert (await client.post("/api/buckets", json=new)).status_code == 201


# ---- signed requests ----------------------------------------------------------------------------------
async def test_signed_requests_need_no_session(console: Console) -> None:
    answer = await console.signed("GET", f"{ADMIN_V1}/cluster")
    assert answer.status_code == 200 and answer.json()["write_ready"] is True
    wrong = await console.signed("GET", f"{ADMIN_V1}/cluster", secret="another-secret")
    assert _code(wrong) == (403, "SignatureDoesNotMatch")
    unknown = await console.signed("GET", f"{ADMIN_V1}/cluster", access_key="HFNOBODY")
    assert _code(unknown) == (403, "InvalidAccessKeyId")


async def test_signature_covers_the_body(console: Console) -> None:
    path = f"{ADMIN_V1}/users"
    swapped = await console.signed("POST", path, {"name": "ann"}, sends=b'{"name": "eve"}')
    assert _code(swapped) == (400, "XAmzContentSHA256Mismatch")
    unsigned = await console.signed("POST", path, {"name": "ann"}, payload="UNSIGNED-PAYLOAD")
    assert _code(unsigned) == (403, "AccessDenied")
    assert (await console.signed("GET", path)).json() == {"users": []}


def test_signed_request_gets_prompt_503_if_identities_are_unavailable(console: Console) -> None:
    async def scenario() -> None:
        console.identities.store.reachable = False
        begun = console.clock.monotonic()
        answer = await console.signed("GET", f"{ADMIN_V1}/cluster", access_key="HFSOMEBODY")
        assert _code(answer) == (503, "ServiceUnavailable") and answer.headers["retry-after"]
        assert console.clock.monotonic() - begun <= limits.CONSOLE_IDENTITY_TIMEOUT_S
        assert (await console.signed("GET", f"{ADMIN_V1}/cluster")).status_code == 200

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("policy", "reads", "changes"),
    [("", 403, 403), ("readwrite", 403, 403), ("diagnostics", 200, 403), ("admin", 200, 201)],
)
async def test_admin_actions_need_a_policy(
    console: Console, policy: str, reads: int, changes: int
) -> None:
    access_key, secret = await _user(console, "ann", policy)
    for path in (
        "cluster",
        "users",
        "policies",
        "locks",
        "config",
        "heal",
        "heal/census",
        "logs",
        "trace",
    ):
        answer = await console.signed(
            "GET", f"{ADMIN_V1}/{path}", access_key=access_key, secret=secret
        )
        assert answer.status_code == reads, path
    answer = await console.signed(
        "POST", f"{ADMIN_V1}/users", {"name": "bob"}, access_key=access_key, secret=secret
    )
    assert answer.status_code == changes


# ---- the admin API --------------------------------------------------------------------------------------
async def test_users_keys_and_policies_from_end_to_end(console: Console) -> None:
    def ask(method: str, path: str, body: object = None) -> Awaitable[httpx.Response]:
        return console.signed(method, ADMIN_V1 + path, body)

    assert (await ask("POST", "/users", {"name": "ann"})).status_code == 201
    key = (await ask("POST", "/users/ann/keys", {})).json()
    assert set(key) == {"access_key", "secret_key", "name", "expires_s"}
    statement = {"Effect": "Allow", "Action": "s3:ListAllMyBuckets", "Resource": "*"}
    document = {"Version": "2012-10-17", "Statement": [statement]}
    put = await ask("POST", "/policies", {"name": "looks", "document": document})
    assert put.status_code == 201 and put.json()["document"] == document
    assert (await ask("PUT", "/users/ann/policies/looks")).status_code == 204
    users = (await ask("GET", "/users")).json()["users"]
    assert [(u["name"], u["keys"], u["policies"]) for u in users] == [
        ("ann", [key["access_key"]], ["looks"])
    ]
    assert key["secret_key"] not in json.dumps(users)
    client = await console.logged_in(key["access_key"], key["secret_key"])
    assert (await client.get("/api/buckets")).status_code == 200
    assert (await client.get(f"{ADMIN_V1}/users")).status_code == 403

    assert _code(await ask("DELETE", "/policies/looks")) == (409, "PolicyInUse")
    assert (await ask("DELETE", "/users/ann/policies/looks")).status_code == 204
    assert _code(await ask("DELETE", "/users/ann/policies/looks")) == (404, "NotAttached")
    assert (await ask("DELETE", "/policies/looks")).status_code == 204
    path = f"/users/ann/keys/{key['access_key']}"
    assert (await ask("PATCH", path, {"enabled": False})).status_code == 204
    assert (await client.get("/api/buckets")).status_code == 401
    assert (await ask("DELETE", path)).status_code == 204
    assert (await ask("DELETE", "/users/ann")).status_code == 204
    assert (await ask("GET", "/users")).json() == {"users": []}


async def test_accounts_from_end_to_end(console: Console) -> None:
    made = await console.signed("POST", f"{ADMIN_V1}/accounts", {"name": "research"})
    assert made.status_code == 201
    account = made.json()
    assert (account["display_name"], len(account["id"]), len(account["account_id"])) == (
        "research",
        64,
        12,
    )
    listed = (await console.signed("GET", f"{ADMIN_V1}/accounts")).json()["accounts"]
    assert [each["access_keys"] for each in listed] == [[account["access_key"]]]
    assert account["secret_key"] not in json.dumps(listed)
    owner = {"access_key": account["access_key"], "secret": account["secret_key"]}
    assert (await console.signed("GET", f"{ADMIN_V1}/accounts", **owner)).status_code == 403
    again = await console.signed("POST", f"{ADMIN_V1}/accounts", {"name": "research"})
    assert _code(again) == (409, "AccountExists")
    assert (await console.signed("DELETE", f"{ADMIN_V1}/accounts/research")).status_code == 204
    gone = await console.signed("DELETE", f"{ADMIN_V1}/accounts/research")
    assert _code(gone) == (404, "NoSuchAccount")


@pytest.mark.parametrize(
    ("method", "path", "body", "expected"),
    [
        ("POST", "/users", {"name": "a b"}, (400, "InvalidName")),
        ("POST", "/users", {"nom": "ann"}, (400, "InvalidRequest")),
        ("DELETE", "/users/missing", None, (404, "NoSuchUser")),
        ("PUT", "/users/missing/policies/admin", None, (404, "NoSuchUser")),
        ("DELETE", "/policies/admin", None, (400, "PolicyIsBuiltIn")),
        (
            "POST",
            "/policies",
            {"name": "p", "document": {"Statement": 1}},
            (400, "MalformedPolicy"),
        ),
        ("POST", "/policies", {"name": "p", "document": "{no json"}, (400, "MalformedPolicy")),
        ("DELETE", "/users/missing/keys/HFNONE", None, (404, "NoSuchAccessKey")),
        ("POST", "/locks/release", {"resource": "object:b/k"}, (404, "NoSuchLock")),
        ("POST", "/drives/accept", {"node": "n", "path": "/nowhere"}, (400, "NoSuchDrive")),
        ("GET", "/unknown", None, (404, "NoSuchPage")),
        ("POST", "/cluster", None, (405, "MethodNotAllowed")),
    ],
)
async def test_invalid_admin_request_returns_its_error_code(
    console: Console, method: str, path: str, body: object, expected: tuple[int, str]
) -> None:
    assert _code(await console.signed(method, ADMIN_V1 + path, body)) == expected


async def test_users_are_paged(console: Console, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ADMIN_PAGE", 2)
    for name in ("ann", "cid", "bob"):
        await console.signed("POST", f"{ADMIN_V1}/users", {"name": name})
    found: list[str] = []
    while True:
        query = (("after", found[-1] if found else ""),)
        page = (await console.signed("GET", f"{ADMIN_V1}/users", query=query)).json()["users"]
        if not page:
            break
        assert len(page) <= 2
        found += [user["name"] for user in page]
    assert found == ["ann", "bob", "cid"]


async def test_locks_are_paged(console: Console, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ADMIN_PAGE", 2)
    for name in ("b/3", "b/1", "b/2"):
        console.view.held[name] = models.Lock(resource=name, holder="node2:9002", age_s=3.5)
    first = (await console.signed("GET", f"{ADMIN_V1}/locks")).json()["locks"]
    query = (("after", first[-1]["resource"]),)
    second = (await console.signed("GET", f"{ADMIN_V1}/locks", query=query)).json()["locks"]
    assert [[lock["resource"] for lock in page] for page in (first, second)] == [
        ["b/1", "b/2"],
        ["b/3"],
    ]


async def test_log_endpoint_returns_every_field(console: Console) -> None:
    query = (("node", "node3:9002"), ("after", "5"), ("level", "warning"))
    answer = (await console.signed("GET", f"{ADMIN_V1}/logs", query=query)).json()
    assert answer["node"] == "node3:9002" and answer["next_after"] == 7
    assert answer["lines"][0]["event"] == "a drive is full"
    assert answer["lines"][0]["drive"] == "/data/disk1"
    query = (("failed", "true"),)
    assert (await console.signed("GET", f"{ADMIN_V1}/trace", query=query)).status_code == 200
    assert console.view.asked == [
        ("log", ("node3:9002", 5, "warning")),
        ("trace", ("", None, True, False)),
    ]
    wrong = await console.signed("GET", f"{ADMIN_V1}/logs", query=(("level", "loud"),))
    assert _code(wrong) == (400, "InvalidRequest") and "level" in wrong.text


async def test_repair_locks_drives_and_config(console: Console) -> None:
    census = (await console.signed("GET", f"{ADMIN_V1}/heal/census")).json()
    assert census["by_shards"] == {"16": 2, "12": 1} and census["complete"] is True
    started = (await console.signed("POST", f"{ADMIN_V1}/heal/census")).json()
    assert started["running"] and started["counted"] == 2
    progress = (await console.signed("GET", f"{ADMIN_V1}/heal/census/progress")).json()
    assert progress["sets"][0]["by_shards"] == {"7": 1, "12": 1, "16": 2}
    paused = await console.signed("POST", f"{ADMIN_V1}/heal", {"paused": True})
    assert paused.json()["paused"] is True and console.view.repair_status().paused
    for way in ("DELETE", "POST"):
        console.view.held["object:b/a b"] = models.Lock(
            resource="object:b/a b", holder="node2:9002", age_s=3.5
        )
        locks = (await console.signed("GET", f"{ADMIN_V1}/locks")).json()["locks"]
        assert [lock["resource"] for lock in locks] == ["object:b/a b"]
        if way == "DELETE":
            query = (("resource", "object:b/a b"),)
            answer = await console.signed("DELETE", f"{ADMIN_V1}/locks", query=query)
        else:
            body = {"resource": "object:b/a b"}
            answer = await console.signed("POST", f"{ADMIN_V1}/locks/release", body)
        assert answer.status_code == 204 and not console.view.held
    drive = {"node": "node2:9002", "path": "/data/disk9"}
    answer = await console.signed("POST", f"{ADMIN_V1}/drives/accept", drive)
    assert answer.status_code == 204 and console.view.accepted == [("node2:9002", "/data/disk9")]
    values = (await console.signed("GET", f"{ADMIN_V1}/config")).json()["values"]
    assert values[0]["value"] == "********"
    changes = [each["action"] for each in console.logged if each["event"] == "admin change"]
    assert changes == ["StartCensus", "PauseRepair", "ReleaseLock", "ReleaseLock", "AcceptDrive"]


async def test_buckets_show_usage_and_quota(console: Console) -> None:
    client = await console.logged_in()
    await client.post("/api/buckets", json={"name": "photos"})
    await client.put("/api/buckets/photos/object", params={"key": "k"}, content=b"12345")
    limit = {"size_bytes": 1 << 30, "objects": 7}
    url = f"{ADMIN_V1}/buckets/photos/quota"
    answer = await console.signed("PUT", url, limit)
    assert answer.status_code == 200 and answer.json()["quota_objects"] == 7
    async with asyncio.timeout(10):  # drives count an object when the commit notification arrives
        while not (await console.store.get_usage(["photos"], deadline=1e9))["photos"].objects:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
    [bucket] = (await console.signed("GET", f"{ADMIN_V1}/buckets")).json()["buckets"]
    assert (bucket["objects"], bucket["size_bytes"], bucket["quota_bytes"]) == (1, 5, 1 << 30)
    text = " ".join((await client.get("/buckets")).text.split())
    assert '<td class="number">5 B <small>quota 1 GiB</small></td>' in text
    assert (await console.signed("PUT", url, {"size_bytes": -1})).status_code == 400
    assert (await console.signed("PUT", url, {})).json()["quota_bytes"] == 0

    async def unknown(*_: object, **__: object) -> None:
        raise QuorumLost("too few drives know")

    console.store.get_usage = unknown  # type: ignore[assignment]
    [bucket] = (await client.get("/api/buckets")).json()["buckets"]
    assert bucket["objects"] is None
    assert (await client.get("/buckets")).status_code == 200


async def test_buckets_are_listed_in_pages(
    console: Console, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.api.s3.local_client.CONSOLE_PAGE", 2)
    monkeypatch.setattr(limits, "ADMIN_PAGE", 2)
    client = await console.logged_in()
    for name in ("aaa", "bbb", "ccc"):
        await client.post("/api/buckets", json={"name": name})
    for path in ("/api/buckets", f"{ADMIN_V1}/buckets"):
        for after, names, following in (("", ["aaa", "bbb"], "bbb"), ("bbb", ["ccc"], None)):
            page = (await client.get(path, params={"after": after})).json()
            assert ([b["name"] for b in page["buckets"]], page["next_after"]) == (names, following)
    first, last = [(await client.get(f"/buckets?after={after}")).text for after in ("", "bbb")]
    assert 'href="/buckets?after=bbb"' in first and "/buckets/ccc" not in first
    assert "/buckets/ccc" in last and "?after=" not in last


async def test_openapi_names_every_admin_route(console: Console) -> None:
    async with console.client() as client:
        schema = (await client.get(f"{ADMIN_V1}/openapi.json")).json()
        assert (await client.get("/docs")).status_code == 404
    routes = {(method, path) for path, methods in schema["paths"].items() for method in methods}
    for route in (
        ("get", "/admin/v1/cluster"),
        ("post", "/admin/v1/users/{name}/keys"),
        ("put", "/admin/v1/users/{name}/policies/{policy}"),
        ("get", "/admin/v1/heal/census"),
        ("post", "/admin/v1/locks/release"),
        ("put", "/api/buckets/{bucket}/object"),
    ):
        assert route in routes
    assert "self" in schema["components"]["schemas"]["Node"]["properties"]


# ---- buckets and objects ----------------------------------------------------------------------------------
async def test_buckets_and_objects(console: Console) -> None:
    client = await console.logged_in()
    url = "/api/buckets/photos/object"
    assert (await client.post("/api/buckets", json={"name": "photos"})).status_code == 201
    assert _code(await client.post("/api/buckets", json={"name": "photos"}))[0] == 409
    refused = await client.post("/api/buckets", json={"name": ".holdfast.sys"})
    assert _code(refused) == (400, "InvalidBucketName")
    key = 'a//b/../ü "x"+%2F.txt'
    data = bytes(range(256)) * 3000
    stored = await client.put(url, params={"key": key}, content=data)
    assert stored.status_code == 201 and stored.json()["size"] == len(data)
    await client.put(url, params={"key": "empty"}, content=b"")
    top = (await client.get("/api/buckets/photos/objects")).json()
    assert top["prefixes"] == ["a/"] and [o["key"] for o in top["objects"]] == ["empty"]
    inner = await client.get("/api/buckets/photos/objects", params={"prefix": "a//b/../"})
    assert [o["key"] for o in inner.json()["objects"]] == [key]
    back = await client.get(url, params={"key": key})
    assert back.content == data and back.headers["content-length"] == str(len(data))
    disposition = back.headers["content-disposition"]
    assert disposition.startswith("attachment;") and "\n" not in disposition
    assert "filename*=UTF-8''%C3%BC%20%22x%22%2B%252F.txt" in disposition
    assert back.headers["content-type"] == "application/octet-stream"
    assert (await client.get(url, params={"key": "empty"})).content == b""
    assert _code(await client.delete("/api/buckets/photos")) == (409, "BucketNotEmpty")
    assert _code(await client.get(url, params={"key": "none"})) == (404, "NoSuchKey")
    assert _code(await client.get(url)) == (400, "InvalidRequest")
    long = await client.put(url, params={"key": "k" * 1025}, content=b"x")
    assert _code(long) == (400, "KeyTooLongError")
    for each in (key, "empty"):
        assert (await client.delete(url, params={"key": each})).status_code == 204
    assert (await client.delete("/api/buckets/photos")).status_code == 204
    assert all(reading.closed for reading in console.store.readers)


async def test_unauthorized_object_requests_are_denied(console: Console) -> None:
    root = await console.logged_in()
    await root.post("/api/buckets", json={"name": "photos"})
    await root.put("/api/buckets/photos/object", params={"key": "a"}, content=b"a")
    client = await console.logged_in(*await _user(console, "ann", "readonly"))
    assert (await client.get("/api/buckets/photos/object", params={"key": "a"})).content == b"a"
    for answer in (
        await client.post("/api/buckets", json={"name": "others"}),
        await client.delete("/api/buckets/photos"),
        await client.put("/api/buckets/photos/object", params={"key": "b"}, content=b"b"),
        await client.delete("/api/buckets/photos/object", params={"key": "a"}),
    ):
        assert _code(answer) == (403, "AccessDenied")
    blind = await console.logged_in(*await _user(console, "bob"))
    for path in ("/api/buckets/photos/objects", "/api/buckets/photos/object?key=a"):
        assert _code(await blind.get(path)) == (403, "AccessDenied")
    assert (await blind.get("/api/buckets")).json() == {"buckets": [], "next_after": None}


async def test_uploads_of_unknown_or_wrong_length_are_refused(console: Console) -> None:
    client = await console.logged_in()
    await client.post("/api/buckets", json={"name": "photos"})
    url = "/api/buckets/photos/object?key=a"

    async def pieces() -> AsyncIterator[bytes]:
        yield b"abc"
        yield b"def"

    assert _code(await client.put(url, content=pieces())) == (411, "MissingContentLength")
    for length in ("5", "7"):
        answer = await client.put(url, content=pieces(), headers={"content-length": length})
        assert _code(answer) == (400, "IncompleteBody")
    assert _code(await client.get(url)) == (404, "NoSuchKey")
    answer = await client.put(url, content=pieces(), headers={"content-length": "6"})
    assert answer.status_code == 201
    assert (await client.get(url)).content == b"abcdef"


async def test_large_bodies_are_refused_everywhere_but_in_uploads(console: Console) -> None:
    client = await console.logged_in()
    body = b'{"name": "' + b"x" * limits.ADMIN_BODY_BYTES + b'"}'
    answer = await client.post("/api/buckets", content=body)
    assert _code(answer) == (413, "RequestTooLarge")

    async def pieces() -> AsyncIterator[bytes]:
        for _ in range(10):
            yield body

    assert (await client.post("/api/buckets", content=pieces())).status_code in (400, 413)


# ---- faults -------------------------------------------------------------------------------------------------
async def test_lost_quorum_is_503_with_the_cause(console: Console) -> None:
    client = await console.logged_in()
    await client.post("/api/buckets", json={"name": "photos"})
    console.store.failure = QuorumLost("7 of 9 drives")
    for answer in (
        await client.get("/api/buckets"),
        await client.get("/api/buckets/photos/objects"),
        await client.get("/api/buckets/photos/object?key=a"),
        await client.put("/api/buckets/photos/object?key=a", content=b"a"),
    ):
        assert _code(answer) == (503, "ServiceUnavailable")
        assert answer.headers["retry-after"] == "1"
    page = await client.get("/buckets")
    assert page.status_code == 503 and "7 of 9 drives" in page.text
    assert (await client.get("/cluster")).status_code == 200


async def test_hung_request_times_out(console: Console, monkeypatch: pytest.MonkeyPatch) -> None:
    async def never(*_: object, **__: object) -> tuple[()]:
        await asyncio.Event().wait()
        return ()

    monkeypatch.setattr(console.store.buckets, "list_page", never)
    monkeypatch.setitem(ADMIN, "DEFAULT", replace(ADMIN["DEFAULT"], attempt_s=0.05, total_s=0.05))
    client = await console.logged_in()
    assert _code(await client.get("/api/buckets")) == (503, "ServiceUnavailable")


async def test_unexpected_error_is_500_without_details(console: Console) -> None:
    client = await console.logged_in()
    console.view.failure = ZeroDivisionError("secret detail")
    for path in ("/api/cluster", "/cluster"):
        answer = await client.get(path)
        assert answer.status_code == 500 and "secret detail" not in answer.text
    logged = [
        each
        for each in console.logged
        if each["event"] == "console request raised unexpected error"
    ]
    assert len(logged) == 2 and logged[0]["level"] == "error"


# ---- pages ------------------------------------------------------------------------------------------------
class _Page(html.parser.HTMLParser):
    """Collects the resources that a page loads and any inline scripts and styles."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.loads: list[str] = []
        self.inline: list[str] = []
        self.forms = 0
        self.feed(text)

    def handle_starttag(self, tag: str, attributes: list[tuple[str, str | None]]) -> None:
        found = dict(attributes)
        self.loads += [v for k in ("src",) if (v := found.get(k))]
        if tag == "link":
            self.loads.append(found["href"] or "")
        if tag == "style" or (tag == "script" and "src" not in found):
            self.inline.append(tag)
        self.inline += [k for k in found if k == "style" or k.startswith("on")]
        self.forms += tag == "form"


async def test_pages_have_no_inline_script_and_load_only_local_files(console: Console) -> None:
    client = await console.logged_in()
    await client.post("/api/buckets", json={"name": "photos"})
    await client.put("/api/buckets/photos/object?key=a<b>%26'/c", content=b"1")
    await client.put("/api/buckets/photos/object?key=<script>", content=b"1")
    await client.post(f"{ADMIN_V1}/users", json={"name": "ann"})
    await client.post(f"{ADMIN_V1}/users/ann/keys", json={})
    console.view.facts = degraded_status()
    loads: set[str] = set()
    pages = ("/login", "/cluster", "/buckets", "/buckets/photos", "/locks", "/users", "/nowhere")
    for path in pages:
        answer = await client.get(path)
        assert answer.status_code == (404 if path == "/nowhere" else 200), path
        page = _Page(answer.text)
        assert page.inline == [], path
        loads |= set(page.loads)
        assert "default-src 'none'" in answer.headers["content-security-policy"]
        assert answer.headers["x-content-type-options"] == "nosniff"
        assert answer.headers["cache-control"] == "no-store"
    assert "<script>" not in re.sub(
        r"<script type=.module. src[^>]*>", "", (await client.get("/buckets/photos")).text
    )
    assert all(each.startswith("/static/") for each in loads)
    async with console.client() as anonymous:
        for each in loads:
            answer = await anonymous.get(each)
            assert answer.status_code == 200 and "http://" not in answer.text.replace(
                "http://www.w3.org/2000/svg", ""
            )


async def test_lock_page_releases_the_listed_lock(console: Console) -> None:
    client = await console.logged_in()
    assert "No locks are held" in (await client.get("/locks")).text
    resource = """object:b/it's "a" <b>&c"""
    console.view.held[resource] = models.Lock(
        resource=resource, holder="node2:9002", age_s=3.5, waiters=2
    )
    text = (await client.get("/locks")).text
    assert "node2:9002" in text and "<b>" not in text
    body = re.search(r"data-body='([^']*)'", text)
    assert body is not None
    answer = await client.post(f"{ADMIN_V1}/locks/release", json=json.loads(html.unescape(body[1])))
    assert answer.status_code == 204 and not console.view.held


async def test_anonymous_user_is_redirected_to_login(console: Console) -> None:
    async with console.client() as client:
        for path, login in (
            ("/", "/login"),
            ("/cluster", "/login?next=%2Fcluster"),
            (
                "/buckets/photos?prefix=a b/",
                "/login?next=%2Fbuckets%2Fphotos%3Fprefix%3Da%2520b%2F",
            ),
        ):
            answer = await client.get(path)
            assert (answer.status_code, answer.headers["location"]) == (303, login), path
        for wanted, then in (("/users?a=1", "/users?a=1"), ("//evil.example", "/"), ("x", "/")):
            page = (await client.get("/login", params={"next": wanted})).text
            assert f'data-then="{then}"' in page
        assert _code(await client.get("/cluster/part")) == (401, "NotLoggedIn")


async def test_cluster_page_names_offline_nodes_and_drives(console: Console) -> None:
    client = await console.logged_in()
    assert "Healthy" in (await client.get("/cluster")).text
    console.view.facts = degraded_status()
    text = (await client.get("/cluster/part")).text
    assert "<html" not in text
    for expected in (
        "node4:9002 is offline (for 3 min)",
        "/manual/ALERTS#nodeunreachableextended",
        "node2:9002/data/disk2 is hung",
        "1,234",
        "all open",
        "the drive status of node4:9002 is 3 min old",
    ):
        assert expected in text
    assert text.count('class="drive lost"') == 5
    relaxed = degraded_status().model_copy(update={"durability": "relaxed"})
    console.view.facts = relaxed
    assert '<dd class="bad">relaxed <' in (await client.get("/cluster/part")).text


async def test_the_cluster_page_restarts_nodes_that_are_up(console: Console) -> None:
    client = await console.logged_in()
    console.view.facts = degraded_status()
    text = (await client.get("/cluster")).text
    bodies = re.findall(r"""nodes/restart" data-body='([^']*)'""", text)
    named = [json.loads(html.unescape(body)) for body in bodies]
    up = [each.name for each in degraded_status().nodes if each.state == "up"]
    assert [each["node"] for each in named] == up and len(up) == 3
    assert (await client.post(f"{ADMIN_V1}/nodes/restart", json=named[1])).status_code == 202
    assert console.view.asked == [("restart", up[1])]


async def test_navigation_shows_only_permitted_pages(console: Console) -> None:
    client = await console.logged_in(*await _user(console, "ann", "readonly"))
    home = await client.get("/")
    assert home.headers["location"] == "/buckets"
    text = (await client.get("/buckets")).text
    assert 'href="/cluster"' not in text and 'href="/users"' not in text
    assert (await client.get("/cluster")).status_code == 403
    root = await console.logged_in()
    text = (await root.get("/buckets")).text
    assert 'href="/cluster"' in text and 'href="/users"' in text
    assert (await root.get("/")).headers["location"] == "/cluster"


async def test_objects_are_paged(console: Console, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CONSOLE_PAGE", 2)
    client = await console.logged_in()
    await client.post("/api/buckets", json={"name": "photos"})
    for name in ("a", "b", "c d", "e"):
        await client.put("/api/buckets/photos/object", params={"key": name}, content=b"")
    page = (await client.get("/buckets/photos")).text
    shown = re.search(r'data-first="([^"]*)"', page)
    assert shown is not None
    first = json.loads(html.unescape(shown[1]))
    rest = await client.get("/api/buckets/photos/objects", params={"after": first["next_after"]})
    found = [first["objects"], rest.json()["objects"]]
    assert [[each["key"] for each in page] for page in found] == [["a", "b"], ["c d", "e"]]


def test_requests_map_to_existing_guard_policies() -> None:
    rows: Callable[[str, str], str] = select_request_limits_policy
    assert (
        rows("PUT", "/api/buckets/b/object") == rows("GET", "/api/buckets/b/object") == "transfer"
    )
    assert rows("DELETE", "/api/buckets/b/object") == rows("POST", "/api/logout") == "change"
    assert rows("POST", "/api/login") == "login"
    assert rows("GET", "/admin/v1/heal/census") == "census"
    assert rows("GET", "/cluster") == "DEFAULT"
    assert {"transfer", "change", "census", "DEFAULT"} <= ADMIN.keys()


async def test_cluster_page_shows_redundancy_scan_and_rebuilds(
    console: Console,
) -> None:
    client = await console.logged_in()
    assert "No redundancy scan has run" in (await client.get("/cluster/part")).text
    fill = models.DriveRebuild(
        node="node2:9002", path="/d1", keys=5, expected=9, rate_per_s=2.0, eta_s=2.0
    )
    repair = models.RepairStatus(
        fills=(fill,), census=console.view.get_redundancy_scan_progress(), paused=True
    )
    console.view.facts = console.view.facts.model_copy(update={"repair": repair})
    text = " ".join((await client.get("/cluster/part")).text.split())
    for row in (
        '<td>16 / 16</td><td class="number">2</td><td>healthy</td>',
        '<td>12 / 16</td><td class="number warn">1</td><td>degraded, spare shards: 4</td>',
        '<td>7 / 16</td><td class="number bad">1</td><td>unreadable</td>',
        "Rebuilding node2:9002/d1: 5 of at most 9 keys, 2 keys/s, about 2 s left.",
        "some objects are degraded",
        "Resume repair",
    ):
        assert row in text, row


async def test_replication_status_and_resync(console: Console) -> None:
    path = f"{ADMIN_V1}/replication/photos"
    answer = await console.signed("GET", path)
    assert answer.json()["destinations"][0]["waiting"] == 3
    await console.store.create_bucket("photos", "root", deadline=1e9)
    for kind in ("verify", "resync"):
        answer = await console.signed("POST", f"{path}/{kind}")
        assert answer.status_code == 200 and console.view.asked[-1] == (kind, "photos")


async def test_keys_are_listed_with_their_last_use(console: Console) -> None:
    await console.signed("POST", f"{ADMIN_V1}/users", {"name": "anna"})
    path = f"{ADMIN_V1}/users/anna/keys"
    key = (await console.signed("POST", path)).json()
    (listed,) = (await console.signed("GET", path)).json()["keys"]
    assert listed["access_key"] == key["access_key"] and listed["enabled"]
    assert listed["used_s"] is None and "secret_key" not in listed
    await console.signed(
        "GET", path, access_key=key["access_key"], secret=key["secret_key"]
    )  # denied, but correctly signed
    (listed,) = (await console.signed("GET", path)).json()["keys"]
    assert abs(listed["used_s"] - console.clock.now()) < 60
    assert (await console.signed("GET", f"{ADMIN_V1}/users/missing/keys")).status_code == 404


async def test_node_restart_and_stop_require_login_and_respect_quorum(console: Console) -> None:
    for action in ("restart", "stop"):
        path = f"{ADMIN_V1}/nodes/{action}"
        answer = await console.signed("POST", path, {"node": "node3:9002"})
        assert answer.status_code == 202 and answer.json()["incarnation"] == 7
        needed = await console.signed("POST", path, {"node": "needed:1"})
        assert (needed.status_code, needed.json()["code"]) == (409, "NodeNeeded")
        forced = await console.signed("POST", path, {"node": "needed:1", "force": True})
        assert forced.status_code == 202
        async with console.client() as anonymous:
            assert (await anonymous.post(path, json={"node": "node3:9002"})).status_code == 401
    assert console.view.asked == [
        (action, node) for action in ("restart", "stop") for node in ("node3:9002", "needed:1")
    ]
    query = (("node", "node3:9002"),)
    found = await console.signed("GET", f"{ADMIN_V1}/nodes/standing", query=query)
    assert found.json()["takes_writes"] is True


async def test_pools_are_changed_by_the_api_and_shown_on_the_page(console: Console) -> None:
    for method, path, body in (
        ("POST", "/pools", {"parity": 2}),
        ("POST", "/pools/1/drain", {"force": True}),
        ("DELETE", "/pools/1", None),
        ("POST", "/nodes/replace", {"old": "node3:9002", "new": "node9:9002"}),
    ):
        assert (await console.signed(method, f"{ADMIN_V1}{path}", body)).status_code == 200
    assert console.view.asked == [
        ("add", 2), ("drain", (1, True)), ("remove", 1), ("node3:9002", "node9:9002"),
    ]  # fmt: skip
    shape = {"nodes": ("a:1", "b:1"), "drives_per_node": 2}
    pools = (
        models.Pool(number=1, state="draining", total_bytes=1 << 40, free_bytes=1 << 39, **shape),
        models.Pool(number=2, state="active", share=1.0, **shape),
        models.Pool(state="listed", **shape),
    )
    move = models.RebalanceProgress(moved=1234, left=10, bytes=1 << 30, rate_per_s=5.0, eta_s=2.0)
    placement = models.Pools(pools=pools, change="moving", move=move)
    console.view.facts = console.view.facts.model_copy(update={"placement": placement})
    assert (await console.signed("GET", f"{ADMIN_V1}/pools")).json()["change"] == "moving"
    client = await console.logged_in()
    text = " ".join((await client.get("/cluster/part")).text.split())
    assert (
        "1,234 objects moved (" in text
        and "at most 10 keys left" in text
        and "holdfast pool add" in text
    )
