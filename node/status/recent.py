"""The last log lines and requests of any node, as the console and the command line show them."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from node.admin_api import models
from node.errors import ClientError, Unavailable
from node.status import diagnosis
from node.status.diagnosis import Diagnose, Diagnosis
from node.status.facts import Facts, LogPage, Order, ReadLog, ReadTrace, TracePage

if TYPE_CHECKING:
    from node.status.parts import Node

_log = msgspec.msgpack.Decoder(LogPage)
_trace = msgspec.msgpack.Decoder(TracePage)
_diagnosis = msgspec.msgpack.Decoder(Diagnosis)


async def log(
    node: Node, facts: Facts, name: str, order: ReadLog, *, deadline: float
) -> models.Log:
    """Of the node `name`; "": of `node` itself."""
    name = name or node.settings.node
    if name == node.settings.node:
        page = facts.log(order)
    else:
        page = _log.decode(await ask(node, facts, name, order, deadline))
    lines = tuple(map(models.LogLine.model_validate_json, page.lines))
    return models.Log(node=name, lines=lines, next_after=page.next_after)


async def trace(
    node: Node, facts: Facts, name: str, order: ReadTrace, *, deadline: float
) -> models.Trace:
    """The same of its requests."""
    name = name or node.settings.node
    if name == node.settings.node:
        page = facts.trace(order)
    else:
        page = _trace.decode(await ask(node, facts, name, order, deadline))
    requests = tuple(
        models.TracedRequest(
            finished_s=each.finished_s,
            request_id=each.request_id,
            operation=each.operation,
            bucket=each.bucket,
            status=each.status,
            code=each.code,
            seconds=each.seconds,
            client=each.client,
        )
        for each in page.requests
    )
    return models.Trace(node=name, requests=requests, next_after=page.next_after)


async def diagnose(node: Node, facts: Facts, name: str, *, deadline: float) -> models.Diagnosis:
    """What it knows of itself, for a bug report."""
    if name == node.settings.node:
        found = diagnosis.answer(node)
    else:
        found = _diagnosis.decode(await ask(node, facts, name, Diagnose(), deadline))
    return models.Diagnosis(node=name, files=found.files)


async def ask(node: Node, facts: Facts, name: str, order: Order, deadline: float) -> bytes:
    """The encoded answer of the node `name`; Unavailable says that it is that one which does not answer."""
    check_name(node, name)
    try:
        return await facts.order(name, order, deadline=deadline)
    except Unavailable as error:
        raise Unavailable(f"{name} does not answer: {error}") from error


def check_name(node: Node, name: str) -> None:
    """ClientError where `name` is no node of the cluster."""
    names = node.settings.node_names
    if name not in names:
        raise ClientError(f"there is no node {name}; they are {', '.join(names)}")
