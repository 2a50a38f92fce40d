"""Fetches recent log lines, recent S3 requests and the support bundle from any node for the admin API."""

from __future__ import annotations

import msgspec

from node.admin_api import models
from node.errors import ClientError, Unavailable
from node.status import support_bundle
from node.status.interfaces import Node
from node.status.reports import AdminRequest, LogPage, ReadLog, ReadTrace, StatusExchange, TracePage
from node.status.support_bundle import GetSupportBundle, SupportBundle

_log = msgspec.msgpack.Decoder(LogPage)
_trace = msgspec.msgpack.Decoder(TracePage)
_diagnosis = msgspec.msgpack.Decoder(SupportBundle)


async def log(
    node: Node, exchange: StatusExchange, name: str, request: ReadLog, *, deadline: float
) -> models.Log:
    """Returns recent log lines of the node `name` (default: this one)."""
    name = name or node.settings.node
    if name == node.settings.node:
        page = exchange.log(request)
    else:
        page = _log.decode(await call_node(node, exchange, name, request, deadline))
    lines = tuple(map(models.LogLine.model_validate_json, page.lines))
    return models.Log(node=name, lines=lines, next_after=page.next_after)


async def trace(
    node: Node, exchange: StatusExchange, name: str, request: ReadTrace, *, deadline: float
) -> models.Trace:
    """Returns recent S3 requests of the node `name` (default: this one)."""
    name = name or node.settings.node
    if name == node.settings.node:
        page = exchange.trace(request)
    else:
        page = _trace.decode(await call_node(node, exchange, name, request, deadline))
    requests = tuple(
        models.TracedRequest.model_validate(each, from_attributes=True) for each in page.requests
    )
    return models.Trace(node=name, requests=requests, next_after=page.next_after)


async def fetch_support_bundle(
    node: Node, exchange: StatusExchange, name: str, *, deadline: float
) -> models.SupportBundle:
    if name == node.settings.node:
        found = support_bundle.build(node)
    else:
        found = _diagnosis.decode(
            await call_node(node, exchange, name, GetSupportBundle(), deadline)
        )
    return models.SupportBundle(node=name, files=found.files)


async def call_node(
    node: Node, exchange: StatusExchange, name: str, request: AdminRequest, deadline: float
) -> bytes:
    """Returns the encoded response of the node `name`. Raises Unavailable, naming that node, if there is none."""
    check_node_name(node, name)
    try:
        return await exchange.send(name, request, deadline=deadline)
    except Unavailable as error:
        raise Unavailable(f"{name} is not responding: {error}") from error


def check_node_name(node: Node, name: str) -> None:
    """Raises ClientError unless `name` is a configured node."""
    names = node.settings.node_names
    if name not in names:
        raise ClientError(f"there is no node {name}; the nodes are {', '.join(names)}")
