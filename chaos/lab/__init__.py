"""The power-off laboratory: simulates a cluster's hosts, network and drives on one Linux machine.

Each node is a network namespace with its own address, DNS name and virtual drives. A drive is ext4 on a loop
device whose backing file vdisk.py serves, so I/O errors, hangs and delays are injected below the file system. It
needs root, `ip`, `nft`, `mkfs.ext4`, `losetup` and a kernel with veth, bridge, tun, loop, ext4 and fuse.

    node1 = 10.231.0.11, node2 = .12, ...   client = 10.231.0.100   DNS server = 10.231.0.1

    with Lab(["python3", "server.py", "--node", "{node}"], nodes=4, drives=4) as lab:
        lab.wait_for_port(1, 9000)
        lab.poweroff(2)
        lab.popen("client", ["python3", "put.py"]).wait()
        lab.poweron(2)

{node} {name} {ip} {dir} {disks} {nodes} are substituted in the command and in environment values.

`kill -9` loses no data and notifies every peer, so a power-off takes these steps instead, in order:
1. The link is detached from the bridge. No frame escapes, and the node sees no carrier change.
2. All processes of the node are stopped, so that none sees another exit.
3. The drives fail all I/O and ext4 shuts down, which loses the page cache and the uncommitted journal.
4. The processes are killed and the network stack is deleted, so that no orphaned socket sends a FIN.
At power-on, a new namespace with the same MAC and IP address resets old connections, as a rebooted host does.

`python -m chaos.lab --help` describes the command line.
"""

from __future__ import annotations

from .lab import Lab, find_missing_requirement
from .linux_helpers import LabError, wait_until

__all__ = ["Lab", "LabError", "find_missing_requirement", "wait_until"]
