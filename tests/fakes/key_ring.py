"""A key ring for tests that have no IAM directory to hold master keys."""

from node.base import errors


class PlaintextKeyRing:
    """Implements `KeyRing` without encryption. Every key exists except "missing"."""

    async def wrap(self, key_id: str, key: bytes, context: str) -> tuple[str, bytes]:
        if key_id == "missing":
            raise errors.CodedError("KMS.NotFoundException", "Key 'missing' does not exist")
        return key_id or "holdfast", key[::-1] + context.encode()

    async def unwrap(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        assert wrapped[32:] == context.encode()
        return wrapped[:32][::-1]

    async def rewrap(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        return wrapped

    async def check_can_unwrap(self, key_id: str, wrapped: bytes) -> None:
        """Keys are never withdrawn."""
