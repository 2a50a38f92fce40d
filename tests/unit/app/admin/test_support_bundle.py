"""A support bundle hides every configured secret, wherever it appears."""

import json
from unittest.mock import Mock

from node.app.admin.support_bundle import build_support_bundle
from node.base.config.settings import load_settings
from node.runtime.observe.health import ClusterSnapshot, HealthChecks


def test_secrets_in_a_message_are_redacted():
    provider = {
        "config_url": "https://id.invalid/",
        "client_id": "c",
        "client_secret": "private-client",
    }
    ldap = {
        "servers": ["ldaps://ldap.invalid"],
        "lookup_dn": "cn=lookup",
        "lookup_password": "private-lookup",
        "user_bases": ["ou=people"],
        "user_filter": "(uid=%s)",
    }
    variables = {
        "HOLDFAST_VOLUMES": "/data",
        "HOLDFAST_ROOT_USER": "owner",
        "HOLDFAST_ROOT_PASSWORD": "private-password",
        "HOLDFAST_WEBHOOKS": "hook=https://hook.invalid/private-path",
        "HOLDFAST_EVENT_BROKERS": "a=redis://:private%2Fbroker@host.invalid?key=k",
        "HOLDFAST_OPENID_PROVIDERS": json.dumps({"company": provider}),
        "HOLDFAST_LDAP": json.dumps(ldap),
    }
    reason = (
        "leaked private-client, private-lookup, private-password, private/broker and private-path"
    )
    snapshot = ClusterSnapshot(
        me="a", nodes=("a",), alive=frozenset("a"), sets=(), not_ready_reason=reason
    )
    core = Mock(settings=load_settings(environ=variables), drive_paths=())
    core.trace.read_page.return_value = (), 0
    core.metrics.render.return_value = b""
    text = build_support_bundle(Mock(core=core, health=HealthChecks(lambda: snapshot))).files[
        "health.json"
    ]
    assert "leaked" in text and "private" not in text
