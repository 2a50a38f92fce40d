"""The paths of a node's TLS certificate, key and CA."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsFiles:
    """PEM files. `ca` signed the certificates of all nodes; without it, peer connections do not use TLS."""

    certificate: str
    key: str
    ca: str | None = None
