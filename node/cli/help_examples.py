"""Usage examples for each command's --help. A test checks them against the commands."""

from __future__ import annotations

from collections.abc import Sequence

import typer

EXAMPLES: dict[str, tuple[str, ...]] = {
    "server": ("holdfast server /data --console-address :9001",),
    "serve": (
        "holdfast serve /data",
        "holdfast serve '/data/disk{1...4}'",
        "holdfast serve /data --join TOKEN",
        "holdfast serve --config /etc/holdfast/holdfast.toml",
        "holdfast serve --volumes 'node{1...4}:9002/data/disk{1...4}' --node node1:9002",
    ),
    "secrets separate": (
        "holdfast secrets separate /data",
        "holdfast secrets separate --env-file /etc/holdfast/holdfast.env",
    ),
    "config": ("holdfast config", "holdfast config --config /etc/holdfast/holdfast.toml"),
    "config apply": (
        "holdfast config apply --dry-run cluster.toml",
        "holdfast config apply cluster.toml",
    ),
    "config export": ("holdfast config export", "holdfast config export --with-keys"),
    "backup create": ("holdfast backup create cluster.backup --passphrase-file passphrase.txt",),
    "backup restore": ("holdfast backup restore cluster.backup",),
    "plan": (
        "holdfast plan --nodes 4 --drives 4 --drive-size 4TiB",
        "holdfast plan --node 4TB,8TB --node 2x8TB --node 16TB",
        "holdfast plan --volumes 'node{1...4}:9002/data/disk{1...4}' --parity 4",
    ),
    "recover": (
        "holdfast recover /mnt/a /mnt/b --to /mnt/rescue",
        "holdfast recover /mnt/a /mnt/b --list --bucket photos --prefix 2026/",
    ),
    "version": ("holdfast version",),
    "completion": (
        "holdfast completion bash",
        "holdfast completion zsh",
        "holdfast completion fish",
    ),
    "healthcheck": ("holdfast healthcheck",),
    "export": (
        "holdfast export alerts",
        "holdfast export dashboard",
        "holdfast export constraints",
    ),
    "dev": (
        "holdfast dev",
        "holdfast dev --nodes 1 --drives 4 --dir /tmp/holdfast --base-port 19000",
        "holdfast dev --parity 4",
    ),
    "status": (
        "holdfast status --endpoint http://node1:9000",
        "holdfast status --json",
        "holdfast status --check",
    ),
    "logs": ("holdfast logs --level error", "holdfast logs --node node3:9002 --follow"),
    "trace": ("holdfast trace --failed --slow", "holdfast trace --node node3:9002 --follow"),
    "support": ("holdfast support", "holdfast support /tmp/report.tar.gz"),
    "alerts test": ("holdfast alerts test",),
    "bucket list": ("holdfast bucket list", "holdfast bucket list --json"),
    "bucket uploads": ("holdfast bucket uploads",),
    "bucket abort-upload": ("holdfast bucket abort-upload UPLOAD_ID",),
    "bucket create": (
        "holdfast bucket create photos",
        "holdfast bucket create photos --versioning --quota 10GiB",
        "holdfast bucket create invoices --object-lock",
    ),
    "bucket delete": (
        "holdfast bucket delete photos",
        "holdfast bucket delete photos --force",
        "holdfast bucket delete photos --force --yes",
    ),
    "bucket quota": (
        "holdfast bucket quota photos 10GiB",
        "holdfast bucket quota photos 10GiB --objects 100000",
        "holdfast bucket quota photos 0",
    ),
    "bucket rewind": (
        "holdfast bucket rewind photos --prefix 2025/ --to 2026-03-01T14:30Z --dry-run",
    ),
    "bucket import": (
        "holdfast bucket import --dry-run cluster-metadata.zip",
        "holdfast bucket import cluster-metadata.zip",
    ),
    "iam import": (
        "holdfast iam import --dry-run --root minioadmin iam-info.zip",
        "holdfast iam import --root minioadmin iam-info.zip",
    ),
    "iam correct": (
        "holdfast iam correct --dry-run iam-info.zip",
        "holdfast iam correct bucket-metadata.zip",
    ),
    "iam audit": ("holdfast iam audit", "holdfast iam audit --json"),
    "account list": ("holdfast account list",),
    "account create": ("holdfast account create research --json",),
    "account delete": ("holdfast account delete research",),
    "user list": ("holdfast user list",),
    "user create": ("holdfast user create alice",),
    "user delete": ("holdfast user delete alice",),
    "group list": ("holdfast group list",),
    "group create": ("holdfast group create developers",),
    "group delete": ("holdfast group delete developers",),
    "group members": ("holdfast group members developers",),
    "group add-member": ("holdfast group add-member developers alice",),
    "group remove-member": ("holdfast group remove-member developers alice",),
    "key list": ("holdfast key list alice",),
    "key create": (
        "holdfast key create alice",
        "holdfast key create alice --name backups --expires 90d",
    ),
    "key delete": ("holdfast key delete alice HFEXAMPLEKEY",),
    "policy list": ("holdfast policy list",),
    "policy create": ("holdfast policy create readers policy.json",),
    "policy delete": ("holdfast policy delete readers",),
    "policy attach": (
        "holdfast policy attach readonly alice",
        "holdfast policy attach readwrite --group developers",
    ),
    "policy detach": (
        "holdfast policy detach readonly alice",
        "holdfast policy detach readwrite --group developers",
    ),
    "heal": ("holdfast heal status", "holdfast heal --scan"),
    "heal status": ("holdfast heal status --json",),
    "heal pause": ("holdfast heal pause",),
    "heal resume": ("holdfast heal resume",),
    "heal census": ("holdfast heal census",),
    "heal give-up": ("holdfast heal give-up --yes",),
    "heal unreadable": ("holdfast heal unreadable", "holdfast heal unreadable --scan --json"),
    "heal scrub": ("holdfast heal scrub",),
    "jobs": ("holdfast jobs", "holdfast jobs share rebuild 60"),
    "jobs list": ("holdfast jobs list --json",),
    "jobs pause": ("holdfast jobs pause scrub",),
    "jobs resume": ("holdfast jobs resume scrub",),
    "jobs share": ("holdfast jobs share rebuild 60",),
    "replication add": (
        "holdfast replication add photos docs --to backup",
        "holdfast replication add photos --to backup/photos-copy --yes",
    ),
    "replication remove": ("holdfast replication remove photos --to backup",),
    "replication status": ("holdfast replication status photos",),
    "replication verify": (
        "holdfast replication verify photos",
        "holdfast replication verify photos --content",
    ),
    "replication resync": ("holdfast replication resync photos",),
    "standby": ("holdfast standby --wait", "holdfast standby --check"),
    "standby invite": (
        "holdfast standby invite",
        "holdfast standby invite --url https://s3.example.com",
    ),
    "standby follow": (
        "holdfast standby follow TOKEN",
        "holdfast standby follow - --url https://standby.example.com",
    ),
    "standby promote": ("holdfast standby promote", "holdfast standby promote --yes"),
    "standby verify": ("holdfast standby verify",),
    "standby unsent": ("holdfast standby unsent", "holdfast standby unsent --discard"),
    "standby address": ("holdfast standby address https://standby.example.com",),
    "standby remove": ("holdfast standby remove",),
    "migrate plan": ("holdfast migrate plan minio", "holdfast migrate plan minio photos docs"),
    "migrate start": (
        "holdfast migrate start minio photos docs",
        "holdfast migrate start minio photos --into pictures --accept-loss replication",
    ),
    "migrate adopt": ("holdfast migrate adopt old http://old:9000",),
    "migrate status": ("holdfast migrate status", "holdfast migrate status photos --json"),
    "migrate pause": ("holdfast migrate pause photos",),
    "migrate resume": ("holdfast migrate resume photos",),
    "migrate switch": ("holdfast migrate switch photos", "holdfast migrate switch --all"),
    "migrate verify": (
        "holdfast migrate verify photos",
        "holdfast migrate verify photos --content",
        "holdfast migrate verify photos --source minio",
        "holdfast migrate verify --all",
    ),
    "migrate repair": (
        "holdfast migrate repair photos",
        "holdfast migrate repair photos --prefix 2024/",
    ),
    "migrate back": ("holdfast migrate back photos",),
    "migrate reclaim": ("holdfast migrate reclaim --all", "holdfast migrate reclaim photos --yes"),
    "migrate live": ("holdfast migrate live old",),
    "migrate finish": ("holdfast migrate finish photos", "holdfast migrate finish --all"),
    "encryption list": ("holdfast encryption list",),
    "encryption create": ("holdfast encryption create invoices",),
    "encryption rotate": ("holdfast encryption rotate holdfast",),
    "encryption rewrap": ("holdfast encryption rewrap vault/photos",),
    "encryption usage": ("holdfast encryption usage vault/photos",),
    "locks list": ("holdfast locks list",),
    "locks release": ("holdfast locks release object:photos/cat.jpg",),
    "layout": ("holdfast layout", "holdfast layout --wait"),
    "layout set": ("holdfast layout set 4+2", "holdfast layout set 4+2 --yes --wait"),
    "layout cancel": ("holdfast layout cancel",),
    "drive add": ("holdfast drive add /mnt/disk2 /mnt/disk3", "holdfast drive add node2:/mnt/new"),
    "drive remove": (
        "holdfast drive remove /mnt/disk2 --wait",
        "holdfast drive remove node2:/data/disk3 --lost",
    ),
    "node remove": ("holdfast node remove node3 --wait", "holdfast node remove node3 node4 --lost"),
    "pool list": ("holdfast pool list",),
    "pool add": ("holdfast pool add", "holdfast pool add --parity 4"),
    "pool drain": ("holdfast pool drain 1",),
    "pool remove": ("holdfast pool remove 1",),
    "node invite": ("holdfast node invite", "holdfast node invite --address node1:9002"),
    "node restart": ("holdfast node restart node3:9002", "holdfast node restart --all"),
    "node stop": ("holdfast node stop node3:9002", "holdfast node stop --wait node3:9002"),
    "node replace": ("holdfast node replace node3:9002 node9:9002",),
    "clock status": ("holdfast clock status",),
    "clock confirm": ("holdfast clock confirm", "holdfast clock confirm --keep-ages --yes"),
    "upgrade status": ("holdfast upgrade status",),
    "upgrade finalize": ("holdfast upgrade finalize", "holdfast upgrade finalize --yes"),
    "drive choose": ("holdfast drive choose /mnt/disk1 --over /mnt/disk2",),
    "drive list": ("holdfast drive list", "holdfast drive list --json"),
    "drive accept": ("holdfast drive accept node2:9002/data/disk3",),
    "drive rebuild": ("holdfast drive rebuild node2:9002/data/disk3",),
    "drive salvage": ("holdfast drive salvage /data",),
    "chaos run": (
        "holdfast chaos run power-off",
        "holdfast chaos run all --against lab --out var/chaos",
    ),
    "chaos list": ("holdfast chaos list",),
    "chaos validate": ("holdfast chaos validate my-scenario.toml",),
}
_ACCESS = "Commands that contact a cluster read HOLDFAST_ENDPOINT, HOLDFAST_ROOT_USER and HOLDFAST_ROOT_PASSWORD."


def add_examples(app: typer.Typer) -> None:
    app.info.epilog = f"Run `holdfast serve /data` to start a node, or `holdfast dev` for a local cluster. {_ACCESS}"
    _add_group_examples(app, "")


def _add_group_examples(app: typer.Typer, group: str) -> None:
    for command in app.registered_commands:
        command.epilog = (
            _format_examples(EXAMPLES.get(f"{group} {command.name}".strip(), ())) or None
        )
    for info in app.registered_groups:
        if info.typer_instance is not None and info.name:
            name = str(info.name)
            lines = [
                example
                for command, examples in EXAMPLES.items()
                if command.split()[0] == name
                for example in examples[:1]
            ]
            info.epilog = _format_examples(list(dict.fromkeys(lines)))
            _add_group_examples(info.typer_instance, name)


def _format_examples(lines: Sequence[str]) -> str:
    """Formats each example as a paragraph, because rich joins adjacent lines."""
    if not lines:
        return ""
    return "\n\n".join(["Examples:" if len(lines) > 1 else "Example:", *lines])
