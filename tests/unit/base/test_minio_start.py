"""The settings of a node that is started the MinIO way: with `holdfast server`, or with MinIO's credentials."""

from __future__ import annotations

import socket

import pytest

from node.base.config.minio_arguments import MinioArguments
from node.base.config.settings import InvalidConfig, build_settings, load_settings
from node.base.config.sources import resolve_settings
from node.cli.client import load_client_config
from node.cli.minio_command_line import normalize_minio_command_line
from tests.servers.minio import IMAGE_VARIABLES

ROOT = {"MINIO_ROOT_USER": "shop-admin", "MINIO_ROOT_PASSWORD": "shop-password"}


@pytest.fixture(autouse=True)
def _empty_home_and_working_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)


def server(*drives, env=None, **flags):
    arguments = MinioArguments(drives=drives or ("/data",), **flags)
    return build_settings(resolve_settings({}, ROOT | (env or {}), minio=arguments))


def refusal(*drives, **options):
    with pytest.raises(InvalidConfig) as caught:
        server(*drives, **options)
    return str(caught.value)


def test_the_common_variables_become_settings():
    settings = server(
        address=":9100",
        env={
            "MINIO_REGION": "old",
            "MINIO_SITE_REGION": "eu-west-1",
            "MINIO_DOMAIN": "S3.example.com",
            "MINIO_SERVER_URL": "https://s3.example.com/",
            "MINIO_API_CORS_ALLOW_ORIGIN": "https://a.example, https://*.b.example",
        },
    )
    assert (settings.root_user, settings.root_password.value) == ("shop-admin", "shop-password")
    assert (settings.region, settings.any_region) == ("eu-west-1", False)
    assert (*settings.domains, settings.s3_url) == ("s3.example.com", "https://s3.example.com")
    assert settings.cors_origins == ("https://a.example", "https://*.b.example")
    assert (settings.s3_listen, settings.console_listen) == (("", 9100), ("", 9101))
    assert settings.minio_compatible and settings.local_drive_paths == ("/data",)
    assert settings.warnings == ()


def test_minios_credentials_alone_start_a_node_the_minio_way():
    legacy = {"MINIO_ACCESS_KEY": "shop-admin", "MINIO_SECRET_KEY": "shop-password"}
    settings = load_settings({}, legacy | {"MINIO_VOLUMES": "/mnt/disk{1...4}"})
    assert settings.minio_compatible and settings.any_region
    assert (settings.root_user, len(settings.volumes)) == ("shop-admin", 4)


def test_a_node_with_holdfasts_credentials_ignores_leftover_variables():
    own = {"HOLDFAST_ROOT_USER": "root", "HOLDFAST_ROOT_PASSWORD": "root-password"}
    settings = load_settings({"volumes": "/data"}, own | ROOT | {"MINIO_KMS_SECRET_KEY": "k:x"})
    assert settings.root_user == "root" and not settings.minio_compatible


def test_holdfasts_own_settings_win_and_the_conflict_is_named():
    own = {"HOLDFAST_COMPATIBILITY": "aws", "HOLDFAST_REGION": "ours", "MINIO_REGION": "theirs"}
    settings = server(env=own)
    assert settings.region == "ours" and not settings.minio_compatible
    (warning,) = settings.warnings
    assert "HOLDFAST_REGION" in warning and "MINIO_REGION" in warning


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_win_over_variables_in_any_encoding(tmp_path, encoding):
    (tmp_path / "password").write_bytes("from-the-file\r\n".encode(encoding))
    lines = "# comment\r\n\r\nexport MINIO_ROOT_USER='other' # why\r\nMINIO_REGION = \"north\"\r\n"
    (tmp_path / "env").write_bytes(lines.encode(encoding))
    settings = server(
        env={
            "MINIO_ROOT_PASSWORD_FILE": str(tmp_path / "password"),
            "MINIO_CONFIG_ENV_FILE": str(tmp_path / "env"),
        }
    )
    assert (settings.root_user, settings.root_password.value) == ("other", "from-the-file")
    assert settings.region == "north"


def test_an_unusable_file_is_an_error_unless_the_variable_has_the_value(tmp_path):
    missing = {"MINIO_ROOT_PASSWORD_FILE": str(tmp_path / "missing")}
    assert "MINIO_ROOT_PASSWORD_FILE" in server(env=missing).warnings[0]
    assert "MINIO_ROOT_PASSWORD_FILE" in refusal(env=missing | {"MINIO_ROOT_PASSWORD": ""})
    (tmp_path / "env").write_text("a secret on a line of its own\n")
    message = refusal(env={"MINIO_CONFIG_ENV_FILE": str(tmp_path / "env")})
    assert "line 1" in message and "a secret" not in message


def test_webhooks_keep_their_names_and_tokens():
    settings = server(
        env={
            "MINIO_NOTIFY_WEBHOOK_ENABLE": "on",
            "MINIO_NOTIFY_WEBHOOK_ENDPOINT": "http://app/one",
            "MINIO_NOTIFY_WEBHOOK_ENABLE_my_app": "on",
            "MINIO_NOTIFY_WEBHOOK_ENDPOINT_my_app": "http://app/two?a=b",
            "MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_my_app": "Basic a%20b==",
            "MINIO_NOTIFY_WEBHOOK_QUEUE_DIR_my_app": "/queue",
            "MINIO_NOTIFY_WEBHOOK_ENABLE_OFF": "off",
            "MINIO_NOTIFY_WEBHOOK_ENDPOINT_OFF": "http://app/three",
            "MINIO_NOTIFY_WEBHOOK_ENDPOINT_FORGOTTEN": "http://app/four",
        }
    )
    urls = {name: url.value for name, url in settings.webhooks.items()}
    assert urls == {"_": "http://app/one", "my_app": "http://app/two?a=b"}
    assert {name: each.value for name, each in settings.webhook_tokens.items()} == {
        "my_app": "Basic a%20b=="
    }
    (warning,) = settings.warnings
    assert "MINIO_NOTIFY_WEBHOOK_ENABLE_FORGOTTEN" in warning
    assert "ENDPOINT_X" in refusal(env={"MINIO_NOTIFY_WEBHOOK_ENABLE_X": "on"})


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("MINIO_KMS_SECRET_KEY", "key:c2VjcmV0"),
        ("MINIO_KMS_SECRET_KEY_FILE", "kms_key"),
        ("MINIO_KMS_KES_ENDPOINT", "https://kes:7373"),
        ("MINIO_KMS_AUTO_ENCRYPTION", "on"),
        ("MINIO_POLICY_PLUGIN_URL", "http://opa:8181/allow"),
        ("MINIO_API_ROOT_ACCESS", "OFF"),
        ("MINIO_WORM", "on"),
        ("MINIO_AUDIT_WEBHOOK_ENABLE_splunk", "on"),
        ("MINIO_AUDIT_KAFKA_ENABLE", "on"),
    ],
)
def test_a_variable_that_protected_data_stops_the_start(name, value):
    message = refusal(env={name: value})
    assert name in message and "c2VjcmV0" not in message


def test_an_audit_log_of_holdfast_replaces_minios():
    env = {"MINIO_AUDIT_WEBHOOK_ENABLE": "on", "HOLDFAST_AUDIT": "/var/log/audit.jsonl"}
    assert "MINIO_AUDIT_WEBHOOK_ENABLE" in server(env=env).warnings[0]


def test_every_unsupported_variable_is_named_without_its_value():
    names = ["MINIO_IDENTITY_PLUGIN_URL", "MINIO_NOTIFY_NSQ_ENABLE", "MINIO_TYPO"]
    harmless = {
        "MINIO_UPDATE": "off",
        "MINIO_KMS_AUTO_ENCRYPTION": "off",
        "MINIO_PROMETHEUS_AUTH_TYPE": "public",
        "MINIO_SERVICE_HOST": "10.0.0.1",
        "MINIO_PORT_9000_TCP": "tcp://10.0.0.1:9000",
        "MINIO_KMS_SECRET_KEY": "",
    }
    warnings = server(env=dict.fromkeys(names, "private") | harmless).warnings
    assert [warning.split()[0] for warning in warnings] == names
    assert "private" not in str(warnings)


def test_bucket_metrics_are_public_only_if_minios_were():
    assert server(env={"MINIO_PROMETHEUS_AUTH_TYPE": "public"}).public_bucket_metrics
    assert not server(env={"MINIO_PROMETHEUS_AUTH_TYPE": "jwt"}).public_bucket_metrics
    assert not server().public_bucket_metrics


def test_the_standard_storage_class_sets_the_parity():
    assert server("/d{1...8}", env={"MINIO_STORAGE_CLASS_STANDARD": "EC:3"}).parity == 3
    assert "PARITY" in refusal("/d{1...4}", env={"MINIO_STORAGE_CLASS_STANDARD": "EC:3"})


def test_a_disabled_browser_keeps_the_console_on_this_machine():
    settings = server(console_address=":9090", env={"MINIO_BROWSER": "off"})
    assert settings.console_listen == ("127.0.0.1", 9090)
    assert server(address="127.0.0.1:9100").console_listen == ("127.0.0.1", 9101)
    assert "--address" in refusal(address="9000")


def test_half_a_certificate_does_not_fall_back_to_plain_http(tmp_path):
    assert server(certs_dir=str(tmp_path)).tls is None
    (tmp_path / "public.crt").touch()
    assert server(certs_dir=str(tmp_path)).tls.key == str(tmp_path / "private.key")


def test_urls_become_pools_and_the_node_finds_itself(monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "minio6")
    settings = server("http://minio{1...4}/d{1...2}", "http://minio{5...8}.example:9000/d{1...2}")
    assert settings.node == "minio6.example:9002"
    assert [len(pool.nodes) for pool in settings.pools] == [4, 4]


def test_nodes_on_one_machine_differ_by_port():
    urls = [f"http://127.0.0.1:{port}/data{port}" for port in (9000, 9010, 9020, 9030)]
    settings = server(*urls, address=":9020")
    assert (settings.node, len(settings.pools)) == ("127.0.0.1:9022", 1)
    assert "HOLDFAST_NODE" in refusal(*urls, address=":9040")


def test_https_between_nodes_is_never_downgraded():
    assert "HOLDFAST_TLS_CA" in refusal("https://minio{1...4}/data")


def test_the_files_that_minios_image_reads_by_default_need_no_variable(tmp_path, monkeypatch):
    (tmp_path / "access_key").write_text("from-a-secret\n")
    (tmp_path / "secret_key").write_text("password-from-a-secret\n")
    (tmp_path / "config.env").write_text("MINIO_REGION=north\n")
    assert server().root_user == "shop-admin"  # files in the working directory do not count
    monkeypatch.setattr("node.base.config.minio_variables.SECRETS_DIRECTORY", tmp_path)
    settings = server(env=dict.fromkeys(ROOT, ""))
    assert (settings.root_user, settings.region) == ("from-a-secret", "north")
    assert settings.root_password.value == "password-from-a-secret"
    assert not resolve_settings({}, {}, folders=["/data"]).is_minio_start
    (tmp_path / "kms_master_key").write_text("key:c2VjcmV0")
    assert "MINIO_KMS_SECRET_KEY_FILE" in refusal()


@pytest.mark.parametrize("name", IMAGE_VARIABLES)
def test_a_missing_file_that_the_user_names_stops_the_start(name):
    resolved = resolve_settings({}, {name: IMAGE_VARIABLES[name]}, minio=MinioArguments())
    (problem,) = resolved.problems
    assert name in problem


def test_variables_that_were_copied_from_minios_image_are_harmless():
    settings = server(env=IMAGE_VARIABLES | {"MINIO_UPDATE_MINISIGN_PUBKEY": "key"})
    assert (settings.root_user, settings.warnings) == ("shop-admin", ())


def test_every_domain_is_used_and_one_that_cannot_match_is_named():
    settings = server(env={"MINIO_DOMAIN": "My_Host, s3.test,http://localhost:9000"})
    assert settings.domains == ("my_host", "s3.test")
    (warning,) = settings.warnings
    assert "http://localhost:9000" in warning


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("minio server /data", "server /data"),
        ("minio --quiet -S server server /data", "server --quiet -S server /data"),
        ("-certs-dir=/c server -address :1 /data", "server --certs-dir=/c --address :1 /data"),
        ("bucket create server", "bucket create server"),
        ("user add -name", "user add -name"),
        ("--certs-dir", "--certs-dir"),
        ("", ""),
    ],
)
def test_other_spellings_of_the_command_line(given, expected):
    assert normalize_minio_command_line(given.split()) == expected.split()


def test_commands_find_the_ports_of_the_node_beside_them(tmp_path):
    env = ROOT | {"HOLDFAST_URL_FILE": str(tmp_path / "urls")}
    assert load_client_config(env).console == "http://127.0.0.1:9001"
    (tmp_path / "urls").write_text("http://127.0.0.1:9100\nhttp://127.0.0.1:9090\n")
    found = load_client_config(env)
    assert (found.s3, found.console) == ("http://127.0.0.1:9100", "http://127.0.0.1:9090")
    assert load_client_config(env, endpoint="http://other:9000").console == "http://other:9001"


def test_any_root_user_and_region_can_be_named_in_a_remote_target():
    user, region = "ops/a+b!@example.com", "EU_West"
    target = f"old=http://{user}:pass@word@old:9000?region={region}"
    env = {"MINIO_ROOT_USER": user, "MINIO_REGION": region, "HOLDFAST_REPLICATION_TARGETS": target}
    old = server(env=env).replication_targets["old"]
    assert (old.access_key, old.secret.value) == (user, "pass@word")
    assert (old.endpoint, old.region) == ("http://old:9000", region)
