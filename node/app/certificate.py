"""Reloads a node's TLS certificate and reports certificates that prevent connections between nodes."""

from __future__ import annotations

import contextlib

from node.app.machine import ClosableCpuPool, PeerServer
from node.errors import ConfigError
from node.limits import CERTIFICATE_CHECK_INTERVAL_S
from node.observe.log import Log
from node.observe.metrics import Metrics
from node.rpc.client import PeerClient
from node.runtime.interfaces import Clock
from node.runtime.tls import Certificates
from node.runtime.tls_diagnosis import local_certificate_problem, peer_certificate_problem

CHECK_INTERVAL_S = 5.0


class CertificateMonitor:
    """Watches certificates. `faults` describes the problem for each affected node, including this one."""

    def __init__(
        self,
        certificates: Certificates,
        me: str,
        server: PeerServer,
        peers: PeerClient,
        *,
        cpu: ClosableCpuPool,
        clock: Clock,
        metrics: Metrics,
        log: Log,
    ) -> None:
        self.faults: dict[str, str] = {}
        self._certificates = certificates
        self._me = me
        self._server = server
        self._peers = peers
        self._cpu = cpu
        self._clock = clock
        self._metrics = metrics
        self._log = log

    async def run(self) -> None:
        renew_at = 0.0
        while True:
            if (now := self._clock.monotonic()) >= renew_at:
                renew_at = now + CERTIFICATE_CHECK_INTERVAL_S
                await self._renew()
            if self._certificates.for_peers and self._peers.peers:
                with contextlib.suppress(OSError):  # a TLS failure without a known cause
                    await self._diagnose()
            await self._clock.sleep(CHECK_INTERVAL_S)

    async def _renew(self) -> None:
        """Loads the certificate if its file has changed, and publishes its expiry as a metric."""
        try:
            if await self._certificates.renew():
                self._log.info("certificate reloaded")
            await self._server.renew()
        except ConfigError as error:
            self._log.warning("changed certificate is unusable", reason=str(error))
        except OSError as error:
            self._log.warning(
                "renewed certificate not yet active on the peer port", reason=str(error)
            )
        self._metrics.process.certificate(self._certificates.material.expires_s)

    async def _diagnose(self) -> None:
        """Checks this node's certificate, then the TLS connection to each unreachable peer."""
        mine, found = self._certificates, {}
        host = self._me.rpartition(":")[0].strip("[]")
        if own := await self._cpu.run(local_certificate_problem, mine, host):
            found[self._me] = (
                f"peers reject the certificate of {self._me} (HOLDFAST_TLS_CERTIFICATE): {own}"
            )
        else:
            for peer, trouble in self._peers.link_failures().items():
                if trouble.reason == "unreachable" and (
                    why := await peer_certificate_problem(mine, peer)
                ):
                    found[peer] = f"cannot connect to {peer}: {why}"
        for node, fault in found.items():
            if self.faults.get(node) != fault:
                self._log.error(
                    "certificate prevents peer connections",
                    reason=fault,
                    mine=mine.files.certificate,
                )
        self.faults = found
