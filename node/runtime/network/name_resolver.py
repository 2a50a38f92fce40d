"""Looks up host names so that a slow or absent DNS server delays nothing that has worked before.

Lookups use the system's resolver, which knows /etc/hosts, search domains and NSS modules, but cannot be cancelled. In a
thread pool, one unanswered name would therefore take every thread. Here each lookup has its own thread, callers share
it, and an answer that comes too late for them serves the next caller.

A peer's last good addresses are used without waiting, and whatever error DNS reports: the handshake detects a wrong
node, and links retry. Other servers may not authenticate themselves, so their callers wait briefly for a current
answer, and fail if the name no longer exists.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import math
import socket
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from node.runtime.system.scheduling import resolve_if_pending

LOOKUP_TIMEOUT_S = 8.0  # the C library tries the second DNS server after 5 s
REFRESH_WAIT_S = 0.5  # for a current answer, if an older one exists
REUSE_S = 1.0  # an answer or error is reused for this long
# A hung lookup must not hide a peer's new address, so further ones start beside it.
LOOKUPS_PER_PEER = 4
OVERLAP_AFTER_S = 5.0
MAX_NAMES = 256  # besides those of peers

_NO_SUCH_NAME = (socket.EAI_NONAME, socket.EAI_NODATA)

Addresses = tuple[str, ...]
# For each name: when its lookup began on the monotonic clock, the addresses, and whether it is a peer's.
AddressTable = dict[str, tuple[float, Addresses, bool]]


@dataclass(frozen=True, slots=True)
class NameChange:
    """A name began to fail with `error`, works again, or is a peer's and has new addresses."""

    host: str
    addresses: Addresses
    error: str
    is_peer: bool


@dataclass(slots=True)
class _Name:
    is_peer: bool = False
    addresses: Addresses = ()
    found_at: float = -math.inf  # when the lookup that returned them began
    version: int = 0
    error: tuple[int, str] | None = None  # of the latest lookup
    is_deleted: bool = False  # DNS denied the name after it returned the addresses
    is_failure_reported: bool = False
    running: int = 0
    started_at: float = -math.inf
    finished_at: float = -math.inf
    waiters: set[asyncio.Future[None]] = field(default_factory=set)


def is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def split_host_port(address: str) -> tuple[str, str]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), port


def _query_system(host: str) -> Addresses:
    found = (each[4] for each in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))
    # A link-local IPv6 address needs its interface.
    texts = (f"{a[0]}%{a[3]}" if len(a) == 4 and a[3] else str(a[0]) for a in found)
    return tuple(dict.fromkeys(texts))


class NameResolver:
    """Resolves and remembers names. Any thread may call the methods; `on_change` runs under the lock, on any thread."""

    def __init__(
        self,
        query: Callable[[str], Addresses] = _query_system,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self.on_change: Callable[[NameChange], object] = lambda _change: None
        self._query = query
        self._now = now
        self._names: dict[str, _Name] = {}
        self._version = 0
        self._lock = threading.Lock()

    async def resolve(self, host: str) -> Addresses:
        """Returns the addresses of a server other than a peer. Raises socket.gaierror."""
        if is_ip_address(host):
            return (host,)
        name = self._refresh(host, is_peer=False)
        if not name.addresses or name.is_deleted:
            await self._wait_for_lookup(name, LOOKUP_TIMEOUT_S)
        elif name.error is None:
            await self._wait_for_lookup(name, name.started_at + REFRESH_WAIT_S - self._now())
        if not name.addresses or name.is_deleted:
            raise _build_error(host, name)
        return name.addresses

    async def resolve_peer(self, host: str, timeout_s: float = LOOKUP_TIMEOUT_S) -> Addresses:
        """Returns a node's addresses, and waits only if none is known. Raises socket.gaierror."""
        if is_ip_address(host):
            return (host,)
        name = self._refresh(host, is_peer=True)
        if not name.addresses:
            await self._wait_for_lookup(name, timeout_s)
        if not name.addresses:
            raise _build_error(host, name)
        return name.addresses

    def resolve_peer_nowait(self, host: str) -> Addresses:
        """Returns a node's known addresses, if any, and refreshes them in the background."""
        return (host,) if is_ip_address(host) else self._refresh(host, is_peer=True).addresses

    def record_caller(self, host: str, address: str) -> None:
        """Records where an authenticated peer called from, so that a node that starts without DNS can call back.

        NAT may have changed the address, so it never replaces a lookup's answer.
        """
        if is_ip_address(host):
            return
        address = str(getattr(ipaddress.ip_address(address), "ipv4_mapped", None) or address)
        self.merge({host: (-math.inf, (address,), True)})

    # ---- sharing between a node's processes ---------------------------------------------------------
    def export(self, after_version: int = 0) -> tuple[AddressTable, int]:
        """Returns the addresses that changed after a version, and the current version."""
        with self._lock:
            changed = {
                host: (name.found_at, name.addresses, name.is_peer)
                for host, name in self._names.items()
                if name.version > after_version
            }
            return changed, self._version

    def merge(self, table: Mapping[str, tuple[float, Addresses, bool]]) -> None:
        """Takes over the addresses of another process, except where this one has later ones."""
        for host, (found_at, addresses, is_peer) in table.items():
            with self._lock, contextlib.suppress(socket.gaierror):
                name = self._find_or_add(host, is_peer)
                if found_at >= name.found_at:
                    before = name.addresses
                    self._store(name, addresses, found_at)
                    _wake_waiters(name)
                    if _has_moved(name, before) and found_at > -math.inf:
                        name.error, name.is_failure_reported = None, False
                        self.on_change(NameChange(host, addresses, "", is_peer=True))

    # ---- lookups ------------------------------------------------------------------------------------
    def _refresh(self, host: str, *, is_peer: bool) -> _Name:
        """Starts a lookup if one is due."""
        with self._lock:
            name, now = self._find_or_add(host, is_peer), self._now()
            if name.running >= (LOOKUPS_PER_PEER if is_peer else 1):
                return name
            is_awaited = name.running and name.started_at > name.finished_at
            if now < (
                name.started_at + OVERLAP_AFTER_S if is_awaited else name.finished_at + REUSE_S
            ):
                return name
            name.running += 1
            name.started_at = now
        try:
            threading.Thread(
                target=self._look_up, args=(host, name, now), name=f"lookup {host}", daemon=True
            ).start()
        except RuntimeError as error:  # the process has too many threads
            self._finish(host, name, now, (), (socket.EAI_AGAIN, str(error)))
        return name

    def _find_or_add(self, host: str, is_peer: bool) -> _Name:
        name = self._names.pop(host, None)
        if name is None and not is_peer:
            self._make_room()
        name = self._names[host] = name or _Name()  # keeps the most recently used last
        name.is_peer |= is_peer
        return name

    def _make_room(self) -> None:
        """Limits the names with and without addresses separately, so that failing names displace no others."""
        others = {host: name for host, name in self._names.items() if not name.is_peer}
        for is_known in (True, False):
            group = [host for host, name in others.items() if bool(name.addresses) is is_known]
            idle = [host for host in group if not others[host].running]
            excess = max(0, len(group) + 1 - MAX_NAMES)
            if excess > len(idle):
                raise socket.gaierror(socket.EAI_AGAIN, "too many name lookups are unanswered")
            for host in idle[:excess]:
                del self._names[host]

    def _look_up(self, host: str, name: _Name, began: float) -> None:
        addresses: Addresses = ()
        failure = None
        try:
            addresses = self._query(host)
        except OSError as error:
            failure = (error.errno or socket.EAI_AGAIN, error.strerror or str(error))
        except ValueError:
            failure = (socket.EAI_NONAME, "not a valid host name")
        finally:
            self._finish(host, name, began, addresses, failure)

    def _finish(
        self,
        host: str,
        name: _Name,
        began: float,
        addresses: Addresses,
        error: tuple[int, str] | None,
    ) -> None:
        with self._lock:
            name.running -= 1
            name.finished_at = self._now()
            before = name.addresses
            if addresses:
                name.error = None
            if began >= name.found_at:  # otherwise a later lookup has overtaken this one
                name.error = error
                name.is_deleted |= error is not None and error[0] in _NO_SUCH_NAME
                if addresses:
                    self._store(name, addresses, began)
            _wake_waiters(name)
            # Without a fallback, the caller gets the error and reports it.
            falls_back = bool(name.error and before and (name.is_peer or not name.is_deleted))
            has_recovered = name.is_failure_reported and name.error is None
            has_moved = _has_moved(name, before)
            if has_moved or has_recovered or (falls_back and not name.is_failure_reported):
                name.is_failure_reported = falls_back
                reason = name.error[1] if name.error else ""
                self.on_change(NameChange(host, name.addresses, reason, name.is_peer))

    def _store(self, name: _Name, addresses: Addresses, found_at: float) -> None:
        if set(addresses) != set(name.addresses) or name.found_at == -math.inf < found_at:
            name.version = self._version = self._version + 1
        name.is_deleted &= found_at == name.found_at
        name.addresses, name.found_at = addresses, found_at

    async def _wait_for_lookup(self, name: _Name, timeout_s: float) -> None:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        with self._lock:
            if not name.running or timeout_s <= 0:
                return
            name.waiters.add(waiter)
        try:
            await asyncio.wait((waiter,), timeout=timeout_s)
        finally:
            with self._lock:
                name.waiters.discard(waiter)


def _wake_waiters(name: _Name) -> None:
    for waiter in name.waiters:
        with contextlib.suppress(RuntimeError):  # its loop is closed
            waiter.get_loop().call_soon_threadsafe(resolve_if_pending, waiter)


def _has_moved(name: _Name, before: Addresses) -> bool:
    return name.is_peer and bool(before) and set(before) != set(name.addresses)


def _build_error(host: str, name: _Name) -> socket.gaierror:
    code, reason = name.error or (socket.EAI_AGAIN, "the lookup timed out")
    return socket.gaierror(code, f"cannot resolve {host}: {reason}")


RESOLVER = NameResolver()  # this process's
