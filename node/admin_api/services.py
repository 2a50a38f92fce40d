"""What every part of the console is given."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Protocol

from fastapi import Request

from node.admin_api import ports
from node.admin_api.ports import ClusterView, Judge, Migrations, Store
from node.admin_api.revoked_sessions import Endings
from node.admin_api.s3_port import Storage
from node.admin_api.session import LoginBrake
from node.identity.callers import Credential
from node.runtime.ports import Clock, Rng

DEADLINE = "holdfast.deadline"  # in the ASGI scope, set at the edge


class Sessions(Protocol):
    """node.identity.sessions.Sessions"""

    async def credential(self, access_key: str, token: str, *, deadline: float) -> Credential: ...


class Identity(ports.Identity, Protocol):
    @property
    def sessions(self) -> Sessions: ...


class Settings(ports.Settings, Protocol):
    @property
    def s3_url(self) -> str | None: ...
    @property
    def s3_listen(self) -> tuple[str, int]: ...
    @property
    def region(self) -> str: ...


@dataclass(frozen=True, kw_only=True)
class Services:
    store: Store
    identity: Identity
    data: Storage
    judge: Judge
    endings: Endings
    view: ClusterView
    migrations: Migrations
    clock: Clock
    rng: Rng
    settings: Settings
    log: Any
    brake: LoginBrake = field(default_factory=LoginBrake)


def deadline_of(request: Request) -> float:
    """When the request must be answered, on the monotonic clock."""
    found: float = request.scope[DEADLINE]
    return found
