"""Checks the limits on what one input may cost. tests/cluster/test_input_memory.py measures them on a real node."""

import asyncio
import contextlib
import io
import json
import zipfile
from types import SimpleNamespace

import pytest

from iam.actions import policy_text_warnings
from iam.errors import AuthError
from iam.evaluate import Decision, Request, evaluate, load_policy
from iam.sized_cache import CACHE_BYTES, SizedDict, sized_cache
from node.api.http.server import HttpServer
from node.api.minio.body_encryption import BodyCipher
from node.api.s3.messages.xml_parser import MAX_TAG_BYTES, parse_untrusted_xml
from node.base import limits
from node.base.errors import Unavailable
from node.base.model.archives import (
    InvalidArchive,
    pack_archive,
    require_small_archive,
    unpack_archive,
)
from node.runtime.guard.time_slice import iter_in_slices
from node.runtime.network.keepalive_http_client import KeepAliveHttpClient

ALLOW = {"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::*"}


async def exchange(data):
    """Returns the output of a server that responds with each request's header names."""

    async def app(scope, receive, send):
        while (await receive()).get("more_body"):
            pass
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": b" ".join(dict(scope["headers"]))})

    server = HttpServer(app, "127.0.0.1", 0, refusal=lambda error: (400, [], error.code.encode()))
    await server.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    try:
        writer.write(data)
        writer.write_eof()
        return await reader.read()
    finally:
        writer.close()
        await server.stop(1)


async def test_a_trailer_does_not_become_a_header():
    head = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"
    output = await exchange(head + b"0\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n")
    assert b"\r\ntransfer-encoding\r\n" in output and b"x-forwarded-for" not in output


async def test_a_deep_pipeline_is_answered_up_to_the_limit_and_then_closed():
    responses = (await exchange(b"GET / HTTP/1.1\r\n\r\n" * 100)).split(b"HTTP/1.1 200")[1:]
    assert len(responses) == limits.MAX_PIPELINED_REQUESTS
    assert b"Connection: close" in responses[-1]


async def test_unread_responses_are_limited_and_the_newest_is_complete():
    size, started = 2 * limits.UNREAD_OUTPUT_BYTES, asyncio.Queue()
    body = bytes(size)

    async def app(scope, receive, send):
        headers = [(b"content-length", b"%d" % size)]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        started.put_nowait(scope["path"])
        await send({"type": "http.response.body", "body": body})

    async def count_bytes(reader):
        total = 0
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(limits.MIB):
                total += len(data)
        return total

    server = HttpServer(app, "127.0.0.1", 0, refusal=lambda error: (400, [], b""))
    await server.start()
    clients = [await asyncio.open_connection("127.0.0.1", server.port) for _ in range(6)]
    try:
        for _, writer in clients:
            writer.write(b"GET /1 HTTP/1.1\r\n\r\nGET /2 HTTP/1.1\r\nConnection: close\r\n\r\n")
            assert await started.get() == "/1"
        responses = [await count_bytes(reader) // size for reader, _ in reversed(clients)]
        assert responses == [2, 2, 2, 2, 0, 0]
        assert started.qsize() == 4
    finally:
        for _, writer in clients:
            writer.close()
        await server.stop(1)


async def test_number_of_headers():
    head = b"GET / HTTP/1.1\r\n" + b"a:b\r\n" * limits.MAX_HEADERS
    assert (await exchange(head + b"\r\n")).startswith(b"HTTP/1.1 200")
    assert (await exchange(head + b"a:b\r\n\r\n")).endswith(b"RequestHeaderSectionTooLarge")


async def test_endless_trailer_of_another_server():
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\na:" + b"b" * limits.MIB
        )
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        with pytest.raises(Unavailable):
            await KeepAliveHttpClient(None).send("GET", url, {}, 100)


@pytest.mark.parametrize("dialect", [{}, {"Dialect": "MinIO"}])
@pytest.mark.parametrize(
    ("operator", "pattern"),
    [
        pytest.param("StringLike", "*?" + "a" * 10_000 + "b*", id="quadratic"),
        pytest.param("StringLike", "${aws:UserAgent}" * 100, id="variables"),
        pytest.param("StringEqualsIgnoreCase", "${aws:UserAgent}" * 100, id="ignoring case"),
    ],
)
def test_a_deny_that_is_too_expensive_to_match_refuses_the_request(dialect, operator, pattern):
    deny = ALLOW | {"Effect": "Deny", "Condition": {operator: {"aws:UserAgent": pattern}}}
    policy = load_policy(
        json.dumps({"Version": "2012-10-17", "Statement": [ALLOW, deny], **dialect})
    )

    def decide(length):
        return evaluate(
            [policy], Request("s3:GetObject", "arn:aws:s3:::b/k", {"aws:UserAgent": "a" * length})
        )

    assert decide(500) is Decision.ALLOW
    with pytest.raises(AuthError, match="AccessDenied"):
        decide(30_000)


def test_resources_with_question_marks_count_towards_the_budget():
    resources = [f"arn:aws:s3:::b/*{'a?' * 100}b{number}*" for number in range(80)]
    deny = load_policy(json.dumps({"Statement": ALLOW | {"Effect": "Deny", "Resource": resources}}))
    request = Request("s3:GetObject", "arn:aws:s3:::b/" + "c" * 1000, {})
    assert evaluate([deny], request) is Decision.IMPLICIT_DENY
    with pytest.raises(AuthError, match="AccessDenied"):
        evaluate([deny] * 10, request)


def test_the_most_groups_of_a_token_match_against_many_patterns():
    condition = {"ForAnyValue:StringLike": {"aws:TagKeys": [f"team-{n}-*" for n in range(300)]}}
    policy = load_policy(json.dumps({"Statement": ALLOW | {"Condition": condition}}))
    context = {"aws:TagKeys": ["g" * 100] * limits.OPENID_CLAIM_VALUES + ["team-7-a"]}
    assert (
        evaluate([policy], Request("s3:GetObject", "arn:aws:s3:::b/k", context)) is Decision.ALLOW
    )


def test_only_the_first_unknown_actions_get_a_suggestion():
    actions = [f"s3:GetObject{number}" for number in range(50)]
    warnings = policy_text_warnings(json.dumps({"Statement": ALLOW | {"Action": actions}}))
    assert (len(warnings), sum("did you mean" in each for each in warnings)) == (50, 10)


def test_caches_are_emptied_by_size():
    computed = []
    cached = sized_cache(100, len, max_bytes=10)(lambda text: computed.append(text))
    for text in ("aaaa", "bbbb", "aaaa", "cccc", "cccc", "aaaa"):
        cached(text=text)
    assert computed == ["aaaa", "bbbb", "cccc", "aaaa"]
    stored = SizedDict()
    for key in "abc":
        stored.store(key, 1, CACHE_BYTES, 100)
    assert stored == {"c": 1}


@pytest.mark.parametrize(("step_s", "pauses"), [(0.001, False), (1, True)])
async def test_only_expensive_steps_pause(step_s, pauses):
    other, steps = asyncio.create_task(asyncio.sleep(0)), []
    async for step in iter_in_slices(range(5), lambda: len(steps) * step_s):
        steps.append(step)
    assert other.done() is pauses
    await other


async def test_a_cancelled_request_does_not_let_a_second_key_derivation_start():
    started, finish = asyncio.Queue(), asyncio.Event()

    async def run(work, secret, data):
        started.put_nowait(secret)
        await finish.wait()
        return data

    cipher = BodyCipher(SimpleNamespace(run=run), None)
    first, second = (asyncio.create_task(cipher.decrypt(secret, b"x")) for secret in "ab")
    assert await started.get() == "a"
    first.cancel()
    for _ in range(10):
        await asyncio.sleep(0)
    assert started.empty()
    finish.set()
    assert await second == b"x"


def test_xml_limits_tags_but_not_text():
    long = b" " * 10 * MAX_TAG_BYTES
    assert parse_untrusted_xml(b"<a>%s</a>%s" % (long, long)).text == long.decode()
    assert (
        parse_untrusted_xml(b"<a>%s</a>" % (b"<b%s/>" % long[: MAX_TAG_BYTES - 4] * 5)).tag == "a"
    )
    with pytest.raises(ValueError, match="too long"):
        parse_untrusted_xml(b"<a%s/>" % long)


def test_files_that_share_their_compressed_data():
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr("a", "x" * 1000)
        archive.filelist *= 2
    with pytest.raises(InvalidArchive, match="overlap"):
        unpack_archive(buffer.getvalue())


def test_size_of_a_restricted_callers_archive():
    text = " " * limits.RESTRICTED_ARCHIVE_BYTES
    require_small_archive(pack_archive({"a": text}), "iam:CreateUser")
    with pytest.raises(AuthError, match="iam:CreateUser"):
        require_small_archive(pack_archive({"a": text, "b": " "}), "iam:CreateUser")
