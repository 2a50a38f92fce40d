"""Generates the reference of the settings from their definitions."""

from node.base.config.options import OPTIONS, Option
from scripts.docs.markup import format_help, format_table, render_template


def render_page() -> str:
    table = format_table(("setting", "default", "meaning"), map(_format_row, OPTIONS))
    return render_template("settings.md", table=table)


def _format_row(option: Option) -> tuple[str, str, str]:
    name = f"`{option.env_variable}`" + (", `_FILE`" if option.from_file else "")
    default = option.if_unset or (f"`{option.default}`" if option.default else "none")
    return name, default, format_help(option.help)
