"""Lists the tags, fields and numbers of the messages between nodes.

tests/golden/wire.json has those of the last release. `python -m tests.wire_messages` prints the current ones.
"""

from __future__ import annotations

import importlib
import json
from collections.abc import Iterator
from typing import Any, get_args

import msgspec

from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.wire.holdfast import peer_pb2
from tests import ROOT

# The modules that define messages. Structs that are nested in them may be defined anywhere.
MODULES = (
    "locks/messages.py",
    "node/app/admin/messages.py",
    "node/app/admin/new_drives.py",
    "node/app/alerting/notifier.py",
    "node/app/admin/safe_shutdown.py",
    "node/app/admin/support_bundle.py",
    "node/app/joining/protocol.py",
    "node/app/status/reports.py",
    "node/base/protocol/drive_ops.py",
    "node/cluster/layout/acceptor.py",
    "node/cluster/layout/voting_rules.py",
    "node/cluster/quorum/messages.py",
    "node/cluster/state/bootstrap_rpc.py",
    "node/cluster/state/rollback_check.py",
    "node/runtime/observe/ring_buffers.py",
    "node/services/**/*ranges.py",
    "node/services/events/event_feed.py",
    "node/services/jobs/executor.py",
)

Message = dict[str, Any]


def list_messages() -> list[Message]:
    """A field is `KEY:NAME` if it is sent by position or number. `!` marks a required one."""
    structs: set[type[msgspec.Struct]] = set()
    for defined in _list_definitions():
        _collect_structs(defined, structs)
    messages = [_describe_struct(each) for each in structs]
    messages.append({"name": "RpcMethod", "fields": [f"{m.value}:{m.name}" for m in RpcMethod]})
    for each in peer_pb2.DESCRIPTOR.message_types_by_name.values():
        fields = [f"{field.number}:{field.name}" for field in each.fields]
        messages.append({"name": each.full_name, "fields": fields})
    return sorted(messages, key=json.dumps)


def _list_definitions() -> Iterator[object]:
    for file in (file for pattern in MODULES for file in ROOT.glob(pattern)):
        name = ".".join(file.relative_to(ROOT).with_suffix("").parts)
        values = vars(importlib.import_module(name)).values()
        yield from (each for each in values if getattr(each, "__module__", "") == name)


def _collect_structs(hint: object, found: set[type[msgspec.Struct]]) -> None:
    nested = get_args(hint)
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct) and hint not in found:
        found.add(hint)
        nested = tuple(field.type for field in msgspec.structs.fields(hint))
    for each in nested:
        _collect_structs(each, found)


def _describe_struct(struct: type[msgspec.Struct]) -> Message:
    config, fields = struct.__struct_config__, []
    for position, field in enumerate(msgspec.structs.fields(struct)):
        name = field.encode_name + ("!" if field.required else "")
        fields.append(f"{position}:{name.removeprefix('unused_')}" if config.array_like else name)
    return {"name": struct.__name__, "tag": config.tag, "fields": fields}


def is_compatible(released: Message, current: Message) -> bool:
    """Returns whether `current` is the same message, with at most further optional fields."""
    then, now = set(released["fields"]), set(current["fields"])
    return (
        all(released.get(key) == current.get(key) for key in ("name", "tag"))
        and then <= now
        and not any(field.endswith("!") for field in now - then)
    )


if __name__ == "__main__":
    print("[\n" + ",\n".join(map(json.dumps, list_messages())) + "\n]")
