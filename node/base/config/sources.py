"""Resolves each setting from flags, the environment, the configuration file and defaults, in that precedence.

On a node that is started the MinIO way, MinIO's arguments and variables rank just above the defaults.
Other modules get the environment from here, except commands that must start quickly.
Problems are collected, not raised, and node.base.config.settings reports them.
"""

from __future__ import annotations

import difflib
import os
import re
import tomllib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from node.base.config import text_files
from node.base.config.declarations import BY_NAME, OPTIONS, VARIABLES
from node.base.config.minio_arguments import (
    MinioArguments,
    is_distributed,
    list_drive_arguments,
    translate_minio_arguments,
)
from node.base.config.minio_variables import (
    collect_minio_variables,
    has_minio_credentials,
    translate_minio_variables,
)
from node.base.config.options import PREFIX, Option, parse_http_listen_address
from node.base.config.parsers import parse_path
from node.base.config.redaction import PEM_START, describe_secret_file, strip_url_credentials
from node.base.config.volumes import format_host_port, make_entry_absolute

# The equivalent variables of MinIO and RustFS, which often remain in the environment after a migration.
# They are not read unless the node is started the MinIO way.
_FOREIGN_VARIABLES = {
    **{name: option.name for option in OPTIONS for name in option.minio},
    "RUSTFS_ACCESS_KEY": "root_user",
    "RUSTFS_SECRET_KEY": "root_password",
    "MINIO_VOLUMES": "volumes",
    "RUSTFS_VOLUMES": "volumes",
    "RUSTFS_REGION": "region",
    "MINIO_DOMAIN": "domain",
    "RUSTFS_SERVER_DOMAINS": "domain",
}
# Kubernetes injects these for a service named holdfast, so they are not configuration errors.
_SERVICE_LINKS = ("HOLDFAST_SERVICE_", "HOLDFAST_PORT")


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingValue:
    """The effective text of a setting. `origin` is for display, such as "flag --node".

    `with_bom` is the value as earlier versions read it, if its file starts with a byte order mark. `path` is the
    file that the option's _FILE variable names. `entries` is the volume list as command-line arguments gave it.
    """

    option: Option
    text: str | None
    origin: str
    with_bom: str | None = None
    path: str | None = None
    entries: tuple[str, ...] = ()

    @property
    def display_value(self) -> str:
        if self.text is None:
            return ""
        # A value that is no path may be the token or key in place of its file.
        is_no_path = self.option.parse is parse_path and not self.text.startswith("/")
        if self.option.secret or is_no_path or PEM_START in self.text:
            return "********"
        return strip_url_credentials(self.text) if self.text.startswith("http") else self.text


@dataclass(frozen=True, slots=True, kw_only=True)
class ResolvedSettings:
    """The values of all settings before validation, and the problems found while reading them.

    `is_minio_start` means `holdfast server`, or root credentials that only MinIO's variables provide.
    """

    values: dict[str, SettingValue]
    problems: tuple[str, ...]
    warnings: tuple[str, ...]
    is_minio_start: bool = False


def get_os_environ() -> Mapping[str, str]:
    return os.environ


def resolve_settings(
    flags: Mapping[str, str | None],
    environ: Mapping[str, str],
    *,
    folders: Sequence[str] = (),
    minio: MinioArguments | None = None,
) -> ResolvedSettings:
    """Returns every option's text and origin. The keys of `flags` are setting names, and "config" for the file.

    `folders` are the arguments of `holdfast serve`, and `minio` those of `holdfast server`.
    """
    problems: list[str] = []
    warnings: list[str] = []
    _report_unknown_env_variables(environ, problems, warnings)
    path = flags.get("config") or environ.get(f"{PREFIX}CONFIG") or None
    from_file = _read_config_file(Path(path), problems, warnings) if path else {}
    values: dict[str, SettingValue] = {}
    for option in OPTIONS:
        value = SettingValue(option=option, text=option.default, origin="default")
        if option.name in from_file:
            value = SettingValue(option=option, text=from_file[option.name], origin=f"file {path}")
        value = _read_env_value(option, environ, problems, warnings) or value
        flag = flags.get(option.name)
        if flag is not None:
            origin = f"flag --{option.name.replace('_', '-')}"
            value = SettingValue(option=option, text=flag, origin=origin)
        values[option.name] = value if value.text else replace(value, text=None)
    if folders:
        _use_folders(folders, "command line", values)
    is_minio_start = _apply_minio_start(minio, environ, values, problems, warnings)
    if not is_minio_start:
        _report_minio_and_rustfs_variables(environ, values, problems, warnings)
    if folders or is_minio_start:
        _place_console_beside_s3(values)
    return ResolvedSettings(
        values=values,
        problems=tuple(problems),
        warnings=tuple(warnings),
        is_minio_start=is_minio_start,
    )


def _use_folders(folders: Sequence[str], origin: str, values: dict[str, SettingValue]) -> None:
    entries = tuple(map(make_entry_absolute, folders))
    values["volumes"] = SettingValue(
        option=BY_NAME["volumes"], text=" ".join(entries), origin=origin, entries=entries
    )


def _apply_minio_start(
    arguments: MinioArguments | None,
    environ: Mapping[str, str],
    values: dict[str, SettingValue],
    problems: list[str],
    warnings: list[str],
) -> bool:
    """Fills in unset settings from MinIO's arguments and variables, if the node is started the MinIO way."""
    configured = {
        name: value.text
        for name, value in values.items()
        if value.text is not None and value.origin != "default"
    }
    if arguments is None and not configured.keys().isdisjoint(("root_user", "root_password")):
        return False
    unreadable: list[str] = []
    variables = collect_minio_variables(
        environ, unreadable, with_image_defaults=arguments is not None
    )
    problems += unreadable
    if arguments is None and not has_minio_credentials(variables):
        return False
    arguments = arguments or MinioArguments()
    translated = {"compatibility": ("minio", "started the MinIO way")}
    for translation in (
        translate_minio_variables(variables, configured),
        translate_minio_arguments(arguments, variables, configured),
    ):
        translated |= translation.values
        problems += translation.problems
        warnings += translation.warnings
    for name, (text, origin) in translated.items():
        if name not in configured:
            values[name] = SettingValue(option=BY_NAME[name], text=text, origin=origin)
        elif name != "compatibility" and configured[name] != text:
            warnings.append(f"{values[name].origin} overrides {origin}")
    drives = list_drive_arguments(arguments, variables)
    if drives and "volumes" in configured:
        warnings.append(f"{values['volumes'].origin} overrides MinIO's drives")
    elif drives and not is_distributed(drives):
        _use_folders(drives, "MinIO's drives", values)
    return True


def _place_console_beside_s3(values: dict[str, SettingValue]) -> None:
    """Defaults the console to the S3 address, one port higher, where the command line looks for it."""
    console = values["console_listen"]
    if console.origin != "default":
        return
    try:
        host, port = parse_http_listen_address(values["s3_listen"].text or "")
    except ValueError:
        return  # node.base.config.settings reports it
    values["console_listen"] = replace(console, text=format_host_port(host, port + 1))


def _read_env_value(
    option: Option, environ: Mapping[str, str], problems: list[str], warnings: list[str]
) -> SettingValue | None:
    text = environ.get(option.env_variable) or None  # Compose passes unset values as ""
    file_variable = f"{option.env_variable}_FILE"
    path = (environ.get(file_variable) or None) if option.from_file else None
    if path is None:
        origin = f"environment {option.env_variable}"
        return None if text is None else SettingValue(option=option, text=text, origin=origin)
    if text is not None:
        problems.append(
            f"{option.env_variable} and {file_variable} are both set: unset one of them"
        )
        return None
    try:
        data = text_files.read_bounded_bytes(Path(path))
        content = text_files.decode(data).strip("\n")
    except OSError as error:
        problems.append(
            f"{file_variable}: {describe_secret_file(path)} cannot be read ({_describe_error(error)}); make it readable"
        )
        return None
    except ValueError as error:
        problems.append(f"{file_variable}: {path} cannot be read: {error}")
        return None
    if not content:
        problems.append(f"{file_variable}: {path} is empty; write the value into it")
        return None
    if content != content.strip():
        warnings.append(
            f"{file_variable}: {path} begins or ends with white space, which is part of the value"
        )
    with_bom = f"\ufeff{content}" if data.startswith(text_files.MARK) else None
    return SettingValue(
        option=option,
        text=content,
        origin=f"file {path} ({file_variable})",
        with_bom=with_bom,
        path=path,
    )


def _report_unknown_env_variables(
    environ: Mapping[str, str], problems: list[str], warnings: list[str]
) -> None:
    for name in sorted(environ):
        if not name.startswith(PREFIX) or name in VARIABLES:
            continue
        if name.startswith(_SERVICE_LINKS):
            warnings.append(f"{name} is ignored: it looks like a Kubernetes service link")
            continue
        hint = _suggest_closest_name(name, VARIABLES)
        problems.append(f"{name} is unknown: {hint} If it is not for Holdfast, unset it")


def _report_minio_and_rustfs_variables(
    environ: Mapping[str, str],
    values: Mapping[str, SettingValue],
    problems: list[str],
    warnings: list[str],
) -> None:
    """Reports the Holdfast equivalent of MinIO and RustFS variables. Their values are never used."""
    for theirs in sorted(_FOREIGN_VARIABLES.keys() & environ.keys()):
        ours = values[_FOREIGN_VARIABLES[theirs]]
        if ours.text is not None and ours.origin != "default":
            continue
        name = ours.option.env_variable
        if ours.text is None and ours.option.name in ("root_user", "root_password", "volumes"):
            if not any(problem.startswith(name) for problem in problems):
                problems.append(
                    f"{name} is not set: Holdfast does not read {theirs}; set {name} instead"
                )
        else:
            warnings.append(f"{theirs} is not read by Holdfast: the setting is called {name}")


def _suggest_closest_name(name: str, known: Collection[str]) -> str:
    """Prefers a name with the same words, even abbreviated, to one with similar letters."""

    def split(text: str) -> list[str]:
        return re.split("[_-]", text.upper().removeprefix(PREFIX))

    def rank(candidate: str) -> tuple[bool, float]:
        theirs = split(candidate)
        has_every_word = all(any(_is_same_word(word, each) for each in theirs) for word in words)
        return has_every_word, difflib.SequenceMatcher(
            None, "_".join(words), "_".join(theirs)
        ).ratio()

    words = split(name)
    # Only secrets have a variable for their file, but other paths are often given that ending.
    is_file = words[-1] in ("FILE", "PATH") and not any(rank(each)[0] for each in known)
    words = words[:-1] if is_file else words
    best = max(sorted(known), key=rank)
    return f"did you mean {f'{best}_FILE' if is_file and f'{best}_FILE' in known else best}?"


def _is_same_word(given: str, known: str) -> bool:
    """Accepts a plural, and abbreviations such as CERT and CRT for CERTIFICATE."""
    is_abbreviation = len(given) > 1 and re.match(".*".join(map(re.escape, given)), known)
    return bool(is_abbreviation) or given in (known, f"{known}S")


def _read_config_file(path: Path, problems: list[str], warnings: list[str]) -> dict[str, str]:
    try:
        table = tomllib.loads(text_files.read(path))
    except (OSError, ValueError) as error:
        problems.append(f"configuration file {path} cannot be read: {_describe_error(error)}")
        return {}
    values: dict[str, str] = {}
    for name, value in table.items():
        if name not in BY_NAME:
            hint = _suggest_closest_name(name, BY_NAME)
            problems.append(f"{path}: {name!r} is unknown: {hint} Correct or remove this key")
        elif isinstance(value, list) and all(isinstance(item, str) for item in value):
            values[name] = " ".join(value)
        elif isinstance(value, str | int) and not isinstance(value, bool):
            values[name] = str(value)
        else:
            problems.append(f"{path}: {name} must be a string, a number or a list of strings")
    if any(BY_NAME[name].secret for name in values) and path.stat().st_mode & 0o077:
        warnings.append(
            f"{path} contains a secret and is accessible to other users: run chmod 600 {path}"
        )
    return values


def _describe_error(error: Exception) -> str:
    return error.strerror or str(error) if isinstance(error, OSError) else str(error)
