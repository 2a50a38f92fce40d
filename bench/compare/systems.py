"""The settings of the compared systems, and the commands that start them."""

from __future__ import annotations

import base64
import json
import secrets
import shutil
import sys
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from bench.cluster import DRIVES, NODES, ROOT, load_consoles
from bench.compare.cluster import S3_PORT, Layout, NetworkCluster, System
from bench.minio_cluster import find_server, is_on_every_drive, start_minio
from chaos.lab.linux_helpers import run_command

CONSOLE_PORT, PEER_PORT = S3_PORT + 1, S3_PORT + 2
HOLDFAST, MINIO, GARAGE, SEAWEEDFS = "Holdfast", "MinIO", "Garage", "SeaweedFS"
FLOOR, RELEASE = "Floor", f"{HOLDFAST} 0.3.0"


def _list_root_settings(cluster: NetworkCluster) -> dict[str, str]:
    return {"HOLDFAST_ROOT_USER": cluster.access_key, "HOLDFAST_ROOT_PASSWORD": cluster.secret_key}


@dataclass(frozen=True, kw_only=True)
class Holdfast(System):
    name: str = HOLDFAST
    checkout: Path = ROOT
    python: str = sys.executable
    settings: dict[str, str] = field(default_factory=dict)
    commit: str = ""  # of a checkout that is no git repository
    code: str = ""  # K+M, to replace the default after the start

    def with_workers(self, count: int) -> Holdfast:
        """Returns this system with `count` workers per node. With one, the main process serves the clients."""
        name = f"{self.name} with {count} workers" if count > 1 else self.name
        return replace(self, name=name, settings=self.settings | {"HOLDFAST_WORKERS": str(count)})

    def _list_settings(self, nodes: int) -> dict[str, str]:
        if nodes == 1:
            return self.settings
        defaults = {
            "HOLDFAST_PARITY": str(NODES * DRIVES // 2),
            "HOLDFAST_DURABILITY": "strict",
            "HOLDFAST_WORKERS": "1",
        }
        return defaults | self.settings

    def describe(self, layout: Layout) -> str:
        git = ("git", "-C", str(self.checkout), "describe", "--always", "--dirty")
        commit = self.commit or (shutil.which("git") and run_command(*git, check=False).strip())
        python = run_command(self.python, "--version").strip()
        settings = " ".join(map("=".join, self._list_settings(layout.nodes).items()))
        code = f"; then `holdfast layout set {self.code}`" if self.code else ""
        return f"{commit or 'unknown commit'} on {python}; {settings or 'default settings'}{code}"

    def start(self, cluster: NetworkCluster) -> None:
        volumes = [
            f"{host}:{PEER_PORT}{drive}" if cluster.nodes > 1 else str(drive)
            for (host, _), drive in cluster.create_drives()
        ]
        shared = {
            "PYTHONPATH": str(self.checkout),
            "HOLDFAST_VOLUMES": " ".join(volumes),
            **_list_root_settings(cluster),
            "HOLDFAST_CLUSTER_SECRET": secrets.token_hex(32),
            "HOLDFAST_S3_LISTEN": f"0.0.0.0:{S3_PORT}",
            "HOLDFAST_CONSOLE_LISTEN": f"0.0.0.0:{CONSOLE_PORT}",
            "HOLDFAST_PEER_LISTEN": f"0.0.0.0:{PEER_PORT}",
            **self._list_settings(cluster.nodes),
        }
        for node, address in cluster.hosts.items():
            own = {"HOLDFAST_NODE": f"{address}:{PEER_PORT}"} if cluster.nodes > 1 else {}
            if files := cluster.certificates.get(node):
                own |= {
                    "HOLDFAST_TLS_CERTIFICATE": files.certificate,
                    "HOLDFAST_TLS_KEY": files.key,
                }
                if cluster.nodes > 1:  # MinIO's nodes also use TLS between them
                    own["HOLDFAST_TLS_CA"] = str(files.ca)
            cluster.spawn(node, [self.python, "-m", "node.cli", "server"], **shared, **own)
        cluster.wait_for_quorum()
        load_consoles(cluster)
        if self.code:
            self._set_code(cluster)

    def _set_code(self, cluster: NetworkCluster) -> None:
        env = {
            "PYTHONPATH": str(self.checkout),
            "HOLDFAST_ENDPOINT": cluster.endpoints[0],
            **_list_root_settings(cluster),
        }
        if files := cluster.certificates.get(1):
            env["HOLDFAST_TLS_CA"] = str(files.ca)
        command = ("layout", "set", self.code, "--weaker", "--yes", "--wait")
        cluster.run(self.python, "-m", "node.cli", *command, env=env)


class Floor(System):
    name = FLOOR

    def describe(self, layout: Layout) -> str:
        return "only the hashes, copies and syncs of Holdfast's design"

    def start(self, cluster: NetworkCluster) -> None:
        argv = [sys.executable, "-m", "bench.compare.floor_server", cluster.hosts[1], str(S3_PORT)]
        cluster.spawn(1, argv, PYTHONPATH=str(ROOT))


class Peer(System):
    """Another project's server. `program` is empty if it is not installed."""

    program_name: str
    summary: str
    version_option = "--version"

    def __init__(self) -> None:
        self.program = find_server(self.program_name) or ""

    def describe(self, layout: Layout) -> str:
        version = run_command(self.program, self.version_option).splitlines()[0]
        summary = self.summary.format(
            parity=layout.nodes * layout.drives // 2,
            replicas="three replicas" if layout.nodes > 1 else "no redundancy",
        )
        return f"{version.split(' [')[0].split(' (')[0]}; {summary}"


def _list_data_folders(cluster: NetworkCluster, node: int) -> list[Path]:
    """Garage and SeaweedFS replicate only between nodes, so a cluster gains nothing from more folders."""
    count = cluster.drives if cluster.nodes == 1 else 1
    return [cluster.node_folder(node) / f"disk{number + 1}" for number in range(count)]


class Minio(Peer):
    name, program_name = MINIO, "minio"
    summary = "EC:{parity}, every write synced"

    def start(self, cluster: NetworkCluster) -> None:
        for node, files in cluster.certificates.items():
            folder = cluster.node_folder(node) / "certs"
            (folder / "CAs").mkdir(parents=True)
            shutil.copy(files.certificate, folder / "public.crt")
            shutil.copy(files.key, folder / "private.key")
            shutil.copy(str(files.ca), folder / "CAs")
        start_minio(
            cluster,
            MINIO_CI_CD="1",  # accepts drives on the root file system
            MINIO_KMS_SECRET_KEY=f"bench:{base64.b64encode(secrets.token_bytes(32)).decode()}",
        )

    def is_fully_stored(self, cluster: NetworkCluster, key: str) -> bool:
        return is_on_every_drive(cluster, key)


class Garage(Peer):
    name, program_name = GARAGE, "garage"
    summary = "{replicas}, LMDB, metadata and data synced, no compression"

    def start(self, cluster: NetworkCluster) -> None:
        def command(node: int) -> list[str]:
            return [self.program, "-c", str(cluster.node_folder(node) / "garage.toml")]

        secret = secrets.token_hex(32)
        for node in cluster.hosts:
            self._write_configuration(cluster, node, secret)
            # By default it logs every request, which the others do not.
            cluster.spawn(node, [*command(node), "server"], RUST_LOG="warn")
        identities = {}
        for node in cluster.hosts:
            cluster.wait_for("Garage", partial(cluster.run, *command(node), "status", check=False))
            for earlier in identities.values():
                cluster.run(*command(node), "node", "connect", earlier)
            identities[node] = cluster.run(*command(node), "node", "id", "--quiet").strip()
        admin, keys = partial(cluster.run, *command(1)), cluster.credentials
        for node, identity in identities.items():
            admin(
                "layout",
                "assign",
                f"--zone=zone{node}",
                "--capacity=100G",
                identity.partition("@")[0],
            )
        admin("layout", "apply", "--version=1")
        admin("key", "import", "--yes", "-n", "root", keys.access_key, keys.secret_key)
        admin("key", "allow", "--create-bucket", keys.access_key)

    @staticmethod
    def _write_configuration(cluster: NetworkCluster, node: int, secret: str) -> None:
        folder, address = cluster.node_folder(node), cluster.hosts[node]
        settings = {
            "metadata_dir": str(folder / "meta"),
            "db_engine": "lmdb",
            "replication_factor": min(3, cluster.nodes),
            "metadata_fsync": True,
            "data_fsync": True,
            "compression_level": "none",
            "rpc_bind_addr": f"{address}:{PEER_PORT}",
            "rpc_public_addr": f"{address}:{PEER_PORT}",
            "rpc_secret": secret,
            "s3_api.s3_region": cluster.credentials.region,
            "s3_api.api_bind_addr": f"{address}:{S3_PORT}",
        }
        lines = [f"{name} = {json.dumps(value)}\n" for name, value in settings.items()]
        for each in _list_data_folders(cluster, node):
            lines.append(f'[[data_dir]]\npath = {json.dumps(str(each))}\ncapacity = "100G"\n')
        (folder / "garage.toml").write_text("".join(lines))


class SeaweedFS(Peer):
    """A volume server and an S3 gateway on each node, and the master and the filer on the first."""

    name, program_name, version_option = SEAWEEDFS, "weed", "version"
    summary = "{replicas}, synced by `chattr +S`; index and the one metadata copy unsynced"
    start_attempts = 2  # a new cluster occasionally stays busy without requests
    warm_up_s = 15.0  # while a new master waits for volume servers, concurrent PUTs can fail
    MASTER_PORT, FILER_PORT = 9333, 8888

    @staticmethod
    def _create_synced_folder(cluster: NetworkCluster, folder: Path) -> None:
        """Makes the kernel sync each write, because version 4.18 syncs no S3 upload even with `fs.configure -fsync`."""
        folder.mkdir()
        if cluster.run("stat", "--file-system", "--format=%T", str(folder)).strip() != "tmpfs":
            cluster.run("chattr", "+S", str(folder))

    def start(self, cluster: NetworkCluster) -> None:
        def spawn(node: int, *argv: str) -> None:
            cluster.spawn(
                node, [self.program, "-logtostderr", *argv, f"-ip.bind={cluster.hosts[node]}"]
            )

        first, keys = cluster.hosts[1], cluster.credentials
        master, filer = f"-master={first}:{self.MASTER_PORT}", f"-filer={first}:{self.FILER_PORT}"
        identity = {
            "name": "root",
            "credentials": [{"accessKey": keys.access_key, "secretKey": keys.secret_key}],
            "actions": ["Admin", "Read", "Write", "List"],
        }
        config = cluster.folder / "s3.json"
        config.write_text(json.dumps({"identities": [identity]}))
        spawn(
            1,
            "master",
            f"-ip={first}",
            "-mdir=.",
            "-peers=none",
            "-telemetry=false",
            f"-defaultReplication=00{min(3, cluster.nodes) - 1}",
        )
        cluster.wait_for_page(first, self.MASTER_PORT, "/dir/status")
        for node, address in cluster.hosts.items():
            folders = _list_data_folders(cluster, node)
            for folder in folders:
                self._create_synced_folder(cluster, folder)
            names = ",".join(folder.name for folder in folders)
            spawn(
                node, "volume", f"-ip={address}", master, f"-dir={names}", "-dir.idx=.", "-max=99"
            )
        spawn(1, "filer", f"-ip={first}", master, "-localSocket=filer.sock")
        cluster.wait_for_page(first, self.FILER_PORT, "/")
        for node in cluster.hosts:
            spawn(
                node,
                "s3",
                filer,
                f"-port={S3_PORT}",
                f"-config={config}",
                "-localSocket=s3.sock",
                "-port.iceberg=0",
            )
