"""The storage classes that a client may request for a new object.

Every new object is stored in the same way. AWS's names are accepted because applications send them by default, and
the object is then reported as STANDARD, which it is: a client that sees GLACIER would refuse to download it. Only
REDUCED_REDUNDANCY is kept as a label, as MinIO keeps it; such an object has the usual parity.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from node.base.errors import CodedError
from node.base.protocol.record import CLASS_HEADER

REDUCED = "REDUCED_REDUNDANCY"
_OF_AWS = frozenset(
    {"STANDARD", REDUCED, "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING"}
    | {"GLACIER", "GLACIER_IR", "DEEP_ARCHIVE"}
)


def parse_storage_class(headers: Mapping[str, str], cold: Collection[str]) -> dict[str, str]:
    """Returns the header to store for the requested class, if any. `cold` names the configured cold classes."""
    name = headers.get(CLASS_HEADER, "STANDARD")
    if name not in _OF_AWS:
        message = "The storage class you specified is not valid"
        if name in cold:
            message += f": only a lifecycle rule can move an object to {name}"
        raise CodedError("InvalidStorageClass", message)
    return {CLASS_HEADER: name} if name == REDUCED and name not in cold else {}
