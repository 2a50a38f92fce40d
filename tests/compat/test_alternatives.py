"""Runs the recipes of docs/start/alternatives.md with the real programs, and checks the limits that the page states."""

from __future__ import annotations

import base64
import json
import os
import random
import re
import shlex
import socket
from collections.abc import Iterator
from compression import zstd
from contextlib import contextmanager
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.cluster.guide_shell import GuideShell
from tests.compat.cli_client import LARGE, MIB, make_data
from tests.servers.holdfast import PASSWORD, ROOT_SETTINGS, USER, Holdfast
from tests.servers.process import (
    Servers,
    find_program,
    find_system_program,
    free_port,
    request,
    until,
)
from tests.unit.project.documents import find_table, parse_blocks, read_document, split_cells

pytestmark = pytest.mark.timeout(400)

PAGE = "docs/start/alternatives.md"
TEXT = read_document(PAGE)
BUCKET = "files"
LOGIN_PASSWORD = "password-of-alice"


def find_script(containing: str) -> str:
    (script,) = (b.text for b in parse_blocks(TEXT) if b.language == "sh" and containing in b.text)
    return script


def find_refusal(feature: str) -> str:
    """Returns what the page says happens to someone who tries the feature."""
    rows = map(split_cells, find_table(TEXT, "| feature | if you try it | use instead |"))
    return next(row[1] for row in rows if row[0].startswith(feature))


def make_log(size: int) -> bytes:
    draw = random.Random(1).randrange
    lines = (
        f"2027-01-01T00:{n // 60 % 60:02}:{n % 60:02}Z GET /items/{draw(10_000)} 200 {draw(900)}ms\n"
        for n in range(size // 40)
    )
    return "".join(lines).encode()[:size]


class Site:
    """A node, and the shell of a reader who has followed the page's introduction."""

    def __init__(self, servers: Servers) -> None:
        self.servers, self.node = servers, Holdfast(servers, "data")
        self.s3, self.shell = self.node.s3, GuideShell(servers)
        self.home = self.shell.home
        settings = ROOT_SETTINGS | {"HOLDFAST_ENDPOINT": self.node.url}
        self.shell.run(f"export {shlex.join(map('='.join, settings.items()))}")
        self.shell.run(f"export PATH={find_program('aws').parent}:$PATH")
        self.shell.follow(PAGE, end="\n## ")

    def follow(self, heading: str) -> None:
        self.shell.follow(PAGE, f"## {heading}", "\n## ")

    def read(self, key: str, **version: str) -> bytes:
        return self.s3.get_object(Bucket=BUCKET, Key=key, **version)["Body"].read()

    def list_keys(self, prefix: str) -> list[str]:
        listing = self.s3.list_objects_v2(Bucket=BUCKET, Prefix=prefix)
        return [each["Key"] for each in listing.get("Contents", [])]

    def read_versions(self, key: str) -> list[bytes]:
        """Returns the contents of the key's versions, newest first."""
        versions = self.s3.list_object_versions(Bucket=BUCKET, Prefix=key).get("Versions", [])
        return [self.read(key, VersionId=each["VersionId"]) for each in versions]

    @contextmanager
    def full_bucket(self) -> Iterator[None]:
        self.node.command("bucket", "quota", BUCKET, "1")
        try:
            yield
        finally:
            self.node.command("bucket", "quota", BUCKET, "0")

    def count_sent_bytes(self) -> float:
        return float(
            re.findall(r"^holdfast_sent_bytes_total\S* (\S+)", self.node.metrics(), re.M)[0]
        )


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with Servers() as servers:
        yield Site(servers)


# ---- what happens without a recipe ---------------------------------------------------------------------
def test_requests_are_refused_as_the_page_says(site: Site) -> None:
    def describe(error: ClientError) -> str:
        status = error.response["ResponseMetadata"]["HTTPStatusCode"]
        code = re.search(r"<Code>(\w+)|\(([A-Za-z]+)\)", str(error))
        return f"{status} `{code[1] or code[2]}`"

    with pytest.raises(ClientError, match=PAGE) as select:
        site.s3.select_object_content(
            Bucket=BUCKET,
            Key="a.csv",
            Expression="SELECT * FROM s3object",
            ExpressionType="SQL",
            InputSerialization={"CSV": {}},
            OutputSerialization={"CSV": {}},
        )
    assert describe(select.value) == find_refusal("S3 Select")

    with pytest.raises(ClientError) as tables:
        site.node.client("s3tables").list_table_buckets()
    assert f"{describe(tables.value)} for S3 Tables" in find_refusal("S3 Tables")
    rest = request("GET", f"{site.node.url}/v1/config")
    code = re.findall(r"<Code>(\w+)", rest.body.decode())[0]
    assert f"{rest.status} `{code}` for Iceberg" in find_refusal("S3 Tables")

    login = {"authorization": f"Basic {base64.b64encode(f'{USER}:{PASSWORD}'.encode()).decode()}"}
    webdav = request("PROPFIND", f"{site.node.url}/{BUCKET}/", headers=login)
    assert find_refusal("WebDAV").startswith(f"{webdav.status} ")


@pytest.mark.parametrize("flag", ["--sftp", "--ftp"])
def test_minio_flags_are_refused_with_a_pointer(site: Site, flag: str) -> None:
    output = site.node.command("server", f"{flag}=address=127.0.0.1:8022", "unused", code=2)
    assert f"there is no option {flag}." in output and PAGE in output


def test_the_compression_variable_only_warns() -> None:
    minio = {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": PASSWORD}
    own = dict.fromkeys(ROOT_SETTINGS)
    with Servers() as servers:
        node = Holdfast(servers, "data", MINIO_COMPRESSION_ENABLE="on", **minio, **own)
        assert "MINIO_COMPRESSION_ENABLE is not supported and has no effect" in node.log()


# ---- DuckDB --------------------------------------------------------------------------------------------
_WRITE_SALES = """
import duckdb
rows = "SELECT ['Lima', 'Oslo'][i % 2 + 1] city, i amount, sha256(i::text) note FROM range({}, {}) t(i)"
for n in range(2):
    for kind in "parquet", "csv", "json":
        duckdb.sql(f"COPY ({rows.format(n * 50_000, (n + 1) * 50_000)}) TO 'sales{n}.{kind}'")
"""


@pytest.mark.ci_cases("parquet")
@pytest.mark.parametrize("kind", ["parquet", "csv", "json"])
def test_duckdb_queries_objects(site: Site, kind: str) -> None:
    site.shell.run(f"python3 -c {shlex.quote(_WRITE_SALES)}")
    for file in (*site.home.glob("sales?.parquet"), *site.home.glob(f"sales?.{kind}")):
        site.s3.put_object(Bucket=BUCKET, Key=f"sales/{file.name}", Body=file.read_bytes())
    site.follow("Query objects")

    before = site.count_sent_bytes()
    output = site.shell.run(f"sed s/parquet/{kind}/ query.py | python3")
    stored = sum(file.stat().st_size for file in site.home.glob(f"sales?.{kind}"))
    share = (site.count_sent_bytes() - before) / stored
    expected = [("Lima", sum(range(0, 100_000, 2))), ("Oslo", sum(range(1, 100_000, 2)))]
    assert output == f"{expected}\n" and output in TEXT
    assert 0 < share < 0.25 if kind == "parquet" else share >= 1


# ---- gateways ------------------------------------------------------------------------------------------
class Gateway:
    """The page's `rclone serve` command for a protocol, and a client of another maker."""

    def __init__(self, site: Site, servers: Servers, protocol: str, flags: str = "") -> None:
        self.site, self.servers, self.protocol, self.port = site, servers, protocol, free_port()
        script = re.sub(r"(?<=127\.0\.0\.1:)\d+", str(self.port), find_script(f"serve {protocol} "))
        # rclone gets the variables of the test's shell, and none of the developer's proxies or credentials.
        site.shell.run("env -0 > environment")
        pairs = (site.home / "environment").read_text().split("\0")[:-1]
        self.environ = dict(pair.split("=", 1) for pair in pairs)
        self.environ["PATH"] = f"{find_program('rclone').parent}:{self.environ['PATH']}"
        # As the last command, rclone replaces bash, and so gets the signal to stop.
        self.command = ["bash", "-c", f"cd {site.home}; {script.rstrip()} {flags}"]

    def start(self) -> Gateway:
        process = self.servers.start(
            "rclone", self.command, **self.environ, PASSWORD=LOGIN_PASSWORD
        )

        def is_listening() -> bool:
            socket.create_connection(("127.0.0.1", self.port)).close()
            return True

        self.servers.wait("rclone", process, is_listening)
        return self

    def sftp(self, *lines: str, identity: str = "alice") -> list[str]:
        (batch := self.servers.dir / "batch").write_text("\n".join(lines))
        options = "IdentitiesOnly=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null"
        return [
            *(str(find_system_program("sftp")), "-F", "none", "-b", str(batch)),
            *("-i", str(self.site.home / identity), "-P", str(self.port)),
            *(f"-o{option}" for option in options),
            "anyone@127.0.0.1",
        ]

    def curl(self, name: str, *options: str, login: str = f"alice:{LOGIN_PASSWORD}") -> list[str]:
        return [
            *(str(find_system_program("curl")), "--silent", "--show-error", "--fail"),
            *(("--user", login) if login else ()),
            *("--cacert", str(self.site.servers.tls.ca)),
            *("--ftp-port", "127.0.0.1"),  # in passive mode, rclone would listen on all addresses
            *options,
            self.url(name),
        ]

    def url(self, name: str) -> str:
        return f"{'ftp' if self.protocol == 'ftp' else 'https'}://127.0.0.1:{self.port}/{name}"

    def choose(self, name: str, sftp: str, webdav: list[str], ftp: list[str]) -> list[str]:
        """Returns the client's command, given what each protocol needs."""
        if self.protocol == "sftp":
            return self.sftp(sftp)
        return self.curl(name, *(ftp if self.protocol == "ftp" else webdav))

    def upload_command(self, name: str) -> list[str]:
        return self.choose(name, f"put local {name}", ["-T", "local"], ["-T", "local"])

    def upload(self, name: str, data: bytes) -> bool:
        (self.servers.dir / "local").write_bytes(data)
        return self.succeeds(self.upload_command(name))

    def download(self, name: str) -> bytes:
        self.servers.run(self.choose(name, f"get {name} got", ["-o", "got"], ["-o", "got"]))
        return (self.servers.dir / "got").read_bytes()

    def succeeds(self, command: list[str]) -> bool:
        return self.servers.run(command, code=None).returncode == 0


@pytest.fixture(scope="module")
def gateway_site(site: Site) -> Site:
    site.follow("Serve SFTP")
    for name in "alice", "stranger":
        keygen = [find_system_program("ssh-keygen"), "-q", "-t", "ed25519", "-N", ""]
        site.servers.run([*keygen, "-f", site.home / name])
    tls = site.servers.tls
    files = {"authorized_keys": "alice.pub", "holdfast.crt": tls.crt, "holdfast.key": tls.key}
    for name, source in files.items():
        (site.home / name).symlink_to(source)
    return site


@pytest.fixture(scope="module", params=["sftp", "webdav", "ftp"])
def gateway(gateway_site: Site, request: pytest.FixtureRequest) -> Iterator[Gateway]:
    with Servers() as servers:
        yield Gateway(gateway_site, servers, request.param).start()


def test_a_confirmed_upload_is_in_the_bucket(site: Site, gateway: Gateway) -> None:
    for size in 0, 12, LARGE:
        key, data = f"{gateway.protocol}-{size}", make_data(size, 1)
        assert gateway.upload(key, data)
        assert site.read(key) == data


@pytest.mark.ci_cases("sftp")
def test_changes_of_s3_clients_show_immediately(site: Site, gateway: Gateway) -> None:
    for number in range(2):
        key, data = f"{gateway.protocol}-from-s3-{number}", make_data(70_000, number)
        site.s3.put_object(Bucket=BUCKET, Key=key, Body=data)
        assert gateway.download(key) == data


def test_an_upload_that_holdfast_refuses_fails(site: Site, gateway: Gateway) -> None:
    key = f"{gateway.protocol}-overwritten"
    assert gateway.upload(key, b"good")
    with site.full_bucket():
        assert not gateway.upload("refused", b"small")
        assert not gateway.upload(key, make_data(LARGE, 2))
    assert site.list_keys("refused") == [] and site.read_versions(key) == [b"good"]
    assert site.list_keys(key) == ([] if gateway.protocol == "ftp" else [key])
    assert "QuotaExceeded" in gateway.servers.log("rclone")


def test_the_write_cache_confirms_an_upload_that_holdfast_refuses(gateway_site: Site) -> None:
    with gateway_site.full_bucket(), Servers() as servers:
        flags = f"--vfs-cache-mode writes --cache-dir {servers.dir}"
        assert Gateway(gateway_site, servers, "webdav", flags).start().upload("cached", b"lost")
    assert gateway_site.list_keys("cached") == []


def test_a_gateway_needs_a_login(site: Site, gateway: Gateway) -> None:
    assert gateway.upload(f"{gateway.protocol}-member", b"data")
    if gateway.protocol == "sftp":
        commands = [gateway.sftp("put local stranger", identity="stranger")]
    else:
        logins = "", "alice:", "alice:wrong", f"bob:{LOGIN_PASSWORD}"
        commands = [gateway.curl("stranger", "-T", "local", login=login) for login in logins]
        without_password = gateway.servers.run(gateway.command, code=None, **gateway.environ)
        assert "PASSWORD: parameter null or not set" in without_password.stderr
    for command in commands:
        error = gateway.servers.run(command, code=None).stderr
        assert re.search("Permission denied|error: 401|Access denied: 5", error), command
    assert site.list_keys("stranger") == []


def test_the_key_of_a_gateway_is_limited_to_its_bucket(site: Site) -> None:
    site.shell.run("echo $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY > keys")
    keys = (site.home / "keys").read_text().split()
    site.s3.create_bucket(Bucket="other")
    with pytest.raises(ClientError, match="AccessDenied"):
        site.node.client("s3", keys).list_objects_v2(Bucket="other")
    assert (site.home / "files.env").stat().st_mode & 0o077 == 0


@pytest.mark.ci_cases("sftp")
def test_an_interrupted_upload_replaces_the_object(site: Site, gateway: Gateway) -> None:
    key, size = f"{gateway.protocol}-interrupted", 4096 * MIB
    assert gateway.upload(key, b"good")
    os.truncate(gateway.servers.dir / "local", size)
    program, *arguments = gateway.upload_command(key)
    slowly = ("-l", "32000") if gateway.protocol == "sftp" else ("--limit-rate", "4M")
    client = gateway.servers.start("client", [program, *slowly, *arguments])
    until(
        "the upload to begin",
        lambda: site.s3.list_multipart_uploads(Bucket=BUCKET, Prefix=key).get("Uploads"),
    )
    client.kill()
    until("a new version", lambda: len(site.read_versions(key)) > 1)
    fragment, previous = site.read_versions(key)
    assert 4 < len(fragment) < size and previous == b"good"


@pytest.mark.ci_cases("sftp")
def test_appending_destroys_the_object(site: Site, gateway: Gateway) -> None:
    key, is_sftp = f"{gateway.protocol}-appended", gateway.protocol == "sftp"
    assert gateway.upload(key, b"first")
    (gateway.servers.dir / "local").write_bytes(b"firstmore" if is_sftp else b"more")
    command = gateway.choose(
        key,
        sftp=f"reput local {key}",
        webdav=["-T", "local", "-H", "Content-Range: bytes 5-8/9"],
        ftp=["-T", "local", "--append"],
    )
    assert gateway.succeeds(command) != is_sftp
    until("a new version", lambda: len(site.read_versions(key)) > 1)
    assert site.read_versions(key) == [b"" if is_sftp else b"more", b"first"]


@pytest.mark.ci_cases("sftp")
def test_a_rename_copies_and_deletes(site: Site, gateway: Gateway) -> None:
    old, new = f"{gateway.protocol}-temporary", f"{gateway.protocol}-final"
    assert gateway.upload(new, b"earlier") and gateway.upload(old, b"later")
    command = gateway.choose(
        old if gateway.protocol == "webdav" else "",
        sftp=f"rename {old} {new}",
        webdav=["-X", "MOVE", "-H", f"Destination: {gateway.url(new)}", "-H", "Overwrite: T"],
        ftp=["-Q", f"RNFR {old}", "-Q", f"RNTO {new}"],
    )
    gateway.servers.run(command)
    assert site.read(new) == b"later" and site.list_keys(old) == []
    assert site.read_versions(old) == [b"later"]


@pytest.mark.ci_cases("sftp")
def test_an_empty_folder_is_not_stored(site: Site, gateway: Gateway) -> None:
    name = f"{gateway.protocol}-folder"
    path = name if gateway.protocol == "webdav" else ""
    gateway.servers.run(
        gateway.choose(path, f"mkdir {name}", ["-X", "MKCOL"], ["-Q", f"MKD {name}"])
    )
    assert site.list_keys(name) == []
    assert gateway.upload(f"{name}/file", b"data")
    assert site.list_keys(name) == [f"{name}/file"]


# ---- compression ---------------------------------------------------------------------------------------
def test_a_client_compresses(site: Site) -> None:
    find_system_program("zstd")
    (site.home / "app.log").write_bytes(log := make_log(MIB))
    site.follow("Compress objects")
    stored = site.read("app.log.zst")
    assert len(stored) < len(log) / 4 and zstd.decompress(stored) == log
    assert (site.home / "copy.log").read_bytes() == log


@pytest.mark.ci_cases("1")
@pytest.mark.parametrize("drives", [1, 4])
def test_btrfs_compresses_unencrypted_objects(drives: int) -> None:
    if os.geteuid() != 0 or "btrfs" not in Path("/proc/filesystems").read_text():
        pytest.skip("needs root and a kernel with btrfs")
    btrfs, log = find_system_program("btrfs"), make_log(16 * MIB)
    header = "| a generated access log of 16 MiB, stored | space on btrfs, compared with no compression |"
    one, four, encrypted = (int(split_cells(row)[1].split()[0]) for row in find_table(TEXT, header))
    with Servers() as servers:
        image, mount = servers.dir / "image", servers.dir / "btrfs"
        image.touch()
        os.truncate(image, 4096 * MIB)
        script = find_script("mkfs.btrfs").replace("/dev/DISK", str(image))
        script = script.replace("/mnt/disk1", str(mount))
        assert not re.search(r" /(dev|mnt)/(?!shm)", script)
        servers.run(["bash", "-ec", script])
        servers.callback(servers.run, ["umount", "--lazy", mount])
        folders = "btrfs/disk" if drives == 1 else "btrfs/disk{1...4}"
        s3 = Holdfast(servers, folders, HOLDFAST_CLUSTER_SECRET="a secret of the tests " * 2).s3
        s3.create_bucket(Bucket=BUCKET)

        def measure_data_bytes() -> int:
            servers.run([btrfs, "filesystem", "sync", mount])
            usage = servers.run([btrfs, "filesystem", "df", "--raw", mount]).stdout
            return int(re.findall(r"^Data.* used=(\d+)", usage, re.M)[0])

        def store(key: str, **encryption: str) -> float:
            """Returns the space that the log takes, as a percentage of its shards."""
            before = measure_data_bytes()
            s3.put_object(Bucket=BUCKET, Key=key, Body=log, **encryption)
            assert s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == log
            return 100 * (measure_data_bytes() - before) / (len(log) * (1 if drives == 1 else 2))

        found = store("plain"), store("encrypted", ServerSideEncryption="AES256")
        assert found == pytest.approx((one if drives == 1 else four, encrypted), abs=4)


# ---- Iceberg -------------------------------------------------------------------------------------------
def assume_role(node: Holdfast, folder: str) -> str:
    """Returns shell variables with credentials for one folder, which it requests as a catalog server would."""

    def allow(*statements: dict[str, object]) -> str:
        allowed = [{"Effect": "Allow", **each} for each in statements]
        return json.dumps({"Version": "2012-10-17", "Statement": allowed})

    name, bucket = folder.replace("/", "-"), f"arn:aws:s3:::{BUCKET}"
    user = node.iam.create_user(UserName=name)["User"]["Arn"]
    key = node.iam.create_access_key(UserName=name)["AccessKey"]
    trust = allow({"Action": "sts:AssumeRole", "Principal": {"AWS": user}})
    role = node.iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    everything = allow({"Action": "s3:*", "Resource": [bucket, f"{bucket}/*"]})
    node.iam.put_role_policy(RoleName=name, PolicyName="bucket", PolicyDocument=everything)
    session = node.client("sts", (key["AccessKeyId"], key["SecretAccessKey"])).assume_role(
        RoleArn=role,
        RoleSessionName="catalog",
        Policy=allow(
            {"Action": ["s3:GetObject", "s3:PutObject"], "Resource": f"{bucket}/{folder}/*"},
            {
                "Action": "s3:ListBucket",
                "Resource": bucket,
                "Condition": {"StringLike": {"s3:prefix": f"{folder}/*"}},
            },
        ),
    )["Credentials"]
    return (
        f"AWS_ACCESS_KEY_ID={session['AccessKeyId']} AWS_SECRET_ACCESS_KEY={session['SecretAccessKey']} "
        f"AWS_SESSION_TOKEN={session['SessionToken']}"
    )


def test_pyiceberg_keeps_a_table_with_a_key_and_with_temporary_credentials(site: Site) -> None:
    site.follow("Keep Iceberg tables")
    folder = "tables/shop/orders"
    credentials = assume_role(site.node, folder)
    assert site.shell.run(f"{credentials} python3 orders.py") == "4 rows\n"
    assert site.shell.run(f"mkdir new; cd new; {credentials} python3 ../orders.py") == "2 rows\n"
    other_table = assume_role(site.node, "tables/shop/customers")
    assert "ACCESS_DENIED" in site.shell.run(f"{other_table} python3 orders.py  # fails")

    newest = max(key for key in site.list_keys(folder) if key.endswith(".metadata.json"))
    snapshots = json.loads(site.read(newest))["snapshots"]
    assert [each["summary"]["total-records"] for each in snapshots] == ["2", "4"]
    assert [site.read(key)[:4] for key in site.list_keys(f"{folder}/data/")] == [b"PAR1"] * 3
