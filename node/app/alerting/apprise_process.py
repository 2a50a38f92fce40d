"""The process that sends one message to one target. It reads a JSON request, and prints why it failed, if it did.

Apprise's own messages may quote any part of a URL, so a reason is built only from status codes and exception types.
"""

from __future__ import annotations

import base64
import json
import logging
import os
import re
import signal
import smtplib
import socket
import ssl
import sys
from collections.abc import Callable
from typing import Any

import apprise

from node.app.alerting.redirects import RedirectRefused, restrict_redirects
from node.runtime.network.verification import (
    add_authorities,
    describe_refusal,
    tolerate_missing_extensions,
    trust_authorities,
)


class _FailureRecorder(logging.Handler):
    """Apprise raises no delivery errors, but logs a warning while it handles one."""

    reason = ""

    def emit(self, record: logging.LogRecord) -> None:
        if error := sys.exception():
            self.reason = _describe_error(error)
        elif status := re.search(r"\berror=(\d{3})\.?$", record.getMessage()):
            self.reason = f"HTTP status {status[1]}"


def _describe_error(error: BaseException) -> str:
    while cause := error.__cause__ or error.__context__:
        error = cause
    match error:
        case RedirectRefused():
            return str(error)
        case smtplib.SMTPAuthenticationError():
            return "the mail server refused the user or password (percent-encode both in the URL)"
        case smtplib.SMTPRecipientsRefused():
            return "the mail server refused the recipient"
        case smtplib.SMTPResponseException():
            return f"SMTP status {error.smtp_code}"
        case ssl.SSLCertVerificationError():
            return f"the server's certificate is not trusted ({describe_refusal(error)})"
        case ssl.SSLError():
            return "the TLS handshake failed"
        case socket.gaierror():
            return "the host name cannot be resolved"
        case TimeoutError():
            return "timed out"
        case OSError(errno=int(number)):
            return os.strerror(number).lower()
    return type(error).__name__


def _use_trust_store_of_node() -> None:
    """Apprise takes no TLS context, and most of its services would trust only the bundle of certifi."""

    def with_authorities(wrap: Callable[..., object]) -> Callable[..., object]:
        def load_and_wrap(context: ssl.SSLContext, *arguments: object, **options: object) -> object:
            context.load_default_certs()
            add_authorities(context)
            tolerate_missing_extensions(context)
            return wrap(context, *arguments, **options)

        return load_and_wrap

    for name in ("wrap_socket", "wrap_bio"):
        setattr(ssl.SSLContext, name, with_authorities(getattr(ssl.SSLContext, name)))


def _send(url: str, message: dict[str, Any] | None) -> str:
    service = apprise.Apprise.instantiate(url, asset=apprise.AppriseAsset(app_id="Holdfast"))
    if service is None:
        return "Apprise does not accept the URL (a plain webhook is json://HOST/PATH, or jsons:// with TLS)"
    if message is None:
        return ""
    if service.overflow_mode == apprise.OverflowMode.UPSTREAM:
        service.overflow_mode = apprise.OverflowMode.SPLIT  # chat services refuse long messages
    if not re.search(r"[?&]redirect=", url):  # with this option of Apprise, the owner has decided
        restrict_redirects()
    recorder = _FailureRecorder(logging.WARNING)
    logging.getLogger("apprise").addHandler(recorder)
    sent = apprise.Apprise(service).notify(
        message["body"], message["title"], message["kind"], body_format=apprise.NotifyFormat.TEXT
    )
    return "" if sent else recorder.reason or "the service refused the message"


if __name__ == "__main__":
    request = json.load(sys.stdin.buffer)
    signal.alarm(request["lifetime_s"])  # ends this process even if the node is killed
    output, sys.stdout = sys.stdout, sys.stderr
    trust_authorities(map(base64.b64decode, request["authorities"]))
    _use_trust_store_of_node()
    output.write(_send(request["url"], request["message"]))
    output.flush()
