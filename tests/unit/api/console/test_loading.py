"""Tests that the console is loaded lazily and only once."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from node.api.console.lazy_loading import LazyConsole
from tests.fakes.console_server import Console


class Cpu:
    """A worker pool that runs its work once `may_end` is set."""

    def __init__(self) -> None:
        self.may_end = asyncio.Event()

    async def run(self, work: Callable[..., Any], *arguments: object) -> Any:
        await self.may_end.wait()
        return work(*arguments)


def test_a_node_starts_without_the_console() -> None:
    parts = "{'jinja2', 'node.app.admin.cluster_admin', 'node.api.console.app', 'node.api.admin.models'}"
    asked = f"import sys, node.app.storage_node; print({parts} & sys.modules.keys())"
    done = subprocess.run(
        [sys.executable, "-c", asked], capture_output=True, text=True, timeout=100
    )
    assert done.stdout.strip() == "set()", done.stderr


async def test_console_loads_once_even_if_the_first_request_is_cancelled() -> None:
    made, served = [], []

    async def application(scope: Any, receive: Any, send: Any) -> None:
        served.append(scope)

    def make() -> Any:
        made.append(1)
        return application

    cpu = Cpu()
    console = LazyConsole(make, cpu)
    first, second = (asyncio.ensure_future(console({"n": n}, None, None)) for n in (1, 2))  # type: ignore[arg-type]
    await asyncio.sleep(0)
    first.cancel()
    await asyncio.sleep(0)
    cpu.may_end.set()
    await second
    await console({"n": 3}, None, None)  # type: ignore[arg-type]
    assert (made, served) == ([1], [{"n": 2}, {"n": 3}])


async def test_failed_load_is_retried() -> None:
    faults = [OSError("the disk is gone")]

    def make() -> Any:
        if faults:
            raise faults.pop()
        return "application"

    cpu = Cpu()
    cpu.may_end.set()
    console = LazyConsole(make, cpu)
    with pytest.raises(OSError, match="gone"):
        await console.load_app()
    assert await console.load_app() == "application"


async def test_pages_need_no_disk_once_the_console_is_loaded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def gone(*_: object, **__: object) -> None:
        raise OSError("the disk is gone")

    async with Console().client() as client:
        with monkeypatch.context() as patch:  # pytest needs files again to report the result
            patch.setattr("io.open", gone)
            patch.setattr("builtins.open", gone)
            for path in ("/login", "/static/console.js"):
                assert (await client.get(path)).status_code == 200


async def test_a_first_request_builds_no_routes_and_compiles_no_templates(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Both would run on the event loop that serves S3, for several hundred milliseconds."""
    console, built = Console(), []
    monkeypatch.setattr("jinja2.Environment.compile", lambda *given, **_: built.append(given))
    monkeypatch.setattr("fastapi.routing.get_dependant", lambda **given: built.append(given))
    client = await console.logged_in()
    for path in ("/cluster", "/buckets", "/users", "/admin/v1/users"):
        assert (await client.get(path)).status_code == 200
    assert built == []
