"""Generates the reference of the admin API from its routes and their OpenAPI description."""

import json
from collections import defaultdict
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

from fastapi.openapi.utils import get_openapi
from fastapi.routing import APIRoute

from node.api.admin.access_control import AccessControl
from node.api.admin.routes.router import PREFIX, build_admin_router
from scripts.docs.markup import format_help, format_table

_HEAD = """\
# Admin API

Every node serves this JSON API below `/admin/v1` on its console port (9001). The console and the
[commands](commands.md) use it. `make docs` generates this page from `node/api/admin/routes/`.

`/admin/v1/openapi.json` describes the API as an OpenAPI document, with the limits of each value, and needs no
credentials. Its paths outside `/admin/v1` are internal to the console.

## Authentication

Sign each request with AWS Signature Version 4 for the service `s3`, in the `Authorization` header. Send the SHA-256 of
the body in `x-amz-content-sha256`; only a request without a body may use `UNSIGNED-PAYLOAD`.

```sh
curl --aws-sigv4 aws:amz:us-east-1:s3 --user "$HOLDFAST_ROOT_USER:$HOLDFAST_ROOT_PASSWORD" \\
  --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' http://127.0.0.1:9001/admin/v1/cluster
```

The console uses its session cookie instead, with an `X-CSRF-Token` header on every change.

Root may call every route. Other callers need a [policy](../operate/security.md) that allows the route's permission.
Routes for identities list none: they check the [IAM action](iam.md) of each thing that they read or change, such as
`iam:CreateUser`, in the caller's account.

## Bodies

Bodies are JSON, unless a route takes an archive or an export. This one is for `POST /users`, and its `key` object is
also the body of `POST /users/{name}/keys`. Only `name` is required, and `expires_s` is a Unix time.

```json
{"name": "backup", "policies": ["readwrite"], "groups": ["jobs"],
 "key": {"name": "Nightly job", "expires_s": 1900000000}}
```

## Errors

A failed request returns an [ErrorResponse](#errorresponse). The usual statuses are 400 (invalid request), 401 (not
authenticated), 403 (denied), 404 (not found), 409 (conflict) and 503 (unavailable; try again).
"""

Schema = dict[str, Any]


class _RecordingAccess(AccessControl):
    """Remembers which action each route's dependency requires, because OpenAPI does not show it."""

    def __init__(self) -> None:
        super().__init__(Mock())
        self.actions: dict[object, str] = {}

    def make_permission_dependency(self, action: str) -> Any:
        dependency = super().make_permission_dependency(action)
        self.actions[dependency] = action if ":" in action else f"admin:{action}"
        return dependency


def render_page() -> str:
    access = _RecordingAccess()
    routes = build_admin_router(Mock(), access).routes  # never called, so they need no services
    document = get_openapi(title="Admin API", version="1", routes=routes)
    sections: dict[str, list[str]] = defaultdict(list)
    for route in routes:
        assert isinstance(route, APIRoute) and route.methods
        (method,) = route.methods
        path = route.path_format.removeprefix(PREFIX)
        operation = document["paths"][route.path_format][method.lower()]
        facts = [
            f"Permission: `{access.actions[each.call]}`" for each in route.dependant.dependencies
        ]
        sections[path.split("/")[1]] += [
            f"### `{method} {path}`\n",
            format_help(operation.get("description") or f"{operation['summary'].capitalize()}.")
            + "\n",
            "".join(f"- {fact}\n" for fact in (*facts, *_describe_messages(operation))),
        ]
    parts = [_HEAD]
    for name, section in sorted(sections.items()):
        parts += [f"## Routes: {name}\n", *section]
    parts.append("## Types\n")
    for name, schema in document["components"]["schemas"].items():
        if not name.endswith("ValidationError"):  # FastAPI's own, which the node never returns
            parts += _render_type(name, schema)
    return "\n".join(parts)


def _describe_messages(operation: Schema) -> Iterator[str]:
    for parameter in operation.get("parameters", ()):
        if parameter["in"] != "path":
            schema = parameter["schema"]
            presence = _format_presence(schema, parameter["required"])
            yield f"{parameter['in'].capitalize()} `{parameter['name']}`: {_format_type(schema)}, {presence}"
    if "requestBody" in operation:
        yield f"Body: {_format_body(operation['requestBody'])}"
    for status, response in operation["responses"].items():
        if status.startswith("2"):
            yield f"Response {status}: {_format_body(response)}"


def _render_type(name: str, schema: Schema) -> Iterator[str]:
    yield f"### {name}\n"
    if "description" in schema:
        yield format_help(schema["description"]) + "\n"
    rows = [
        (
            f"`{field}`",
            _format_type(value),
            _format_presence(value, field in schema.get("required", ())),
        )
        for field, value in schema.get("properties", {}).items()
    ]
    yield format_table(("field", "type", "presence"), rows) if rows else _format_type(schema) + "\n"


def _format_body(message: Schema) -> str:
    bodies = message.get("content", {}).values()
    return " or ".join(_format_type(body["schema"]) for body in bodies) or "no body"


def _format_presence(schema: Schema, is_required: bool) -> str:
    if is_required:
        return "required"
    return f"default `{json.dumps(schema['default'])}`" if "default" in schema else "optional"


def _format_type(schema: Schema) -> str:
    match schema:
        case {"$ref": reference}:
            name = reference.rpartition("/")[2]
            return f"[{name}](#{name.lower()})"
        case {"anyOf": choices}:
            return " or ".join(map(_format_type, choices))
        case {"enum": values}:
            return " or ".join(f"`{value}`" for value in values)
        case {"prefixItems": items}:
            return f"({', '.join(map(_format_type, items))})"
        case {"items": item}:
            return f"list of {_format_type(item)}"
        case {"additionalProperties": dict(value)}:
            return f"map of {_format_type(value)}"
    return str(schema.get("type", "any value"))
