"""Reads HOLDFAST_TRUSTED_CAS: the private certificate authorities (CAs) that outgoing connections trust."""

from __future__ import annotations

import base64
import contextlib
import re
import stat
import warnings
from dataclasses import dataclass
from pathlib import Path

from node.base.config import text_files
from node.base.errors import ConfigError
from node.base.limits import MAX_CONFIG_BYTES

_PEM_BLOCK = re.compile(rb"-----BEGIN (?:CERTIFICATE|TRUSTED CERTIFICATE|PKCS7)-----([^-]*)")
_BINARY = re.compile(rb"[\x00-\x08]")
_DER_SEQUENCE = b"\x30"


@dataclass(frozen=True, slots=True)
class Authorities:
    """`certificates` are in DER form. Each of `warnings` names something that was skipped."""

    certificates: tuple[bytes, ...] = ()
    warnings: tuple[str, ...] = ()


class NoAuthorities(ConfigError):
    def __init__(self, reason: str) -> None:
        super().__init__(
            f"HOLDFAST_TRUSTED_CAS: {reason}. Name one file with a CA's certificate, or one folder"
        )
        self.reason = reason


def read_authorities(path: str | None) -> Authorities:
    """Reads a file, or each file of a folder. Raises NoAuthorities if there is no certificate at all."""
    if not path:
        return Authorities()
    certificates: list[bytes] = []
    skipped: list[str] = []
    try:
        files = list_certificate_files(Path(path))
    except NotADirectoryError:
        files = [Path(path)]
    except OSError as error:
        files, skipped = [], [f"{path} cannot be read ({error.strerror})"]
    for file in files:
        try:
            certificates += _read_file(file, skipped)
        except OSError as error:
            skipped.append(f"{file} cannot be read ({error.strerror})")
        except ValueError as error:
            skipped.append(f"{file} cannot be read: {error}")
    if not certificates:
        reason = (
            skipped[0]
            if skipped
            else f"the folder {path} has no files, apart from hidden ones and subfolders"
        )
        raise NoAuthorities(reason)
    return Authorities(
        tuple(dict.fromkeys(certificates)), tuple(f"a CA is skipped: {each}" for each in skipped)
    )


def list_certificate_files(folder: Path) -> list[Path]:
    """Omits subfolders and hidden files, such as the `..data` of a Kubernetes volume. Raises OSError."""
    return sorted(filter(_may_be_file, folder.iterdir()))


def _may_be_file(path: Path) -> bool:
    try:
        return not path.name.startswith(".") and stat.S_ISREG(path.stat().st_mode)
    except OSError:
        return True  # such as a broken link, which reading reports


def _read_file(file: Path, skipped: list[str]) -> list[bytes]:
    data = text_files.read_bounded_bytes(file)
    if len(data) > MAX_CONFIG_BYTES or text_files.encoding_from_bom(data):
        data = text_files.decode(data).encode()  # other files may have comments in any encoding
    blocks = [_decode_block(text) for text in _PEM_BLOCK.findall(data)]
    found = blocks or [_parse_der(data)]
    if not any(found):
        raise ValueError("it contains no plain certificate in PEM, DER or PKCS #7 format")
    if not all(found):
        skipped.append(
            f"certificate {found.index([]) + 1} of {file} is damaged or has trust settings"
        )
    elif blocks and _BINARY.search(data):
        skipped.append(f"{file} has more than PEM text: put each format in a file of its own")
    return [certificate for each in found for certificate in each]


def _decode_block(text: bytes) -> list[bytes]:
    try:
        return _parse_der(base64.b64decode(text))
    except ValueError:
        return []


def _parse_der(data: bytes) -> list[bytes]:
    """Returns the certificates that OpenSSL will accept. Windows exports a chain as PKCS #7."""
    import ssl  # imported late: commands start faster

    if not data.startswith(_DER_SEQUENCE):
        return []
    with contextlib.suppress(ssl.SSLError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=data)
        return [data]
    from cryptography.hazmat.primitives.serialization import Encoding, pkcs7  # slow to import

    # It warns about the BER that some exporters write, and reads it anyway.
    with contextlib.suppress(ValueError), warnings.catch_warnings(action="ignore"):
        return [each.public_bytes(Encoding.DER) for each in pkcs7.load_der_pkcs7_certificates(data)]
    return []
