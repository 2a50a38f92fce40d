"""Explains TLS failures between nodes, for which gRPC reports only "Socket closed".

It repeats the handshake with Python's ssl module: the node's certificate against itself, and against the peer.
"""

from __future__ import annotations

import asyncio
import ssl

from node.base.config.tls import TlsFiles
from node.runtime.network.tls import CertificateStore

STEP_TIMEOUT_S = 1.0  # for each step of a diagnostic handshake

# OpenSSL's X509_V_ERR_ codes, as ssl.SSLCertVerificationError has them in `verify_code`.
_NOT_YET_VALID, _EXPIRED, _WRONG_PURPOSE, _WRONG_HOST, _WRONG_ADDRESS = 9, 10, 26, 62, 64
_STRANGE_ISSUERS = frozenset({2, 18, 19, 20, 21, 24, 79})
_NO_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")


def local_certificate_problem(own_bundle: CertificateStore, host: str) -> str:
    """Returns why peers would reject this node's certificate for `host`, or "" if it is valid."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    asking = _build_tls_context(own_bundle, ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
        to_client, to_server, server_hostname=host
    )
    answering = _build_tls_context(own_bundle, ssl.PROTOCOL_TLS_SERVER).wrap_bio(
        to_server, to_client, server_side=True
    )
    for use, side in (("serverAuth", asking), ("clientAuth", answering)) * 2:
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLCertVerificationError as error:
            return _explain_verify_error(error, use, host, own_bundle.files)
    return ""


async def peer_certificate_problem(own_bundle: CertificateStore, peer: str) -> str:
    """Returns the certificate problem that prevents connecting to a peer, or "" if there is none."""
    host, _, port = peer.rpartition(":")
    host = host.strip("[]")
    context = _build_tls_context(own_bundle, ssl.PROTOCOL_TLS_CLIENT)
    for pause_s in (STEP_TIMEOUT_S, 0.0):
        try:
            if await _peer_accepts_certificate(context, host, int(port)):
                return ""
        except ssl.SSLCertVerificationError as error:
            return f"the peer's certificate: {_explain_verify_error(error, 'serverAuth', host, own_bundle.files)}"
        except ssl.SSLError as error:
            if error.reason in _NO_TLS:
                return "the peer does not use TLS: set HOLDFAST_TLS_CA on all nodes, or on none"
            return f"TLS handshake with the peer failed: {error.reason}"
        except OSError:  # unreachable or timed out
            return ""
        await asyncio.sleep(pause_s)  # retry once: a stopping node also drops handshakes
    return (
        "the peer does not accept this node's certificate: if the certificate is valid, the "
        "peer's HOLDFAST_TLS_CA names another CA or its clock is wrong"
    )


async def _peer_accepts_certificate(context: ssl.SSLContext, host: str, port: int) -> bool:
    """Returns whether the peer accepts this node's certificate, which it checks after the handshake."""
    async with asyncio.timeout(STEP_TIMEOUT_S):
        reader, writer = await asyncio.open_connection(host, port, ssl=context)
    try:
        async with asyncio.timeout(STEP_TIMEOUT_S):
            return bool(await reader.read(1))
    except ConnectionError:
        return False
    finally:
        writer.transport.abort()


def _build_tls_context(own_bundle: CertificateStore, side: ssl._SSLMethod) -> ssl.SSLContext:
    """Returns a context with the same certificates that gRPC uses, without rereading the files."""
    context = own_bundle.bundle.build_peer_tls_context(side)
    context.set_alpn_protocols(["h2"])
    return context


def _explain_verify_error(
    error: ssl.SSLCertVerificationError, use: str, host: str, files: TlsFiles
) -> str:
    code = error.verify_code
    if code == _WRONG_PURPOSE:
        return (
            f"it lacks {use} among its extended key usages: issue it for serverAuth and clientAuth"
        )
    if code == _EXPIRED:
        return "it has expired, or its issuer's certificate has: renew it"
    if code == _NOT_YET_VALID:
        return "it is not valid yet: check the clocks of both nodes"
    if code in (_WRONG_HOST, _WRONG_ADDRESS):
        return f"it is not for {host}, the node's name in HOLDFAST_VOLUMES: issue it for this name"
    if code in _STRANGE_ISSUERS:
        return f"it is not signed by {files.ca} (HOLDFAST_TLS_CA): one CA must sign the certificates of all nodes"
    return error.verify_message
