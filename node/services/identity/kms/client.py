"""Client for the parts of Vault's HTTP API that a node uses. Maps Vault's errors to the node's."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urljoin, urlsplit

import msgspec

from iam.secrets import KEY_BYTES
from node.base.config import text_files
from node.base.errors import CodedError, DataCorrupt, HoldfastError, Unavailable, VaultUnavailable
from node.base.limits import KIB, MAX_TRANSIT_REDIRECTS, TRANSIT_BACKOFF_S
from node.base.model.encryption import VAULT_PREFIX
from node.runtime.interfaces import Clock, CpuExecutor
from node.runtime.network.http_client import HttpResponse
from node.runtime.observe.metrics.identity import VaultMetrics

TRANSIT_TIMEOUT_S = 3.0
MAX_TRANSIT_RESPONSE_BYTES = 64 * KIB
TRANSIT_CONCURRENCY = 8

# Vault's own pattern for key names, so no name leads to another path of its API.
_NAME = re.compile(r"\w([\w.-]*\w)?", re.ASCII)
_CIPHERTEXT = re.compile(r"vault:v(\d{1,9}):[A-Za-z0-9+/=]+", re.ASCII)


class VaultAccessDenied(VaultUnavailable):
    """Vault returned 403. This is retryable, because a new token may be written to the file at any time."""


class TokenRejected(VaultAccessDenied):
    """Vault reports that the token is invalid. Older Vault versions do not distinguish this from a policy denial."""


@dataclass(frozen=True, slots=True)
class DataKey:
    plaintext: bytes = field(repr=False)
    ciphertext: str


class TokenLease(msgspec.Struct, frozen=True):
    """The lifetime of a token in seconds. `expire_time` is None if the token never expires."""

    ttl: int
    creation_ttl: int = 0
    renewable: bool = False
    expire_time: str | None = None


class _DataKeyResponse(msgspec.Struct):
    plaintext: bytes
    ciphertext: str = ""


class _ListKeysResponse(msgspec.Struct):
    keys: tuple[str, ...]


class _VaultResponseBody(msgspec.Struct):
    data: object = None
    errors: list[str] = []


@dataclass(frozen=True, slots=True)
class _VaultResponse:
    status: int
    data: object
    reason: str

    def parse_data[T](self, kind: type[T]) -> T:
        """Returns the data of a successful response. Raises VaultUnavailable for any other."""
        if self.status == 403 and "invalid token" in self.reason:
            raise TokenRejected("Vault rejects the node's token, which has expired or was revoked")
        if self.status == 403:
            raise VaultAccessDenied("Vault denies the request")
        if self.status == 503 and "sealed" in self.reason:
            raise VaultUnavailable("Vault is sealed")
        if self.status != 200:
            raise VaultUnavailable(
                f"Vault returned status {self.status}: {self.reason or 'no reason'}"
            )
        try:
            return msgspec.convert(self.data, kind)
        except msgspec.ValidationError as error:
            raise VaultUnavailable(f"Vault's response is not as documented: {error}") from None


def transit_key_version(ciphertext: str) -> int:
    """Returns the version of the transit key that encrypted a data key. Raises DataCorrupt."""
    match = _CIPHERTEXT.fullmatch(ciphertext)
    if match is None:
        raise DataCorrupt("The stored encryption key of the object is corrupt.")
    return int(match[1])


class VaultTransitClient:
    """Client for a transit engine at an address such as https://vault.example.com:8200/v1/transit."""

    def __init__(
        self,
        address: str,
        token_file: str,
        request: Callable[..., Awaitable[HttpResponse]],
        files: CpuExecutor,
        clock: Clock,
        observer: VaultMetrics,
    ) -> None:
        self._engine = address.rstrip("/")
        self._tokens = address[: address.index("/v1/", len("https://"))] + "/v1/auth/token"
        self._token_file = Path(token_file)
        self._request = request
        self._files = files
        self._clock = clock
        self._observer = observer
        self._slots = asyncio.Semaphore(TRANSIT_CONCURRENCY)
        self._backoff_until = float("-inf")

    async def generate_data_key(self, name: str) -> DataKey:
        """Returns a new data key under the newest version of the transit key."""
        key = await self._call_key_endpoint("datakey/plaintext", name, {"bits": "256"})
        if not _CIPHERTEXT.fullmatch(key.ciphertext):
            raise VaultUnavailable("Vault returned a data key in an unknown format")
        return DataKey(key.plaintext, key.ciphertext)

    async def decrypt(self, name: str, ciphertext: str) -> bytes:
        return (
            await self._call_key_endpoint("decrypt", name, {"ciphertext": ciphertext})
        ).plaintext

    async def list_key_names(self) -> tuple[str, ...]:
        response = await self._send("GET", f"{self._engine}/keys?list=true")
        if response.status == 404 and not response.reason:  # Vault's form of an empty list
            return ()
        return response.parse_data(_ListKeysResponse).keys

    async def _call_key_endpoint(
        self, operation: str, name: str, body: dict[str, str]
    ) -> _DataKeyResponse:
        if not _NAME.fullmatch(name):
            raise _key_not_found_error(name)
        try:
            response = await self._send("POST", f"{self._engine}/{operation}/{name}", body)
            if response.status == 400:
                raise self._translate_error(name, body.get("ciphertext", ""), response.reason)
            key = response.parse_data(_DataKeyResponse)
        except VaultUnavailable as error:
            if type(error) is not VaultAccessDenied:
                self._observer.count_vault_failure("unavailable")
                raise
            self._observer.count_vault_failure("denied")
            raise VaultAccessDenied(
                f"Vault denies {operation}/{name} to the node's token: its policy lacks that path, "
                "or it has expired"
            ) from None
        if len(key.plaintext) != KEY_BYTES:
            raise VaultUnavailable("Vault returned a data key of the wrong length")
        return key

    def _translate_error(self, name: str, ciphertext: str, reason: str) -> HoldfastError:
        """Returns the error for a 400, which concerns this key alone and which a retry cannot change."""
        key_id = VAULT_PREFIX + name
        if "not found" in reason:
            if ciphertext:  # without stored data it is only a mistyped name
                self._observer.count_vault_failure("withdrawn")
            return _key_not_found_error(name)
        if ciphertext and ("too old" in reason or "too new" in reason):
            self._observer.count_vault_failure("withdrawn")
            why = (
                "it is below the key's min_decryption_version"
                if "too old" in reason
                else "the key was created again or restored from an older backup"
            )
            return CodedError(
                "KMS.DisabledException",
                f"Vault no longer decrypts with version {transit_key_version(ciphertext)} of key '{key_id}': {why}.",
            )
        if "authentication failed" in reason or "invalid ciphertext" in reason:
            return DataCorrupt(
                f"Vault cannot decrypt the stored encryption key of the object: either the key '{key_id}' "
                "was deleted and created again, or the stored key is corrupt."
            )
        return CodedError(
            "KMS.InvalidKeyUsageException", f"Vault cannot use the key '{key_id}': {reason}"
        )

    async def read_token(self) -> str:
        """Reads the file every time, because Vault Agent or an operator may replace the token."""
        try:
            token = (await self._files.run(text_files.read, self._token_file)).strip()
        except (OSError, ValueError) as error:
            reason = error.strerror if isinstance(error, OSError) else error
            raise VaultUnavailable(f"HOLDFAST_VAULT_TOKEN_FILE cannot be read: {reason}") from None
        if not re.fullmatch(r"[!-~]+", token):
            raise VaultUnavailable("HOLDFAST_VAULT_TOKEN_FILE does not contain a token")
        return token

    async def lookup_token(self) -> TokenLease:
        return (await self._send("GET", f"{self._tokens}/lookup-self")).parse_data(TokenLease)

    async def renew_token(self, seconds: int) -> None:
        """Asks for `seconds` explicitly, because Vault would otherwise repeat the length of the last renewal."""
        body = {"increment": f"{seconds}s"}
        (await self._send("POST", f"{self._tokens}/renew-self", body)).parse_data(object)

    async def _send(
        self, method: str, url: str, body: dict[str, str] | None = None
    ) -> _VaultResponse:
        """Sends a request. After a timeout, requests fail immediately for TRANSIT_BACKOFF_S so that they do not
        pile up.
        """
        timed_out = VaultUnavailable(f"Vault did not respond within {TRANSIT_TIMEOUT_S:g} s")
        async with self._slots:
            if self._clock.monotonic() < self._backoff_until:
                raise timed_out
            try:
                async with asyncio.timeout(TRANSIT_TIMEOUT_S):
                    response = await self._follow_redirects(method, url, body)
            except TimeoutError:
                self._backoff_until = self._clock.monotonic() + TRANSIT_BACKOFF_S
                raise timed_out from None
        try:
            document = msgspec.json.decode(response.body or b"{}", type=_VaultResponseBody)
        except msgspec.MsgspecError:
            raise VaultUnavailable(
                f"Vault returned status {response.status} without a JSON body"
            ) from None
        return _VaultResponse(
            response.status, document.data, " ".join("; ".join(document.errors).split())
        )

    async def _follow_redirects(
        self, method: str, url: str, body: dict[str, str] | None
    ) -> HttpResponse:
        """Follows the redirects with which a standby points to the active server."""
        headers = {"x-vault-token": await self.read_token(), "x-vault-request": "true"}
        data = b"" if body is None else msgspec.json.encode(body)
        for _ in range(1 + MAX_TRANSIT_REDIRECTS):
            try:
                response = await self._request(
                    method, url, headers, data, max_bytes=MAX_TRANSIT_RESPONSE_BYTES
                )
            except Unavailable as error:
                raise VaultUnavailable(f"Vault {error}") from None
            if response.status not in (307, 308):
                return response
            url = _resolve_redirect(url, response.headers.get("location", ""))
        raise VaultUnavailable(f"Vault redirected more than {MAX_TRANSIT_REDIRECTS} times")


def _resolve_redirect(url: str, location: str) -> str:
    try:
        target = urljoin(url, location)
    except ValueError:
        raise VaultUnavailable("Vault redirected to an invalid address") from None
    if urlsplit(target).scheme not in ("https", urlsplit(url).scheme):
        raise VaultUnavailable("Vault redirected to an address without TLS; correct its api_addr")
    return target


def _key_not_found_error(name: str) -> CodedError:
    return CodedError("KMS.NotFoundException", f"Key '{VAULT_PREFIX}{name[:100]}' does not exist")
