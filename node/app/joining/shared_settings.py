"""Decides which settings a new node inherits from the node that invited it, and which it must bring."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping

from node.app.launch.secrets_file import INHERITED, STORED_AS_VARIABLES, can_store, decode_inherited
from node.base.config.declarations import BY_NAME, OPTIONS
from node.base.config.options import Scope
from node.base.config.sources import SettingValue

_EQUAL = [option.name for option in OPTIONS if option.scope is Scope.EQUAL]
_COPIED = [option.name for option in OPTIONS if option.scope is not Scope.LOCAL]

Values = Mapping[str, SettingValue]


def _select_configured(values: Values) -> dict[str, str]:
    return {name: v.text for name, v in values.items() if v.text and v.origin != "default"}


def _hash(text: str) -> bytes:
    return hashlib.sha256(text.encode(errors="surrogateescape")).digest()


def hash_settings(values: Values) -> dict[str, bytes]:
    """Describes the configured settings briefly, because a caller may send little before it has authenticated."""
    return {name: _hash(text) for name, text in _select_configured(values).items()}


def list_required_settings(values: Values) -> list[str]:
    """Returns the names of the settings that cannot be inherited."""
    own = _select_configured(values)
    names = [name for name in own if BY_NAME[name].on_every_node]
    names += (name for name in STORED_AS_VARIABLES if name in own and not can_store(own[name]))
    # The credentials in that file may be renewed.
    if "replication_targets" in own and values["replication_targets"].path:
        names.append("replication_targets")
    return names


def list_conflicts(values: Values, durability: str, theirs: Mapping[str, bytes]) -> list[str]:
    expected = {name: values[name].text or "" for name in _EQUAL if name in theirs}
    missing = [
        f"{BY_NAME[name].env_variable} is set in the cluster and cannot be copied: set it on this machine"
        for name in list_required_settings(values)
        if name not in theirs
    ]
    return missing + [
        f"{BY_NAME[name].env_variable} differs from the cluster's value: unset or correct it"
        for name, text in (expected | {"durability": durability}).items()
        if theirs.get(name) not in (None, _hash(text))
    ]


def select_inheritance(values: Values, theirs: Mapping[str, bytes]) -> dict[str, str]:
    """Returns the new node's holdfast.env. A secret that it has configured stays off its drives."""
    own = {name: text for name, text in _select_configured(values).items() if name not in theirs}
    if "webhooks" in theirs:
        own.pop("webhook_tokens", None)
    if "webhooks" in theirs or "event_brokers" in theirs:
        own.pop("drop_events_when_full", None)
    settings = {name: own[name] for name in _COPIED if name in own}
    variables = {name: settings.pop(name) for name in STORED_AS_VARIABLES if name in settings}
    return variables | {INHERITED: json.dumps(settings)}


def list_secret_variables(inheritance: Mapping[str, str]) -> list[str]:
    """Names the secret settings in a result of `select_inheritance`."""
    names = {*inheritance, *decode_inherited(inheritance.get(INHERITED, "{}"))}
    return [option.env_variable for option in OPTIONS if option.secret and option.name in names]
