"""`holdfast completion`: prints a completion script for bash, zsh or fish.

The scripts contain all commands and options. Typer's own scripts would start Python for every press of the Tab key.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from shlex import quote
from string import Template
from typing import Annotated, Any

import typer
import typer.main

from node.cli.catalog import ENTRIES
from node.cli.command_help import list_subcommands
from node.cli.terminal_output import print_document


class Shell(StrEnum):
    BASH = "bash"
    ZSH = "zsh"
    FISH = "fish"


class _Script(Template):
    delimiter = "%"  # because the shells use "$"


# Each script finds the longest known command among the typed words, and then offers its options or its words. It
# offers file names after an option that takes a value, and if the command has no words.
_BASH = _Script("""\
_holdfast() {
  local current=${COMP_WORDS[COMP_CWORD]} name=holdfast word words options valued
  for word in "${COMP_WORDS[@]:1:COMP_CWORD-1}"; do
    case "$name $word" in %names) name="$name $word" ;; esac
  done
  case $name in
%cases
  esac
  COMPREPLY=()
  [[ " $valued " == *" ${COMP_WORDS[COMP_CWORD-1]} "* ]] && return
  [[ $current == -* ]] && words=$options
  for word in $words; do
    if [[ $word == "$current"* ]]; then COMPREPLY+=("$word"); fi
  done
}
complete -o default -F _holdfast holdfast""")

_ZSH = _Script("""\
#compdef holdfast
_holdfast() {
  local name=holdfast word offered flags valued
  for word in "${(@)words[2,CURRENT-1]}"; do
    case "$name $word" in %names) name="$name $word" ;; esac
  done
  case $name in
%cases
  esac
  [[ $PREFIX == -* ]] && offered=$flags
  if [[ -z $offered || " $valued " == *" ${words[CURRENT-1]} "* ]]; then
    _files
  else
    compadd -- ${=offered}
  fi
}
# Zsh runs this file as the function when it finds the file in fpath.
if [[ ${funcstack[1]} == _holdfast ]]; then _holdfast "$@"; else compdef _holdfast holdfast; fi""")

_FISH = _Script("""\
function __holdfast_offered
  set -l typed (commandline --cut-at-cursor --current-process --tokenize)
  set -l name holdfast
  for word in $typed[2..-1]
    contains -- "$name $word" %names; and set name "$name $word"
  end
  set -l words; set -l options; set -l valued
  switch $name
%cases
  end
  contains -- $typed[-1] (string split ' ' -- $valued); and return 1
  string match --quiet -- '-*' (commandline --cut-at-cursor --current-token); and set words $options
  test -n "$words"; or return 1
  string split ' ' -- $words
  return 0
end
complete --command holdfast --condition '__holdfast_offered >/dev/null' --no-files --arguments '(__holdfast_offered)'\
""")

# The script, the separator of its command names, and its lines for one command. Zsh reserves "words" and "options".
_FORMATS = {
    Shell.BASH: (_BASH, " | ", "    {}) words={} options={} valued={} ;;"),
    Shell.ZSH: (_ZSH, " | ", "    {}) offered={} flags={} valued={} ;;"),
    Shell.FISH: (_FISH, " ", "    case {}\n      set words {}; set options {}; set valued {}"),
}


@dataclass(frozen=True, slots=True)
class _Completions:
    """What can follow a command. `words` are its subcommands or the choices of its arguments."""

    command: str
    words: list[str]
    options: list[str]
    options_with_value: list[str]


def print_completion_script(
    context: typer.Context, shell: Annotated[Shell, typer.Argument(help="bash, zsh or fish.")]
) -> None:
    """Print a script for Tab completion. Load it from your shell's start-up file."""
    from node.cli.app import app  # it imports this module

    script, separator, case = _FORMATS[shell]
    found = list(_find_completions(context, "holdfast", typer.main.get_command(app)))
    cases = []
    for each in found:
        lists = (each.words, each.options, each.options_with_value)
        cases.append(case.format(quote(each.command), *(quote(" ".join(one)) for one in lists)))
    names = separator.join(quote(each.command) for each in found[1:])
    print_document(script.substitute(names=names, cases="\n".join(cases)) + "\n")


def _find_completions(context: typer.Context, name: str, command: Any) -> Iterator[_Completions]:
    """Older spellings are not offered, but what follows them is completed."""
    words = ENTRIES if name == "holdfast help" else list_subcommands(command)
    found = _Completions(name, list(words), ["--help"], [])
    for parameter in command.params:
        if parameter.param_type_name == "argument":
            choices = parameter.shell_complete(context, "")
            found.words.extend(choice.value for choice in choices if choice.value)
        elif not parameter.hidden:
            found.options.extend((*parameter.opts, *parameter.secondary_opts))
            if not parameter.is_flag:
                found.options_with_value.extend(parameter.opts)
    yield found
    for word, child in getattr(command, "commands", {}).items():
        yield from _find_completions(context, f"{name} {word}", child)
