"""Parses HOLDFAST_VOLUMES, the list of all drives in the cluster.

    node{1...4}:9002/data/disk{1...4}       host, peer port, path; every node lists the same text
    10.0.0.1:9002/a [fd00::2]:9002/a        a list separated by spaces, IPv6 in brackets
    /data/disk{1...4}                       plain paths: a single-node cluster
    node{1...4}:9002/d{1...4} + node{5...8}:9002/d{1...8}
                                            pools of equal nodes; each node belongs to one
    bonn=node{1...2}:9002/d{1...4} kiel=node{3...4}:9002/d{1...4}
                                            sites: groups of nodes that can fail together

`{1...4}` is a range (`{01...12}` keeps leading zeros), and the leftmost range varies slowest. The order of the list
assigns drives to slots, so it is part of the cluster's identity. Sites can be added or changed at any time.
"""

from __future__ import annotations

import itertools
import os
import posixpath
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from hashlib import blake2b

from node.base.errors import ConfigError

MAX_VOLUMES = 4096
LOCAL_HOST = "local"
LOCAL_PORT = 9002  # only part of the name: a single node uses its listen addresses

POOL_MARK = "+"

_RANGE = re.compile(r"\{(\d{1,9})\.\.\.(\d{1,9})\}")
_ENTRY = re.compile(
    r"(?:\[(?P<v6>[0-9a-f:.]+)\]|(?P<host>[^:/\[\]]*)):(?P<port>[^:/]*)(?P<path>/.*)?"
)
_HOST = re.compile(r"[a-z0-9_]([a-z0-9_.-]*[a-z0-9_])?")
_SITE = re.compile(r"([^=/:\[\]]*)=(.*)")
_SITE_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Volume:
    """One drive: a directory on a node. `host` has no brackets, and `path` is absolute and normalized.

    `pool` is the zero-based index of the listed pool. `site` is "" if the list names no sites.
    """

    host: str
    port: int
    path: str
    pool: int = 0
    site: str = ""

    @property
    def node(self) -> str:
        return format_host_port(self.host, self.port)

    def __str__(self) -> str:
        return f"{self.node}{self.path}"


def format_host_port(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_volumes(text: str) -> tuple[Volume, ...]:
    """Returns the volumes of a list, in order. Raises ConfigError with the invalid entry and the remedy."""
    return parse_volume_entries(text.split())


def parse_volume_entries(entries: Iterable[str]) -> tuple[Volume, ...]:
    """Like `parse_volumes`, for a list that is already split, so that a path may contain spaces."""
    volumes: list[Volume] = []
    pool = 0
    for entry in entries:
        if entry == POOL_MARK:
            _require_nonempty_pool(volumes, pool)
            pool += 1
            continue
        site, drives = _split_site_prefix(entry)
        volumes.extend(
            replace(_parse_volume_entry(name, pool), site=site) for name in _expand_ranges(drives)
        )
        if len(volumes) > MAX_VOLUMES:
            raise ConfigError(f"more than {MAX_VOLUMES} drives: check {entry!r} for a typo")
    if not volumes:
        raise ConfigError("the list is empty")
    _require_nonempty_pool(volumes, pool)
    plain = [volume.host == LOCAL_HOST for volume in volumes]
    if any(plain) and not all(plain):
        raise ConfigError(
            f"{volumes[plain.index(True)].path!r} has no host: write host:port/path for every "
            "entry, or plain paths for every entry (single node)"
        )
    _reject_overlapping_paths(volumes)
    _reject_nodes_in_several_pools(volumes)
    _reject_inconsistent_sites(volumes)
    return tuple(volumes)


def make_entry_absolute(argument: str) -> str:
    """Returns a command-line argument as a list entry: a relative path becomes absolute."""
    names_host = re.match(r"[^/]*:", argument)
    return argument if names_host or argument == POOL_MARK else os.path.abspath(argument)


def node_names(volumes: Iterable[Volume]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(volume.node for volume in volumes))


def sites_by_node(volumes: Iterable[Volume]) -> dict[str, str]:
    """Returns the site of each node, or {} if the list names no sites."""
    return {volume.node: volume.site for volume in volumes if volume.site}


def volume_list_hash(volumes: Iterable[Volume]) -> int:
    """Returns a 56-bit hash of the list, which nodes compare in heartbeats."""
    text = "\n".join(
        f"{volume.pool} {volume}" + (f" {volume.site}" if volume.site else "") for volume in volumes
    )
    return int.from_bytes(blake2b(text.encode(), digest_size=7).digest(), "big")


def _split_site_prefix(entry: str) -> tuple[str, str]:
    """Splits 'bonn=node1:9002/data' into the site and the rest."""
    match = _SITE.fullmatch(entry)
    if match is None:
        return "", entry
    site = match[1].lower()
    if not _SITE_NAME.fullmatch(site):
        raise ConfigError(
            f"{entry!r}: {match[1]!r} is not a site name; use up to 32 letters, digits and -, "
            "as in bonn=node1:9002/data/disk1"
        )
    return site, match[2]


def _expand_ranges(entry: str) -> Iterator[str]:
    parts = _RANGE.split(entry)  # text, first, last, text, first, last, ..., text
    literals, bounds = parts[0::3], list(zip(parts[1::3], parts[2::3], strict=True))
    if any("{" in literal or "}" in literal for literal in literals):
        raise ConfigError(f"{entry!r}: a range is written {{1...4}}, with three dots and numbers")
    ranges, count = [], 1
    for first, last in bounds:
        if int(first) > int(last):
            raise ConfigError(
                f"{entry!r}: the range {{{first}...{last}}} counts down; swap its ends"
            )
        count *= int(last) - int(first) + 1
        if count > MAX_VOLUMES:
            raise ConfigError(f"{entry!r} names more than {MAX_VOLUMES} drives")
        padded = any(end.startswith("0") and len(end) > 1 for end in (first, last))
        width = max(len(first), len(last)) if padded else 0
        ranges.append([f"{number:0{width}d}" for number in range(int(first), int(last) + 1)])
    for numbers in itertools.product(*ranges):
        tail = (f"{number}{literal}" for number, literal in zip(numbers, literals[1:], strict=True))
        yield literals[0] + "".join(tail)


def _parse_volume_entry(entry: str, pool: int) -> Volume:
    if "://" in entry:
        raise ConfigError(f"{entry!r}: omit the scheme, as in node1:9002/data/disk1")
    if "," in entry:
        raise ConfigError(f"{entry!r}: separate entries with spaces, not with commas")
    if entry.startswith("/"):
        return Volume(
            host=LOCAL_HOST, port=LOCAL_PORT, path=_normalize_path(entry, entry), pool=pool
        )
    address, slash, path = entry.partition("/")
    match = _ENTRY.fullmatch(address.lower() + slash + path)
    if match is None:
        raise ConfigError(f"{entry!r}: write host:port/path, as in node1:9002/data/disk1")
    host = match["v6"] or match["host"]
    if match["v6"] is None and not _HOST.fullmatch(host):
        raise ConfigError(f"{entry!r}: {host!r} is not a host name")
    if host == LOCAL_HOST:
        raise ConfigError(
            f"{entry!r}: 'local' is reserved for single-node clusters; use another host name"
        )
    if (
        not match["port"].isascii()
        or not match["port"].isdigit()
        or not 0 < int(match["port"]) < 65536
    ):
        raise ConfigError(f"{entry!r}: the port must be a number from 1 to 65535")
    if match["path"] is None:
        raise ConfigError(f"{entry!r}: the path of the drive is missing, as in {entry}/data/disk1")
    path = _normalize_path(match["path"], entry)
    return Volume(host=host, port=int(match["port"]), path=path, pool=pool)


def _normalize_path(path: str, entry: str) -> str:
    if ".." in path.split("/"):
        raise ConfigError(f"{entry!r}: write the path without '..'")
    normal = "/" + posixpath.normpath(path).lstrip("/")
    if normal == "/":
        raise ConfigError(f"{entry!r}: the root directory cannot be a drive; use a subdirectory")
    return normal


def _require_nonempty_pool(volumes: list[Volume], pool: int) -> None:
    if not volumes or volumes[-1].pool != pool:
        raise ConfigError(f"{POOL_MARK!r} separates two pools: list drives on both sides of it")


def _reject_nodes_in_several_pools(volumes: list[Volume]) -> None:
    pool_index_for_key: dict[str, int] = {}
    for volume in volumes:
        if pool_index_for_key.setdefault(volume.node, volume.pool) != volume.pool:
            raise ConfigError(
                f"{volume.node} is listed in two pools: all drives of a node must be in one "
                "pool. Add new nodes to expand a cluster"
            )


def _reject_inconsistent_sites(volumes: list[Volume]) -> None:
    site_of: dict[str, str] = {}
    for volume in volumes:
        if site_of.setdefault(volume.node, volume.site) != volume.site:
            raise ConfigError(f"{volume.node} is listed at two sites: a node can be at only one")
    if len({bool(site) for site in site_of.values()}) > 1:
        without = next(node for node, site in site_of.items() if not site)
        raise ConfigError(
            f"{without} has no site and other nodes have one: name a site for every node, or for none"
        )


def _reject_overlapping_paths(volumes: list[Volume]) -> None:
    """Rejects duplicate and nested drive directories, which would turn one failure into two."""
    seen: set[tuple[str, str]] = set()
    for volume in volumes:
        if (volume.node, volume.path) in seen:
            raise ConfigError(f"{volume} is listed twice")
        seen.add((volume.node, volume.path))
    for volume in volumes:
        parent = posixpath.dirname(volume.path)
        while parent != "/":
            if (volume.node, parent) in seen:
                raise ConfigError(f"{volume} is inside another drive, {volume.node}{parent}")
            parent = posixpath.dirname(parent)
