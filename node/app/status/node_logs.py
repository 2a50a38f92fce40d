"""Fetches recent log lines, recent S3 requests and the support bundle from any node for the admin API."""

from __future__ import annotations

import msgspec

from node.api.admin import models
from node.app.status import support_bundle
from node.app.status.admin_messages import (
    AdminRequest,
    LogPage,
    ReadLogRequest,
    ReadTraceRequest,
    TracePage,
)
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource
from node.app.status.support_bundle import SupportBundle, SupportBundleRequest
from node.base.errors import ClientError, Unavailable

_log_decoder = msgspec.msgpack.Decoder(LogPage)
_trace_decoder = msgspec.msgpack.Decoder(TracePage)
_bundle_decoder = msgspec.msgpack.Decoder(SupportBundle)


async def fetch_log(
    node: NodeStatusSource,
    exchange: StatusExchange,
    name: str,
    request: ReadLogRequest,
    *,
    deadline: float,
) -> models.RecentLogLines:
    """Returns recent log lines of the node `name` (default: this one)."""
    name = name or node.core.settings.node
    page = await fetch_log_page(node, exchange, name, request, deadline)
    lines = tuple(map(models.LogLine.model_validate_json, page.lines))
    return models.RecentLogLines(node=name, lines=lines, next_after=page.next_after)


async def fetch_request_trace(
    node: NodeStatusSource,
    exchange: StatusExchange,
    name: str,
    request: ReadTraceRequest,
    *,
    deadline: float,
) -> models.RecentRequests:
    """Returns recent S3 requests of the node `name` (default: this one)."""
    name = name or node.core.settings.node
    page = await fetch_trace_page(node, exchange, name, request, deadline)
    requests = tuple(
        models.TracedRequest.model_validate(each, from_attributes=True) for each in page.requests
    )
    return models.RecentRequests(node=name, requests=requests, next_after=page.next_after)


async def fetch_log_page(
    node: NodeStatusSource,
    exchange: StatusExchange,
    name: str,
    request: ReadLogRequest,
    deadline: float,
) -> LogPage:
    if name == node.core.settings.node:
        return exchange.read_log(request)
    return _log_decoder.decode(await send_admin_request(node, exchange, name, request, deadline))


async def fetch_trace_page(
    node: NodeStatusSource,
    exchange: StatusExchange,
    name: str,
    request: ReadTraceRequest,
    deadline: float,
) -> TracePage:
    if name == node.core.settings.node:
        return exchange.read_request_trace(request)
    return _trace_decoder.decode(await send_admin_request(node, exchange, name, request, deadline))


async def fetch_support_bundle(
    node: NodeStatusSource, exchange: StatusExchange, name: str, *, deadline: float
) -> models.SupportBundle:
    if name == node.core.settings.node:
        found = support_bundle.build_support_bundle(node)
    else:
        response = await send_admin_request(node, exchange, name, SupportBundleRequest(), deadline)
        found = _bundle_decoder.decode(response)
    return models.SupportBundle(node=name, files=found.files)


async def send_admin_request(
    node: NodeStatusSource,
    exchange: StatusExchange,
    name: str,
    request: AdminRequest,
    deadline: float,
) -> bytes:
    """Returns the encoded response of the node `name`. Raises Unavailable, naming that node, if there is none."""
    require_configured_node(node, name)
    try:
        return await exchange.send_admin_request(name, request, deadline=deadline)
    except Unavailable as error:
        raise Unavailable(f"{name} is not responding: {error}") from error


def require_configured_node(node: NodeStatusSource, name: str) -> None:
    names = node.core.node_names
    if name not in names:
        raise ClientError(f"there is no node {name}; the nodes are {', '.join(names)}")
