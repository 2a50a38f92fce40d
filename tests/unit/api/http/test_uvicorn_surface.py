"""Tests the private uvicorn interfaces that the HTTP server depends on.

If a new version fails here, adapt node/api/http/server.py and then raise the version limit in pyproject.toml.
"""

from __future__ import annotations

import ast
import inspect
import textwrap
import tomllib
from importlib.metadata import version
from typing import Any

import pytest
from packaging.requirements import Requirement
from uvicorn import Config, Server
from uvicorn.server import ServerState

from node.api.http import server
from node.api.http.connection import ConnectionRegistry, HttpConnection
from tests import ROOT


def assigned(owner: type) -> set[str]:
    """Returns the attributes that the methods of a class assign."""
    return {
        node.attr
        for node in ast.walk(ast.parse(inspect.getsource(owner)))
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
    }


def used(where: Any, *paths: str) -> set[str]:
    """Returns the attributes that a module or function reads from any of the paths, such as "self._server"."""
    tree = ast.parse(textwrap.dedent(inspect.getsource(where)))
    return {
        node.attr
        for node in ast.walk(tree)
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) in paths
    }


@pytest.mark.parametrize(
    ("owner", "names"),
    [
        (Server, used(server, "self._server")),
        (Config, used(server, "config", "self._server.config")),
        (ServerState, set(ConnectionRegistry.__annotations__)),
    ],
)
def test_uvicorn_has_what_the_server_uses(owner: type, names: set[str]) -> None:
    assert names, "the modules have changed: say here where they use it"
    lacking = sorted(names - set(dir(owner)) - assigned(owner))
    assert not lacking, f"uvicorn {version('uvicorn')}: {owner.__name__} lacks {lacking}"


def test_connections_have_the_methods_that_uvicorn_calls() -> None:
    asked = used(Server.shutdown, "connection")
    assert "shutdown" in asked, "uvicorn ends connections in another way"
    asked.discard("retire")  # only for servers with a lame-duck period
    lacking = sorted(asked - set(dir(HttpConnection)))
    assert not lacking, f"uvicorn {version('uvicorn')} asks connections for {lacking}"


def test_only_tested_versions_are_installed() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    found = next(r for r in map(Requirement, project["dependencies"]) if r.name == "uvicorn")
    assert any(bound.operator == "<" for bound in found.specifier), "no upper bound"
    assert found.specifier.contains(version("uvicorn"))
    pinned = (ROOT / "constraints.txt").read_text().splitlines()
    assert f"uvicorn=={version('uvicorn')}" in pinned
