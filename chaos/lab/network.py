"""Builds a virtual network (one namespace per host, one bridge) and injects network faults.

The bridge has its own namespace, so the root namespace is unchanged and no traffic can leave the laboratory.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
from pathlib import Path

from .dns import RESOLV_CONF
from .linux_helpers import LabError, enter_netns, run_command, run_ip_batch
from .state import LabContext, with_locked_state


def _disable_ipv6(netns: str) -> None:
    with enter_netns(netns):
        for which in ("all", "default"):
            with contextlib.suppress(OSError):
                Path(f"/proc/sys/net/ipv6/conf/{which}/disable_ipv6").write_text("1")


def _bridge_port_name(host: int | str) -> str:
    return "client" if host == "client" else f"n{host}"


class LabNetwork:
    """The virtual network between the simulated hosts. A host is a node number, from 1, or "client"."""

    def __init__(self, context: LabContext) -> None:
        self.context = context

    def build(self) -> None:
        fabric = self.context.netns_name("fabric")
        run_command("ip", "netns", "add", fabric)
        _disable_ipv6(fabric)
        bridge = "link add br0 type bridge forward_delay 0 mcast_snooping 0"
        run_ip_batch(fabric, ["link set lo up", bridge, "link set br0 up"])
        self._apply_partitions()
        self.add_host("client")

    def add_host(self, host: int | str) -> None:
        context, netns, port = self.context, self.context.netns_name(host), _bridge_port_name(host)
        slow = context.state.slow.pop(str(host), None)  # the power-off stopped its relay
        number = int(context.ip(host).rpartition(".")[2])
        etc = Path("/etc/netns") / netns
        etc.mkdir(parents=True, exist_ok=True)
        (etc / "hosts").write_text("127.0.0.1 localhost\n")
        (etc / "resolv.conf").write_text(RESOLV_CONF)
        run_command("ip", "netns", "add", netns)
        _disable_ipv6(netns)
        mac = f"02:00:00:00:00:{number:02x}"
        veth = f"link add {port} type veth peer name eth0 address {mac} netns {netns}"
        run_ip_batch(context.netns_name("fabric"), [veth, f"link set {port} up"])
        address = f"addr add {context.ip(host)}/24 dev eth0"
        run_ip_batch(netns, ["link set lo up", address, "link set eth0 up"])
        if host not in context.state.unplugged:
            self.set_bridge_attached(host, True)
        if slow:
            self._configure_slow_link_relay(int(host), slow)

    def remove_host(self, node: int) -> None:
        """Deletes the node's network stack, so that its orphaned sockets cannot retransmit a FIN later."""
        run_command("ip", "-n", self.context.netns_name("fabric"), "link", "del", f"n{node}")
        run_command("ip", "netns", "del", self.context.netns_name(node))

    def set_bridge_attached(self, host: int | str, connected: bool) -> None:
        """Attaches the host to the bridge or detaches it. The host sees no carrier change."""
        port = _bridge_port_name(host) if str(host) not in self.context.state.slow else f"s{host}"
        role = ["master", "br0"] if connected else ["nomaster"]
        run_command("ip", "-n", self.context.netns_name("fabric"), "link", "set", port, *role)

    @with_locked_state
    def unplug(self, node: int) -> None:
        """Disconnects the node. Its processes keep running."""
        self.context.require_power_state(node)
        self.set_bridge_attached(node, False)
        self.context.state.unplugged.append(node)
        self.context.log_event(node, "unplugged")

    @with_locked_state
    def plug(self, node: int) -> None:
        self.context.require_power_state(node)
        self.context.state.unplugged = [n for n in self.context.state.unplugged if n != node]
        self.set_bridge_attached(node, True)
        self.context.log_event(node, "plugged")

    # -- partitions

    def _parse_hosts(self, text: str, others: set[str]) -> set[str]:
        hosts = {str(n) for n in self.context.nodes} | {"client"}
        if text.strip() == "*":
            return hosts - others
        group = {h.strip().removeprefix("node") for h in text.split(",") if h.strip()}
        if group - hosts:
            raise LabError(f"unknown host in partition: {sorted(group - hosts)}")
        return group

    @with_locked_state
    def partition(self, spec: str) -> None:
        """Adds a partition. '1,2|3,4' drops both directions, '1>3' only from 1 to 3, and '*' means all other hosts."""
        sign = ">" if ">" in spec else "|"
        left_text, _, right_text = spec.partition(sign)
        right_first = self._parse_hosts(right_text, set()) if left_text.strip() == "*" else set()
        left = self._parse_hosts(left_text, right_first)
        right = self._parse_hosts(right_text, left)
        pairs = [[a, b] for a in sorted(left) for b in sorted(right) if a != b]
        self.context.state.partitions += pairs
        self.context.state.partitions += [] if sign == ">" else [[b, a] for a, b in pairs]
        self._apply_partitions()

    @with_locked_state
    def clear_partitions(self) -> None:
        self.context.state.partitions = []
        self._apply_partitions()

    def _apply_partitions(self) -> None:
        def ports(host: str) -> str:
            return '{ "client" }' if host == "client" else f'{{ "n{host}", "s{host}" }}'

        rules = [
            f"    iifname {ports(a)} oifname {ports(b)} drop"
            for a, b in self.context.state.partitions
        ]
        lines = [
            "add table bridge lab",
            "delete table bridge lab",
            "table bridge lab {",
            "  chain cut {",
            "    type filter hook forward priority 0; policy accept;",
            *rules,
            "  }",
            "}",
            "",
        ]
        fabric = self.context.netns_name("fabric")
        run_command("ip", "netns", "exec", fabric, "nft", "-f", "-", stdin="\n".join(lines))

    # -- slow links

    @with_locked_state
    def degrade_link(
        self, node: int, delay: float = 0, jitter: float = 0, loss: float = 0, rate: float = 0
    ) -> None:
        """Degrades a link both ways: delay and jitter in ms, loss in percent, rate in Mbit/s (0: unlimited)."""
        self.context.require_power_state(node)
        self._configure_slow_link_relay(
            node, {"delay": delay, "jitter": jitter, "loss": loss, "rate": rate}
        )
        self.context.log_event(node, f"slow link {self.context.state.slow[str(node)]}")

    def _configure_slow_link_relay(self, node: int, link: dict[str, float]) -> None:
        context, fabric = self.context, self.context.netns_name("fabric")
        config, key = context.dir / "run" / f"slow{node}.json", f"relay{node}"
        config.write_text(json.dumps(link))
        if str(node) in context.state.slow and key in context.state.helpers:
            os.kill(context.state.helpers[key]["pid"], signal.SIGHUP)
        else:
            argv = [f"a{node}", f"s{node}", str(config)]
            relay = context.start_helper_process(
                key, "relay.py", argv, netns=fabric, stdout=subprocess.PIPE
            )
            assert relay.stdout is not None
            with relay.stdout as answer:
                if answer.readline() != b"ready\n":
                    raise LabError("the slow-link relay did not start; see helpers.log")
            commands = [
                f"link add brs{node} type bridge forward_delay 0 mcast_snooping 0",
                f"link set brs{node} up",
                f"link set a{node} master brs{node} up",
                f"link set s{node} up",
                f"link set n{node} master brs{node}",
            ]
            run_ip_batch(fabric, commands)
            context.state.slow[str(node)] = link
            if node not in context.state.unplugged:
                self.set_bridge_attached(node, True)
        context.state.slow[str(node)] = link

    @with_locked_state
    def restore_link(self, node: int) -> None:
        if str(node) in self.context.state.slow:
            del self.context.state.slow[str(node)]
            if node not in self.context.state.unplugged:
                self.set_bridge_attached(node, True)
            self.stop_slow_link_relay(node)
            self.context.log_event(node, "slow link off")

    def stop_slow_link_relay(self, node: int) -> None:
        if f"relay{node}" in self.context.state.helpers:
            self.context.kill_helper_process(f"relay{node}")
            fabric = self.context.netns_name("fabric")
            run_command("ip", "-n", fabric, "link", "del", f"brs{node}", check=False)
