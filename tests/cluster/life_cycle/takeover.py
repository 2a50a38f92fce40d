"""An installation that begins as real MinIO, whose objects and users must survive the rest of its life."""

import json
import random
import shutil
from pathlib import Path

from tests.servers.minio import mc
from tests.servers.process import find_program, request, stop, until
from tests.servers.takeover import VARIABLES

from .contents import SIZES, Contents
from .installation import Installation
from .owner import Owner

APP_KEY = "heirs-application"  # boto3 revokes no key of fewer than 16 characters
READ_ONLY = {
    "Version": "2012-10-17",
    "Statement": [
        {"Effect": "Allow", "Action": ["s3:Get*", "s3:List*"], "Resource": ["arn:aws:s3:::*"]}
    ],
}


class FormerMinio(Installation):
    """One machine, on which Holdfast keeps MinIO's address, command line and variables."""

    def _start_arguments(self):
        words = ["--address", f"127.0.0.1:{self.ports[0]}", *(str(d.path) for d in self.disks)]
        return words, VARIABLES | {"MINIO_ROOT_PASSWORD": self.password}

    def start_minio(self):
        words, variables = self._start_arguments()
        self.minio = self.start("minio", [find_program("minio"), "server", *words], **variables)
        health = f"{self.url(0)}/minio/health/cluster"
        self.wait("minio", self.minio, lambda: request("GET", health).status == 200)

    def take_over(self):
        stop(self.minio)
        for disk in self.disks:
            disk.was_minios = True
        self.start_nodes(self.nodes, "ready/write")

        def list_migrations():
            return json.loads(self.command("migrate", "status", "--json"))["migrations"]

        assert {each["bucket"] for each in list_migrations()} == {"plain", "versioned"}
        until("the copy", lambda: all(m["state"] == "resting" for m in list_migrations()), 180, 1)
        self.command("migrate", "finish", "--all")
        assert not list_migrations()
        for disk in self.disks:
            left = {each.name for each in disk.path.iterdir()}
            assert left <= {".holdfast", ".minio.sys", "lost+found"}, left

    def launch(self, node):
        words, variables = self._start_arguments()
        # A node that restarts itself must run this checkout too, whichever one is installed.
        variables |= {"HOLDFAST_WORKERS": 1, "PYTHONPATH": Path(__file__).parents[3]}
        self.processes[node] = self.start_node(f"node{node}", *words, verb="server", **variables)


class InheritedContents(Contents):
    """MinIO writes the first objects and users. No later write touches the keys in `minio/`."""

    def _create_unencrypted_buckets(self):
        super()._create_unencrypted_buckets()
        for bucket in ("plain", "versioned"):
            for size in SIZES:
                self.put(bucket, f"minio/{size}", self.rng.randbytes(size))
            for key in ("minio/rewritten", "minio/deleted", "key6", "key7"):
                self.put(bucket, key, self.rng.randbytes(5_000))
            self.put(bucket, "minio/rewritten", self.rng.randbytes(300_000), multipart=True)
            self.delete(bucket, "minio/deleted")
        self._add_minio_user()
        self.site.take_over()

    def _add_minio_user(self):
        (self.site.dir / "read.json").write_text(json.dumps(READ_ONLY))
        for command in (
            "policy create old read read.json",
            "user add old heir heir-secret",
            "policy attach old read --user heir",
            f"user svcacct add old heir --access-key {APP_KEY} --secret-key {APP_KEY}-secret",
        ):
            mc(self.site, "admin", *command.split(), old=self.site.target)
        for name in ("heir", APP_KEY):
            key = name, f"{name}-secret"
            self.users[key], self.key_works[key] = "heir", {True}


class FormerMinioOwner(Owner):
    def install(self, layout, seed):
        self.layout, self.rng = layout, random.Random(seed)
        self.site = self.enter_context(FormerMinio())
        self.site.build(layout, self.rng)
        self.site.start_minio()
        self.contents = InheritedContents(self.site, self.rng)
        assert self._read_layout()["summary"]["codes"] == [f"{layout.k}+{layout.m}"]
        self.check_everything()

    def delete_minios_remains(self):
        """The manual allows this once the takeover has ended."""
        for disk in self.working:
            if (remains := disk.path / ".minio.sys").exists():
                shutil.rmtree(remains)
