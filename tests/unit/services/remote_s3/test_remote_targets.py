"""Tests remote target syntax, credential renewal and error responses."""

from __future__ import annotations

import asyncio

import pytest

from node.base.config.declarations import BY_NAME
from node.base.errors import CodedError, QuorumLost, TargetFailed
from node.runtime.network.http_client import HttpResponse
from node.runtime.system.system_resources import SystemClock
from node.services.remote_s3.client import RemoteBucket
from node.services.remote_s3.credential_reload import CredentialReloader

parse = BY_NAME["replication_targets"].parse
TOKEN = "FwoG/ZX+Iv=="
ERROR = b'<?xml version="1.0"?>\n <Error><Code>InternalError</Code></Error>'


def answering(answer):
    async def send(method, url, headers, body, *, max_bytes):
        if not isinstance(body, bytes):
            async for _ in body:
                pass
        return answer

    remote = parse(f"a=http://key:secret@host?session_token={TOKEN}")["a"]
    return RemoteBucket(remote, "bucket", send, SystemClock())


def test_a_session_token_is_parsed_and_never_shown():
    remote = parse(f"a=https://key:s:e@c?r@host:9000/?session_token={TOKEN}&region=eu-west-1")["a"]
    assert (remote.endpoint, remote.region) == ("https://host:9000", "eu-west-1")
    assert (remote.secret.value, remote.session_token.value) == ("s:e@c?r", TOKEN)
    assert TOKEN not in repr(remote)


@pytest.mark.parametrize(
    "query", [f"token={TOKEN}", "session_token=", "session_token=a%0Ab", "region=a&region=b"]
)
def test_a_wrong_parameter_is_refused_without_being_quoted(query):
    with pytest.raises(ValueError, match="session_token=TOKEN") as error:
        parse(f"a=https://key:secret@host?{query}")
    assert TOKEN not in str(error.value)


def test_only_a_valid_file_with_the_same_address_renews_credentials(tmp_path, monkeypatch):
    monkeypatch.setattr("node.services.remote_s3.credential_reload.REMOTE_CREDENTIALS_S", 0.0)
    path, warnings = tmp_path / "targets", []

    class Log:
        def warning(self, event, **fields):
            warnings.append(fields["reason"])

    async def scenario():
        file, remote = (
            CredentialReloader(str(path), SystemClock(), Log()),
            parse("a=http://old:s@h")["a"],
        )
        for text, expected in (
            ("a=http://new:s@h", "new"),
            ("a=http://half:written-secret", "new"),
            ("", "new"),
            ("a=http://other:s@elsewhere", "new"),
        ):
            path.write_text(text)
            remote = await file.with_current_credentials("a", remote)
            assert remote.access_key == expected, text

    asyncio.run(scenario())
    assert len(warnings) == 1 and "written-secret" not in warnings[0]


def test_only_an_error_document_after_a_write_fails_a_status_of_200():
    there = answering(HttpResponse(200, {}, ERROR))
    assert asyncio.run(there.send_or_raise("GET", "key")).body == ERROR
    with pytest.raises(TargetFailed, match="answered 200 InternalError"):
        asyncio.run(there.send_or_raise("POST", "key", (("uploadId", "1"),)))


@pytest.mark.parametrize(
    ("status", "code", "kind"),
    [
        (400, "ExpiredToken", TargetFailed),
        (400, "InvalidToken", TargetFailed),
        (307, "TemporaryRedirect", TargetFailed),
        (400, "InvalidTag", CodedError),
    ],
)
def test_an_error_is_reported_without_the_token_that_it_quotes(status, code, kind):
    body = f"<Error><Code>{code}</Code><Message>Bad: {TOKEN}</Message></Error>".encode()
    with pytest.raises(kind, match=f"answered {status} {code}") as error:
        asyncio.run(answering(HttpResponse(status, {}, body)).send_or_raise("PUT", "key"))
    assert "Bad:" in str(error.value) and TOKEN not in str(error.value)


def test_local_data_that_cannot_be_read_is_not_blamed_on_the_target():
    async def data():
        yield b"1"
        raise QuorumLost("too few drives")

    with pytest.raises(QuorumLost):
        asyncio.run(
            answering(HttpResponse(200, {}, b"")).send_or_raise("PUT", "key", body=data(), size=2)
        )


@pytest.mark.parametrize("separator", [",", ", ", ";"])
@pytest.mark.parametrize("option", ["replication_targets", "webhooks"])
def test_a_list_of_urls_with_commas_is_refused(option, separator):
    text = separator.join(f"{name}=https://key:secret@{name}.test" for name in ("one", "two"))
    with pytest.raises(ValueError, match="with spaces"):
        BY_NAME[option].parse(text)
