"""Runs the DNS server through which the laboratory's hosts find each other, and injects its faults."""

from __future__ import annotations

import json
import subprocess
from typing import Literal

from .linux_helpers import LabError, run_ip_batch
from .state import SUBNET, LabContext, with_locked_state

ADDRESS = f"{SUBNET}.1"
DOMAIN = "lab.test"
RESOLV_CONF = f"nameserver {ADDRESS}\nsearch {DOMAIN}\n"  # with the C library's default timeouts

# The first two affect a node's own queries, and the others all queries for its name.
DnsFault = Literal["down", "slow", "drop-name", "delete-name"]


class LabDns:
    """The DNS server. It listens on the bridge, so partitions between hosts do not affect it."""

    def __init__(self, context: LabContext) -> None:
        self.context = context
        self._zone_file = context.dir / "run" / "zone.json"

    def start(self) -> None:
        fabric = self.context.netns_name("fabric")
        # Without a fixed MAC address, the bridge's would change as hosts come and go.
        run_ip_batch(
            fabric, ["link set br0 address 02:00:00:00:00:01", f"addr add {ADDRESS}/24 dev br0"]
        )
        self.publish()
        argv = [ADDRESS, str(self._zone_file)]
        server = self.context.start_helper_process(
            "dns", "dns_server.py", argv, netns=fabric, stdout=subprocess.PIPE
        )
        assert server.stdout is not None
        with server.stdout as output:
            if output.readline() != b"ready\n":
                raise LabError("the DNS server did not start; see helpers.log")

    @with_locked_state
    def add_fault(self, fault: DnsFault, node: int, delay_ms: float = 0) -> None:
        self.context.state.dns_faults.setdefault(fault, {})[str(node)] = delay_ms
        self.publish()
        self.context.log_event(node, f"DNS fault {fault}")

    @with_locked_state
    def remove_fault(self, fault: DnsFault, node: int) -> None:
        self.context.state.dns_faults.get(fault, {}).pop(str(node), None)
        self.publish()
        self.context.log_event(node, f"DNS fault {fault} off")

    def publish(self) -> None:
        """Passes the current addresses and faults to the server."""
        context, faults = self.context, self.context.state.dns_faults
        hosts = {"client", *map(str, context.nodes)} - faults.get("delete-name", {}).keys()
        zone = {
            "addresses": {f"{context.host_name(h)}.{DOMAIN}": context.ip(h) for h in hosts},
            "ignored_clients": [context.ip(node) for node in faults.get("down", {})],
            "ignored_names": [context.host_name(node) for node in faults.get("drop-name", {})],
            "delays_ms": {context.ip(node): ms for node, ms in faults.get("slow", {}).items()},
        }
        temporary = self._zone_file.with_suffix(".new")
        temporary.write_text(json.dumps(zone))
        temporary.replace(self._zone_file)
