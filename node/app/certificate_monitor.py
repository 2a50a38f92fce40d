"""Reloads a node's TLS certificate and reports certificates that prevent connections between nodes."""

from __future__ import annotations

import contextlib

from node.app.core import ProcessCore
from node.app.machine import PeerListener
from node.base.errors import ConfigError
from node.base.limits import CERTIFICATE_CHECK_INTERVAL_S
from node.cluster.rpc.transport.tls_diagnosis import (
    local_certificate_problem,
    peer_certificate_problem,
)
from node.runtime.network.tls import CertificateStore
from node.runtime.observe.log import get_logger

CHECK_INTERVAL_S = 5.0


class CertificateMonitor:
    """Reloads the TLS certificate and diagnoses TLS failures. `faults` has the problem of each affected node."""

    def __init__(
        self, core: ProcessCore, certificates: CertificateStore, server: PeerListener
    ) -> None:
        self.faults: dict[str, str] = {}
        self._core = core
        self._certificates = certificates
        self._server = server
        self._log = get_logger("holdfast.tls")

    async def run(self) -> None:
        renew_at = 0.0
        while True:
            if (now := self._core.clock.monotonic()) >= renew_at:
                renew_at = now + CERTIFICATE_CHECK_INTERVAL_S
                await self._reload_certificate()
            if self._certificates.has_peer_tls and self._core.peers.peers:
                with contextlib.suppress(OSError):  # a TLS failure without a known cause
                    await self._diagnose_tls_failures()
            await self._core.clock.sleep(CHECK_INTERVAL_S)

    async def _reload_certificate(self) -> None:
        """Loads the certificate if its file has changed, and publishes its expiry as a metric."""
        try:
            if await self._certificates.reload():
                self._log.info("certificate reloaded")
            await self._server.reload_certificate()
        except ConfigError as error:
            self._log.warning("changed certificate is unusable", reason=str(error))
        except OSError as error:
            self._log.warning(
                "renewed certificate not yet active on the peer port", reason=str(error)
            )
        self._core.metrics.process.set_certificate_expiry(self._certificates.bundle.expires_s)

    async def _diagnose_tls_failures(self) -> None:
        """Checks this node's certificate, then the TLS connection to each unreachable peer."""
        me, mine, found = self._core.settings.node, self._certificates, {}
        table = self._core.peer_table
        host = table.address.rpartition(":")[0].strip("[]")
        if own := await self._core.cpu.run(local_certificate_problem, mine, host):
            found[me] = f"peers reject the certificate of {me} (HOLDFAST_TLS_CERTIFICATE): {own}"
        else:
            for peer, failure in self._core.peers.link_failures().items():
                if failure.reason == "unreachable" and (
                    why := await peer_certificate_problem(mine, table.peers.get(peer, peer))
                ):
                    found[peer] = f"cannot connect to {peer}: {why}"
        for node, fault in found.items():
            if self.faults.get(node) != fault:
                path = mine.files.certificate
                self._log.error("certificate prevents peer connections", reason=fault, mine=path)
        self.faults = found
