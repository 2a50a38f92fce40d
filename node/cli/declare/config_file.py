"""Parses and validates the TOML or JSON file that declares a cluster's policies, groups, users, keys and buckets.

Anything that the file omits is left unchanged. Nothing is deleted, except settings that the file declares empty.
"""

from __future__ import annotations

import difflib
import json
import re
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec

from node.base.config import text_files
from node.base.config.sizes import parse_binary_size
from node.base.errors import ConfigError
from node.cli.declare.bucket_settings import SETTINGS
from node.services.identity.declarations import (
    Declarations,
    DeclaredGroup,
    DeclaredKey,
    DeclaredPolicy,
    DeclaredUser,
)

Table = dict[str, Any]
_SECTIONS = ("policies", "groups", "users", "buckets")
_TOML_TYPES = {
    "datetime": "a date and time",
    "int": "a whole number",
    "float": "a fraction",
    "str": "a string",
    "bool": "true or false",
    "array": "an array",
    "object": "a table",
}


class DeclaredQuota(msgspec.Struct, omit_defaults=True):
    """A bucket's quota. None leaves a limit unchanged."""

    quota: str | int | None = None
    max_objects: int | None = None

    @property
    def size_bytes(self) -> int | None:
        return None if self.quota is None else parse_binary_size(str(self.quota))


class DeclaredBucket(msgspec.Struct):
    """A bucket. `settings` uses the names and the order of `bucket_settings.SETTINGS`."""

    limits: DeclaredQuota
    settings: dict[str, Table]


class DesiredState(msgspec.Struct):
    """`account` is the account that the file was exported from, if its policies name it.

    `accounts` has the names of the other accounts that they name, by id, in the store with the id `store`.
    `without_enabled` has the users and keys that omit that field, as (user, "") and (user, key id).
    """

    account: str
    accounts: dict[str, str]
    store: str
    identities: Declarations
    buckets: dict[str, DeclaredBucket]
    without_enabled: frozenset[tuple[str, str]]


def read_config_file(path: Path) -> DesiredState:
    """Reads the file, or standard input for "-". Raises ConfigError with the location of the problem."""
    try:
        text = text_files.read_stdin() if str(path) == "-" else text_files.read(path)
        tables = _decode(text)
        if not tables:
            raise ValueError("the file is empty; the export that wrote it may have failed")
        return parse_desired_state(tables)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{path}: {error}") from error


def _decode(text: str) -> Table:
    if not text.lstrip().startswith("{"):  # no TOML file begins with a brace
        return tomllib.loads(text)
    tables: Table = json.loads(text, object_pairs_hook=_build_table)
    return tables


def _build_table(pairs: list[tuple[str, Any]]) -> Table:
    """Refuses what TOML cannot express: a repeated key would hide a value, and null has no clear meaning."""
    table: Table = {}
    for name, value in pairs:
        if name in table:
            raise ValueError(f"the key {name!r} is given twice")
        if value is None or (isinstance(value, list) and None in value):
            raise ValueError(
                f"the key {name!r} has null: omit it, or write {{}} for an empty table"
            )
        table[name] = value
    return table


def parse_desired_state(tables: Table) -> DesiredState:
    """Validates the parsed TOML. Raises ValueError with the name of the invalid table."""
    _reject_unknown_keys(
        "the file", tables, (*_SECTIONS, "policy_paths", "account", "accounts", "store")
    )
    given = {name: _require_table_of_tables(name, tables.get(name, {})) for name in _SECTIONS}
    paths = _convert_table_to_struct("policy_paths", tables.get("policy_paths", {}), dict[str, str])
    if unknown := paths.keys() - given["policies"].keys():
        raise ValueError(f"policy_paths names {min(unknown)!r}, which is not a policy in the file")

    def convert[T](section: str, kind: type[T]) -> dict[str, T]:
        return {
            name: _convert_table_to_struct(f"{section}.{name}", each, kind)
            for name, each in given[section].items()
        }

    return DesiredState(
        account=_convert_table_to_struct("account", tables.get("account", ""), str),
        accounts=_convert_table_to_struct("accounts", tables.get("accounts", {}), dict[str, str]),
        store=_convert_table_to_struct("store", tables.get("store", ""), str),
        identities=Declarations(
            policies={
                name: DeclaredPolicy(each, paths.get(name))
                for name, each in given["policies"].items()
            },
            groups=convert("groups", DeclaredGroup),
            users=convert("users", DeclaredUser),
        ),
        buckets={
            name: _parse_bucket(f"buckets.{name}", each) for name, each in given["buckets"].items()
        },
        without_enabled=frozenset(
            (name, "" if each is user else each["id"])
            for name, user in given["users"].items()
            for each in (user, *user.get("keys", ()))
            if "enabled" not in each
        ),
    )


def _parse_bucket(where: str, table: Table) -> DeclaredBucket:
    _reject_unknown_keys(where, table, (*DeclaredQuota.__struct_fields__, *SETTINGS))
    limits = _convert_table_to_struct(where, table, DeclaredQuota)
    try:
        _ = limits.size_bytes
    except ValueError as error:
        raise ValueError(f"{where}.quota: {error}") from None
    settings = {name: table[name] for name in SETTINGS if name in table}
    return DeclaredBucket(limits, _require_table_of_tables(where, settings))


def _convert_table_to_struct[T](where: str, table: Table, kind: type[T]) -> T:
    try:
        return msgspec.convert(table, kind)
    except msgspec.ValidationError as error:
        raise ValueError(_reword_msgspec_error(where, str(error))) from None


def _reword_msgspec_error(where: str, message: str) -> str:
    """Rewrites a message of msgspec, which names Python's types, for the author of a TOML file."""
    message, _, path = message.partition(" - at `$")
    key = where + path.rstrip("`")
    if match := re.fullmatch(r"Expected `(.+)`, got `(.+)`", message):
        wanted = [_TOML_TYPES.get(name, name) for name in match[1].split(" | ") if name != "null"]
        return f"{key} must be {' or '.join(wanted)}, not {_TOML_TYPES.get(match[2], match[2])}"
    if match := re.fullmatch(r"Object missing required field `(.+)`", message):
        return f"{key} needs the key {match[1]!r}"
    if match := re.fullmatch(r"Object contains unknown field `(.+)`", message):
        return f"{key} has the unknown key {match[1]!r}"
    return f"{key}: {message}"


def _require_table_of_tables(where: str, value: Any) -> dict[str, Table]:
    if not isinstance(value, dict):
        raise ValueError(f"{where} must be a table")
    for name, each in value.items():
        if not isinstance(each, dict):
            raise ValueError(f"{where}.{name} must be a table")
    return value


def _reject_unknown_keys(where: str, table: Table, known: Iterable[str]) -> None:
    for name in table:
        if name not in known:
            near = difflib.get_close_matches(name, known, n=1, cutoff=0.0)[0]
            raise ValueError(f"{where} has the unknown key {name!r}; did you mean {near}?")


def resolve_secret(key: DeclaredKey, config_path: Path) -> str:
    """Returns the key's secret, or "" if the file gives none. `secret_file` is relative to the configuration file."""
    if not key.secret_file:
        return key.secret
    path = config_path.parent / key.secret_file
    try:
        return text_files.read(path).strip("\n")
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot read the secret of {key.id} from {path}: {error}") from error
