"""Parses and builds the server-side encryption headers."""

from __future__ import annotations

import base64
import binascii
import hmac
from collections.abc import Mapping

from iam.errors import AuthError
from iam.secrets import KEY_BYTES
from node.base.errors import CodedError
from node.base.model.encryption import (
    CUSTOMER_KEYS_BLOCKED,
    KEY_ID,
    KEY_MD5,
    METHOD,
    EncryptionSettings,
    SseMethod,
    master_key_name,
)
from node.services.encryption import customer_key_md5

_SSE = "x-amz-server-side-encryption"
_CUSTOMER = f"{_SSE}-customer-"
_COPY_SOURCE = "x-amz-copy-source-server-side-encryption-customer-"


def parse_encryption_headers(headers: Mapping[str, str]) -> EncryptionSettings | None:
    """Returns the requested encryption, or None for the bucket's default. Raises CodedError for invalid headers."""
    key = parse_customer_key(headers)
    method = headers.get(_SSE)
    if key:
        if method is not None:
            raise _invalid_header_error(
                _SSE,
                "Server Side Encryption with Customer provided key is incompatible with the encryption "
                "method specified",
            )
        return EncryptionSettings(method=SseMethod.CUSTOMER, customer_key=key)
    key_id = headers.get(f"{_SSE}-aws-kms-key-id", "")
    context = headers.get(f"{_SSE}-context", "")
    if method is None:
        if key_id or context:
            raise _invalid_header_error(
                _SSE, f"{_SSE} must be aws:kms if a key id or an encryption context is specified"
            )
        return None
    if method not in (SseMethod.S3, SseMethod.KMS):
        raise _invalid_header_error(
            _SSE, "The encryption method specified is not supported", ArgumentValue=method[:100]
        )
    if method == SseMethod.S3 and (key_id or context):
        raise _invalid_header_error(
            _SSE, "This encryption method does not accept a key id or an encryption context"
        )
    return EncryptionSettings(method=method, key_id=master_key_name(key_id), context=context)


def reject_blocked_customer_key(headers: Mapping[str, str], settings: Mapping[str, str]) -> None:
    """Raises AuthError if a write uses SSE-C, and the bucket with these settings blocks it."""
    if CUSTOMER_KEYS_BLOCKED in settings and parse_customer_key(headers):
        raise AuthError("AccessDenied", "This bucket blocks uploads that use SSE-C.")


def reject_sse_header_on_read(headers: Mapping[str, str]) -> None:
    if _SSE in headers:
        raise _invalid_header_error(
            _SSE,
            f"{_SSE} header is not supported for this operation.",
            ArgumentValue=headers[_SSE][:100],
        )


def parse_customer_key(headers: Mapping[str, str], prefix: str = _CUSTOMER) -> bytes:
    """Returns the SSE-C key, or b"" if there is none. Raises InvalidArgument."""
    names = ("algorithm", "key", "key-md5")
    given = {name: headers[prefix + name] for name in names if prefix + name in headers}
    if not given:
        return b""
    if given.get("algorithm") != "AES256":
        raise _invalid_header_error(
            prefix + "algorithm",
            "Requests specifying Server Side Encryption with Customer provided keys must provide a valid "
            "encryption algorithm.",
        )
    try:
        key = base64.b64decode(given.get("key", ""), validate=True)
    except binascii.Error:
        key = b""
    if len(key) != KEY_BYTES:
        raise _invalid_header_error(
            prefix + "key", "The secret key was invalid for the specified algorithm."
        )
    if not hmac.compare_digest(
        customer_key_md5(key).encode(), given.get("key-md5", "").encode("utf-8", "replace")
    ):
        raise _invalid_header_error(
            prefix + "key-md5",
            "The calculated MD5 hash of the key did not match the hash provided.",
        )
    return key


def parse_copy_source_customer_key(headers: Mapping[str, str]) -> bytes:
    return parse_customer_key(headers, _COPY_SOURCE)


def _invalid_header_error(name: str, message: str, **details: str) -> CodedError:
    return CodedError("InvalidArgument", message, ArgumentName=name, **details)


def encryption_headers(system: Mapping[str, str]) -> list[tuple[bytes, bytes]]:
    method = system.get(METHOD)
    if method is None:
        return []
    if method == SseMethod.CUSTOMER:
        return [
            (f"{_CUSTOMER}algorithm".encode(), b"AES256"),
            (f"{_CUSTOMER}key-MD5".encode(), system[KEY_MD5].encode()),
        ]
    found = [(_SSE.encode(), method.encode())]
    if method == SseMethod.KMS:
        found.append((f"{_SSE}-aws-kms-key-id".encode(), system[KEY_ID].encode()))
    return found
