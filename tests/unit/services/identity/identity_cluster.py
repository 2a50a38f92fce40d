"""Identity services of several nodes that share one in-memory document store, on virtual time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from iam import directory as ops
from iam.errors import IamError
from iam.model import ACCOUNT_ID, Directory
from iam.sigv4 import RequestParts, sign_headers
from node.base.errors import HoldfastError, QuorumLost
from node.runtime.guard.guard import Guard
from node.runtime.interfaces import Clock
from node.services.documents.store import DocumentConflict, DocumentCorrupt, SystemDocument
from node.services.identity.announcements import confirms_version, encode_version_announcement
from node.services.identity.directory_encryption import DirectoryCipher, KeyEncryptionKeys
from node.services.identity.directory_log import segment_name
from node.services.identity.interfaces import LogSegments
from node.services.identity.key_usage import KeyUsageTracker
from node.services.identity.replica import DirectoryReplica
from node.services.identity.service import IdentityService
from tests.fakes.virtual_time import LoopClock, SeededRng

ROOT_USER, ROOT_PASSWORD, REGION = "root-user", "root-password", "us-east-1"
CLUSTER_ID = b"cluster-id-0123"
KEKS = KeyEncryptionKeys(own=(b"k" * 32,))  # deriving a real key takes 0.2 s
CORRUPT = b"fails its checksum"  # as the data of a stored document
NOW_S = 1_700_000_000.0


async def change(
    identity: IdentityService,
    operation: Callable[..., Directory],
    *args: Any,
    deadline: float,
    **named: Any,
) -> None:
    """Commits an operation of the `iam` library to the default account, as the APIs do."""
    await identity.directory_writer.modify_account(
        ACCOUNT_ID, lambda directory: operation(directory, *args, **named), deadline=deadline
    )


async def create_user(identity: IdentityService, name: str, *, deadline: float) -> None:
    await change(identity, ops.add_user, name, now_s=NOW_S, deadline=deadline)


class MemoryDocumentStore:
    """In-memory document store. Raises QuorumLost unless `reachable`, and never responds if `hanging`."""

    may_have_reverted = False

    def __init__(self) -> None:
        self.documents: dict[str, SystemDocument] = {}
        self.reachable = True
        self.hanging = False
        self.delay_s = 0.002
        self.reads = 0
        self.bytes_read = self.bytes_written = self.writes = 0
        self.before_write: Callable[[], None] = lambda: None
        # Called with "write", "written", "delete" or "deleted", and the document's name.
        self.on_step: Callable[[str, str], None] = lambda step, name: None

    async def read(self, name: str, *, deadline: float) -> SystemDocument | None:
        self.reads += 1
        await self._answer()
        found = self.documents.get(name)
        if found and found.data == CORRUPT:
            raise DocumentCorrupt(name, found.version)
        self.bytes_read += len(found.data) if found else 0
        return found

    async def write(
        self, name: str, data: bytes, *, expected: int | None, deadline: float
    ) -> SystemDocument:
        await self._answer()
        self.before_write()
        self.on_step("write", name)
        found = self.documents.get(name)
        there = found.version if found else 0
        if expected is not None and there != expected:
            raise DocumentConflict(f"{there} is there")
        self.documents[name] = SystemDocument(data, there + 1, 0)
        self.writes += 1
        self.bytes_written += len(data)
        self.on_step("written", name)
        return self.documents[name]

    async def delete(self, name: str, *, expected: int | None, deadline: float) -> None:
        assert expected is None
        await self._answer()
        self.on_step("delete", name)
        self.documents.pop(name, None)
        self.on_step("deleted", name)

    async def _answer(self) -> None:
        if self.hanging:
            await asyncio.Event().wait()
        if not self.reachable:
            raise QuorumLost("too few drives")
        await asyncio.sleep(self.delay_s)


class MemoryCopies:
    """Implements `DirectoryCopyStore` in memory. The data survives a node restart."""

    is_writable = True

    def __init__(self) -> None:
        self.data = b""
        self.segments: dict[str, bytes] = {}
        self.working = True
        self.write_s = 0.0

    async def read(self) -> tuple[bytes, ...]:
        return (self.data,) if self.working and self.data else ()

    async def read_segment(
        self, name: str, decode: Callable[[bytes], Any], *, check_all: bool = False
    ) -> Any:
        with contextlib.suppress(IamError, KeyError):
            return decode(self.segments[name]) if self.working else None

    async def write(self, version: int, data: bytes, segments: LogSegments | None = None) -> None:
        if self.write_s:
            await asyncio.sleep(self.write_s)
        kept = {}
        with contextlib.suppress(HoldfastError, IamError):
            for number in segments.numbers if segments else ():
                name = segment_name(segments.origin, number)
                kept[name] = self.segments.get(name) or await segments.fetch(number)
            if self.working:
                self.data, self.segments = data, kept


@dataclass
class RecordingMetrics:
    """Records the identity metrics."""

    reads_s: list[float] = field(default_factory=list)
    timeouts: int = 0
    version: int = -1
    lag_s: float = -1.0

    def record_config_read(self, operation: str, seconds: float) -> None:
        assert operation == "iam"
        self.reads_s.append(seconds)

    def count_config_timeout(self, operation: str) -> None:
        assert operation == "iam"
        self.timeouts += 1

    def set_identity_version(self, v: int) -> None:
        self.version = v

    def set_identity_lag(self, s: float) -> None:
        self.lag_s = s


class Node:
    def __init__(
        self,
        world: IdentityCluster,
        name: str,
        keks: KeyEncryptionKeys,
        password: str = ROOT_PASSWORD,
    ) -> None:
        self.world, self.name = world, name
        self.seen = RecordingMetrics()
        self.published = 0
        self.drives = world.open_copies(name)
        clock, rng = world.clock, SeededRng(len(world.nodes) + 1)
        self.replica = DirectoryReplica(
            len(world.names),
            world.store,
            self.drives,
            self,
            DirectoryCipher(keks, CLUSTER_ID, rng),
            Guard(clock, rng),
            clock,
            rng,
            self.seen,
            self.publish,
            self.highest_seen,
            lambda level: tuple(world.old),
            lambda: world.is_finalized and not world.old,
            world.discarded_version,
        )
        uses = KeyUsageTracker(world.store, clock, lambda: self.replica.uses_log)
        self.identity = IdentityService(
            ROOT_USER, password, REGION, self.replica, keks, clock, rng, uses
        )

    def publish(self, name: str, version: int) -> None:
        assert name == "identity"
        self.published = version

    def highest_seen(self) -> int:
        others = [
            n for n in self.world.nodes.values() if n is not self and n.name not in self.unreachable
        ]
        return max((node.published for node in others), default=0)

    @property
    def unreachable(self) -> set[str]:
        offline = self.world.offline
        return set(self.world.names) if self.name in offline else offline

    async def broadcast(self, version: int, *, needed: int, deadline: float) -> int:
        """Implements `VersionBroadcaster` with direct calls."""
        done = 0
        for node in self.world.nodes.values():
            if node is self or node.name in self.unreachable or node.name in self.world.unnotified:
                continue
            try:
                answer = await node.identity.handle_version_announcement(
                    encode_version_announcement(version), deadline
                )
            except HoldfastError:
                continue
            done += confirms_version(answer, version)
        return done


class IdentityCluster:
    """A cluster of identity services. `offline` nodes are cut off; `unnotified` nodes miss announcements."""

    def __init__(
        self, nodes: int = 4, keks: KeyEncryptionKeys = KEKS, clock: Clock | None = None
    ) -> None:
        self.clock: Clock = clock or LoopClock()
        self.store = MemoryDocumentStore()
        self.drives: dict[str, MemoryCopies] = {}
        self.offline: set[str] = set()
        self.unnotified: set[str] = set()
        self.old: list[str] = []  # nodes that run an older version
        self.is_finalized = True
        self.discarded_version: int | None = None
        self.names = tuple(f"node{number}:9002" for number in range(1, nodes + 1))
        self.nodes: dict[str, Node] = {}
        for name in self.names:
            self.restart(name, keks)

    def open_copies(self, name: str) -> Any:
        return self.drives.setdefault(name, MemoryCopies())

    def restart(
        self, name: str, keks: KeyEncryptionKeys = KEKS, password: str = ROOT_PASSWORD
    ) -> Node:
        self.nodes[name] = Node(self, name, keks, password)
        return self.nodes[name]

    def identity(self, number: int = 1) -> IdentityService:
        return self.nodes[self.names[number - 1]].identity

    def node(self, number: int) -> Node:
        return self.nodes[self.names[number - 1]]

    def by(self, seconds: float) -> float:
        return self.clock.monotonic() + seconds

    async def new_key(self, user: str, number: int = 1) -> tuple[str, str]:
        """Creates a user with an access key, and returns the key id and secret."""
        identity = self.identity(number)
        key = identity.directory_writer.new_access_key()
        await change(identity, ops.add_user, user, now_s=self.clock.now(), deadline=self.by(5))
        await change(identity, ops.add_access_key, user, key, deadline=self.by(5))
        return key.id, key.secret

    def request(self, access_key: str, secret: str, method: str = "GET") -> RequestParts:
        headers = {"host": "127.0.0.1:9000"}
        added = sign_headers(
            method,
            "/bucket/key",
            (),
            headers,
            access_key,
            secret,
            REGION,
            self.clock.now(),
            "UNSIGNED-PAYLOAD",
        )
        pairs = [(n.encode(), v.encode()) for n, v in (headers | added).items()]
        return RequestParts(method, b"/bucket/key", b"", pairs)
