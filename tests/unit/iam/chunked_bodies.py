"""Encodes and decodes aws-chunked bodies."""

from __future__ import annotations

import hashlib

from iam.canonical import EMPTY_SHA256, sign_string
from iam.chunked import ChunkedDecoder
from iam.sigv4 import PayloadKind

AMZ_DATE = "20130524T000000Z"
SCOPE = "20130524/us-east-1/s3/aws4_request"
KEY = bytes(range(32))
SEED = "ab" * 32
SIGNED = PayloadKind.STREAMING_SIGNED
SIGNED_TRAILER = PayloadKind.STREAMING_SIGNED_TRAILER
UNSIGNED_TRAILER = PayloadKind.STREAMING_UNSIGNED_TRAILER
CRC = "x-amz-checksum-crc32c"


def encode(
    kind: PayloadKind,
    chunks: list[bytes],
    trailers: dict[str, str] | None = None,
    *,
    key: bytes = KEY,
    seed: str = SEED,
) -> list[bytes]:
    """Returns the body as frames: one per chunk, then the final chunk and the trailer."""
    frames = []
    previous = seed
    for chunk in [*chunks, b""]:
        header = f"{len(chunk):x}"
        if kind is not UNSIGNED_TRAILER:
            digest = hashlib.sha256(chunk).hexdigest()
            previous = sign_string(
                key,
                f"AWS4-HMAC-SHA256-PAYLOAD\n{AMZ_DATE}\n{SCOPE}\n{previous}\n{EMPTY_SHA256}\n"
                f"{digest}",
            )
            header += f";chunk-signature={previous}"
        frames.append(header.encode() + b"\r\n" + (chunk + b"\r\n" if chunk else b""))
    lines = "".join(f"{name}:{value}\n" for name, value in (trailers or {}).items())
    tail = lines.replace("\n", "\r\n")
    if kind is SIGNED_TRAILER and trailers:
        digest = hashlib.sha256(lines.encode()).hexdigest()
        signature = sign_string(
            key, f"AWS4-HMAC-SHA256-TRAILER\n{AMZ_DATE}\n{SCOPE}\n{previous}\n{digest}"
        )
        tail += f"x-amz-trailer-signature:{signature}\r\n"
    return [*frames, tail.encode() + b"\r\n"]


def decoder(kind: PayloadKind, length: int, trailers: tuple[str, ...] = ()) -> ChunkedDecoder:
    return ChunkedDecoder(kind, KEY, SEED, SCOPE, AMZ_DATE, length, trailers)


CHUNKS = [b"first chunk", b"second one!", b"third"]
