"""No problem or warning quotes a secret setting, however it is given and however it is malformed."""

import json
import traceback
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.app.joining.protocol import decode_token
from node.base.config.declarations import OPTIONS
from node.base.config.minio_arguments import MinioArguments
from node.base.config.options import Option
from node.base.config.settings import InvalidConfig, build_settings, load_settings
from node.base.config.sources import ResolvedSettings, resolve_settings
from node.base.errors import ConfigError
from node.runtime.observe.audit_log import create_syslog_sender

MARK = "zq7xj"  # replaces each § below
FORMS = (
    "§",
    "§§§§==",
    "/§/§",
    "§=§",
    f"{'0' * 32}:§",
    "hfjoin1-§",
    "https://§:§@§/§?§=§",
    "syslog://§:§",
    "§=https://§:§@§:443/§",
    "§=https://§:§@§?region=§&session_token=§",
    "§=https://§:§@§?§",
    "§=amqp://§:§@§/§?exchange=§",
    "§=https://§:§@§/§?role=§&scope=§",
    '{"§": {"config_url": "https://§:§@§", "client_id": "§", "client_secret": "§"}}',
    '{"§": {"§": "§"}}',
    '{"servers": ["ldap://§:§@§"], "lookup_dn": "§", "lookup_password": "§", "user_bases": ["§"], "user_filter": "§"}',
)
NOISE = ("", *"§ =:@/?#&,;%[]{}\"'\\\nä℀")
VALID = {
    "volumes": "/data",
    "root_user": "operator",
    "root_password": "operator-password",
    "audit_outbox": "/outbox",
    "memory_limit": "1GiB",
    "workers": "1",
}
# MinIO's variables that are no plain aliases, with valid values.
WEBHOOK = {
    "MINIO_NOTIFY_WEBHOOK_ENABLE": "on",
    "MINIO_NOTIFY_WEBHOOK_ENDPOINT": "http://127.0.0.1",
    "MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN": "token",
}
MINIO_GROUPS = {
    "webhooks": WEBHOOK,
    "webhook_tokens": WEBHOOK,
    "event_brokers": {
        "MINIO_NOTIFY_AMQP_ENABLE": "on",
        "MINIO_NOTIFY_AMQP_URL": "amqp://127.0.0.1",
        "MINIO_NOTIFY_AMQP_EXCHANGE": "events",
    },
    "ldap": {
        "MINIO_IDENTITY_LDAP_SERVER_ADDR": "127.0.0.1",
        "MINIO_IDENTITY_LDAP_LOOKUP_BIND_DN": "cn=lookup",
        "MINIO_IDENTITY_LDAP_LOOKUP_BIND_PASSWORD": "secret",
        "MINIO_IDENTITY_LDAP_USER_DN_SEARCH_BASE_DN": "ou=people",
        "MINIO_IDENTITY_LDAP_USER_DN_SEARCH_FILTER": "(uid=%s)",
    },
    "openid_providers": {
        "MINIO_IDENTITY_OPENID_ENABLE": "on",
        "MINIO_IDENTITY_OPENID_CONFIG_URL": "http://127.0.0.1",
        "MINIO_IDENTITY_OPENID_CLIENT_ID": "client",
        "MINIO_IDENTITY_OPENID_CLIENT_SECRET": "secret",
    },
}


@st.composite
def malformed_values(draw: st.DrawFn) -> str:
    text = " ".join(draw(st.lists(st.sampled_from(FORMS), min_size=1, max_size=2)))
    for _ in range(draw(st.integers(1, 3))):
        start = draw(st.integers(0, len(text)))
        text = text[:start] + draw(st.sampled_from(NOISE)) + text[start + draw(st.integers(0, 3)) :]
    return text


def resolve_from_each_source(option: Option, text: str, file: Path) -> Iterator[ResolvedSettings]:
    def write(content: str) -> str:
        file.unlink(missing_ok=True)  # overwriting would flush it
        file.write_text(content)
        return str(file)

    def list_variables(name: str) -> list[dict[str, str]]:
        return [{name: text}, {f"{name}_FILE": write(text)}, {f"{name}_FILE": text}]

    flags = {name: value for name, value in VALID.items() if name != option.name}
    yield resolve_settings(flags | {option.name: text}, {})
    for variables in list_variables(option.env_variable):
        yield resolve_settings(flags, variables)
    for value in (json.dumps(text), json.dumps(text.split()), text):
        yield resolve_settings(flags | {"config": write(f"{option.name} = {value}")}, {})
    group, minio = MINIO_GROUPS.get(option.name, {}), MinioArguments(certs_dir=f"{file}-certs")
    for name in (*option.minio, *group):
        yield resolve_settings(flags, {name: text})
        for variables in list_variables(name):
            yield resolve_settings(flags, group | variables, minio=minio)
        variables = {"MINIO_CONFIG_ENV_FILE": write(f"{name}={text}")}
        yield resolve_settings(flags, group | variables, minio=minio)


def collect_messages(resolved: ResolvedSettings) -> str:
    """Also runs the parsers that come after `build_settings`, whose errors end a start too."""
    messages = [
        *resolved.warnings,
        *(f"{v.display_value} {v.origin}" for v in resolved.values.values()),
    ]
    try:
        built = build_settings(resolved)
        messages += built.warnings
        if built.join:
            decode_token(built.join.value)
        if built.audit and built.audit.value.startswith("syslog:"):
            create_syslog_sender(built.audit.value)
    except ConfigError as error:
        messages += traceback.format_exception(error, limit=0)
    return "\n".join(messages)


@pytest.mark.parametrize("examples", [10, pytest.param(300, marks=pytest.mark.full)])
@pytest.mark.parametrize("option", [o for o in OPTIONS if o.secret], ids=lambda o: o.name)
def test_no_message_quotes_a_secret(option: Option, examples: int, tmp_path: Path) -> None:
    def check(form: str) -> None:
        for resolved in resolve_from_each_source(
            option, form.replace("§", MARK), tmp_path / "file"
        ):
            assert MARK not in collect_messages(resolved).lower()

    for form in FORMS:
        check(form)
        check(f"{form} {form}")
    settings(max_examples=examples, deadline=None)(given(malformed_values())(check))()


@pytest.mark.parametrize("name", ["vault", "endpoint", "s3_url", "console_url"])
def test_refused_url_is_quoted_without_its_credentials(name: str) -> None:
    with pytest.raises(InvalidConfig, match="https://host/path") as refused:
        load_settings(VALID | {name: f"https://user:{MARK}/@{MARK}@host/path"}, {})
    assert MARK not in str(refused.value)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("vault_token_file", f"hvs.{MARK}"),
        ("tls_key", f"-----BEGIN PRIVATE KEY-----{MARK}"),
        ("vault", f"https://user:{MARK}@host/v1/transit"),
        ("endpoint", f"https://user:{MARK}@host"),
    ],
)
def test_a_secret_in_an_ordinary_setting_is_not_shown(name, value):
    resolved = resolve_settings(VALID | {name: value}, {})
    assert MARK not in resolved.values[name].display_value + collect_messages(resolved)
