"""Decides which certificates a command trusts, and explains a certificate that it does not."""

from __future__ import annotations

import os
import ssl
from functools import cache
from urllib.parse import urlsplit

from node.base.config.authorities import read_authorities
from node.cli.client_config import ClientConfig
from node.runtime.network.verification import (
    EXPIRED,
    NOT_YET_VALID,
    WRONG_NAME,
    create_verifying_context,
    trust_authorities,
)

_NO_CHECK_TIME = 0x200000  # a flag of OpenSSL


def choose_tls_context(config: ClientConfig, endpoint: str) -> ssl.SSLContext:
    if not config.verify_tls:
        return ssl._create_unverified_context()
    local = config.local
    if local and local.certificates and endpoint in (local.s3, local.console):
        return trust_exactly(local.certificates)
    # The other nodes of the local node's cluster have the same CA.
    shared = local.ca_file if local and os.access(local.ca_file, os.R_OK) else ""
    return load_tls_context(config.ca or shared, config.trusted_cas)


@cache
def load_tls_context(ca: str, trusted_cas: str = "") -> ssl.SSLContext:
    """Returns a TLS context. It is cached, because creating one takes longer than a request."""
    trust_authorities(read_authorities(trusted_cas).certificates)
    context = create_verifying_context()
    if ca:
        from node.runtime.network.tls import read_pem, temporary_pem_file  # loads asyncio

        with temporary_pem_file(read_pem(ca)) as file:
            context.load_verify_locations(file)
    return context


@cache
def trust_exactly(certificates: tuple[bytes, ...]) -> ssl.SSLContext:
    """Returns a context that accepts only a server with the key of one of these certificates.

    They identify the node, so names and dates do not matter: `holdfast status` must be able to report an expiry.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | _NO_CHECK_TIME
    context.load_verify_locations(cadata=b"".join(certificates))
    return context


def describe_certificate_error(endpoint: str, error: ssl.SSLCertVerificationError) -> str:
    subject = f"the certificate of {endpoint}"
    if error.verify_code in WRONG_NAME:
        return (
            f"{subject} is not valid for the name {urlsplit(endpoint).hostname}. Put a name from the "
            "certificate in --endpoint or HOLDFAST_ENDPOINT, or add this name to the certificate"
        )
    if error.verify_code == EXPIRED:
        return (
            f"{subject} has expired. Renew the file that HOLDFAST_TLS_CERTIFICATE names on the node"
        )
    if error.verify_code == NOT_YET_VALID:
        return f"{subject} is not valid yet. Check this machine's clock"
    return (
        f"{subject} is not trusted ({error.verify_message}). Set HOLDFAST_TRUSTED_CAS to a file with the "
        "certificate of the CA that signed it, or with the certificate itself if it is self-signed"
    )
