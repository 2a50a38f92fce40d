"""The node's exception hierarchy. Each condition that a caller must distinguish has its own class.

Class names are sent to peers and clients, and a class's docstring is the default message of its error.
"""

from __future__ import annotations


class HoldfastError(Exception):
    """Base class of all errors that the node raises deliberately."""


# ---- temporary failures ----
class Unavailable(HoldfastError):
    """The cluster is temporarily unable to do this; retry later."""

    retry_after_s: int = 1
    drives_full: bool = False  # free space is lacking, so retries fail until data is deleted


class DeadlineExceeded(Unavailable):
    """The operation timed out."""


class DataAtSource(Unavailable):
    """The version's data has not been copied from the source of its migration yet."""


class Shed(Unavailable):
    """The request was rejected before it started, because a concurrency or memory limit was reached."""


class TargetDown(Unavailable):
    """The target is offline or its circuit breaker is open. Nothing was sent."""


class TargetFailed(Unavailable):
    """The target reported a failure, or the connection to it broke. The request may have taken effect."""


class QuorumLost(Unavailable):
    """Too few drives or nodes responded for this operation. Nothing was acknowledged."""


class OutcomeUnknown(Unavailable):
    """A write was sent, but its outcome could not be determined in time. It may or may not be visible."""


class LockContended(Unavailable):
    """The lock was still held by another request after all retries."""


class PlacementChanged(Unavailable):
    """Objects are moving to other drives, and this node is still fetching the new placement."""


class PlacementRefused(PlacementChanged):
    """The drives know a newer layout, which this node is still fetching."""


class Undecided(Unavailable):
    """The newest write of the key is in doubt and could not be resolved now."""


class VaultUnavailable(Unavailable):
    """Vault is sealed or unreachable, or it refuses the node's token. Clients see the message."""


# ---- client errors ----
class ClientError(HoldfastError):
    """The request is invalid, or conflicts with the state of the resource."""

    code: str = "InvalidRequest"

    def __init__(self, message: str = "", **data: str) -> None:
        super().__init__(message or self.__doc__ or self.code)
        self.data = data


class CodedError(ClientError):
    """A client error with an S3 error code that has no class of its own."""

    def __init__(self, code: str, message: str = "", **data: str) -> None:
        super().__init__(message or code, **data)
        self.code = code


class NoSuchBucket(ClientError):
    """The specified bucket does not exist."""

    code = "NoSuchBucket"


class NoSuchKey(ClientError):
    """The specified key does not exist."""

    code = "NoSuchKey"


class NoSuchVersion(ClientError):
    """The specified version does not exist."""

    code = "NoSuchVersion"


class LatestIsDeleteMarker(NoSuchKey):
    """The specified key does not exist."""

    def __init__(self, key: str, version_id: str) -> None:
        """Reports that the current version is a delete marker."""
        super().__init__(key=key, **{"x-amz-delete-marker": "true", "x-amz-version-id": version_id})


class IsDeleteMarker(ClientError):
    """The specified method is not allowed against this resource."""

    code = "MethodNotAllowed"

    def __init__(self, version_id: str) -> None:
        """Reports that the requested version is a delete marker."""
        super().__init__(**{"x-amz-delete-marker": "true", "x-amz-version-id": version_id})


class NoSuchUpload(ClientError):
    """The specified multipart upload does not exist. It may have been aborted or completed."""

    code = "NoSuchUpload"


class BucketAlreadyExists(ClientError):
    """The bucket already exists and you own it."""

    code = "BucketAlreadyOwnedByYou"


class BucketNotEmpty(ClientError):
    """The bucket you tried to delete is not empty."""

    code = "BucketNotEmpty"


class PreconditionFailed(ClientError):
    """At least one of the preconditions you specified did not hold."""

    code = "PreconditionFailed"


class NotModified(ClientError):
    """Not modified."""

    code = "NotModified"


class InvalidRange(ClientError):
    """The requested range is not satisfiable."""

    code = "InvalidRange"


class InvalidPartNumber(InvalidRange):
    """The requested partnumber is not satisfiable."""

    code = "InvalidPartNumber"


class InvalidPart(ClientError):
    """One or more of the specified parts could not be found, or its ETag does not match."""

    code = "InvalidPart"


class InvalidPartOrder(ClientError):
    """The list of parts was not in ascending order."""

    code = "InvalidPartOrder"


class EntityTooSmall(ClientError):
    """Your proposed upload is smaller than the minimum allowed size."""

    code = "EntityTooSmall"


class EntityTooLarge(ClientError):
    """Your proposed upload exceeds the maximum allowed size."""

    code = "EntityTooLarge"


class DataCorrupt(ClientError):
    """Stored data failed an integrity check, and no intact copy is left. A retry cannot help, so this is not
    Unavailable: like other states of an object, it fails the requests for that object alone.
    """

    code = "DataCorrupt"


# ---- configuration and hardware ----
class ConfigError(HoldfastError):
    """The configuration is invalid. The message includes the remedy."""


class InvalidConfig(ConfigError):
    """The configuration is invalid. `problems` has one sentence per problem."""

    def __init__(self, problems: tuple[str, ...]) -> None:
        super().__init__("\n".join(problems))
        self.problems = problems


class CannotListen(ConfigError):
    """A listen address is unavailable, possibly because a previous process still uses it."""


class DriveFailed(TargetFailed):
    """A drive reported a fault. `fault` is a `node.base.protocol.drive_ops.DriveFault`."""

    def __init__(self, fault: str, detail: str = "") -> None:
        super().__init__(f"{fault}: {detail}" if detail else fault)
        self.fault = fault
        self.detail = detail


# Part of a NodeNeeded message, by which the command line knows that waiting would not help.
ALWAYS_NEEDED = "writes always need this node"
