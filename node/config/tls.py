"""Where a node's certificate lies."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsFiles:
    """PEM files. `ca`: who signed the certificates of all nodes; None: peers do without TLS."""

    certificate: str
    key: str
    ca: str | None = None
