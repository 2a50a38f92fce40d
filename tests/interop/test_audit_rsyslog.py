"""The audit log at a real rsyslog: each request is one message of valid JSON, whatever the client sends."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import quote, unquote

import pytest
from botocore.exceptions import ClientError

from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers, request, until
from tests.servers.rsyslog import Rsyslog

OLD_LINE = {"time": "t", "node": "n", "client": "c", "method": "GET", "path": "/" + "k" * 9000}


@pytest.fixture(scope="module", params=["imtcp", "imptcp"])
def rsyslog(servers: Servers, request: pytest.FixtureRequest) -> Rsyslog:
    return Rsyslog(servers, request.param)


@pytest.fixture(scope="module")
def node(servers: Servers, rsyslog: Rsyslog) -> Any:
    """Its outbox holds a line of an older version, which did not bound its lines."""
    outbox = servers.dir / f"outbox-{rsyslog.port}"
    outbox.mkdir()
    (outbox / f"{1:020d}.jsonl").write_text(json.dumps(OLD_LINE | {"id": "OLD"}) + "\n")
    started = Holdfast(servers, drives=1, HOLDFAST_AUDIT=rsyslog.url, HOLDFAST_AUDIT_OUTBOX=outbox)
    started.s3.create_bucket(Bucket="b" * 63)
    yield started
    started.stop()


def record_of(rsyslog: Rsyslog, request_id: str) -> dict[str, Any]:
    """Waits for the request's only message, and checks every message that has arrived."""

    def arrived() -> list[dict[str, Any]]:
        messages = rsyslog.messages()
        assert {message[:3] for message in messages} <= {("13", "holdfast", "audit")}
        records = [json.loads(message.text) for message in messages]
        return [record for record in records if record["id"] == request_id]

    (record,) = until(f"the message of request {request_id}", arrived)
    return dict(record)


def id_of(call: Any, **arguments: Any) -> str:
    try:
        return str(call(**arguments)["ResponseMetadata"]["RequestId"])
    except ClientError as error:
        return str(error.response["ResponseMetadata"]["RequestId"])


def test_a_key_of_9000_characters_is_one_marked_message(node: Holdfast, rsyslog: Rsyslog) -> None:
    record = record_of(rsyslog, id_of(node.s3.get_object, Bucket="data", Key="k" * 9000))
    assert record["path"].startswith("/data/kkk") and record["path"].endswith("k...")
    assert record["shortened"] == {"path": 9006}
    assert (record["status"], record["method"]) == (400, "GET")


@pytest.mark.parametrize(
    "key", ["k" * 1024, "ü" * 512, 'one\n<110>1 - "two"\r\n'], ids=["ascii", "encoded", "lines"]
)
def test_valid_keys_are_not_truncated(node: Holdfast, rsyslog: Rsyslog, key: str) -> None:
    record = record_of(rsyslog, id_of(node.s3.put_object, Bucket="b" * 63, Key=key))
    assert unquote(record["path"]) == f"/{'b' * 63}/{key}"
    assert record["status"] == 200 and "shortened" not in record


@pytest.mark.parametrize("letter", ["a", '"', "\x85", "\t"], ids=ascii)
def test_a_long_user_agent_is_shortened_and_the_key_is_not(
    node: Holdfast, rsyslog: Rsyslog, letter: str
) -> None:
    path, agent = f"/{'b' * 63}/{quote('ü' * 512)}", f"<{letter * 9000}>"
    response = request("GET", node.url + path, headers={"User-Agent": agent})
    record = record_of(rsyslog, response.headers["x-amz-request-id"])
    assert record["path"] == path and record["shortened"] == {"agent": len(agent)}
    assert record["agent"].endswith("...") and agent.startswith(record["agent"][:-3])


def test_a_long_parameter_of_iam_is_shortened(node: Holdfast, rsyslog: Rsyslog) -> None:
    arn = "arn:aws:iam::000000000000:policy/" + "\U0001f600" * 2000
    record = record_of(rsyslog, id_of(node.iam.get_policy, PolicyArn=arn))
    assert record["shortened"] == {"on.PolicyArn": len(arn)}
    assert arn.startswith(record["on"]["PolicyArn"].removesuffix("..."))


def test_a_long_line_of_an_older_version_is_one_message(node: Holdfast, rsyslog: Rsyslog) -> None:
    assert record_of(rsyslog, "OLD")["shortened"] == {"path": 9001}


def test_lines_wait_while_rsyslog_is_stopped(node: Holdfast, rsyslog: Rsyslog) -> None:
    rsyslog.stop()
    ids = [id_of(node.s3.list_buckets) for _ in range(5)]
    until("the node to miss rsyslog", lambda: "audit log blocked" in node.log())
    rsyslog.start()
    assert [record_of(rsyslog, each)["action"] for each in ids] == ["s3:ListBuckets"] * 5
