"""The same `mc` commands have the same exit status and output against a real MinIO and against Holdfast."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest

from tests.interop.mc_commands import COMMANDS, KNOWN_DIFFERENCES, SETUP
from tests.interop.minio_identities import policy, statement
from tests.servers import holdfast, minio
from tests.servers.process import ROOT, START_S, find_program, request, stop, until

FILES = {
    "seed/a.txt": "first\n",
    "seed/docs/b.txt": "second\n",
    "policy.json": json.dumps(policy(statement("Allow", "GetObject"))),
    "bucket-policy.json": json.dumps(
        policy(
            {
                "Effect": "Allow",
                "Principal": {"AWS": ["*"]},
                "Action": ["s3:GetObject"],
                "Resource": ["arn:aws:s3:::europe/*"],
            }
        )
    ),
    "bucket-denial.json": '{"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Principal": "*", '
    '"Action": "s3:GetObject", "Resource": "arn:aws:s3:::inbox/*"}]}',
    "lifecycle.json": '{"Rules": [{"ID": "old", "Status": "Enabled", "Expiration": {"Days": 7}}]}',
    "cors.xml": "<CORSConfiguration><CORSRule><AllowedOrigin>*</AllowedOrigin>"
    "<AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>",
}
# Values that differ between any two servers or runs. Only their presence is compared.
VARIABLE = {
    "versionId", "versionID", "id", "ID", "time", "min", "max", "avg", "sum", "bearerToken",
    "writeQuorum",
}  # fmt: skip
# These depend on the order of concurrent transfers, or on the speed of the client.
IGNORED = {"totalCount", "totalSize", "speed", "duration", "dns"}
TIME = re.compile(r"2\d{3}-?\d\d-?\d\dT[\d:.]+Z")
SIGNED = re.compile(r"(Signature=|signature=|policy=|Credential=|credential=)[^& ]+")


class Client:
    """Runs `mc` against one server, with a folder and a configuration of its own."""

    def __init__(self, servers, server, user: str, password: str) -> None:
        self.server, self.dir = server, servers.dir / f"client-of-{server.name}"
        self.env = servers.env | {"HOME": str(self.dir), "MC_UPDATE": "off"}
        self.values = {"PASSWORD": password, "ROOT": user, "URL": server.url}
        for name, text in FILES.items():
            (self.dir / name).parent.mkdir(parents=True, exist_ok=True)
            (self.dir / name).write_text(text)

    def run_raw(self, command: str, program=()) -> subprocess.CompletedProcess[str]:
        command, _, stdin = command.partition(" < ")
        words = [self.values.get(word, word) for word in shlex.split(command)]
        return subprocess.run(
            [*(program or (find_program("mc"), "--json")), *words],
            input=FILES.get(stdin, ""),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=START_S,
            cwd=self.dir,
            env=self.env,
        )

    def run(self, command: str) -> tuple[int, list[Any]]:
        """Returns the exit status and the normalized output."""
        done = self.run_raw(command)
        return done.returncode, self.normalize_output(done.stdout)

    def normalize_output(self, text: str) -> list[Any]:
        text = text.replace(str(self.dir), "")
        for name, value in self.values.items():
            text = text.replace(value, name)
        text = TIME.sub("TIME", text.replace(self.server.url.removeprefix("http://"), "HOST"))
        return sorted(map(normalize, parse_output(text)), key=json.dumps)

    def run_all(self) -> dict[str, tuple[int, list[Any]]]:
        """Returns each command's result. A repeated command has its number appended."""
        results: dict[str, tuple[int, list[Any]]] = {}
        for command in filter(None, (SETUP + SETUP + COMMANDS).splitlines()):
            names = (command, *(f"{command} #{number}" for number in range(2, 9)))
            results[next(name for name in names if name not in results)] = self.run(command)
        return results


def parse_output(text: str) -> list[Any]:
    """Returns the JSON values in the output, and its other lines as text."""
    found = []
    while text := text.lstrip():
        try:
            value, end = json.JSONDecoder().raw_decode(text)
        except ValueError:
            value = text.partition("\n")[0]
            end = len(value)
        found.append(value)
        text = text[end:]
    return found


def normalize(value: Any) -> Any:
    """Removes what is random or unordered. Of a server's error, it keeps the code and not the wording."""
    if isinstance(value, list):
        return sorted(map(normalize, value), key=json.dumps)
    if isinstance(value, str):
        return " ".join(sorted(SIGNED.sub(r"\1", value).replace(",", " ").split()))
    if not isinstance(value, dict):
        return value
    if "cause" in value:
        return {"code": (value["cause"].get("error") or {}).get("Code")}
    return {
        name: bool(each) if name in VARIABLE else normalize(each)
        for name, each in sorted(value.items())
        if name not in IGNORED and each not in ("", None)
    }


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()


def start_both(servers, region=""):
    """Starts MinIO and Holdfast with the webhook `hook`, and returns a client for each."""
    webhook = servers.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Webhook))
    threading.Thread(target=webhook.serve_forever, daemon=True).start()
    servers.callback(webhook.shutdown)
    url = f"http://127.0.0.1:{webhook.server_port}/"
    old = minio.Minio(
        servers,
        region=region,
        MINIO_NOTIFY_WEBHOOK_ENABLE_hook="on",
        MINIO_NOTIFY_WEBHOOK_ENDPOINT_hook=url,
    )
    new = holdfast.Holdfast(
        servers,
        HOLDFAST_COMPATIBILITY="minio",
        HOLDFAST_WEBHOOKS=f"hook={url}",
        HOLDFAST_REGION=region,
    )
    return (
        Client(servers, old, minio.USER, minio.PASSWORD),
        Client(servers, new, holdfast.USER, holdfast.PASSWORD),
    )


@pytest.fixture(scope="module")
def clients(servers):
    return start_both(servers)


@pytest.fixture(scope="module")
def results(clients):
    with ThreadPoolExecutor(2) as pool:
        there, here = pool.map(Client.run_all, clients)
    return {command: (there[command], here[command]) for command in there}


def test_only_the_known_commands_differ(results):
    differing = {command: both for command, both in results.items() if both[0] != both[1]}
    new = [
        f"mc {command}\n  MinIO:    {there}\n  Holdfast: {here}"
        for command, (there, here) in differing.items()
        if command not in KNOWN_DIFFERENCES
    ]
    assert not new, "\n".join(new)
    statuses = {command: (there[0], here[0]) for command, (there, here) in differing.items()}
    assert statuses == {command: known[1:] for command, known in KNOWN_DIFFERENCES.items()}


def test_the_set_up_script_succeeds(results):
    assert [command for command in SETUP.strip().splitlines() if results[command][1][0]] == []


def test_detaching_a_name_also_detaches_holdfasts_policy_of_that_name(clients, results):
    here = clients[1]
    assert here.run("admin user add s both both-secret-key")[0] == 0
    for name in ("readonly", "admin"):
        here.server.command("policy", "attach", name, "both")
    assert here.run("admin policy attach s readonly --user both")[0] == 0
    attached = partial(here.server.iam.list_attached_user_policies, UserName="both")
    assert len(attached()["AttachedPolicies"]) == 3
    assert here.run("admin policy detach s readonly consoleAdmin --user both")[0] == 0
    assert attached()["AttachedPolicies"] == []


def test_the_manual_lists_every_difference():
    manual = (ROOT / "docs/minio/client.md").read_text().partition("## Differences")[2]
    assert [name for name, *_ in KNOWN_DIFFERENCES.values() if f"`mc {name}`" not in manual] == []


def test_an_unsupported_command_names_the_alternative(clients, results):
    for command, alternative in {
        "admin config set s api requests_max=1000": "HOLDFAST_ environment variables",
        "admin cluster bucket import s s-bucket-metadata.zip": "holdfast bucket import",
        "admin kms key status s": "holdfast encryption",
        "admin decommission status s": "holdfast pool",
        "admin replicate info s": "HOLDFAST_REPLICATION_TARGETS",
        "replicate status s/history": "holdfast replication status",
        "ilm tier ls s": "HOLDFAST_STORAGE_CLASSES",
    }.items():
        assert alternative in clients[1].run_raw(command).stdout


@pytest.mark.parametrize("check", ["live", "ready", "cluster", "cluster/read"])
def test_health_checks(clients, check):
    for method in ("GET", "HEAD"):
        urls = [f"{client.server.url}/minio/health/{check}" for client in clients]
        assert [request(method, url).status for url in urls] == [200, 200]


@pytest.mark.parametrize("kind", ["cluster", "node", "bucket", "resource"])
def test_the_generated_scrape_configuration_works(clients, results, kind):
    here = clients[1]
    generated = json.loads(here.run_raw(f"admin prometheus generate s {kind}").stdout)
    headers = {"Authorization": f"Bearer {generated['bearerToken']}"}
    scraped = request("GET", here.server.url + generated["metricsPath"], headers=headers)
    assert scraped.status == 200 and b"holdfast_" in scraped.body


def test_minio_and_holdfast_import_an_exported_bucket(clients, results):
    there, here = clients
    denial = {"Effect": "Deny", "Principal": {"AWS": ["*"]}, "Action": ["s3:DeleteObject"]}
    document = policy({**denial, "Resource": ["arn:aws:s3:::exported/*"]})
    (here.dir / "denial.json").write_text(json.dumps(document))
    for command in (
        "mb --with-lock s/exported",
        "retention set --default compliance 3d s/exported",
        "anonymous set-json denial.json s/exported",
        "ilm rule import s/exported < lifecycle.json",
        "tag set s/exported a=b",
        "encrypt set sse-s3 s/exported",
        "quota set s/exported --size 1GiB",
        "event add --event put s/exported arn:minio:sqs::hook:webhook",
        "admin cluster bucket export s/exported",
    ):
        assert here.run(command)[0] == 0, command
    (archive,) = here.dir.glob("**/*exported*.zip")
    queries = ["retention info --default", "anonymous get-json", "tag list", "encrypt info"]
    queries += ["version info", "quota info", "event ls"]

    def read_settings(client):
        rules = client.server.s3.get_bucket_lifecycle_configuration(Bucket="exported")["Rules"]
        found = [client.run(f"{query} s/exported") for query in queries]
        return [rule["Expiration"] for rule in rules], found

    original = read_settings(here)
    assert there.run(f"admin cluster bucket import s {archive}")[0] == 0
    assert read_settings(there) == original
    here.server.s3.delete_bucket(Bucket="exported")
    here.server.command("bucket", "import", archive)
    assert read_settings(here) == original  # a policy in AWS's dialect stays in it


def test_watch_reports_the_same_events(servers, clients, results):
    def watch(client):
        client.server.s3.create_bucket(Bucket="watched")
        name, command = f"watch-{client.server.name}", ["--json", "watch", "s/watched"]
        process = servers.start(name, [find_program("mc"), *command], **client.env)

        def is_listening():
            client.server.s3.put_object(Bucket="watched", Key="marker", Body=b"")
            return servers.log(name)

        def read_events():
            lines = [line for line in servers.log(name).split("\n")[:-1] if "report.txt" in line]
            return len(lines) >= 2 and [json.dumps(json.loads(line)["events"]) for line in lines]

        until("the listener", is_listening)
        client.server.s3.put_object(Bucket="watched", Key="report.txt", Body=b"text")
        client.server.s3.delete_object(Bucket="watched", Key="report.txt")
        events = until("both events", read_events)
        stop(process)
        return client.normalize_output("\n".join(events))

    there, here = map(watch, clients)
    assert here == there


def test_mirror_keeps_a_folder_up_to_date(servers, clients, results):
    def mirror(client):
        s3, folder = client.server.s3, client.dir / "mirrored"
        folder.mkdir()
        s3.create_bucket(Bucket="mirrored")
        s3.put_object(Bucket="mirrored", Key="old", Body=b"old")
        command = [find_program("mc"), "mirror", "--watch", "s/mirrored", folder]
        process = servers.start(f"mirror-{client.server.name}", command, **client.env)
        until("the first copy", (folder / "old").exists)

        def has_copied_a_new_object():
            s3.put_object(Bucket="mirrored", Key="new", Body=b"new")
            return (folder / "new").read_bytes() == b"new"

        until("a later copy", has_copied_a_new_object)
        stop(process)

    for client in clients:
        mirror(client)


def test_a_script_can_restart_the_node_and_continue(clients, results):
    here = clients[1]
    starts = here.server.log().count('"node serving"')
    assert here.run("admin service restart s")[0] == 0
    until("the restart", lambda: here.server.log().count('"node serving"') > starts)
    assert here.run("ready s")[0] == 0
    assert here.run("cat key/data/a.txt") == (0, ["first"])
