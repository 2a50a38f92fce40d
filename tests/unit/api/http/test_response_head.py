"""Tests the status line and headers that a response begins with."""

import asyncio
from unittest import mock

import pytest

from node.api.http.request_cycle import RequestResponseCycle
from node.api.http.request_head import BodyFraming


def send(*headers):
    connection = mock.Mock(**{"flow.write_paused": False})
    cycle = RequestResponseCycle(connection, "GET", "1.1", BodyFraming(0, False), True)
    asyncio.run(cycle.send({"type": "http.response.start", "status": 200, "headers": headers}))
    asyncio.run(cycle.send({"type": "http.response.body", "body": b"x"}))
    return connection.transport.write.call_args.args[0].removeprefix(b"HTTP/1.1 200 OK\r\n")


@pytest.mark.parametrize("text", [b"a\r\nb: c", b"a\n", b"\ra", b"a\0"])
def test_a_header_cannot_begin_another_line(text):
    for header in ((b"name", text), (text, b"value")):
        with pytest.raises(RuntimeError, match="line break"):
            send(header)


def test_only_whole_header_names_decide_the_framing():
    assert send((b"CONNECTION", b"Close"), (b"content-length", b"1")) == (
        b"content-length: 1\r\nConnection: close\r\n\r\nx"
    )
    assert send((b"x-connection", b"content-length: 5")) == (
        b"x-connection: content-length: 5\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"
    )
