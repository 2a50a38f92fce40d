"""Decides which settings a new node inherits from the node that invited it, and which it must bring."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping

from node.app.launch.secrets_file import INHERITED, can_store
from node.base.config.options import BY_NAME
from node.base.config.sources import SettingValue

_SECRETS = ("root_user", "root_password", "cluster_secret")
# With different values, the result of a request would depend on the node that receives it.
_EQUAL = ("region", "compatibility", "lifecycle_day_s", "storage_classes")
# The new node may have values of its own, such as other credentials for the same target.
_DEFAULTS = (
    "adopted_cluster", "alert_urls", "audit_when_full", "cors_origins", "domain", "openid_logins",
    "peer_transport", "replication_targets", "s3_url", "trusted_proxies", "webhook_tokens", "webhooks",
    "website_domain", "drive_failure_delay", "node_failure_delay", "console_url", "openid_providers",
    "openid_max_age",
)  # fmt: skip
# These depend on files of the new machine.
_LOCAL = ("tls_certificate", "tls_key", "tls_ca", "vault", "vault_token_file", "audit")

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
    names = [name for name in _LOCAL if name in own]
    names += (name for name in _SECRETS if name in own and not can_store(own[name]))
    # The credentials in that file may be renewed.
    if "replication_targets" in own and values["replication_targets"].path:
        names.append("replication_targets")
    return names


def list_conflicts(values: Values, durability: str, theirs: Mapping[str, bytes]) -> list[str]:
    expected = {name: values[name].text or "" for name in (*_SECRETS, *_EQUAL) if name in theirs}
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
    settings = {name: own[name] for name in (*_EQUAL, *_DEFAULTS) if name in own}
    return {name: own[name] for name in _SECRETS if name in own} | {INHERITED: json.dumps(settings)}
