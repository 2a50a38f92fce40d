"""RPC errors, and the encoding of exceptions on the wire as a class name and a message."""

from __future__ import annotations

from node.base import errors
from node.base.errors import HoldfastError, TargetFailed, Unavailable


class PeerRefused(TargetFailed):
    """A peer connection was rejected. `reason` is one of the constants below, and the message gives the remedy."""

    def __init__(self, reason: str, message: str, *, current: int = 0) -> None:
        """For STALE_INCARNATION, `current` is the incarnation known to the rejecting node."""
        super().__init__(message)
        self.reason = reason
        self.current = current


WRONG_SECRET = "wrong_secret"
WRONG_TARGET = "wrong_target"
WRONG_ADDRESS = "wrong_address"
WRONG_PROTOCOL = "wrong_protocol"
TOO_OLD = "too_old"
STALE_INCARNATION = "stale_incarnation"
UNKNOWN_NODE = "unknown_node"
UNKNOWN_SESSION = "unknown_session"
BAD_MESSAGE = "bad_message"


def wrong_address_error(node: str, claimed: str, expected: str) -> PeerRefused:
    return PeerRefused(
        WRONG_ADDRESS,
        f"node {node} is at {expected}; it can move to {claimed} with its drives, "
        "once it has stopped there",
    )


def too_old_error(peer: str) -> PeerRefused:
    """Refuses a peer outside the upgrade window. Each side counts the other as offline, as in a network partition."""
    return PeerRefused(
        TOO_OLD,
        f"{peer} runs Holdfast 0.2.0 or older, which is too old to work with nodes newer than 0.3.0: "
        "stop all nodes and start them with the new version, or run 0.3.0 on every node first",
    )


def old_shard_format_error(peer: str) -> PeerRefused:
    return PeerRefused(
        TOO_OLD,
        f"{peer} was started with 0.3.0, which cannot read the shard format of this finalized cluster, "
        "and counts as offline",
    )


_NEED_ARGUMENTS = (
    errors.DriveFailed,
    errors.CodedError,
    errors.LatestIsDeleteMarker,
    errors.IsDeleteMarker,
)


# The error classes that can be rebuilt from a message alone, by name.
_CLASSES: dict[str, type[HoldfastError]] = {
    name: value
    for name, value in vars(errors).items()
    if isinstance(value, type) and issubclass(value, HoldfastError) and value not in _NEED_ARGUMENTS
}


def encode_error(error: BaseException) -> tuple[str, str]:
    """Returns (name, detail) for a handler's exception. An unexpected exception reveals only its type."""
    if isinstance(error, errors.DriveFailed):
        return "DriveFailed", _to_valid_utf8(f"{error.fault}\x1f{error.detail}")
    if isinstance(error, errors.CodedError):
        return "CodedError", _to_valid_utf8(f"{error.code}\x1f{error}")
    if isinstance(error, PeerRefused):
        current = f"\x1f{error.current}" if error.current else ""
        return "PeerRefused", _to_valid_utf8(f"{error.reason}\x1f{error}{current}")
    for cls in type(error).__mro__:
        if _CLASSES.get(cls.__name__) is cls:
            return cls.__name__, _to_valid_utf8(str(error))
    return "TargetFailed", f"internal error ({type(error).__name__})"


def _to_valid_utf8(message: str) -> str:
    return message.encode("utf-8", "backslashreplace").decode()


def decode_error(peer: str, name: str, detail: str) -> HoldfastError:
    """Rebuilds an error that a peer returned, with `answered` set to show that the peer is healthy."""
    error: HoldfastError
    head, _, tail = detail.partition("\x1f")
    if name == "DriveFailed":
        error = errors.DriveFailed(head, tail)
    elif name == "CodedError":
        error = errors.CodedError(head, tail)
    elif name == "PeerRefused":
        message, _, current = tail.partition("\x1f")
        incarnation = int(current) if current.isdecimal() and len(current) < 20 else 0
        error = PeerRefused(head, f"{peer}: {message}", current=incarnation)
    else:
        cls = _CLASSES.get(name, TargetFailed)
        if issubclass(cls, errors.ClientError):
            error = cls(detail)  # shown to clients, so it omits the peer's name
        else:
            kept = cls if issubclass(cls, Unavailable) else TargetFailed
            error = kept(f"{peer}: {detail}" if detail else peer)
    error.answered = True  # type: ignore[union-attr]
    return error
