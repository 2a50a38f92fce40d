"""Shortens the names of nodes and drives in responses that do not say whether the store has other nodes."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

from node.base.model.single_node import SINGLE_NODE, omit_single_node
from node.cli import responses
from node.cli.admin_requests import AdminApi
from node.cli.client import RequestFailed

Shorten = Callable[[str], str]


def make_name_shortener(api: AdminApi) -> Shorten:
    """Returns `omit_single_node` for this store. It asks for the nodes at most once, and only if that matters."""

    @cache
    def list_nodes() -> list[str]:
        try:
            return [n.name for n in api.fetch(responses.ClusterStatus, "GET", "/cluster").nodes]
        except RequestFailed:
            return []  # the full names are always right

    return lambda text: omit_single_node(text, list_nodes()) if SINGLE_NODE in text else text
