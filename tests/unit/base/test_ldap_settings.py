"""HOLDFAST_LDAP refuses a mistake, whereas MinIO's variables only warn about it."""

import json
import math

import pytest

from node.base.config.ldap import LdapConfig
from node.base.config.settings import InvalidConfig, load_settings
from node.services.standby.coverage import describe_store, list_uncovered

FLAGS = {"volumes": "/data"}
ROOT = {"MINIO_ROOT_USER": "operator", "MINIO_ROOT_PASSWORD": "operator-password"}
VALID = {
    "servers": ["ldaps://ldap.invalid"],
    "lookup_dn": "cn=lookup,dc=example",
    "lookup_password": " private ",
    "user_bases": ["ou=people,dc=example"],
    "user_filter": "(&(objectClass=person)(uid=%s))",
}
GROUPS = {"group_bases": ["ou=groups"], "group_filter": "(member=%d)"}
MINIO = {
    "SERVER_ADDR": "ldap.invalid",
    "LOOKUP_BIND_DN": "cn=lookup",
    "LOOKUP_BIND_PASSWORD": " private ",
    "USER_DN_SEARCH_BASE_DN": "ou=a,dc=x; ou=b,dc=x;",
    "USER_DN_SEARCH_FILTER": "(uid=%s)",
}


def load(**changes):
    return load_settings(FLAGS, ROOT | {"HOLDFAST_LDAP": json.dumps(VALID | changes)})


def load_minio(**changes):
    variables = {f"MINIO_IDENTITY_LDAP_{name}": text for name, text in (MINIO | changes).items()}
    return load_settings(FLAGS, ROOT | variables)


@pytest.mark.parametrize(
    "changes",
    [
        GROUPS,
        {"lookup_dn": "lookup@example.com"},
        {"lookup_dn": "EXAMPLE\\lookup"},
        {"servers": ["ldap://[::1]:389", "ldaps://dc_1:3269/"]},
    ],
)
def test_valid_settings(changes):
    settings = load(**changes)
    assert settings.ldap.lookup_password == " private "
    assert "private" not in repr(settings.ldap) + str(settings.shown)


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("servers", []),
        ("servers", ["ldap.invalid:636"]),
        ("servers", ["ldap://ldap.invalid:65536"]),
        ("servers", ["ldaps://lookup:private@ldap.invalid"]),
        ("lookup_dn", "private"),
        ("user_bases", []),
        ("user_bases", ["example.com"]),
        ("user_filter", "uid=%s"),
        ("user_filter", "(uid=ann)"),
        ("user_filter", "(&(uid=%s)(member=%d))"),
        ("user_filter", "(&(uid=%s)"),
        ("user_filter", "(uid=%s)(cn=a)"),
        ("group_bases", []),
        ("group_filter", ""),
        ("group_filter", "(objectClass=group)"),
    ],
)
def test_a_mistake_names_its_field(field, value):
    with pytest.raises(InvalidConfig, match=f"HOLDFAST_LDAP: {field} must") as refused:
        load(**GROUPS | {field: value})
    assert "private" not in str(refused.value)


def test_the_maximum_age_covers_two_checks():
    def load_times(interval, age):
        times = {"HOLDFAST_LDAP_CHECK_INTERVAL": interval, "HOLDFAST_LDAP_MAX_AGE": age}
        settings = load_settings(FLAGS, ROOT | times)
        return settings.ldap_check_interval_s, settings.ldap_max_age_s

    assert load_times("1s", "2s") == (1, 2)
    assert load_times("7d", "off") == (7 * 86_400, math.inf)
    with pytest.raises(InvalidConfig, match="set it to 600s or more"):
        load_times("5m", "9m")
    with pytest.raises(InvalidConfig, match="not an interval"):
        load_times("off", "off")


def test_a_standby_needs_the_same_searches_but_not_the_same_servers():
    def compare(standby):
        return list_uncovered(describe_store(load(), b"key"), describe_store(standby, b"key"))

    assert compare(load(servers=["ldaps://other.invalid"], lookup_password="other")) == []
    for standby in (load(**GROUPS), load_settings(FLAGS, ROOT)):
        assert ["HOLDFAST_LDAP" in line for line in compare(standby)] == [True]


def test_minios_variables_become_the_setting():
    settings = load_minio(
        GROUP_SEARCH_BASE_DN="ou=groups", GROUP_SEARCH_FILTER="(member=%d)", TLS_SKIP_VERIFY="on"
    )
    assert settings.warnings == ()
    assert settings.ldap == LdapConfig(
        servers=("ldaps://ldap.invalid:636",),
        lookup_dn="cn=lookup",
        lookup_password=" private ",
        user_bases=("ou=a,dc=x", "ou=b,dc=x"),
        user_filter="(uid=%s)",
        group_bases=("ou=groups",),
        group_filter="(member=%d)",
        skip_verify=True,
    )


@pytest.mark.parametrize(
    ("insecure", "starttls", "scheme", "plaintext"),
    [
        ("off", "off", "ldaps", False),
        ("on", "off", "ldap", True),
        ("off", "on", "ldap", False),
        ("on", "on", "ldap", False),
    ],
)
def test_minios_switches_select_the_transport(insecure, starttls, scheme, plaintext):
    ldap = load_minio(
        SERVER_ADDR="[::1]:389", SERVER_INSECURE=insecure, SERVER_STARTTLS=starttls
    ).ldap
    assert (ldap.servers, ldap.plaintext) == ((f"{scheme}://[::1]:389",), plaintext)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("SERVER_ADDR", ""),
        ("SERVER_ADDR", "ldaps://ldap.invalid"),
        ("LOOKUP_BIND_DN", ""),
        ("USER_DN_SEARCH_FILTER", "uid=%s"),
        ("GROUP_SEARCH_FILTER", "(objectClass=group)"),
        ("SERVER_INSECURE", "yes"),
        ("SRV_RECORD_NAME", "ldaps"),
    ],
)
def test_unusable_variables_switch_ldap_off_with_a_warning(name, value):
    settings = load_minio(**{name: value})
    (warning,) = settings.warnings
    assert settings.ldap is None
    assert f"MINIO_IDENTITY_LDAP_{name} " in warning and "private" not in warning


def test_a_password_that_is_not_utf_8_does_not_prevent_the_start():
    assert "UTF-8" in load_minio(LOOKUP_BIND_PASSWORD="\udcff").warnings[0]


def test_variables_without_effect():
    disabled, extended = load_minio(ENABLE="off"), load_minio(USER_DN_ATTRIBUTES="mail")
    assert (disabled.ldap, disabled.warnings) == (None, ())
    assert extended.ldap and "USER_DN_ATTRIBUTES is not supported" in extended.warnings[0]
