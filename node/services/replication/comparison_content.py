"""Reads a version from a replication destination, and compares its bytes, tags and protection with the local ones."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from datetime import datetime
from xml.etree.ElementTree import Element, ParseError

from defusedxml.ElementTree import fromstring

from node.base.errors import (
    DataCorrupt,
    NoSuchKey,
    NoSuchVersion,
    QuorumLost,
    TargetFailed,
    Unavailable,
)
from node.base.limits import MIB, REPLICATION_OPEN_S
from node.base.model.listings import ListedVersion
from node.base.model.object_lock_rules import ObjectLockState, RetentionMode
from node.base.model.objects import ByteRange, Subresource
from node.runtime.network.http_client import HttpResponse
from node.services.jobs.job import JobHandle
from node.services.object_jobs.cold_transfer import ColdObjectMissing
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import MAX_RESPONSE_BYTES, RemoteBucket, error_from_response
from node.services.remote_s3.object_metadata import without_expired_retention
from node.services.replication.comparison_listing import PermissionMissing

BLOCK_BYTES = 4 * MIB
READ_TIMEOUT_S = 120.0  # for one block
_RETRY_DELAYS_S = (0.0, 1.0, 4.0)
_ACTIONS = {
    "": "s3:GetObjectVersion",
    Subresource.TAGS: "s3:GetObjectVersionTagging",
    Subresource.RETENTION: "s3:GetObjectRetention",
    Subresource.LEGAL_HOLD: "s3:GetObjectLegalHold",
}


class ComparisonPaused(Unavailable):
    """An operator has paused the job."""


class Unreadable(Exception):
    """One version cannot be read, although both sides work."""


@dataclass(frozen=True, slots=True)
class VersionPair:
    """A local version and its counterpart. Methods raise Unreadable, or Unavailable if a whole side fails."""

    objects: ObjectStore
    job: JobHandle
    bucket: str
    version: ListedVersion
    remote: RemoteBucket
    remote_id: str

    async def has_same_bytes(self) -> bool:
        size = self.version.size
        for start in range(0, size, BLOCK_BYTES):
            if self.job.paused:
                raise ComparisonPaused("paused")
            last = min(start + BLOCK_BYTES, size) - 1
            response = await self._get("", {"range": f"bytes={start}-{last}"}, BLOCK_BYTES)
            if response.status not in (200, 206):
                raise Unreadable(f"the target {error_from_response(response)}")
            # The step covers only the local read, so a slow target cannot hold it.
            async with self.job.step():
                try:
                    if await self._read_local(ByteRange(first=start, last=last)) != response.body:
                        return False
                except (DataCorrupt, QuorumLost, ColdObjectMissing) as error:
                    raise Unreadable(f"it cannot be read here: {error}") from None
                except NoSuchKey, NoSuchVersion:
                    return True  # it was deleted here meanwhile
        return True

    async def _read_local(self, byte_range: ByteRange) -> bytes:
        reader = await self.objects.get(
            self.bucket,
            self.version.key,
            version=self.version.version_id,
            byte_range=byte_range,
            deadline=self._new_deadline(),
        )
        try:
            return b"".join([bytes(chunk) async for chunk in reader.chunks()])
        finally:
            await reader.close()

    async def find_stale_subresources(self, *, assume_stale_if_denied: bool) -> set[str]:
        """Returns those that the destination has in another state. Stronger protection there is no difference."""
        protection = without_expired_retention(
            await self.objects.get_object_lock_state(
                self.bucket, self.version.key, self.version.record, deadline=self._new_deadline()
            ),
            self.objects.cluster.trusted_clock.latest_s(),
        )
        relevant = [Subresource.TAGS]
        relevant += [Subresource.RETENTION] if protection.mode is not None else []
        relevant += [Subresource.LEGAL_HOLD] if protection.legal_hold is not None else []
        stale: set[str] = set()
        for subresource in relevant:
            try:
                is_same = self._is_same(subresource, await self._get_xml(subresource), protection)
            except PermissionMissing:
                if not assume_stale_if_denied:
                    raise
                is_same = False
            if not is_same:
                stale.add(subresource.value)
        return stale

    def _is_same(self, subresource: Subresource, there: Element, here: ObjectLockState) -> bool:
        if subresource is Subresource.TAGS:
            tags = there.findall("{*}TagSet/{*}Tag")
            pairs = {tag.findtext("{*}Key"): tag.findtext("{*}Value") or "" for tag in tags}
            return pairs == self.version.record.tags
        if subresource is Subresource.LEGAL_HOLD:
            return (there.findtext("{*}Status") == "ON") == here.legal_hold
        if there.findtext("{*}Mode") not in (here.mode, RetentionMode.COMPLIANCE):
            return False
        try:
            until = datetime.fromisoformat(there.findtext("{*}RetainUntilDate") or "")
        except ValueError:
            return False
        return until.timestamp() >= here.until_ns // 1_000_000_000  # some servers keep only seconds

    async def _get_xml(self, subresource: Subresource) -> Element:
        """Servers report a subresource that is not set with various client errors."""
        response = await self._get(subresource, {}, MAX_RESPONSE_BYTES)
        try:
            return fromstring(response.body) if response.status == 200 else Element("None")
        except ParseError, ValueError:
            raise Unreadable(f"the target returned its {subresource} as invalid XML") from None

    async def _get(self, subresource: str, headers: dict[str, str], max_bytes: int) -> HttpResponse:
        """Retries without a circuit breaker, which a few corrupt objects would open."""
        query = (*(((subresource, ""),) if subresource else ()), ("versionId", self.remote_id))
        headers = {**headers, "accept-encoding": "identity"}
        for delay_s in _RETRY_DELAYS_S:
            await self.objects.cluster.clock.sleep(delay_s)
            try:
                async with asyncio.timeout(READ_TIMEOUT_S):
                    response = await self.remote.send_request(
                        "GET", self.version.key, query, headers, max_bytes=max_bytes
                    )
            except (TargetFailed, TimeoutError) as error:
                failure = str(error) or f"did not respond within {READ_TIMEOUT_S:.0f} s"
                continue
            if response.status == 403 and b"<Code>AccessDenied</Code>" in response.body:
                raise PermissionMissing(_ACTIONS[subresource])
            problem = error_from_response(response) if response.status >= 300 else None
            if not isinstance(problem, TargetFailed) or response.status == 501:
                return response
            failure = str(problem)
        await self.remote.check_connection()
        raise Unreadable(f"the target {failure}")

    def _new_deadline(self) -> float:
        return self.objects.cluster.clock.monotonic() + REPLICATION_OPEN_S
