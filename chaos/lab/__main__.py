"""Controls the power-off laboratory (virtual hosts, network and drives) through `python -m chaos.lab`.

up --nodes 4 --drives 4 -- python3 server.py --node {node} --listen {ip}:9000
status | down | logs 2 | exec client -- curl http://node1:9000/

poweroff 2    link cut, page cache lost, then SIGKILL: peers receive no FIN, RST or ARP
poweron 2     new network stack, drives mounted (journal replay), command run
kill 2        SIGKILL with the link up: FIN and RST do reach the peers;  term 2: SIGTERM
start 2       runs the command again
hang 2        SIGSTOP: the kernel still ACKs and accepts;  hang 2 --host: the whole host freezes
resume 2      reverses either hang
unplug 2 | plug 2           cable out / in, processes keep running
partition '1,2|3,4'         both directions;  '1>3' drops only 1 -> 3;  '2|*' cuts 2 from all
heal                        removes all partitions
slow 2 --delay 50 --jitter 5 --loss 1 --rate 20   (ms, ms, %, Mbit/s; each way);  slow 2 off

drive 2 1 fail [read|write|all] | slow MS | hang [read|write|all] | lie | full [BYTES_LEFT] | free
drive 2 1 readonly | badsector FILE | flip FILE [OFFSET] | wipe | replace | ok | stats
drive 2 1 freeze | throttle MB_PER_S [IOPS] | hdd SEEK_MS MB_PER_S FLUSH_MS
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable

from .drives import VirtualDrives
from .lab import Lab
from .linux_helpers import LabError

FAULTS: dict[str, Callable[..., object]] = {
    "badsector": VirtualDrives.make_file_unreadable,
    "fail": VirtualDrives.fail_io,
    "flip": VirtualDrives.flip_bit,
    "free": VirtualDrives.remove_filler_file,
    "freeze": VirtualDrives.freeze,
    "full": VirtualDrives.fill_with_filler_file,
    "hang": VirtualDrives.hang,
    "hdd": VirtualDrives.emulate_hard_disk,
    "lie": VirtualDrives.discard_writes,
    "ok": VirtualDrives.clear_faults,
    "readonly": VirtualDrives.make_read_only,
    "replace": VirtualDrives.replace,
    "slow": VirtualDrives.delay_io,
    "stats": VirtualDrives.fetch_io_counters,
    "throttle": VirtualDrives.throttle,
    "wipe": VirtualDrives.wipe,
}


def remove_lab_when_creator_exits(name: str) -> int:
    """Waits for the laboratory's owner, and removes the laboratory if the owner exits without doing so."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if sys.stdin.buffer.readline() != b"done\n":
        Lab(name=name).down()
    return 0


def parse_size_mb(text: str) -> int:
    return int(text[:-1]) * {"M": 1, "G": 1024}[text[-1]]


def build_parser() -> argparse.ArgumentParser:
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument(
        "--name", default="lab", help="laboratories with different names can run concurrently"
    )
    top = argparse.ArgumentParser(
        prog="python -m chaos.lab",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    sub = top.add_subparsers(dest="action", required=True)

    def add(name: str, *numbers: str) -> argparse.ArgumentParser:
        made = sub.add_parser(name, parents=[common])
        for number in numbers:
            made.add_argument(number, type=int)
        return made

    up = add("up")
    up.add_argument("--nodes", type=int, default=4)
    up.add_argument("--drives", type=int, default=4)
    up.add_argument(
        "--drive-size", type=parse_size_mb, default=256, help="such as 256M or 2G (sparse)"
    )
    up.add_argument("--env", action="append", default=[], metavar="KEY=VALUE")
    up.add_argument("--cwd")
    up.add_argument("--no-start", action="store_true")
    for name in ("down", "status", "heal"):
        add(name)
    for name in ("poweroff", "poweron", "kill", "term", "start", "resume", "unplug", "plug"):
        add(name, "node")
    add("hang", "node").add_argument("--host", action="store_true")
    add("partition").add_argument("spec")
    slow = add("slow", "node")
    slow.add_argument("off", nargs="?", choices=["off"])
    for option in ("delay", "jitter", "loss", "rate"):
        slow.add_argument(f"--{option}", type=float, default=0)
    drive = add("drive", "node", "drive")
    drive.add_argument("fault", choices=FAULTS)
    drive.add_argument("args", nargs="*")
    add("exec").add_argument("host")
    add("logs").add_argument("host")
    return top


def create_lab(args: argparse.Namespace, command: list[str]) -> int:
    lab = Lab(
        command,
        nodes=args.nodes,
        drives=args.drives,
        drive_mb=args.drive_size,
        name=args.name,
        env=dict(e.split("=", 1) for e in args.env),
        cwd=args.cwd and os.path.abspath(args.cwd),
        autostart=not args.no_start,
        keep=True,
    ).up()
    print(json.dumps(lab.status(), indent=1))
    return 0


def inject_drive_fault(lab: Lab, args: argparse.Namespace) -> int:
    kinds = {"slow": float, "throttle": float, "hdd": float, "full": int}
    values = [kinds.get(args.fault, str)(a) for a in args.args]
    if args.fault == "flip" and len(values) > 1:
        values[1] = int(values[1])
    result = FAULTS[args.fault](lab.drives, args.node, args.drive, *values)
    if result is not None:
        print(json.dumps(result))
    return 0


def main(argv: list[str]) -> int:
    if argv[:1] == ["_reaper"]:
        return remove_lab_when_creator_exits(argv[1])
    command: list[str] = []
    if "--" in argv:
        command, argv = argv[argv.index("--") + 1 :], argv[: argv.index("--")]
    args = build_parser().parse_args(argv)
    if args.action == "up":
        return create_lab(args, command)
    if args.action == "down":
        Lab(name=args.name).down()
        return 0
    lab = Lab.attach(args.name)
    match args.action:
        case "status":
            print(json.dumps(lab.status(), indent=1))
        case "exec":
            full = ["ip", "netns", "exec", lab.context.netns_name(args.host), *command]
            return subprocess.call(full)
        case "logs":
            sys.stdout.write(lab.log_path(args.host).read_text(errors="replace"))
        case "heal":
            lab.fabric.clear_partitions()
        case "partition":
            lab.fabric.partition(args.spec)
        case "unplug" | "plug":
            getattr(lab.fabric, args.action)(args.node)
        case "slow" if args.off:
            lab.fabric.restore_link(args.node)
        case "slow":
            lab.fabric.degrade_link(args.node, args.delay, args.jitter, args.loss, args.rate)
        case "hang":
            lab.hang(args.node, host=args.host)
        case "drive":
            return inject_drive_fault(lab, args)
        case _:
            getattr(lab, args.action)(args.node)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except LabError as error:
        sys.exit(f"lab: {error}")
