"""aws-chunked bodies. The first three bytes select the payload type, the declared length and the size of a read."""

from iam.errors import AuthError
from iam.sigv4 import PayloadKind
from tests.unit.iam.chunked_bodies import CRC, decoder, encode

KINDS = [
    (PayloadKind.STREAMING_SIGNED, {}),
    (PayloadKind.STREAMING_SIGNED_TRAILER, {CRC: "AAAAAA=="}),
    (PayloadKind.STREAMING_UNSIGNED_TRAILER, {CRC: "AAAAAA=="}),
]
CHUNKS = [b"first chunk", b"\r\n0\r\n"]
PAYLOAD = b"".join(CHUNKS)
SEEDS = [
    bytes([number, len(PAYLOAD), 2]) + b"".join(encode(kind, CHUNKS, trailers))
    for number, (kind, trailers) in enumerate(KINDS)
]
TOKENS = [b"\r\n", b"0\r\n", b";chunk-signature=", b"x-amz-trailer-signature:", CRC.encode()]
FINDINGS = {}


def decode(kind, length, trailers, pieces):
    decoding = decoder(kind, length, tuple(trailers))
    try:
        payload = b"".join(part for piece in pieces for part in decoding.feed(piece))
        return payload, decoding.finish()
    except AuthError as error:
        return error.code


def check(data):
    if len(data) < 3:
        return
    (kind, trailers), length, step, body = KINDS[data[0] % 3], data[1], data[2] + 1, data[3:]
    result = decode(kind, length, trailers, [body])
    pieces = (body[at : at + step] for at in range(0, len(body), step))
    assert decode(kind, length, trailers, pieces) == result
    if isinstance(result, tuple):
        assert len(result[0]) == length and result[1].keys() == trailers.keys()
        if kind is not PayloadKind.STREAMING_UNSIGNED_TRAILER:
            assert result == (PAYLOAD, trailers), "accepted a body that was never signed"
