"""Lists a source bucket in pages that are in byte order and hold every version of each of their keys.

A listing starts after a key and continues with the source's own markers, which are passed back unchanged.

SeaweedFS walks directories instead of sorting keys: it visits the directory `a/` before `a-b` and `a.txt`, and in a
versioned bucket it visits the key `a` after all three. When it truncates a page there, the page has gaps, and a version
listing never returns to them. For such a source, the few prefixes that can hold a gap are listed separately.

MinIO can end a listing early when it starts inside the directory `a/`: the keys of `a-b/` that it skips count
against the size of the page. So the end of such a listing is confirmed one directory at a time.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from node.base.errors import TargetFailed
from node.base.limits import MIB
from node.base.model.listings import FIRST_PAGE, ListRequest
from node.migration.listing_parser import ListingResponse, Markers, parse_page
from node.migration.source import SourcePage, Versions
from node.migration.source_versions import SourceVersion, assign_sort_keys
from node.services.buckets.listing import common_prefix
from node.services.remote_s3.client import RemoteBucket

MIGRATION_KEY_VERSIONS = 100_000  # per key; they are processed together
PLAIN = {"accept-encoding": "identity"}
_LISTING_BYTES = 16 * MIB
_PAGE = 1000
_SHORT_PAGE = 10  # for probing the first entries under a prefix
_MAX_REQUESTS = 10_000  # for one page, however little each response holds
_BEFORE_SLASH = tuple(map(chr, range(1, ord("/"))))
_SEAWEEDFS_ID = re.compile(r"[0-9a-f]{32}")


@dataclass(slots=True)
class _ListedRange:
    """The entries listed under a prefix, complete up to and including `until` (None: to the end)."""

    keys: dict[str, Versions] = field(default_factory=dict)
    prefixes: set[str] = field(default_factory=set)
    until: str | None = None

    def merge(self, other: _ListedRange) -> None:
        self.keys |= other.keys
        self.prefixes |= other.prefixes
        if other.until is not None and self.covers(other.until):
            self.until = other.until

    def filter_by_prefix(self, prefix: str) -> _ListedRange:
        """Returns the entries with this prefix, of a listing that started among them."""
        return _ListedRange(
            {key: versions for key, versions in self.keys.items() if key.startswith(prefix)},
            {name for name in self.prefixes if name.startswith(prefix)},
            self.until if self.until is not None and self.until.startswith(prefix) else None,
        )

    def covers(self, name: str) -> bool:
        return self.until is None or name <= self.until


class SourceLister:
    """Lists a source bucket in byte order. Strings compare by code point, which is the byte order of UTF-8."""

    def __init__(self, name: str, bucket: RemoteBucket, versioned: bool) -> None:
        self._name = name
        self._bucket = bucket
        self._versioned = versioned
        self._walks_directories = False

    async def list_page(self, request: ListRequest = FIRST_PAGE) -> SourcePage:
        prefix, after, delimiter = request.prefix, request.after, request.delimiter
        found = await self._list_prefix(prefix, after, delimiter, request.limit)
        keys: dict[str, Versions] = {}
        prefixes: set[str] = set()
        for name in sorted(filter(found.covers, {*found.keys, *found.prefixes})):
            if (group := common_prefix(name, prefix, delimiter)) is not None:
                prefixes.add(group)
            elif name in found.keys:
                keys[name] = found.keys[name]
        until = found.until
        if until is not None and (group := common_prefix(until, prefix, delimiter) or "") > after:
            until = group
        return SourcePage(keys, tuple(sorted(prefixes - {after})), until)

    async def find_live_prefixes(self, request: ListRequest) -> tuple[str, ...]:
        of_objects = SourceLister(self._name, self._bucket, versioned=False)
        return (await of_objects.list_page(request)).prefixes

    async def list_key_versions(self, key: str) -> Versions:
        limit = _SHORT_PAGE
        while True:
            found: dict[str, SourceVersion] = {}
            async for listing in self._iter_listing_responses(key, "", "/", limit):
                found |= {one.version: one for one in listing.versions if one.key == key}
                if len(found) > MIGRATION_KEY_VERSIONS:
                    raise TargetFailed(
                        f"{self._name} has more than {MIGRATION_KEY_VERSIONS} versions of {key}"
                    )
                last = max(listing.keys_and_prefixes, default=key)
                if listing.markers is None or (
                    last > key and self._has_listing_passed_key(key, last)
                ):
                    return assign_sort_keys(found.values())
                if last > key:
                    break  # the markers would skip the key, so only a longer page can reach it
            limit *= 10
            if limit > MIGRATION_KEY_VERSIONS:
                raise TargetFailed(f"{self._name} cannot list {key}: too many keys start with it")

    def _has_listing_passed_key(self, key: str, last: str) -> bool:
        return not (self._versioned and self._walks_directories) or last > key + "/"

    async def _list_prefix(
        self, prefix: str, after: str, delimiter: str, limit: int
    ) -> _ListedRange:
        found = await self._list_first_page(prefix, after, delimiter, limit)
        if not self._walks_directories:
            await self._add_keys_after_early_end(found, prefix, after, delimiter, limit)
            return found
        if not self._versioned and prefix.rpartition("/")[2] and after.startswith(prefix + "/"):
            # With the prefix a and a start inside a/, the source lists nothing beyond that directory.
            wider = await self._list_first_page(prefix[:-1], after, delimiter, limit)
            found = wider.filter_by_prefix(prefix)
        last = found.until or ""
        if not self._versioned:  # the source has left a/ behind when it starts after a-b
            for stem, following in _prefixes_where_orders_differ(after, prefix):
                if following != "/" and found.covers(stem + "/"):
                    found.merge(await self._list_prefix(stem + "/", "", delimiter, limit))
        for stem, following in _prefixes_where_orders_differ(last, prefix):
            if self._versioned and stem > after and found.covers(stem):
                found.keys.pop(stem, None)
                if versions := await self.list_key_versions(stem):
                    found.keys[stem] = versions
            if following == "/" and after < stem + "/":
                for sibling in await self._list_prefixes_before_slash(stem):
                    if found.covers(sibling) and _prefix_may_have_keys_after(sibling, after):
                        found.merge(await self._list_prefix(sibling, after, delimiter, limit))
        return found

    async def _add_keys_after_early_end(
        self, found: _ListedRange, prefix: str, after: str, delimiter: str, limit: int
    ) -> None:
        """Adds what follows `after` in each directory above it, with requests that start in no subdirectory."""
        if not after.startswith(prefix):
            return
        scopes = [prefix]
        scopes += [after[: at + 1] for at in range(len(prefix), len(after)) if after[at] == "/"]
        if len(scopes) == 1:
            return
        start = after
        for scope in reversed(scopes):
            if found.until is not None:
                return
            if common_prefix(scope, prefix, delimiter) is None:
                if start != after and (versions := await self.list_key_versions(start)):
                    found.keys[start] = versions
                found.merge(await self._list_first_page(scope, start, delimiter, limit))
            start = scope[:-1] + "0"  # the first possible key after this directory

    async def _list_first_page(
        self, prefix: str, after: str, delimiter: str, limit: int
    ) -> _ListedRange:
        """Returns the first response that has anything after `after`, with all versions of its last key."""
        start = after if after >= prefix else ""
        async for listing in self._iter_listing_responses(prefix, start, delimiter, limit):
            listed: dict[str, list[SourceVersion]] = {}
            for one in listing.versions:
                if one.key > after:
                    listed.setdefault(one.key, []).append(one)
            found = _ListedRange(
                {key: assign_sort_keys(versions) for key, versions in listed.items()},
                {name for name in listing.prefixes if _prefix_may_have_keys_after(name, after)},
            )
            if listing.markers is None:
                return found
            if (last := max(listing.keys_and_prefixes, default="")) > after:
                found.until = last
                if self._versioned and last in found.keys:
                    del found.keys[last]
                    if versions := await self.list_key_versions(last):
                        found.keys[last] = versions
                return found
        raise AssertionError("the last response has no markers")

    async def _list_prefixes_before_slash(self, stem: str) -> list[str]:
        """Returns the prefixes of the keys that sort between `stem` and its directory."""
        listing = await self._request_page(stem, (), "/", _SHORT_PAGE)
        if listing.markers is not None and max(listing.keys_and_prefixes, default="") <= stem + "/":
            return [stem + character for character in _BEFORE_SLASH]
        starts = {name[: len(stem) + 1] for name in listing.keys_and_prefixes}
        return sorted(start for start in starts if stem < start < stem + "/")

    async def _iter_listing_responses(
        self, prefix: str, after: str, delimiter: str, limit: int
    ) -> AsyncIterator[ListingResponse]:
        """Follows the source's markers to the end of the listing."""
        markers: Markers | None = (("key-marker" if self._versioned else "start-after", after),)
        seen: set[Markers] = set()
        while markers is not None:
            if markers in seen:
                raise TargetFailed(f"{self._name} repeated a continuation marker of a listing")
            if len(seen) >= _MAX_REQUESTS:
                raise TargetFailed(f"{self._name} returned {len(seen)} pages without progress")
            seen.add(markers)
            listing = await self._request_page(prefix, markers, delimiter, limit)
            yield listing
            markers, limit = listing.markers, max(limit, _PAGE)

    async def _request_page(
        self, prefix: str, markers: Markers, delimiter: str, limit: int
    ) -> ListingResponse:
        parameters = (("prefix", prefix), ("delimiter", delimiter), *markers)
        query = (
            ("versions", "") if self._versioned else ("list-type", "2"),
            ("encoding-type", "url"),
            ("max-keys", str(limit)),
            *((name, text) for name, text in parameters if text),
        )
        response = await self._bucket.send_or_raise(
            "GET", "", query, PLAIN, max_bytes=_LISTING_BYTES
        )
        try:
            listing = parse_page(response.body, with_versions=self._versioned)
            server = response.headers.get("server", "")
            if server.startswith("SeaweedFS") or _is_in_directory_walk_order(listing):
                self._walks_directories = True
        except TargetFailed as error:
            raise TargetFailed(f"{self._name} {error}") from None
        return listing


def _is_in_directory_walk_order(listing: ListingResponse) -> bool:
    """Recognizes a source that walks directories where a proxy hides its name.

    Raises TargetFailed for any other order, because a range of keys means nothing at such a source.
    """
    # Some sources list markers last.
    keys = [one.key for one in listing.versions if not one.is_marker]
    if all(first <= second for first, second in pairwise(keys)):
        return any(_SEAWEEDFS_ID.fullmatch(one.version) for one in listing.versions)
    if all(first.split("/") <= second.split("/") for first, second in pairwise(keys)):
        return True
    raise TargetFailed("does not list its keys in order")


def _prefixes_where_orders_differ(name: str, prefix: str) -> Iterator[tuple[str, str]]:
    """Yields each beginning of `name` where directory order can differ from byte order, and the next character."""
    for at in range(max(len(prefix), 1), len(name)):
        if name[at] <= "/" and name[at - 1] != "/":
            yield name[:at], name[at]


def _prefix_may_have_keys_after(prefix: str, after: str) -> bool:
    return prefix > after or after.startswith(prefix)
