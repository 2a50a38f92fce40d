"""Decides which certificates outgoing connections trust. Connections between nodes use only HOLDFAST_TLS_CA."""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterable
from functools import cache
from pathlib import Path

# OpenSSL's codes
NOT_YET_VALID, EXPIRED = 9, 10
WRONG_NAME = (62, 64)  # for a host name and for an IP address

_private_authorities: list[bytes] = []


def trust_authorities(certificates: Iterable[bytes]) -> None:
    """Sets this process's private CAs, in DER form. Call it at start-up, before the first connection."""
    _private_authorities[:] = certificates
    client_tls_context.cache_clear()


def get_trusted_authorities() -> tuple[bytes, ...]:
    """Returns the private CAs, for a child process."""
    return tuple(_private_authorities)


@cache
def client_tls_context() -> ssl.SSLContext:
    """Returns a shared context, because loading the certificates takes longer than a request."""
    return create_verifying_context()


def create_verifying_context(ca_file: str | None = None) -> ssl.SSLContext:
    """Returns a new context that trusts only this file, or else what `add_authorities` describes."""
    context = ssl.create_default_context(cafile=ca_file)  # noqa: TID251
    if ca_file is None:
        add_authorities(context)
    tolerate_missing_extensions(context)
    return context


def add_authorities(context: ssl.SSLContext) -> None:
    """Completes a context that has loaded its default certificates.

    It then trusts the system's CAs, those in SSL_CERT_FILE and SSL_CERT_DIR, and the private ones.
    """
    # OpenSSL reads these variables instead of the system's locations, so the system's are added again.
    system = ssl.get_default_verify_paths()
    if "SSL_CERT_FILE" in os.environ and Path(system.openssl_cafile).is_file():
        context.load_verify_locations(cafile=system.openssl_cafile)
    if "SSL_CERT_DIR" in os.environ and Path(system.openssl_capath).is_dir():
        context.load_verify_locations(capath=system.openssl_capath)
    for certificate in _private_authorities:
        context.load_verify_locations(cadata=certificate)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate CA suffices


def tolerate_missing_extensions(context: ssl.SSLContext) -> None:
    """Accepts the certificates that curl and Go accept. Signatures, names and dates are still checked.

    Python's default also demands key identifiers and a CA's key usage, which many private CAs lack, among them those
    that `openssl req -x509` creates.
    """
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT


def describe_refusal(
    error: ssl.SSLCertVerificationError, setting: str = "HOLDFAST_TRUSTED_CAS"
) -> str:
    """Returns the reason and its remedy. `setting` names the CAs that the connection trusts."""
    if error.verify_code in WRONG_NAME:
        return "it is for another host name"  # OpenSSL's text quotes the name, which may be secret
    if error.verify_code in (NOT_YET_VALID, EXPIRED):
        return f"{error.verify_message}; check the dates of the server's certificate and of its CA"
    return f"{error.verify_message}; for a private CA, see {setting}"
