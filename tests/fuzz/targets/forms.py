"""multipart/form-data uploads. The input is a byte for the size of a read, the Content-Type line, and the body."""

import io
import logging

from node.api.s3.messages.forms import FormParser
from node.base import limits
from node.base.errors import CodedError

CODES = {
    "PreconditionFailed",
    "InvalidArgument",
    "MalformedPOSTRequest",
    "MaxPostPreDataLengthExceededError",
}
HEAD = b"\x07multipart/form-data; boundary=b\n"


def part(options, value=b""):
    return b"--b\r\nContent-Disposition: form-data; %s\r\n\r\n%s\r\n" % (options, value)


FILE = part(b'name="file"; filename="a.txt"\r\nContent-Type: text/plain', b"data\r\n--c")
END = b"--b--\r\n"
SEEDS = [
    HEAD + FILE + END,
    HEAD + part(b'name="Key"', "é".encode()) + FILE + part(b"name=submit", b"Go") + END,
]
TOKENS = [b"\r\n", b"\r\n--b", b"--", b"name*=utf-8''", b"name*0=", b"; ", b'\\"', b"file"]
LONG_NAMES = b"".join(part(b"name=%d%s" % (number, b"n" * 4000)) for number in range(6))
FINDINGS = {
    "preamble across two blocks": HEAD + b"\r\na preamble\r\n" + FILE + END,
    "long names": HEAD + LONG_NAMES + FILE + END,
}


class Body:
    def __init__(self, data):
        self.size, self.stream = len(data), io.BytesIO(data)

    async def readinto(self, view):
        assert self.stream.readinto(view) == len(view), "read beyond the body"

    async def finish_and_verify(self):
        assert self.stream.tell() == self.size


async def parse(content_type, body, step):
    try:
        form = FormParser(Body(body), content_type.decode("latin-1"), block_bytes=step)
        fields, file = await form.read_fields(), b""
        while chunk := await form.read_file_chunk(step):
            file += chunk
        await form.finish()
    except CodedError as error:
        assert error.code in CODES
        return None
    assert file in body
    assert sum(map(len, [*fields, *fields.values()])) <= limits.MAX_FORM_FIELDS_BYTES
    return fields, form.filename, file


async def compare(data):
    content_type, _, body = data[1:].partition(b"\n")
    step = data[0] + 1 + len(body) // 256  # long inputs in tiny blocks would slow the fuzzer
    assert await parse(content_type, body, step) == await parse(content_type, body, 65536)


def check(data):
    logging.getLogger("python_multipart").setLevel(logging.ERROR)
    if data:
        for _ in compare(data).__await__():  # it never waits, so it needs no event loop
            pass
