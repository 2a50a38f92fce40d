"""Verifies the signed policy of an HTML form upload (POST Object) and checks its conditions.

The form carries a signed, base64-encoded policy, which has an expiry and constrains the other fields. With a few
exceptions, every field must be covered by a condition. Signature Version 2 forms (AWSAccessKeyId, HMAC-SHA1) are
also accepted, because they sign the same policy.

Source: "Browser-Based Uploads Using POST (AWS Signature Version 4)" in the S3 API reference.
"""

from __future__ import annotations

import base64
import binascii
import hmac
import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from .canonical import ALGORITHM, TERMINATOR, sign_string, signing_key
from .claim import Authentication, AuthKind, signature_mismatch_error
from .claim_parser import split_credential
from .errors import AuthError
from .redaction import HIDDEN, is_secret_field

MAX_POLICY_BYTES = 20 * 1024
MAX_CONDITIONS = 256
_NOT_COVERED = frozenset(
    {"policy", "x-amz-signature", "file", "submit", "awsaccesskeyid", "signature"}
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PostPolicy:
    """A verified form policy. The file's size is checked once it is known."""

    expires_s: float  # seconds since 1970
    min_bytes: int = 0
    max_bytes: int | None = None

    def check_size(self, size_bytes: int) -> None:
        """Raises EntityTooSmall or EntityTooLarge."""
        if size_bytes < self.min_bytes:
            raise AuthError(
                "EntityTooSmall",
                "Your proposed upload is smaller than the minimum allowed object size.",
                {"ProposedSize": str(size_bytes), "MinSizeAllowed": str(self.min_bytes)},
            )
        if self.max_bytes is not None and size_bytes > self.max_bytes:
            raise AuthError(
                "EntityTooLarge",
                "Your proposed upload exceeds the maximum allowed object size.",
                {"ProposedSize": str(size_bytes), "MaxSizeAllowed": str(self.max_bytes)},
            )


def _invalid_argument_error(message: str) -> AuthError:
    return AuthError("InvalidArgument", message)


def _invalid_policy_error(message: str) -> AuthError:
    return AuthError("InvalidPolicyDocument", f"Invalid Policy: {message}")


def _access_denied_error(message: str) -> AuthError:
    return AuthError("AccessDenied", f"Invalid according to Policy: {message}")


def parse_post_form(fields: Mapping[str, str]) -> Authentication:
    """Returns a form's unverified authentication fields. Field names must be in lower case."""
    if "policy" not in fields:
        if "x-amz-signature" in fields or "signature" in fields:
            raise _invalid_argument_error("The form has a signature and no policy")
        return Authentication(kind=AuthKind.ANONYMOUS)
    if "awsaccesskeyid" in fields and "x-amz-signature" not in fields:
        if not fields.get("signature") or not fields["awsaccesskeyid"]:
            raise _invalid_argument_error("Bucket POST must contain a field named 'Signature'.")
        return Authentication(
            kind=AuthKind.POST_POLICY,
            access_key=fields["awsaccesskeyid"],
            signature=fields["signature"],
            session_token=fields.get("x-amz-security-token", ""),
        )
    for name in ("x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature"):
        if not fields.get(name):
            raise _invalid_argument_error(f"Bucket POST must contain a field named '{name}'.")
    if fields["x-amz-algorithm"] != ALGORITHM:
        raise _invalid_argument_error(f"x-amz-algorithm only supports {ALGORITHM}")
    access_key, date, region, service, terminator = split_credential(
        fields["x-amz-credential"], lambda message, details: _invalid_argument_error(message)
    )
    if terminator != TERMINATOR or fields["x-amz-date"][:8] != date:
        raise _invalid_argument_error("x-amz-credential does not match x-amz-date or this endpoint")
    return Authentication(
        kind=AuthKind.POST_POLICY,
        access_key=access_key,
        date=date,
        region=region,
        service=service,
        signature=fields["x-amz-signature"],
        amz_date=fields["x-amz-date"],
        session_token=fields.get("x-amz-security-token", ""),
    )


def verify_post_policy(
    fields: Mapping[str, str], secret: str, now_s: float, *, region: str, service: str = "s3"
) -> PostPolicy:
    """Verifies a form's signature and checks its fields against its policy. Raises AuthError.

    ``fields`` has lower-case names and holds every field before the file, the key with ``${filename}`` substituted,
    and ``bucket`` as the request addressed it.
    """
    auth = parse_post_form(fields)
    if auth.kind is not AuthKind.POST_POLICY:
        raise AuthError("AccessDenied", "Access Denied")
    encoded = fields["policy"]
    if not auth.date:
        expected = _sign_v2(secret, encoded)
    elif auth.region == region and auth.service == service:
        expected = sign_string(signing_key(secret, auth.date, region, service), encoded)
    else:
        raise _invalid_argument_error(
            f"the scope of x-amz-credential is wrong; expecting region '{region}' and service "
            f"'{service}'"
        )
    if not hmac.compare_digest(expected.encode(), auth.signature.encode("utf-8", "replace")):
        raise signature_mismatch_error(auth, HIDDEN)  # the policy repeats the session token
    document = _decode_policy(encoded)
    expires_s = _parse_expiration(document.get("expiration"))
    if now_s >= expires_s:
        raise _access_denied_error("Policy expired.")
    return _check_conditions(document.get("conditions"), fields, expires_s)


def _sign_v2(secret: str, encoded: str) -> str:
    """Returns a form's Signature Version 2 signature, which many web pages still use."""
    digest = hmac.digest(secret.encode(), encoded.encode(), "sha1")
    return base64.b64encode(digest).decode()


def _decode_policy(encoded: str) -> dict[str, object]:
    if len(encoded) > MAX_POLICY_BYTES * 4 // 3 + 4:
        raise _invalid_policy_error(f"it is larger than {MAX_POLICY_BYTES} bytes.")
    try:
        document = json.loads(base64.b64decode(encoded, validate=False))
    except binascii.Error, ValueError, RecursionError:
        raise _invalid_policy_error("Invalid JSON.") from None
    if not isinstance(document, dict):
        raise _invalid_policy_error("Invalid JSON: not an object.")
    return document


def _parse_expiration(value: object) -> float:
    if not isinstance(value, str):
        raise _invalid_policy_error("'expiration' is missing or not a string.")
    try:
        if value[10:11] != "T":  # Python accepts a space here, but ISO 8601 does not
            raise ValueError
        when = datetime.fromisoformat(value)
        return (when if when.tzinfo else when.replace(tzinfo=UTC)).timestamp()
    except ValueError, OverflowError:
        raise _invalid_policy_error(f"Invalid 'expiration' value: {value[:64]!r}") from None


def _check_conditions(
    conditions: object, fields: Mapping[str, str], expires_s: float
) -> PostPolicy:
    if not isinstance(conditions, list) or not conditions or len(conditions) > MAX_CONDITIONS:
        raise _invalid_policy_error(f"'conditions' must be a list of 1 to {MAX_CONDITIONS}.")
    covered: set[str] = set()
    min_bytes, max_bytes = 0, None
    for condition in conditions:
        operator, first, second = _split_condition(condition)
        if operator == "content-length-range":
            low, high = _parse_size(first), _parse_size(second)
            min_bytes = max(min_bytes, low)
            max_bytes = high if max_bytes is None else min(max_bytes, high)
            continue
        name = _parse_field_name(first, condition)
        if not isinstance(second, str):
            raise _invalid_policy_error(f"Invalid value in condition {json.dumps(condition)[:256]}")
        value = fields.get(name, "")
        # In a list of content types, each must match the prefix.
        items = value.split(",") if name == "content-type" else [value]
        held = (
            value == second
            if operator == "eq"
            else all(item.strip().startswith(second) for item in items)
        )
        if not held:
            shown = [operator, first, HIDDEN] if is_secret_field(name) else condition
            raise _access_denied_error(f"Policy Condition failed: {json.dumps(shown)[:1024]}")
        covered.add(name)
    for name in fields:
        if name not in covered and name not in _NOT_COVERED and not name.startswith("x-ignore-"):
            raise _access_denied_error(f"Extra input fields: {name}")
    return PostPolicy(expires_s=expires_s, min_bytes=min_bytes, max_bytes=max_bytes)


def _split_condition(condition: object) -> tuple[str, object, object]:
    """Returns a condition's operator and two arguments. {"name": "value"} is short for eq."""
    if isinstance(condition, dict) and len(condition) == 1:
        ((name, value),) = condition.items()
        return "eq", f"${name}", value
    if isinstance(condition, list) and len(condition) == 3 and isinstance(condition[0], str):
        operator = condition[0].lower()
        if operator in ("eq", "starts-with", "content-length-range"):
            return operator, condition[1], condition[2]
    raise _invalid_policy_error(f"Invalid condition: {json.dumps(condition)[:256]}")


def _parse_field_name(value: object, condition: object) -> str:
    if not isinstance(value, str) or len(value) < 2 or value[0] != "$":
        raise _invalid_policy_error(
            f"Invalid field name in condition {json.dumps(condition)[:256]}"
        )
    return value[1:].lower()


def _parse_size(value: object) -> int:
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) <= 18:
        return int(value)
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 10**18:
        raise _invalid_policy_error("Invalid content-length-range.")
    return value
