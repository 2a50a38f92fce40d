"""Fetches log lines, S3 requests, metrics and the support bundle from any node, and sends test alerts."""

from __future__ import annotations

import msgspec

from node.api.admin import models
from node.app.admin import local_logs, support_bundle
from node.app.admin.messages import LogPage, ReadLogRequest, ReadTraceRequest, TracePage
from node.app.admin.metrics_history import collect_metrics_history
from node.app.admin.peers import send_admin_request
from node.app.admin.support_bundle import SupportBundle, SupportBundleRequest
from node.app.status.interfaces import NodeStatusSource
from node.runtime.observe.ring_buffers import RecordPage, TracedRequest

_log_decoder = msgspec.msgpack.Decoder(LogPage)
_trace_decoder = msgspec.msgpack.Decoder(TracePage)
_bundle_decoder = msgspec.msgpack.Decoder(SupportBundle)


class MonitoringAdmin:
    def __init__(self, node: NodeStatusSource) -> None:
        self._node = node

    async def fetch_log(
        self, node: str, after: int | None, level: models.LogLevel, *, deadline: float
    ) -> models.RecentLogLines:
        node = node or self._node.core.settings.node
        page = await self._fetch_log_page(node, ReadLogRequest(after, level), deadline)
        lines = tuple(map(models.LogLine.model_validate_json, page.lines))
        return models.RecentLogLines(node=node, lines=lines, next_after=page.next_after)

    async def fetch_recent_requests(
        self, node: str, after: int | None, *, failed: bool, slow: bool, deadline: float
    ) -> models.RecentRequests:
        node = node or self._node.core.settings.node
        page = await self._fetch_trace_page(node, ReadTraceRequest(after, failed, slow), deadline)
        requests = tuple(
            models.TracedRequest.model_validate(each, from_attributes=True)
            for each in page.requests
        )
        return models.RecentRequests(node=node, requests=requests, next_after=page.next_after)

    async def follow_log(
        self, node: str, after: int | None, *, deadline: float
    ) -> RecordPage[bytes]:
        request = ReadLogRequest(after)
        page = await self._fetch_log_page(node, request, deadline)
        return RecordPage(page.lines, page.next_after, page.overwritten)

    async def follow_requests(
        self, node: str, after: int | None, *, deadline: float
    ) -> RecordPage[TracedRequest]:
        request = ReadTraceRequest(after, details=True)
        page = await self._fetch_trace_page(node, request, deadline)
        return RecordPage(page.requests, page.next_after, page.overwritten, page.dropped)

    async def fetch_support_bundle(self, node: str, *, deadline: float) -> models.SupportBundle:
        if node == self._node.core.settings.node:
            found = support_bundle.build_support_bundle(self._node)
        else:
            response = await send_admin_request(self._node, node, SupportBundleRequest(), deadline)
            found = _bundle_decoder.decode(response)
        return models.SupportBundle(node=node, files=found.files)

    async def fetch_metrics_history(
        self, node: str, *, coarse: bool, deadline: float
    ) -> models.MetricsHistory:
        return await collect_metrics_history(self._node, node, coarse=coarse, deadline=deadline)

    async def send_test_alert(self) -> dict[str, str]:
        return await self._node.notifier.send_test_message()

    async def _fetch_log_page(self, node: str, request: ReadLogRequest, deadline: float) -> LogPage:
        if node == self._node.core.settings.node:
            return local_logs.read_log(self._node.core, request)
        return _log_decoder.decode(await send_admin_request(self._node, node, request, deadline))

    async def _fetch_trace_page(
        self, node: str, request: ReadTraceRequest, deadline: float
    ) -> TracePage:
        if node == self._node.core.settings.node:
            return local_logs.read_request_trace(self._node.core, request)
        return _trace_decoder.decode(await send_admin_request(self._node, node, request, deadline))
