"""Translates MinIO's environment variables into settings, for a node that is started the MinIO way.

No variable is dropped silently. One that is not supported gives a warning, or a problem if it protected data.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote

from node.base.config import text_files
from node.base.config.console_url import parse_console_url
from node.base.config.declarations import BY_NAME, OPTIONS
from node.base.config.env_files import read_env_file
from node.base.config.minio_brokers import UNNAMED_TARGET, take_minio_brokers
from node.base.config.minio_ldap import take_minio_ldap
from node.base.config.openid_providers import take_minio_providers
from node.base.config.parsers import is_domain_name
from node.base.config.redaction import describe_secret_file

PREFIX = "MINIO_"
USER_VARIABLES = BY_NAME["root_user"].minio
PASSWORD_VARIABLES = BY_NAME["root_password"].minio
BROKERS_ORIGIN = "environment MINIO_NOTIFY_*"
SECRETS_DIRECTORY = Path("/run/secrets")  # where Docker mounts secrets; the base of relative names
# MinIO's image sets these variables, so a compose file can provide the files without naming them.
_IMAGE_FILES = {
    "MINIO_ROOT_USER_FILE": "access_key",
    "MINIO_ACCESS_KEY_FILE": "access_key",
    "MINIO_ROOT_PASSWORD_FILE": "secret_key",
    "MINIO_SECRET_KEY_FILE": "secret_key",
    "MINIO_KMS_SECRET_KEY_FILE": "kms_master_key",
    "MINIO_CONFIG_ENV_FILE": "config.env",
}

# These stand for arguments of `minio server`; node.base.config.minio_arguments reads them.
_ARGUMENTS = frozenset({"MINIO_VOLUMES", "MINIO_ADDRESS", "MINIO_CONSOLE_ADDRESS", "MINIO_BROWSER"})
# NAME=VALUE pairs that ask for what a node does anyway, and the service links that Kubernetes sets.
_WITHOUT_EFFECT = re.compile(
    r"MINIO_(CONFIG_ENV_FILE|OPTS|CI_CD|SERVICE_\w+|PORT|PORT_\d+_\w+|\w+_SERVICE_(HOST|PORT\w*))=.*"
    r"|MINIO_(UPDATE|WORM|KMS_AUTO_ENCRYPTION|\w+_ENABLE(_\w+)?)=(off|false|0|disabled)"
    r"|MINIO_API_ROOT_ACCESS=(on|true|1|enabled)"
    r"|MINIO_PROMETHEUS_AUTH_TYPE=public|MINIO_UPDATE_MINISIGN_PUBKEY=.*"
    r"|MINIO_NOTIFY_WEBHOOK_(QUEUE_DIR|COMMENT)(_\w+)?=.*",
    re.IGNORECASE | re.DOTALL,
)
_WEBHOOK = re.compile(r"MINIO_NOTIFY_WEBHOOK_(ENABLE|ENDPOINT|AUTH_TOKEN)(?:_(.+))?")


@dataclass(frozen=True, slots=True)
class _Protection:
    """A group of variables that protect data. `replaced_by` is the setting that provides the same protection."""

    names: str  # a regular expression
    remedy: str
    replaced_by: str = ""


_PROTECTIONS = (
    _Protection(
        r"MINIO_(KMS|SSE)_.*",
        "objects would not be encrypted with this key. Set HOLDFAST_CLUSTER_SECRET or HOLDFAST_VAULT, give the "
        "buckets default encryption (docs/buckets/README.md), and remove the variable",
    ),
    _Protection(
        r"MINIO_POLICY_(PLUGIN|OPA)_URL",
        "requests would not be checked by this service. Express its rules as policies, and remove the variable",
    ),
    _Protection(
        r"MINIO_API_ROOT_ACCESS",
        "the root credentials would still work. Choose a root password that nobody uses, and remove the variable",
    ),
    _Protection(
        r"MINIO_WORM",
        "objects could be overwritten and deleted. Use object lock (docs/buckets/README.md), and remove the variable",
    ),
    _Protection(
        r"MINIO_AUDIT_\w+?_ENABLE(_\w+)?",
        "requests would not be audited. Set HOLDFAST_AUDIT (docs/operate/audit.md)",
        replaced_by="audit",
    ),
)


@dataclass(slots=True)
class Translation:
    """The settings that MinIO's variables or arguments stand for, as (text, origin) by setting name."""

    values: dict[str, tuple[str, str]] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def collect_minio_variables(
    environ: Mapping[str, str], problems: list[str], *, with_image_defaults: bool
) -> dict[str, str]:
    """Returns the MINIO_ variables that have a value. Those in MINIO_CONFIG_ENV_FILE take precedence."""
    variables = dict(environ)
    # Tools that recreate a container copy the old image's variables, including this one, which users do not set.
    is_copied = "MINIO_UPDATE_MINISIGN_PUBKEY" in environ
    for name, default in _IMAGE_FILES.items():
        if is_copied and variables.get(name) == default:
            del variables[name]  # unlike a file that the user names, it may be missing
        if (with_image_defaults or is_copied) and os.path.exists(file := _locate_in_image(default)):
            variables.setdefault(name, str(file))
    if path := variables.get("MINIO_CONFIG_ENV_FILE"):
        try:
            variables |= read_env_file(_locate_file(path))
        except (OSError, ValueError) as error:
            problems.append(f"MINIO_CONFIG_ENV_FILE: {path} cannot be read: {_describe(error)}")
    return {name: value for name, value in variables.items() if name.startswith(PREFIX) and value}


def _locate_file(name: str) -> Path:
    return Path(name) if os.path.exists(name) else _locate_in_image(name)


def _locate_in_image(name: str) -> Path:
    """Resolves a relative name as MinIO's image does, whose working directory is the root folder."""
    return Path("/", name) if os.path.exists(Path("/", name)) else SECRETS_DIRECTORY / name


def has_minio_credentials(variables: Mapping[str, str]) -> bool:
    return any(
        name in variables or f"{name}_FILE" in variables
        for name in (*USER_VARIABLES, *PASSWORD_VARIABLES)
    )


def is_off(value: str) -> bool:
    return value.lower() in ("off", "false", "0", "disabled")


def translate_minio_variables(
    variables: Mapping[str, str], configured: Collection[str]
) -> Translation:
    """Translates the variables. `configured` names the settings that Holdfast's own sources provide."""
    result, unread = Translation(), dict(variables)
    for option in OPTIONS:
        for name in reversed(option.minio):
            if name in (*USER_VARIABLES, *PASSWORD_VARIABLES):
                _take_credential(option.name, name, unread, result)
            elif name in unread:
                result.values[option.name] = (unread.pop(name), f"environment {name}")
    _take_domains(unread, result)
    _take_console_url(unread, result)
    _take_parity(unread, result)
    if unread.get("MINIO_PROMETHEUS_AUTH_TYPE", "").lower() == "public":
        result.values["bucket_metrics"] = ("public", "environment MINIO_PROMETHEUS_AUTH_TYPE")
    _take_webhooks(unread, result)
    if brokers := take_minio_brokers(unread, result.warnings):
        result.values["event_brokers"] = (brokers, BROKERS_ORIGIN)
    if providers := take_minio_providers(unread, result.problems, result.warnings):
        result.values["openid_providers"] = (providers, "environment MINIO_IDENTITY_OPENID_*")
    if ldap := take_minio_ldap(unread, result.warnings):
        result.values["ldap"] = (ldap, "environment MINIO_IDENTITY_LDAP_*")
    for name, value in sorted(unread.items()):
        if name not in _ARGUMENTS and not _WITHOUT_EFFECT.fullmatch(f"{name}={value}"):
            _report_unsupported(name, configured, result)
    return result


def _take_credential(setting: str, name: str, unread: dict[str, str], result: Translation) -> None:
    """Reads a variable or its _FILE form. As in MinIO, the file wins, and the variable applies if it is missing."""
    text, file_name = unread.pop(name, None), unread.pop(f"{name}_FILE", None)
    if text is not None:
        result.values[setting] = (text, f"environment {name}")
    if file_name is None:
        return
    path = _locate_file(file_name)
    try:
        content = text_files.read(path).strip()
        if not content:
            raise ValueError("it is empty")
    except (OSError, ValueError) as error:
        shown = path if os.path.lexists(path) else describe_secret_file(file_name)
        message = f"{name}_FILE: {shown} cannot be read: {_describe(error)}"
        is_optional = text is not None and isinstance(error, FileNotFoundError)
        (result.warnings if is_optional else result.problems).append(message)
        return
    result.values[setting] = (content, f"file {path} ({name}_FILE)")


def _take_domains(unread: dict[str, str], result: Translation) -> None:
    """MinIO also starts with a URL or a port in the list, although no request can match such an entry."""
    entries = unread.pop("MINIO_DOMAIN", "").replace(",", " ").split()
    if domains := list(filter(is_domain_name, entries)):
        result.values["domain"] = (",".join(domains), "environment MINIO_DOMAIN")
    result.warnings += [
        f"MINIO_DOMAIN: {entry!r} has no effect, because it is not a domain name such as s3.example.com"
        for entry in entries
        if entry not in domains
    ]


def _take_console_url(unread: dict[str, str], result: Translation) -> None:
    """An unusable URL must not keep S3 from starting, and earlier versions ignored it."""
    name = "MINIO_BROWSER_REDIRECT_URL"
    if name in unread:
        try:
            result.values["console_url"] = (
                parse_console_url(unread.pop(name)),
                f"environment {name}",
            )
        except ValueError as error:
            result.warnings.append(f"{name} has no effect: {error}")


def _take_parity(unread: dict[str, str], result: Translation) -> None:
    name = "MINIO_STORAGE_CLASS_STANDARD"
    if unread.get(name) == "EC:0":
        del unread[name]
        result.warnings.append(f"{name}=EC:0 has no effect: several drives always have parity")
    elif name in unread:
        result.values["parity"] = (unread.pop(name).removeprefix("EC:"), f"environment {name}")


def _take_webhooks(unread: dict[str, str], result: Translation) -> None:
    targets: dict[str, dict[str, str]] = {}
    for name in sorted(unread):
        if match := _WEBHOOK.fullmatch(name):
            targets.setdefault(match[2] or UNNAMED_TARGET, {})[match[1]] = unread.pop(name)
    urls, tokens = [], []
    for target, parts in targets.items():
        suffix = "" if target == UNNAMED_TARGET else f"_{target}"
        if "ENABLE" not in parts:
            result.warnings.append(
                f"the webhook {target} is disabled: set MINIO_NOTIFY_WEBHOOK_ENABLE{suffix}=on"
            )
        elif is_off(parts["ENABLE"]):
            continue
        elif "ENDPOINT" not in parts:
            result.problems.append(
                f"MINIO_NOTIFY_WEBHOOK_ENDPOINT{suffix} is not set: set it to the webhook's URL"
            )
        else:
            urls.append(f"{target}={parts['ENDPOINT'].strip()}")
            if "AUTH_TOKEN" in parts:
                tokens.append(f"{target}={quote(parts['AUTH_TOKEN'], safe='')}")
    if urls:
        result.values["webhooks"] = (" ".join(urls), "environment MINIO_NOTIFY_WEBHOOK_ENDPOINT")
    if tokens:
        origin = "environment MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN"
        result.values["webhook_tokens"] = (" ".join(tokens), origin)


def _report_unsupported(name: str, configured: Collection[str], result: Translation) -> None:
    for protection in _PROTECTIONS:
        if re.fullmatch(protection.names, name) and protection.replaced_by not in configured:
            result.problems.append(f"{name} is not supported: {protection.remedy}")
            return
    is_compression = name.startswith("MINIO_COMPRESS")
    page = "docs/start/alternatives.md" if is_compression else "docs/minio/README.md"
    result.warnings.append(f"{name} is not supported and has no effect ({page})")


def _describe(error: Exception) -> str:
    return error.strerror or str(error) if isinstance(error, OSError) else str(error)
