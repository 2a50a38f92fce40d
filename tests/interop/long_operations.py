"""Puts a real store into each state of the table of pairs, and runs each of its operations as the manual describes."""

import gzip
import json
import os
import shutil
from datetime import UTC, datetime

from botocore.exceptions import ClientError

from node.base.model.operation_pairs import Operation, State
from tests.cluster.growing_nodes import PlainNode
from tests.servers.holdfast import PASSWORD, USER, Holdfast
from tests.servers.process import until
from tests.servers.takeover import MinioFolders, Successor

BUCKET = "subject"  # is in the state
WITNESS = (
    "witness"  # is not, and jobs reach it later, so it shows that they have passed over BUCKET
)
SIZE = 500_000  # smaller objects stay out of cold storage
BACKUP = ("cluster.backup", "--passphrase-file", "passphrase")


class Refused(Exception):
    pass


def read(s3, bucket, key):
    try:
        return s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    except ClientError as error:
        if error.response["Error"]["Code"] != "NoSuchKey":
            raise
        return None


def create_versioned(s3, bucket):
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})


class LinkedClient:
    """Writes to a primary, and reads at its standby once that has caught up."""

    def __init__(self, primary, standby):
        self._primary, self._standby, self._is_behind = primary, standby, False

    def __getattr__(self, name):
        if not name.startswith(("get_", "head_", "list_")):
            self._is_behind = True
            return getattr(self._primary.s3, name)
        self.catch_up()
        return getattr(self._standby.s3, name)

    def catch_up(self):
        if self._is_behind:
            self._standby.command("standby", "--wait")
            self._is_behind = False


class Store:
    """A node with four drives, and `far`, its remote target. `expected` is what clients must read."""

    def __init__(self, servers, taken_over, is_finalized):
        """`taken_over` are the buckets that begin at MinIO. Nothing of them is copied yet."""
        self.servers, self.expected, self.rules = servers, {}, {}
        (servers.dir / "passphrase").write_text("a long passphrase\n")
        self.far = Holdfast(servers, "far")
        self.far.s3.create_bucket(Bucket="archive")
        self.minio = MinioFolders(servers, servers.dir, 4)
        self.node = node = Successor(
            self.minio,
            HOLDFAST_REPLICATION_TARGETS=f"far={self.far.target}",
            HOLDFAST_STORAGE_CLASSES="COLD=far/archive",
            HOLDFAST_LIFECYCLE_DAY_S="2",
            HOLDFAST_FEATURE_LEVEL=None if is_finalized else "6",
        )
        self.s3, self.clients = node.s3, [node.s3]
        if taken_over:
            with self.minio:
                pass
        if taken_over or not is_finalized:
            with node:
                node.command("jobs", "pause", "migration")
        if taken_over:
            with self.minio:
                for bucket in taken_over:
                    self.fill(self.minio.s3, bucket)
        node.env |= {"HOLDFAST_FEATURE_LEVEL": None, "HOLDFAST_MINIO_CHANGES": "merge"}
        node.start()
        for bucket in taken_over:
            node.command("migrate", "pause", bucket)
        node.command("jobs", "resume", "migration")

    @property
    def is_standby(self):
        return isinstance(self.s3, LinkedClient)

    def start_other_site(self):
        """Returns an empty store with the same settings."""
        names = ("HOLDFAST_REPLICATION_TARGETS", "HOLDFAST_STORAGE_CLASSES")
        settings = {name: self.node.env[name] for name in names}
        return Holdfast(self.servers, "site", HOLDFAST_COMPATIBILITY="minio", **settings)

    def fill(self, s3, bucket, source=""):
        """`source` is the bucket's name at `s3`, if that differs."""
        create_versioned(s3, source or bucket)
        for key in ("kept/k", "kept/k", "rewound/k", "deleted/k"):
            self.expected[bucket, key] = os.urandom(SIZE)
            s3.put_object(Bucket=source or bucket, Key=key, Body=self.expected[bucket, key])

    def put(self, bucket, key):
        self.expected[bucket, key] = os.urandom(SIZE)
        self.s3.put_object(Bucket=bucket, Key=key, Body=self.expected[bucket, key])

    def check_objects(self):
        for s3 in self.clients:
            wrong = [name for name, body in self.expected.items() if read(s3, *name) != body]
            assert wrong == []

    def add_rule(self, bucket, prefix, **action):
        rules = self.rules.setdefault(bucket, [])
        rules.append({"Status": "Enabled", "Filter": {"Prefix": prefix}, **action})
        self.s3.put_bucket_lifecycle_configuration(
            Bucket=bucket, LifecycleConfiguration={"Rules": rules}
        )

    def is_cold(self, bucket, key):
        return self.s3.head_object(Bucket=bucket, Key=key).get("StorageClass") == "COLD"

    def ask(self, *words):
        """Runs a command that may be refused."""
        if self.is_standby:
            self.s3.catch_up()
        try:
            return self.node.command(*words)
        except AssertionError as error:
            raise Refused(" ".join(str(error).split())) from None

    def fetch(self, *words):
        return json.loads(self.node.command(*words, "--json", code=None))

    def show(self):
        """Returns what an operator reads about waits."""
        commands = (["status"], ["layout"], ["jobs"], ["migrate", "status"])
        return " ".join(" ".join(self.node.command(*c, code=None) for c in commands).split())

    def find_drive(self, number):
        folder = self.minio.drives[number]
        return folder / ".holdfast" if (folder / ".holdfast").exists() else folder

    def wipe(self, number, folders, command):
        """Empties folders while the node is off, and runs the remedy that the status then names."""
        drive = self.find_drive(number)
        self.node.stop()
        for folder in folders:
            shutil.rmtree(folder)
            folder.mkdir()
        self.node.launch()
        remedy = f"drive {command}"
        until(remedy, lambda: remedy in self.node.command("status", code=None), step_s=0.5)
        self.node.command("drive", command, f"local:9002{drive}")
        self.node.wait_ready()

    def is_rebuilding(self):
        return any(each["rebuilding"] for each in self.fetch("status")["sets"])

    def is_healthy(self):
        return not self.is_rebuilding() and "all objects are healthy" in self.node.command(
            "heal", "--scan", code=None
        )

    def finish(self, bucket):
        self.node.command("migrate", "resume", bucket)
        self.node.command("migrate", "switch", bucket)
        # The source lacks the rules that were added here.
        self.node.command("migrate", "verify", bucket, "--accept-loss", "lifecycle")
        self.node.command("migrate", "finish", bucket)

    def migrate(self, bucket):
        self.fill(self.far.s3, bucket, f"{bucket}-source")
        self.ask("migrate", "start", "far", f"{bucket}-source", "--into", bucket, "--paused")

    def restore(self, bucket):
        self.fill(self.far.s3, bucket)
        backup = (f"{bucket}.backup", *BACKUP[1:])
        (self.servers.dir / backup[0]).unlink(missing_ok=True)  # of an attempt that was refused
        self.far.command("backup", "create", *backup)
        self.ask("backup", "restore", *backup)
        self.ask("migrate", "start", "far", bucket, "--objects-only", "--paused")


# ---- states ----
# Each yields once the state has begun, and then ends it. It also yields a check that the state still lasts.
def hold_migration(store):
    yield lambda: store.node.migrations()[BUCKET]["versions"] == 0
    store.finish(BUCKET)


def hold_live_migration(store):
    store.migrate(BUCKET)
    yield from hold_migration(store)


def hold_restore(store):
    store.restore(BUCKET)
    yield from hold_migration(store)


def hold_layout_change(store):
    store.fill(store.s3, BUCKET)
    store.node.command("jobs", "pause", "rebalance")
    store.node.command("layout", "set", "3+1", "--yes", "--weaker")
    until("a step", lambda: store.fetch("layout")["move"], step_s=0.5)
    yield lambda: store.fetch("layout")["move"]
    store.node.command("jobs", "resume", "rebalance")
    store.node.command("layout", "--wait")


def hold_rebuild(store):
    store.fill(store.s3, BUCKET)
    store.node.command("jobs", "pause", "rebuild")
    store.wipe(3, [store.find_drive(3)], "accept")
    until("the rebuild", store.is_rebuilding, step_s=0.5)
    yield store.is_rebuilding
    store.node.command("jobs", "resume", "rebuild")
    until("the end of the rebuild", store.is_healthy, step_s=0.5)


def hold_cold_data(store):
    store.fill(store.s3, BUCKET)
    for prefix in ("kept/", "rewound/", "deleted/"):
        store.add_rule(BUCKET, prefix, Transitions=[{"Days": 0, "StorageClass": "COLD"}])
    keys = [key for bucket, key in store.expected if bucket == BUCKET]
    until("the transitions", lambda: all(store.is_cold(BUCKET, key) for key in keys), step_s=0.5)
    yield lambda: store.is_cold(BUCKET, "kept/k")


def hold_unfinalized_upgrade(store):
    store.fill(store.s3, BUCKET)
    yield lambda: store.fetch("upgrade", "status")["layout"] == "off"
    store.node.command("upgrade", "finalize", "--yes")


def hold_standby(store):
    """The primary's jobs are paused, so only the standby could do their work."""
    primary = store.start_other_site()
    for job in ("lifecycle", "inventory", "replication", "resync"):
        primary.command("jobs", "pause", job)
    token = json.loads(primary.command("standby", "invite", "--json"))["token"]
    store.node.command("standby", "follow", token)
    store.s3 = store.clients[0] = LinkedClient(primary, store.node)
    store.fill(store.s3, BUCKET)
    store.s3.catch_up()
    yield lambda: store.fetch("standby")["role"] == "standby"
    store.node.command("standby", "promote", "--yes")
    store.s3 = store.clients[0] = store.node.s3


STATES = {
    State.TAKEOVER: hold_migration,
    State.LIVE_MIGRATION: hold_live_migration,
    State.RESTORE: hold_restore,
    State.LAYOUT_CHANGE: hold_layout_change,
    State.REBUILD: hold_rebuild,
    State.COLD_DATA: hold_cold_data,
    State.UNFINALIZED_UPGRADE: hold_unfinalized_upgrade,
    State.STANDBY: hold_standby,
}


# ---- operations ----
# Each begins the operation or raises Refused, and returns a check that it is done.
def finish_takeover(store):
    store.node.command("migrate", "resume", "taken")
    store.node.command("migrate", "verify", "taken")
    store.node.call_admin("POST", "/migrations/taken/finish", {})
    return lambda: not any(store.servers.dir.glob("d?/taken/*"))


def migrate(store):
    store.migrate("migrated")
    store.finish("migrated")
    store.far.s3.put_object(Bucket="migrated-source", Key="kept/k", Body=b"not read any more")
    return lambda: "migrated" not in store.node.migrations()


def restore(store):
    store.restore("restored")
    store.finish("restored")
    return lambda: "restored" not in store.node.migrations()


def exchange_a_drive(store):
    old, new = store.find_drive(0), store.servers.dir / "added"
    new.mkdir(exist_ok=True)
    store.ask("drive", "add", new, "--yes")
    store.ask("drive", "remove", old, "--yes")
    return lambda: str(old) not in store.node.command("layout", "--json")


def rebuild_in_place(store):
    catalogs = [file.parent for file in store.find_drive(1).glob("**/CURRENT")]
    store.wipe(1, catalogs, "rebuild")
    return store.is_healthy


def replace_a_disk(store):
    store.wipe(2, [store.minio.drives[2]], "accept")
    until("the new shards", lambda: any(store.minio.drives[2].glob("**/format.json")))
    return store.is_healthy


def finalize(store):
    store.ask("upgrade", "finalize", "--yes")
    return lambda: store.fetch("upgrade", "status")["layout"] == "started"


def join(store):
    address = f"127.0.0.1:{store.node.port + 2}"
    token = json.loads(store.ask("node", "invite", "--address", address, "--json"))["token"]
    guest = PlainNode(store.servers, "guest", HOLDFAST_DRIVE_RESERVE=None).start("--join", token)
    store.clients.append(guest.client(keys=(USER, PASSWORD)))
    return lambda: str(guest.path) in store.node.command("layout", "--json")


def _run_job_on_both_buckets(store, configure, is_done):
    if WITNESS not in store.rules:
        store.rules[WITNESS] = []
        store.fill(store.s3, WITNESS)
    for bucket in (BUCKET, WITNESS):
        configure(bucket)
    if not store.is_standby:  # where the job waits for every bucket
        until("the job", lambda: is_done(WITNESS), step_s=0.3)
    return lambda: is_done(BUCKET)


def transition(store):
    def configure(bucket):
        store.put(bucket, "cold/k")
        store.add_rule(bucket, "cold/", Transitions=[{"Days": 0, "StorageClass": "COLD"}])

    return _run_job_on_both_buckets(store, configure, lambda name: store.is_cold(name, "cold/k"))


def expire(store):
    """The marker of `deleted/k` must stay, also while the version below it is only at the source."""

    def configure(bucket):
        store.s3.delete_object(Bucket=bucket, Key="deleted/k")
        store.expected[bucket, "deleted/k"] = None
        store.s3.put_object(Bucket=bucket, Key="expired/k")
        store.add_rule(bucket, "deleted/", Expiration={"ExpiredObjectDeleteMarker": True})
        store.add_rule(bucket, "expired/", Expiration={"Days": 1})

    return _run_job_on_both_buckets(
        store, configure, lambda bucket: read(store.s3, bucket, "expired/k") is None
    )


def report_inventory(store):
    store.s3.create_bucket(Bucket="reports")

    def configure(bucket):
        destination = {"Bucket": "arn:aws:s3:::reports", "Format": "CSV"}
        document = {
            "Id": "kept",
            "IsEnabled": True,
            "Filter": {"Prefix": "kept/"},
            "IncludedObjectVersions": "All",
            "Schedule": {"Frequency": "Weekly"},
            "Destination": {"S3BucketDestination": destination},
        }
        store.s3.put_bucket_inventory_configuration(
            Bucket=bucket, Id="kept", InventoryConfiguration=document
        )

    def is_done(bucket):
        listed = store.s3.list_objects_v2(Bucket="reports", Prefix=bucket).get("Contents", [])
        manifests = [each["Key"] for each in listed if each["Key"].endswith("manifest.json")]
        for key in manifests:
            (file,) = json.loads(read(store.s3, "reports", key))["files"]
            assert gzip.decompress(read(store.s3, "reports", file["key"])).count(b"kept/k") == 2
        return bool(manifests)

    return _run_job_on_both_buckets(store, configure, is_done)


def replicate(store):
    create_versioned(store.far.s3, "replica")
    rule = {
        "Status": "Enabled",
        "Priority": 1,
        "Filter": {"Prefix": "kept/"},
        "DeleteMarkerReplication": {"Status": "Enabled"},
        "ExistingObjectReplication": {"Status": "Enabled"},
        "Destination": {"Bucket": "arn:aws:s3:far::replica"},
    }
    store.s3.put_bucket_replication(
        Bucket=BUCKET, ReplicationConfiguration={"Role": "none", "Rules": [rule]}
    )

    def is_done():
        versions = store.far.s3.list_object_versions(Bucket="replica").get("Versions", [])
        newest = read(store.far.s3, "replica", "kept/k")
        return len(versions) == 2 and newest == store.expected[BUCKET, "kept/k"]

    return is_done


def back_up(store):
    output = store.ask("backup", "create", *BACKUP)
    assert (f"unfinished migration of {BUCKET}" in output) == (BUCKET in store.node.migrations())
    other = Holdfast(store.servers, "other")
    other.command("backup", "restore", *BACKUP)
    status = other.s3.get_bucket_versioning(Bucket=BUCKET)["Status"]
    other.stop()
    return lambda: status == "Enabled"


def rewind(store):
    moment, earlier = datetime.now(UTC).isoformat(), store.expected[BUCKET, "rewound/k"]
    new = f"rewound/{os.urandom(4).hex()}"
    for key in (new, "rewound/k"):
        store.put(BUCKET, key)
    store.ask("bucket", "rewind", BUCKET, "--to", moment, "--prefix", "rewound/")
    store.expected |= {(BUCKET, new): None, (BUCKET, "rewound/k"): earlier}
    return lambda: read(store.s3, BUCKET, "rewound/k") == store.expected[BUCKET, "rewound/k"]


def scrub(store):
    """The command would wait for the end."""
    began_s = datetime.now(UTC).timestamp()
    store.node.call_admin("POST", "/heal/scrub")

    def is_done():
        drives = store.node.call_admin("GET", "/heal/scrub")["drives"]
        return all((each["finished_s"] or 0) >= began_s and not each["running"] for each in drives)

    return is_done


def copy_to_standby(store):
    """The store becomes a primary, unless it is the standby."""
    standby = store.node
    if not store.is_standby:
        token = json.loads(store.ask("standby", "invite", "--json"))["token"]
        standby = store.start_other_site()
        standby.command("standby", "follow", token)
    store.put(BUCKET, "copied/k")
    standby.command("standby", "--wait")
    return lambda: read(standby.s3, BUCKET, "copied/k") == store.expected[BUCKET, "copied/k"]


def scan(store):
    began_s = datetime.now(UTC).timestamp()
    return lambda: store.fetch("heal", "--scan")["finished_s"] >= began_s


OPERATIONS = {
    Operation.TAKEOVER: finish_takeover,
    Operation.LIVE_MIGRATION: migrate,
    Operation.RESTORE: restore,
    Operation.LAYOUT_CHANGE: exchange_a_drive,
    Operation.REBUILD: rebuild_in_place,
    Operation.TRANSITION: transition,
    Operation.FINALIZE: finalize,
    Operation.REPLICATION: replicate,
    Operation.EXPIRATION: expire,
    Operation.INVENTORY: report_inventory,
    Operation.BACKUP: back_up,
    Operation.REWIND: rewind,
    Operation.JOIN: join,
    Operation.DRIVE_REPLACEMENT: replace_a_disk,
    Operation.SCRUB: scrub,
    Operation.STANDBY: copy_to_standby,
    Operation.UPKEEP: scan,
}
