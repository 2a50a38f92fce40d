"""Replaces Typer's help and error output for every command."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

import typer
from typer.core import TyperCommand, TyperGroup

from node.cli.catalog import ENTRIES
from node.cli.terminal_output import print_document, print_line

EXIT_USAGE = 2
_UsageError: Any = typer.BadParameter.__base__  # Typer does not export it


class HoldfastCommand(TyperCommand):
    def get_help(self, ctx: Any) -> str:
        return _format_help(ctx)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        for parameter in self.get_params(ctx):
            _skip_needless_conversion(parameter)
        with _explain_errors(ctx):
            return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        if ctx.params.get("bucket"):
            ctx.params["bucket"] = _strip_s3_url(ctx.params["bucket"])
        if buckets := ctx.params.get("buckets"):
            ctx.params["buckets"] = type(buckets)(map(_strip_s3_url, buckets))
        with _explain_errors(ctx):
            return super().invoke(ctx)


class HoldfastGroup(TyperGroup):
    def get_help(self, ctx: Any) -> str:
        return _format_help(ctx)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if not args and not self.invoke_without_command:
            print_document(self.get_help(ctx) + "\n")
            raise typer.Exit(EXIT_USAGE)
        for parameter in self.get_params(ctx):
            _skip_needless_conversion(parameter)
        with _explain_errors(ctx):
            return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        with _explain_errors(ctx):
            return super().invoke(ctx)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args[0] not in self.commands:
            from node.cli.command_help import get_command_path, list_subcommands
            from node.cli.usage_errors import describe_unknown_command

            known = list_subcommands(self) if ctx.parent else ENTRIES
            _fail(describe_unknown_command(get_command_path(ctx), args[0], known), EXIT_USAGE)
        return super().resolve_command(ctx, args)


def _skip_needless_conversion(parameter: Any) -> None:
    """Passes on plain text and absent values. Typer would import Pydantic for them, which doubles the CPU time."""
    described = getattr(parameter, "type_descriptor", None)  # older versions do without Pydantic
    if described is None or parameter.multiple or parameter.nargs != 1:
        return
    is_text = described.annotation is str and described.parameter_info.parser is None

    def process_value(context: Any, value: Any) -> Any:
        is_absent = value is None and not parameter.required
        is_plain = is_text and isinstance(value, str) and value.isascii()
        if not (is_absent or is_plain):
            return type(parameter).process_value(parameter, context, value)
        return parameter.callback(context, parameter, value) if parameter.callback else value

    parameter.process_value = process_value


def _format_help(context: Any) -> str:
    from node.cli.command_help import format_help
    from node.cli.help_overview import format_overview

    return format_help(context) if context.parent else format_overview()


def _strip_s3_url(text: str) -> str:
    """Turns `s3://photos/` into `photos`. A prefix stays, with its last slash."""
    return re.sub(r"^([^/]+)/$", r"\1", text.removeprefix("s3://") or text)


@contextmanager
def _explain_errors(context: Any) -> Iterator[None]:
    try:
        yield
    except _UsageError as error:
        from node.cli.usage_errors import describe_usage_error

        _fail(describe_usage_error(error, context), EXIT_USAGE)
    except typer.Abort:
        can_skip = "yes" in context.params and not sys.stdin.isatty()
        advice = " To confirm without a terminal, add --yes." if can_skip else ""
        _fail([f"holdfast: cancelled.{advice}"], 1)


def _fail(lines: Iterable[str], code: int) -> NoReturn:
    for line in lines:
        print_line(line, err=True)
    raise typer.Exit(code)
