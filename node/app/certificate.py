"""Keeps a node's certificate current, and tells its operator whose certificate keeps nodes apart, and why."""

from __future__ import annotations

import contextlib
from typing import Any

from node.app.machine import OwnedCpu, PeerServer
from node.errors import ConfigError
from node.limits import CERTIFICATE_LOOK_S
from node.observe.metrics import Metrics
from node.rpc.client import Peers
from node.runtime.ports import Clock
from node.runtime.tls import Certificates
from node.runtime.tls_diagnosis import fault_between, own_fault

CHECK_INTERVAL_S = 5.0  # how often a node looks whether a certificate keeps it from its peers


class CertificateMonitor:
    """`faults`: a sentence for each node, this one among them, whose links fail for a certificate."""

    def __init__(
        self,
        certificates: Certificates,
        me: str,
        server: PeerServer,
        peers: Peers,
        *,
        cpu: OwnedCpu,
        clock: Clock,
        metrics: Metrics,
        log: Any,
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
                renew_at = now + CERTIFICATE_LOOK_S
                await self._renew()
            if self._certificates.for_peers and self._peers.peers:
                with contextlib.suppress(OSError):  # TLS fails for no fault that has a name
                    await self._diagnose()
            await self._clock.sleep(CHECK_INTERVAL_S)

    async def _renew(self) -> None:
        """A certificate whose file changed comes into use; its end is on the metrics page."""
        try:
            if await self._certificates.renew():
                self._log.info("a renewed certificate is in use")
            await self._server.renew()
        except ConfigError as error:
            self._log.warning("a changed certificate cannot be used", reason=str(error))
        except OSError as error:
            self._log.warning("peers are not shown the renewed certificate yet", reason=str(error))
        self._metrics.process.certificate(self._certificates.material.expires_s)

    async def _diagnose(self) -> None:
        """This node's own certificate, and the way to each peer that is not linked."""
        mine, found = self._certificates, {}
        host = self._me.rpartition(":")[0].strip("[]")
        if own := await self._cpu.run(own_fault, mine, host):
            found[self._me] = (
                f"peers refuse the certificate of {self._me}, its HOLDFAST_TLS_CERTIFICATE: {own}"
            )
        else:
            for peer, trouble in self._peers.troubles().items():
                if trouble.reason == "unreachable" and (why := await fault_between(mine, peer)):
                    found[peer] = f"no link to {peer}: {why}"
        for node, fault in found.items():
            if self.faults.get(node) != fault:
                self._log.error(
                    "a certificate keeps nodes apart", reason=fault, mine=mine.files.certificate
                )
        self.faults = found
