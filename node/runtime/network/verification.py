"""Decides how strictly outgoing connections check a server's certificate."""

from __future__ import annotations

import ssl


def create_verifying_context(ca_file: str | None = None) -> ssl.SSLContext:
    """Returns a client's context that trusts this file, or else the default authorities."""
    context = ssl.create_default_context(cafile=ca_file)  # noqa: TID251
    tolerate_missing_extensions(context)
    return context


def tolerate_missing_extensions(context: ssl.SSLContext) -> None:
    """Accepts the certificates that curl and Go accept. Signatures, names and dates are still checked.

    Python's default also demands key identifiers and a CA's key usage, which many private CAs lack, among them those
    that `openssl req -x509` creates.
    """
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
