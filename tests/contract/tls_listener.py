"""Runs a peer listener that renews its certificate continuously: `python -m ... DIRECTORY`.

It is a separate process because the test checks that it does not crash.
"""

from __future__ import annotations

import itertools
import sys
from pathlib import Path
from typing import Any

from node.cluster.rpc.transport import grpc_tls
from node.cluster.rpc.transport.grpc_transport import GrpcServer
from node.runtime.network.event_loop import run_event_loop
from node.runtime.network.tls import CertificateStore
from tests.fakes.certificate_authority import CertAuthority

RENEW_EVERY_S = 0.05


async def main(directory: Path) -> None:
    authority = CertAuthority(directory)
    authority.files("peer")  # for the client
    certificates = CertificateStore(authority.files())
    grpc_tls.KEPT_S = RENEW_EVERY_S

    async def welcome(_kind: str, stream: Any) -> None:
        while (message := await stream.receive()) is not None:
            await stream.send(message)

    server = GrpcServer(welcome, lambda beat: beat, certificates)
    port = await server.start("127.0.0.1", 0)
    for renewals in itertools.count():
        # Print the port and the number of renewals so far.
        print(port, renewals, flush=True)
        authority.files()
        await certificates.reload()
        await server.reload_certificate()


if __name__ == "__main__":
    run_event_loop(main(Path(sys.argv[1])))
