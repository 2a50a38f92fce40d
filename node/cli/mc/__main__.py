"""Parses the command line of `mc`. A command or flag that is not implemented is refused, never ignored."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence

import typer

from node.base.config.sources import get_os_environ
from node.base.errors import ConfigError
from node.cli.client import RequestFailed
from node.cli.mc import admin, aliases, anonymous, buckets, objects
from node.cli.terminal_output import enable_output_escaping, print_line

_COMMANDS: Mapping[str, Callable[..., None]] = {
    **aliases.COMMANDS,
    **buckets.COMMANDS,
    **anonymous.COMMANDS,
    **objects.COMMANDS,
    **admin.COMMANDS,
}
_DISPLAY_FLAGS = ("--quiet", "-q", "--no-color", "--disable-pager", "--dp")
_EXIT_USAGE = 2
_SCOPE = (
    "mc: this is Holdfast's mc, which has only the commands of set-up scripts. For others, use "
    "MinIO's mc, which you can mount at /usr/bin/mc (docs/minio/README.md)"
)


def build_app() -> typer.Typer:
    groups = {"": typer.Typer(add_completion=False, pretty_exceptions_enable=False)}

    def get_group(path: str) -> typer.Typer:
        if path not in groups:
            parent, _, name = path.rpartition(" ")
            groups[path] = typer.Typer()
            get_group(parent).add_typer(groups[path], name=name)
        return groups[path]

    for path, command in _COMMANDS.items():
        parent, _, name = path.rpartition(" ")
        get_group(parent).command(name)(command)
    return groups[""]


def _take_global_flags(words: Sequence[str]) -> tuple[list[str], aliases.Aliases]:
    """Returns the other words, and the aliases that the flags select. Global flags may stand anywhere."""
    environ = get_os_environ()
    folder = environ.get("MC_CONFIG_DIR") or "~/.mc"
    is_insecure = environ.get("MC_INSECURE", "").lower() in ("1", "true")
    rest, unread = list[str](), iter(words)
    for word in unread:
        name, _, value = word.partition("=")
        if word == "--":
            rest += [word, *unread]
        elif name in ("--config-dir", "-C"):
            folder = value or next(unread, folder)
        elif word == "--insecure":
            is_insecure = True
        elif word not in _DISPLAY_FLAGS:
            rest.append(word)
    return rest, aliases.Aliases(folder, environ, verify_tls=not is_insecure)


def main() -> None:
    enable_output_escaping()
    words, known = _take_global_flags(sys.argv[1:])
    try:
        build_app()(words, prog_name="mc", obj=known)
    except (RequestFailed, ConfigError, OSError) as error:
        print_line(f"mc: <ERROR> {error}", err=True)
        sys.exit(1)
    except SystemExit as end:
        if end.code == _EXIT_USAGE:
            print_line(_SCOPE, err=True)
        raise


if __name__ == "__main__":
    main()
