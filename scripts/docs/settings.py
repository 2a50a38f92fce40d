"""Generates the reference of the settings from their definitions."""

from node.base.config.declarations import OPTIONS
from node.base.config.options import Option
from scripts.docs.markup import format_help, format_table, render_template


def render_page() -> str:
    table = format_table(
        ("setting", "default", "[scope](#scope)", "meaning"), map(_format_row, OPTIONS)
    )
    return render_template("settings.md", table=table)


def _format_row(option: Option) -> tuple[str, str, str, str]:
    name = f"`{option.env_variable}`" + (", `_FILE`" if option.from_file else "")
    default = option.if_unset or (f"`{option.default}`" if option.default else "none")
    scope = option.scope + (", on every node" if option.on_every_node else "")
    return name, "required" if option.required else default, scope, format_help(option.help)
