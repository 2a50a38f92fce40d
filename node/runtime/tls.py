"""A node's certificate: for clients and the console, and with a CA of the cluster for peers as well.

Files are read again now and then, so a renewed certificate needs no restart. One that cannot be read leaves the old
one in use, and so does a mount that does not answer.
"""

from __future__ import annotations

import contextlib
import os
import ssl
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509

from node.config import text_files
from node.config.tls import TlsFiles
from node.errors import ConfigError
from node.runtime.files import AsyncFileReader


@dataclass(frozen=True, slots=True)
class CertificateBundle:
    """What is in the files: PEM texts, and the end of the certificate's time (wall clock)."""

    certificate: bytes
    key: bytes
    ca: bytes
    expires_s: float


class Certificates:
    """The certificate in use. `context` is for servers that talk to clients."""

    def __init__(self, files: TlsFiles) -> None:
        """ConfigError says which file is wrong."""
        self.files = files
        self._paths = (files.certificate, files.key, *([files.ca] if files.ca else []))
        self._files = AsyncFileReader(self._paths)
        self._found = [_read(path) for path in self._paths]
        self.material = self._material(self._found)
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_2
        self.context.set_alpn_protocols(["http/1.1"])
        self._load(self.context, self.material)

    @property
    def for_peers(self) -> bool:
        return self.files.ca is not None

    async def renew(self) -> bool:
        """-> whether the files changed and are in use now. ConfigError: they cannot be read, or not be used."""
        try:
            found = await self._files.read()
        except OSError as error:
            raise ConfigError(
                f"{error.filename or self._paths[0]} cannot be read: {_why(error)}"
            ) from error
        if found == self._found:
            return False
        material = self._material(found)
        # A key that does not fit is found here.
        self._load(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), material)
        self._load(self.context, material)
        self.material, self._found = material, found
        return True

    def _load(self, context: ssl.SSLContext, material: CertificateBundle) -> None:
        try:
            with as_file(material.certificate) as certificate, as_file(material.key) as key:
                context.load_cert_chain(certificate, key)
        except (OSError, ssl.SSLError) as error:
            raise ConfigError(
                f"{self.files.key} does not fit {self.files.certificate} ({error}): give the certificate's "
                "own key, without a passphrase"
            ) from error

    def _material(self, found: Sequence[bytes]) -> CertificateBundle:
        texts = [_decoded(path, data) for path, data in zip(self._paths, found, strict=True)]
        certificates = _certificates(self.files.certificate, texts[0])
        if self.files.ca:
            _certificates(self.files.ca, texts[2])
        ends = min(one.not_valid_after_utc for one in certificates)
        return CertificateBundle(
            texts[0], texts[1], texts[2] if self.files.ca else b"", ends.timestamp()
        )


def _certificates(path: str, text: bytes) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(text)
    except ValueError as error:
        raise ConfigError(f"{path} holds no certificate in PEM form") from error


def read_pem(path: str) -> bytes:
    return _decoded(path, _read(path))


def _read(path: str) -> bytes:
    try:
        return text_files.read_raw(Path(path))
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {_why(error)}") from error


def _why(error: OSError) -> str:
    return error.strerror or str(error)


def _decoded(path: str, data: bytes) -> bytes:
    """PEM is ASCII with remarks in any encoding: only a file that names its own by a byte order mark is decoded."""
    try:
        return text_files.decode(data).encode() if text_files.encoding_of(data) else data
    except ValueError as error:
        raise ConfigError(f"{path} cannot be read: {error}") from error


@contextlib.contextmanager
def as_file(pem: bytes) -> Iterator[str]:
    """A path for OpenSSL, which reads files alone, and none that begins with a mark."""
    with os.fdopen(os.memfd_create("pem"), "wb") as file:
        file.write(pem)
        file.flush()
        yield f"/proc/self/fd/{file.fileno()}"
