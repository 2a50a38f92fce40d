"""S3 checksums, computed independently of the product."""

import base64
import hashlib
import zlib

import xxhash
from awscrt import checksums as crt


def raw_checksum(algorithm: str, data: bytes) -> bytes:
    match algorithm:
        case "CRC32":
            return zlib.crc32(data).to_bytes(4, "big")
        case "CRC32C":
            return int(crt.crc32c(data)).to_bytes(4, "big")
        case "CRC64NVME":
            return int(crt.crc64nvme(data)).to_bytes(8, "big")
        case "XXHASH3" | "XXHASH64" | "XXHASH128":
            return {
                "XXHASH3": xxhash.xxh3_64_digest,
                "XXHASH64": xxhash.xxh64_digest,
                "XXHASH128": xxhash.xxh3_128_digest,
            }[algorithm](data)
        case _:
            return hashlib.new(algorithm, data).digest()


def checksum(algorithm: str, data: bytes) -> str:
    return base64.b64encode(raw_checksum(algorithm, data)).decode()
