"""The same `mc` commands have the same exit status and output against a real MinIO and against Holdfast."""

from __future__ import annotations

import json
from functools import cache, partial

import pytest

from tests.interop.mc_client import FILES, start_both
from tests.interop.mc_commands import KNOWN_DIFFERENCES, SETUP
from tests.interop.minio_identities import policy
from tests.interop.recorded_agreement import check_agreement, recorded_or_live
from tests.servers.process import ROOT, find_program, request, stop, until


@pytest.fixture(scope="module")
def clients(servers):
    return start_both(servers)


@pytest.fixture(scope="module")
def results(clients):
    """Holdfast's result for each command."""
    assert clients[0].run("alias set s URL ROOT PASSWORD")[0] == 0
    return clients[1].run_all()


@pytest.fixture(scope="module")
def ask_minio(clients):
    return cache(clients[0].run_all)


@recorded_or_live("143cf444851266a4")
def test_only_the_known_commands_differ(results, ask_minio, recorded):
    statuses = {command: results[command][0] for command in KNOWN_DIFFERENCES}
    answers = list((results | statuses).items()), KNOWN_DIFFERENCES, FILES
    check_agreement(recorded, answers, lambda: compare(ask_minio(), results))


def compare(theirs, ours):
    differing = {each: (theirs[each], ours[each]) for each in ours if theirs[each] != ours[each]}
    new = [
        f"mc {command}\n  MinIO:    {there}\n  Holdfast: {here}"
        for command, (there, here) in differing.items()
        if command not in KNOWN_DIFFERENCES
    ]
    assert not new, "\n".join(new)
    statuses = {command: (there[0], here[0]) for command, (there, here) in differing.items()}
    assert statuses == {command: known[1:] for command, known in KNOWN_DIFFERENCES.items()}


def test_the_set_up_script_succeeds(results):
    assert [command for command in SETUP.strip().splitlines() if results[command][0]] == []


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
        "admin replicate info s": "holdfast standby",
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
