"""`holdfast config`: shows the settings of a running node, or checks those for its next start."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

import typer

from node.base.config.settings import build_settings
from node.base.config.sources import ResolvedSettings, get_os_environ, resolve_settings
from node.base.errors import ConfigError, InvalidConfig
from node.cli import responses
from node.cli.admin_requests import AdminApi, Command, print_rows
from node.cli.client import RequestFailed
from node.cli.declare.apply import apply_config
from node.cli.declare.export import export_config
from node.cli.terminal_output import print_line

_FROM_FOLDERS = (
    "volumes",
    "root_user",
    "root_password",
)  # `holdfast serve FOLDER` needs none of them


def show_config(
    api: AdminApi,
    context: typer.Context,
    config: Annotated[
        str | None,
        typer.Option(
            metavar="FILE", help="Check this TOML file of settings, for a node's next start."
        ),
    ] = None,
) -> None:
    """Show a node's settings, or apply and export a file of users, policies and buckets.

    Without a subcommand, this shows each setting of the running node and where it comes from. Secrets are hidden.
    With --config, HOLDFAST_CONFIG or HOLDFAST_VOLUMES, it checks the settings that a node would start with instead.
    """
    if context.invoked_subcommand:
        return
    environ = get_os_environ()
    resolved = resolve_settings({"config": config}, environ)
    has_file = bool(config or environ.get("HOLDFAST_CONFIG"))
    is_selected = bool(api.endpoint or api.console)
    if is_selected and config:
        raise ConfigError(
            "--config checks a file, and --endpoint shows a running node: give only one"
        )
    problems = _list_problems(resolved)
    if not is_selected and (has_file or problems or resolved.values["volumes"].text):
        _show_next_start(resolved, problems)
        return
    try:
        values = api.fetch(responses.Config, "GET", "/config").values
    except (ConfigError, RequestFailed) as error:
        if is_selected:
            raise
        _show_next_start(resolved, ())
        raise ConfigError(
            f"these are only the defaults and this shell's variables.\n{error}"
        ) from error
    print_line(f"Settings of the node at {api.config.s3}:", err=True)
    _print_values((each.name, each.value, each.origin) for each in values)


def _list_problems(resolved: ResolvedSettings) -> tuple[str, ...]:
    """Assumes that a single node without a volume list gets its folders on the command line."""
    try:
        build_settings(resolved)
    except InvalidConfig as error:
        values = resolved.values
        if values["volumes"].text or (values["node"].text and not values["join"].text):
            return error.problems
        has_half = any(values[name].text for name in ("root_user", "root_password"))
        optional = _FROM_FOLDERS[:1] if has_half else _FROM_FOLDERS
        unset = tuple(f"{values[name].option.env_variable} is not set" for name in optional)
        return tuple(problem for problem in error.problems if not problem.startswith(unset))
    return ()


def _show_next_start(resolved: ResolvedSettings, problems: tuple[str, ...]) -> None:
    _print_values(
        (each.option.env_variable, each.display_value, each.origin if each.text else "not set")
        for each in resolved.values.values()
    )
    for warning in resolved.warnings:
        print_line(f"warning: {warning}", err=True)
    if problems:
        raise InvalidConfig(problems)


def _print_values(rows: Iterable[tuple[str, str, str]]) -> None:
    print_rows(("name", "value", "origin"), rows)


COMMANDS: dict[str, Command] = {"": show_config, "apply": apply_config, "export": export_config}
