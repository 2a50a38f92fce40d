"""Keeps a single node's internal name out of text for people, because it looks like an address but is none."""

from __future__ import annotations

import re
from collections.abc import Iterable

SINGLE_NODE = "local:9002"  # the id of a node that was started with plain paths
ONLY_NODE = "this is the only node"  # in the refusal to stop it

_NAME = rf"(?<![\w./-]){SINGLE_NODE}(?!\d)"


def omit_single_node(text: str, nodes: Iterable[str] = (SINGLE_NODE,)) -> str:
    """Names drives by their paths, and the node as "this node", if `nodes` has no other.

    The node keeps its id when others join, and commands then need it. So the text stays as it is in that case.
    """
    if SINGLE_NODE not in text or set(nodes) != {SINGLE_NODE}:
        return text
    text = re.sub(rf"^{_NAME}: |{_NAME}:?(?=/)", "", text)
    return re.sub(rf"(?:\b(the |The )?[nN]ode )?{_NAME}", _name_node, text)


def _name_node(found: re.Match[str]) -> str:
    return "This node" if found[0][0] in "TN" else "this node"
