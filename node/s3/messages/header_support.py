"""What requests may say in headers beside their operation: each that S3 has is done, refused by its name, or harmless.

A contract test holds this table against botocore's model, so that what a new SDK brings is decided here. A client that
is newer than this program may bring more: of the families that promise protection or set a condition, whatever is not
known is refused, since to pass over it would break a promise that the client relies on.
"""

from __future__ import annotations

from collections.abc import Mapping

from node.errors import CodedError
from node.s3.messages.headers import CHECKSUM_HEADERS

# Refused, but for the value that asks for nothing.
REFUSED: Mapping[str, str] = {
    "x-amz-bucket-namespace": "global",
    "x-amz-if-match-initiated-time": "",
    "x-amz-if-match-last-modified-time": "",
    "x-amz-if-match-size": "",
    "x-amz-object-lock-event-hold": "OFF",
    "x-amz-object-lock-event-hold-duration-days": "",
    "x-amz-object-lock-event-hold-duration-years": "",
    "x-amz-write-offset-bytes": "false",
}
# Taken, and nothing is done: why that is right.
IGNORED: Mapping[str, str] = {
    "x-amz-bucket-object-lock-token": "the lock can be turned on for any bucket",
    "x-amz-confirm-remove-self-bucket-access": "root is above all policies, so nobody locks a bucket for good",
    "x-amz-mfa": "no bucket can have MFA delete",
    "x-amz-object-annotation-directive": "no object has annotations",
    "x-amz-optional-object-attributes": "asks how far objects are restored, and none is ever archived",
    "x-amz-server-side-encryption-bucket-key-enabled": "saves calls to a key service, and none are made",
    "x-amz-skip-destination-validation": "no destination is asked when it is set",
}
# The same for one operation alone.
IGNORED_IN: Mapping[str, Mapping[str, str]] = {
    "ListParts": dict.fromkeys(
        (
            f"x-amz-server-side-encryption-customer-{each}"
            for each in ("algorithm", "key", "key-md5")
        ),
        "what it lists is not under the key",
    )
}
_SUPPORTED = """
x-amz-acl x-amz-bucket-object-lock-enabled x-amz-bypass-governance-retention x-amz-checksum-algorithm
x-amz-checksum-mode x-amz-checksum-type x-amz-content-sha256 x-amz-copy-source x-amz-copy-source-if-match
x-amz-copy-source-if-modified-since x-amz-copy-source-if-none-match x-amz-copy-source-if-unmodified-since
x-amz-copy-source-range x-amz-copy-source-server-side-encryption-customer-algorithm
x-amz-copy-source-server-side-encryption-customer-key x-amz-copy-source-server-side-encryption-customer-key-md5
x-amz-date x-amz-decoded-content-length x-amz-expected-bucket-owner x-amz-grant-full-control x-amz-grant-read
x-amz-grant-read-acp x-amz-grant-write x-amz-grant-write-acp x-amz-max-parts x-amz-metadata-directive
x-amz-mp-object-size x-amz-object-attributes x-amz-object-lock-legal-hold x-amz-object-lock-mode
x-amz-object-lock-retain-until-date x-amz-object-ownership x-amz-part-number-marker x-amz-request-payer
x-amz-sdk-checksum-algorithm x-amz-security-token x-amz-server-side-encryption
x-amz-server-side-encryption-aws-kms-key-id x-amz-server-side-encryption-context
x-amz-server-side-encryption-customer-algorithm x-amz-server-side-encryption-customer-key
x-amz-server-side-encryption-customer-key-md5 x-amz-source-expected-bucket-owner x-amz-storage-class x-amz-tagging
x-amz-tagging-directive x-amz-trailer x-amz-transition-default-minimum-object-size x-amz-user-agent
x-amz-website-redirect-location
"""
SUPPORTED = frozenset(_SUPPORTED.split()) | CHECKSUM_HEADERS.keys()

# Of these, what nobody here knows is refused.
FAMILIES = (
    "x-amz-checksum-",
    "x-amz-copy-source-",
    "x-amz-grant-",
    "x-amz-if-",
    "x-amz-object-lock-",
    "x-amz-server-side-encryption-",
)
# What nearly every request has besides: most need one look.
_OF_HTTP = """
accept accept-encoding amz-sdk-invocation-id amz-sdk-request authorization cache-control connection
content-disposition content-encoding content-language content-length content-md5 content-type date expect expires host
if-match if-modified-since if-none-match if-unmodified-since range transfer-encoding user-agent
"""
_PASSED = SUPPORTED | IGNORED.keys() | frozenset(_OF_HTTP.split())
# What SDKs send by themselves, and what says no more than how a body comes or is to be served.
_ROUTINE = frozenset(
    {"x-amz-checksum-mode", "x-amz-content-sha256", "x-amz-date", "x-amz-decoded-content-length"}
    | {"x-amz-sdk-checksum-algorithm", "x-amz-security-token", "x-amz-trailer", "x-amz-user-agent"}
    | {name for name in _OF_HTTP.split() if not name.startswith("if-")}
    | CHECKSUM_HEADERS.keys()
)
# Whether headers ask for no feature: no condition, metadata, tag, grant, lock or key, and nothing unknown.
are_routine = _ROUTINE.issuperset


def check(headers: Mapping[str, str]) -> None:
    """Raises NotImplemented for a header that asks for what nobody here does."""
    if _PASSED.issuperset(headers):
        return
    for name, value in headers.items():
        if name in _PASSED:
            continue
        nothing = REFUSED.get(name)
        if nothing is None and not name.startswith(FAMILIES):
            continue
        if nothing and value.lower() == nothing.lower():
            continue
        raise CodedError(
            "NotImplemented",
            f"A header you provided implies functionality that is not implemented: {name[:100]}",
            Header=name[:100],
        )
