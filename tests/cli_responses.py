"""Generates node/cli/responses.py from the models of the admin API: `python -m tests.cli_responses`.

It includes each model that the command line names as `responses.Model`, and the models inside those.
"""

from __future__ import annotations

import re
from importlib import import_module
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin

from pydantic.fields import FieldInfo

from node import cli
from node.api.admin import models

TARGET = Path(cli.__file__).with_name("responses.py")
_OVERRIDES = {
    # Older nodes omit these fields, and the command line must tell that from their default.
    "ClusterStatus.actions": "{} | None = None",
    "ClusterUsage.older_versions": "{} | None = None",
    "RepairStatus.oldest_repairable_s": "{} | None = None",
    # The API always sends this field today, but the first release does not.
    "User.canonical_id": '{} = ""',
    # A cursor goes back to the node whole, with any fields that are unknown here.
    "KeyScanResult.next": "object = None",
}
_HEADER = '''"""The admin API's responses. Generated from its models by `python -m tests.cli_responses`.

The command line does not import those models, because building them would slow down every command.
Enumerated values are plain strings here, because a newer node may send others.
"""

from msgspec import Struct, field
'''


def render_module() -> str:
    source = "".join(path.read_text() for path in TARGET.parent.rglob("*.py"))
    import_module("node.api.admin.routes.router")  # some routes define their own models
    known = {model.__name__: model for model in models.ApiModel.__subclasses__()} | vars(models)
    classes: dict[str, str] = {}
    for name in sorted(set(re.findall(r"\bresponses\.([A-Z]\w+)", source))):
        _render_type(known[name], classes)
    return "\n\n".join([_HEADER, *classes.values()])


def _render_type(kind: Any, classes: dict[str, str]) -> str:
    """Returns the annotation, and adds the models that it names to `classes`, innermost first."""
    if kind in (NoneType, ...):
        return "None" if kind is NoneType else "..."
    origin = get_origin(kind)
    if origin is Literal:
        return type(get_args(kind)[0]).__name__
    if origin:
        parts = [_render_type(part, classes) for part in get_args(kind)]
        is_union = origin in (Union, UnionType)
        return " | ".join(parts) if is_union else f"{origin.__name__}[{', '.join(parts)}]"
    if kind is Any:
        return "object"
    model: str = kind.__name__
    if issubclass(kind, models.ApiModel):
        text = f"class {model}(Struct, frozen=True, kw_only=True):\n"
        for name, field in kind.model_fields.items():
            declaration = _OVERRIDES.get(f"{model}.{name}", "{}" + _render_default(field))
            if "{}" in declaration:
                declaration = declaration.format(_render_type(field.annotation, classes))
            text += f"    {name}: {declaration}\n"
        classes[model] = text
    return model


def _render_default(field: FieldInfo) -> str:
    arguments = [f'name="{field.alias}"'] if field.alias else []
    if not field.is_required():
        value = field.get_default(call_default_factory=True)
        literal = repr(value).replace("'", '"')
        if isinstance(value, models.ApiModel | dict | list):
            assert value == type(value)(), f"cannot generate the default {literal}"
            arguments.append(f"default_factory={type(value).__name__}")
        elif field.alias:
            arguments.append(f"default={literal}")
        else:
            return f" = {literal}"
    return f" = field({', '.join(arguments)})" if arguments else ""


if __name__ == "__main__":
    TARGET.write_text(render_module())
