"""Finds the data keys of encrypted objects, from the identities on the drives, the clients' keys or Vault."""

from __future__ import annotations

import asyncio
import base64
import contextlib
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from typing import cast

import msgspec
from prometheus_client import CollectorRegistry

from iam import master_keys, rows, stored
from iam.entities import ACCOUNT_ID, MasterKey
from iam.errors import IamError
from iam.secrets import derive_kek, unwrap_key
from node.app.launch import secrets_file
from node.app.recovery.folders import Folder
from node.app.recovery.messages import Request, Unrecoverable
from node.app.recovery.watch import Watch
from node.base.config.minio_names import MINIO_DEFAULT
from node.base.errors import HoldfastError
from node.base.limits import DRIVE_MESSAGE_BYTES
from node.base.model.encryption import CONTEXT, KEY_ID, KEY_MD5, VAULT_PREFIX, WRAPPED
from node.base.protocol.record import Record
from node.runtime.network.http_client import HttpClient
from node.runtime.network.verification import trust_authorities
from node.runtime.observe.metrics.identity import VaultMetrics
from node.runtime.system.file_threads import FileThreads
from node.runtime.system.system_resources import SystemClock, SystemRng
from node.services.encryption import KeyRing
from node.services.identity import directory_encryption as envelope
from node.services.identity.directory_log import Head, Segment, decode_log_record, segment_name
from node.services.identity.directory_store import SEGMENT_PREFIX
from node.services.identity.kms.client import VaultTransitClient
from node.services.identity.kms.keys import VaultKeyRing
from node.storage_engine.folder_files import IDENTITY_LOG, IDENTITY_NAME, SECRETS_NAME

_MASTER_KEY_ROWS = rows.row_key(ACCOUNT_ID, rows.MASTER_KEYS.table)


class KeyFinder:
    """The keys of one store. `read_documents` returns all readable contents of a document in the system bucket."""

    def __init__(
        self,
        request: Request,
        cluster_id: str,
        folders: Sequence[Folder],
        watch: Watch,
        read_documents: Callable[[str], list[bytes]],
        stack: contextlib.ExitStack,
    ) -> None:
        self._request = request
        self._cluster_id = bytes.fromhex(cluster_id or request.cluster_id)
        self._folders = [each for each in folders if each.cluster_id in ("", cluster_id)]
        self._watch, self._read_documents, self._stack = watch, read_documents, stack
        self._master_keys: dict[str, set[MasterKey]] = {}  # diverged copies may reuse a name
        self._unread_keys = self._find_master_keys()

    def find_data_key(self, record: Record) -> bytes:
        """Raises Unrecoverable."""
        system = record.system
        wrapped, context = base64.b64decode(system[WRAPPED]), system.get(CONTEXT, "")
        if KEY_MD5 in system:
            for key in self._request.customer_keys:
                with contextlib.suppress(IamError):
                    return unwrap_key(key, wrapped)
            raise Unrecoverable(
                f"it is encrypted with the client's key with the MD5 {system[KEY_MD5]}: add --sse-c-key-file"
            )
        if (name := system[KEY_ID]).startswith(VAULT_PREFIX):
            return self._unwrap_with_vault(name, wrapped, context)
        if not self._cluster_id:
            raise Unrecoverable(
                "it is encrypted, and no drive has the cluster id: add --cluster-id"
            )
        while True:
            for master in self._master_keys.get(name, ()):
                if (opened := master_keys.unwrap(master, wrapped, context)) is not None:
                    return opened
            if (found := next(self._unread_keys, None)) is None:
                raise Unrecoverable(
                    f"its master key {name} cannot be read: set HOLDFAST_CLUSTER_SECRET to the "
                    "store's secret or, if it had none, HOLDFAST_ROOT_PASSWORD"
                )
            self._master_keys.setdefault(found.name, set()).add(found)

    def _derive_keks(self) -> Iterator[bytes]:
        """Yields them one by one, because each derivation is slow."""
        files = []
        for folder in self._folders:
            if not folder.names.isdisjoint(secrets_file.FILE_NAMES):
                with contextlib.suppress(OSError), self._watch(f"{folder.path}/{SECRETS_NAME}"):
                    files += [copy.values for copy in secrets_file.read_copies(folder.path)]
        yield from {bytes.fromhex(kek) for f in files if (kek := f.get(secrets_file.PASSWORD_KEK))}
        found = (file.get(name) for name in ("cluster_secret", "root_password") for file in files)
        for secret in dict.fromkeys((*self._request.secrets, *found, MINIO_DEFAULT)):
            if secret:
                yield derive_kek(secret, self._cluster_id)

    def _read_files(self, name: str) -> Iterator[bytes]:
        for folder in self._folders:
            if name.partition("/")[0] in folder.names:
                yield self._watch.read(f"{folder.path}/{name}", DRIVE_MESSAGE_BYTES)

    def _find_master_keys(self) -> Iterator[MasterKey]:
        documents = set(self._read_documents(envelope.DOCUMENT))
        for copy in self._read_files(IDENTITY_NAME):
            with contextlib.suppress(IamError):
                documents.add(envelope.extract_document(copy))
        for kek in self._derive_keks():
            keks = envelope.KeyEncryptionKeys(own=(kek,))
            cipher = envelope.DirectoryCipher(keks, self._cluster_id, SystemRng())
            for document in documents:
                with contextlib.suppress(IamError):
                    if not (opened := cipher.decrypt(document, None)).is_head:
                        yield from stored.decode(opened.plain).master_keys
                        continue
                    for encoded in self._read_log(cipher, opened):
                        for row, value in msgspec.msgpack.decode(encoded).items():
                            if value and row.startswith(_MASTER_KEY_ROWS):
                                yield rows.MASTER_KEYS.decode(value)

    def _read_log(
        self, cipher: envelope.DirectoryCipher, opened: envelope.DecryptedDocument
    ) -> Iterator[bytes]:
        """Yields the encoded rows of the identity log. Unlike a node, it goes on past a lost segment."""
        head = decode_log_record(opened.plain, Head)
        yield from (change.rows for change in head.changes)
        for number in range(head.first, head.end):
            name = segment_name(head.origin, number)
            copies = self._read_files(f"{IDENTITY_LOG}/{name}")
            for data in {*self._read_documents(SEGMENT_PREFIX + name)}.union(copies):
                with contextlib.suppress(IamError):
                    plain = cipher.decrypt_segment(data, name, opened.data_key)
                    segment = decode_log_record(plain, Segment)
                    yield segment.copied_rows
                    yield from (change.rows for change in segment.changes)

    def _unwrap_with_vault(self, name: str, wrapped: bytes, context: str) -> bytes:
        if not (self._request.vault and self._request.vault_token_file):
            raise Unrecoverable(
                f"its master key {name} is in Vault: set HOLDFAST_VAULT and HOLDFAST_VAULT_TOKEN_FILE"
            )
        runner, ring = self._vault
        try:
            return runner.run(ring.unwrap(name, wrapped, context))
        except HoldfastError as error:
            raise Unrecoverable(f"its master key {name} cannot be used: {error}") from None

    @cached_property
    def _vault(self) -> tuple[asyncio.Runner, VaultKeyRing]:
        trust_authorities(self._request.authorities)
        runner, http, clock = (
            self._stack.enter_context(asyncio.Runner()),
            HttpClient(),
            SystemClock(),
        )
        request, metrics = self._request, VaultMetrics(CollectorRegistry())
        client = VaultTransitClient(
            request.vault, request.vault_token_file, http.send, FileThreads(), clock, metrics
        )
        no_other_keys = cast("KeyRing", None)  # it is asked only for Vault's keys
        return runner, VaultKeyRing(no_other_keys, client, lambda _: True, clock, SystemRng())
