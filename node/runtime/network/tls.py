"""Loads and reloads the node's TLS certificate, for clients, the console and, with a cluster CA, peers.

The files are reread periodically, so renewal needs no restart. If they are unreadable or their mount hangs, the
previous certificate stays in use.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import ssl
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from node.base.config import text_files
from node.base.config.tls import TlsFiles
from node.base.errors import ConfigError
from node.base.limits import CERTIFICATE_CHECK_INTERVAL_S
from node.runtime.system.file_reader import AsyncFileReader
from node.runtime.system.shared_memory import create_memory_file

if TYPE_CHECKING:
    from cryptography import x509

_PEEK_S = 0.5  # a command waits for this read, even if the mount hangs


@dataclass(frozen=True, slots=True)
class CertificateBundle:
    """A certificate, key and CA in PEM form, with the certificate's expiry as Unix time."""

    certificate: bytes
    key: bytes
    ca: bytes
    expires_s: float

    def build_peer_tls_context(self, side: ssl._SSLMethod) -> ssl.SSLContext:
        context = ssl.SSLContext(side)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.verify_mode = ssl.CERT_REQUIRED
        with temporary_pem_file(self.certificate) as chain, temporary_pem_file(self.key) as key:
            context.load_cert_chain(chain, key)
        with temporary_pem_file(self.ca) as authority:
            context.load_verify_locations(authority)
        return context


class CertificateStore:
    """The node's current certificate. `context` is for client-facing servers."""

    def __init__(self, files: TlsFiles) -> None:
        """Loads the files. Raises a ConfigError that names the invalid one."""
        self.files = files
        self._paths = (files.certificate, files.key, *([files.ca] if files.ca else []))
        self._files = AsyncFileReader(self._paths)
        self._found = [_read_file(path) for path in self._paths]
        self.bundle = self._previous = self._parse_bundle(self._found)
        self._reloaded_at = 0.0
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_2
        self.context.set_alpn_protocols(["http/1.1"])
        self._load_into_context(self.context, self.bundle)

    @property
    def has_peer_tls(self) -> bool:
        return self.files.ca is not None

    async def reload(self) -> bool:
        """Reloads the files and returns whether they changed. Raises ConfigError if they are unusable."""
        try:
            pem_contents = await self._files.read()
        except OSError as error:
            raise ConfigError(
                f"{error.filename or self._paths[0]} cannot be read: {_describe_os_error(error)}"
            ) from error
        if pem_contents == self._found:
            return False
        material = self._parse_bundle(pem_contents)
        # Try a scratch context first, to detect a mismatched key.
        self._load_into_context(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), material)
        self._load_into_context(self.context, material)
        self._previous, self.bundle, self._found = self.bundle, material, pem_contents
        self._reloaded_at = time.monotonic()
        return True

    async def list_possibly_served(self) -> tuple[bytes, ...]:
        """Returns the certificates, as DER, that the node's processes may present. Each reloads at its own time."""
        from cryptography.hazmat.primitives.serialization import Encoding

        texts = [self.bundle.certificate]
        if time.monotonic() - self._reloaded_at < 2 * CERTIFICATE_CHECK_INTERVAL_S:
            texts.append(self._previous.certificate)
        with contextlib.suppress(OSError, ConfigError):
            async with asyncio.timeout(_PEEK_S):
                texts.append(self._parse_bundle(await self._files.read()).certificate)
        leaves = (_parse_certificates(self.files.certificate, text)[0] for text in set(texts))
        return tuple(sorted(leaf.public_bytes(Encoding.DER) for leaf in leaves))

    def includes_own_root(self) -> bool:
        """Returns whether the certificate's file is self-signed or ends in a root, so that clients can trust it."""
        last = _parse_certificates(self.files.certificate, self.bundle.certificate)[-1]
        return last.issuer == last.subject

    def _load_into_context(self, context: ssl.SSLContext, material: CertificateBundle) -> None:
        try:
            with (
                temporary_pem_file(material.certificate) as certificate,
                temporary_pem_file(material.key) as key,
            ):
                context.load_cert_chain(certificate, key)
        except (OSError, ssl.SSLError) as error:
            raise ConfigError(
                f"{self.files.key} does not match {self.files.certificate} ({error}): use the "
                "certificate's own key, without a passphrase"
            ) from error

    def _parse_bundle(self, pem_contents: Sequence[bytes]) -> CertificateBundle:
        texts = [_convert_to_utf8(*pair) for pair in zip(self._paths, pem_contents, strict=True)]
        certificates = _parse_certificates(self.files.certificate, texts[0])
        if self.files.ca:
            _parse_certificates(self.files.ca, texts[2])
        ends = min(one.not_valid_after_utc for one in certificates)
        return CertificateBundle(
            texts[0], texts[1], texts[2] if self.files.ca else b"", ends.timestamp()
        )


def _parse_certificates(path: str, text: bytes) -> list[x509.Certificate]:
    from cryptography import x509  # imported late: commands and nodes without TLS start faster

    try:
        return x509.load_pem_x509_certificates(text)
    except ValueError as error:
        raise ConfigError(f"{path} contains no PEM certificate") from error


def read_pem(path: str) -> bytes:
    return _convert_to_utf8(path, _read_file(path))


def _read_file(path: str) -> bytes:
    try:
        return text_files.read_bounded_bytes(Path(path))
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {_describe_os_error(error)}") from error


def _describe_os_error(error: OSError) -> str:
    return error.strerror or str(error)


def _convert_to_utf8(path: str, data: bytes) -> bytes:
    """Converts a file with a byte order mark to UTF-8. Other files may have comments in any encoding."""
    try:
        return text_files.decode(data).encode() if text_files.encoding_from_bom(data) else data
    except ValueError as error:
        raise ConfigError(f"{path} cannot be read: {error}") from error


@contextlib.contextmanager
def temporary_pem_file(pem: bytes) -> Iterator[str]:
    """Yields a path to the PEM data, because OpenSSL reads only files, and none with a byte order mark."""
    with os.fdopen(create_memory_file("pem"), "wb") as file:
        file.write(pem)
        file.flush()
        yield f"/proc/self/fd/{file.fileno()}"
