"""Lists the public surface: commands, settings, routes, metrics, alerts and importable names.

tests/golden/surface.txt has the surface of all releases. Each line is a name and its parts; `!` marks a required
part:

    holdfast node replace: --console --endpoint OLD! NEW!

`python -m tests.surface` prints the current surface. `--write` adds new names to the file for a release, and
removes none. To drop a name, delete its line and record that in CHANGELOG.md.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import pkgutil
import sys
from collections.abc import Iterator, Mapping
from enum import Enum
from pathlib import Path
from typing import Any

import typer.main
import yaml
from starlette.routing import Route

from node.api.iam.actions import ACTIONS
from node.api.s3.operations.table import CONTROL, IMPLEMENTED
from node.base.config.declarations import VARIABLES
from node.cli.app import app
from node.runtime.observe.metrics import Metrics
from tests.fakes.console_server import Console
from tests.fakes.s3_server import S3TestServer

ROOT = Path(__file__).resolve().parents[1]
FILE = ROOT / "tests" / "golden" / "surface.txt"
LIBRARIES = ("erasure", "iam", "locks")

Parts = tuple[str, ...]  # in declared order where that matters, otherwise sorted
Section = dict[str, Parts]
Surface = dict[str, Section]


def current_surface() -> Surface:
    """Returns the current surface, read from the program's own tables."""
    return {
        "commands": dict(_commands(typer.main.get_command(app), "holdfast")),
        "settings": dict.fromkeys(VARIABLES, ()),
        "S3 operations": {
            row.name: (
                row.method,
                str(row.level),
                *([row.action] if row.action else []),
                *_marked(dict.fromkeys((*row.query, *row.headers), True)),
                *sorted(row.optional),
            )
            for row in (*IMPLEMENTED, *CONTROL)
        },
        "IAM and STS actions": {
            f"{row.service}:{row.name}": _marked(dict(sorted(row.parameters.items())))
            for row in ACTIONS.values()
        },
        "admin API": dict(_admin(Console().app.openapi())),
        "pages without a signature": {
            route.path: tuple(sorted(route.methods))
            for route in S3TestServer().app.routes
            if isinstance(route, Route)
        },
        "metrics": dict(_metrics()),
        "alerts": dict(_alerts()),
        "importable names": dict(_names()),
    }


def _marked(names: Mapping[str, bool]) -> Parts:
    return tuple(f"{name}!" if required else name for name, required in names.items())


def _commands(command: Any, path: str) -> Iterator[tuple[str, Parts]]:
    flags, places = {}, {}
    for parameter in command.params:
        if parameter.param_type_name == "argument":
            places[parameter.name.upper()] = parameter.required
        else:
            names = (*parameter.opts, *parameter.secondary_opts)
            flags |= dict.fromkeys(names, parameter.required)
    inner = getattr(command, "commands", {})
    if flags or places or not inner:
        yield path, _marked(dict(sorted(flags.items())) | places)
    for name, each in inner.items():
        yield from _commands(each, f"{path} {name}")


def _admin(schema: dict[str, Any]) -> Iterator[tuple[str, Parts]]:
    """Yields each admin route with its parameters, request fields (>) and response fields (<)."""
    models = schema["components"]["schemas"]

    def fields(of: dict[str, Any], path: str, seen: tuple[str, ...]) -> Iterator[tuple[str, bool]]:
        for choice in (*of.get("anyOf", ()), *of.get("allOf", ())):
            yield from fields(choice, path, seen)
        if "items" in of:
            yield from fields(of["items"], f"{path}[]", seen)
        if isinstance(of.get("additionalProperties"), dict):
            yield from fields(of["additionalProperties"], f"{path}.*", seen)
        name = of.get("$ref", "").rpartition("/")[2]
        if name in seen:
            return
        if name:
            yield from fields(models[name], path, (*seen, name))
        for inner, value in of.get("properties", {}).items():
            inside = f"{path}.{inner}".lstrip(".")
            yield inside, inner in of.get("required", ())
            yield from fields(value, inside, seen)

    def body(of: dict[str, Any]) -> Iterator[tuple[str, bool]]:
        for content in of.get("content", {}).values():
            yield from fields(content.get("schema", {}), "", ())

    for path, methods in schema["paths"].items():
        if not path.startswith("/admin/v1"):  # other routes are internal to the console
            continue
        for method, operation in methods.items():
            parts = {each["name"]: each["required"] for each in operation.get("parameters", ())}
            parts |= {f">{name}": given for name, given in body(operation.get("requestBody", {}))}
            for status, answer in operation["responses"].items():
                if status.startswith("2"):
                    parts |= {f"<{name}": False for name, _ in body(answer)}
            yield f"{method.upper()} {path}", _marked(dict(sorted(parts.items())))


def _metrics() -> Iterator[tuple[str, Parts]]:
    for family in Metrics().registry.collectors:
        [described] = family.describe()
        suffix = "_total" if described.type == "counter" else ""
        yield family.name + suffix, (described.type, *sorted(family.labels))


def _alerts() -> Iterator[tuple[str, Parts]]:
    groups = yaml.safe_load((ROOT / "alerts.yml").read_text())["groups"]
    for rule in (rule for group in groups for rule in group["rules"]):
        yield rule["alert"], tuple(sorted(rule["labels"].values()))


def _names() -> Iterator[tuple[str, Parts]]:
    """Yields the public names that each library module defines or lists in `__all__`."""
    for library in LIBRARIES:
        package = importlib.import_module(library)
        for found in pkgutil.walk_packages(package.__path__, f"{library}."):
            module = importlib.import_module(found.name)
            defined = {
                *_defined(ast.parse(inspect.getsource(module))),
                *vars(module).get("__all__", ()),
            }
            for name in defined:
                if not name.startswith("_"):
                    yield f"{found.name}.{name}", _parts(getattr(module, name))


def _defined(module: ast.Module) -> Iterator[str]:
    for statement in module.body:
        match statement:
            case (
                ast.FunctionDef(name=name)
                | ast.AsyncFunctionDef(name=name)
                | ast.ClassDef(name=name)
            ):
                yield name
            case (
                ast.Assign(targets=[ast.Name(id=name)])
                | ast.AnnAssign(target=ast.Name(id=name))
                | ast.TypeAlias(name=ast.Name(id=name))
            ):
                yield name


def _parts(value: Any) -> Parts:
    """Returns the parameters of a function or class, and the public members of a class."""
    if not inspect.isclass(value):
        return _parameters(value) if inspect.isfunction(value) else ()
    members = (
        f".{name}"
        for name, member in sorted(vars(value).items())
        if not name.startswith("_") and not inspect.ismemberdescriptor(member)
    )
    return (*(() if issubclass(value, Enum) else _parameters(value)), *members)


def _parameters(of: Any) -> Parts:
    """Returns the positional parameters in order, then the keyword-only ones sorted."""
    try:
        parameters = inspect.signature(of).parameters.values()
    except ValueError:  # exceptions with the built-in constructor
        return ()
    required = {each.name: each.default is each.empty for each in parameters}
    placed = [
        each.name
        for each in parameters
        if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)
    ]
    named = sorted(each.name for each in parameters if each.kind is each.KEYWORD_ONLY)
    return _marked({name: required[name] for name in (*placed, *named)})


# ---- the golden file ----
def format_surface(surface: Surface) -> str:
    lines = []
    for title, names in surface.items():
        lines += [f"[{title}]"]
        lines += [f"{name}: {' '.join(names[name])}".removesuffix(": ") for name in sorted(names)]
        lines += [""]
    return "\n".join(lines)


def parse_surface(text: str) -> Surface:
    found: Surface = {}
    section: Section = {}
    for line in filter(None, text.splitlines()):
        if line.startswith("["):
            section = found.setdefault(line.strip("[]"), {})
        else:
            name, _, parts = line.partition(": ")
            section[name] = tuple(parts.split())
    return found


def breaking_changes(then: Surface, now: Surface) -> list[str]:
    """Returns the changes from `then` to `now` that would break a user."""
    found = []
    for title, names in then.items():
        for name, parts in names.items():
            what, has = f"{title}: {name}", now.get(title, {}).get(name)
            if has is None:
                found.append(f"{what} is gone")
                continue
            before, after = _unmarked(parts), _unmarked(has)
            found += [f"{what} lacks {part}" for part in before if part not in after]
            if [p for p in before if p in after] != [p for p in after if p in before]:
                found.append(f"{what} has another order: {' '.join(has)}")
            wanted = [part for part in has if part.endswith("!") and part not in parts]
            found += [f"{what} cannot do without {part}" for part in wanted]
    return found


def merge_surfaces(then: Surface, now: Surface) -> Surface:
    """Returns `now` plus everything that only `then` has."""
    result = {title: dict(names) for title, names in then.items()}
    for title, names in now.items():
        section = result.setdefault(title, {})
        for name, parts in names.items():
            gone = [p for p in section.get(name, ()) if p.rstrip("!") not in _unmarked(parts)]
            section[name] = (*parts, *gone)
    return result


def _unmarked(parts: Parts) -> list[str]:
    return [part.rstrip("!") for part in parts]


if __name__ == "__main__":
    today = current_surface()
    if sys.argv[1:] == ["--write"]:
        FILE.write_text(format_surface(merge_surfaces(parse_surface(FILE.read_text()), today)))
    else:
        print(format_surface(today), end="")
