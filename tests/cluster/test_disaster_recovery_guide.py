"""Follows docs/operate/disaster-recovery.md and its runbooks on two real nodes. `pytest -s` prints the output."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from functools import partial

import pytest
from botocore.exceptions import ClientError

from tests.cluster.dev_cluster import DevCluster
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers, request, until

pytestmark = [pytest.mark.full, pytest.mark.timeout(400)]


@pytest.fixture
def pair() -> Iterator[tuple[Holdfast, Holdfast]]:
    with Servers() as servers:
        a, b = (
            Holdfast(servers, name, HOLDFAST_AUDIT=f"{servers.dir}/{name}.audit") for name in "ab"
        )
        a.s3.create_bucket(Bucket="photos")
        put(a, "first.jpg")
        token = json.loads(run(a, "invite", "--json"))["token"]
        run(b, "follow", token)
        run(b, "--wait")
        yield a, b
        audits = [path.read_text() for path in servers.dir.glob("*.audit")]
        assert "InviteStandby" in "".join(audits)
        assert not any(token in text for text in (a.log(), b.log(), *audits))


def run(store: Holdfast, *words: str, code: int = 0) -> str:
    output = store.command("standby", *words, code=code)
    print(f"[{store.port}] $ holdfast standby {' '.join(words)}\n{output}")
    return output


def put(store: Holdfast, key: str, body: bytes = b"content") -> None:
    store.s3.put_object(Bucket="photos", Key=key, Body=body)


def get(store: Holdfast, key: str, bucket: str = "photos") -> bytes:
    return store.s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def list_problems(store: Holdfast) -> set[str]:
    problems = json.loads(store.command("status", "--json"))["problems"]
    return {each["code"] for each in problems if each["code"].startswith(("Standby", "Job"))}


def wait_for_problems(stores: tuple[Holdfast, ...], *codes: str) -> None:
    for store in stores:
        until(f"the problems {codes}", lambda: list_problems(store) == set(codes), 100, 0.5)  # noqa: B023


def is_chosen_for_writes(store: Holdfast) -> bool:
    assert request("GET", f"{store.url}/health/ready").status == 200
    return request("GET", f"{store.url}/minio/health/cluster").status == 200


def test_set_up_switch_and_remove(pair):
    a, b = pair
    assert get(b, "first.jpg") == b"content"
    for store in pair:
        run(store, "verify")
        run(store, "--wait", "--check")
    wait_for_problems(pair)
    for store, role in (a, "primary"), (b, "standby"):
        print(status := store.command("status"))
        assert "\nStandby: " in status
        assert f'holdfast_standby_role{{role="{role}"}} 1' in store.metrics()
        assert "holdfast_standby_link_up 1" in store.metrics()
    (a.servers.dir / "phrase").write_text("a long enough passphrase")
    assert "warning" not in a.command("backup", "create", "saved", "--passphrase-file", "phrase")
    assert [is_chosen_for_writes(each) for each in pair] == [True, False]
    with pytest.raises(ClientError, match=a.url):
        put(b, "refused.jpg")

    run(a, "address", b.url.replace("127.0.0.1", "localhost"))
    run(a, "promote")
    run(b, "promote", code=1)
    put(a, "last.jpg")
    run(b, "promote", "--yes")
    assert get(b, "last.jpg") == b"content"
    assert [is_chosen_for_writes(each) for each in pair] == [False, True]
    run(a, "--wait")
    wait_for_problems(pair)

    run(a, "remove", "--yes", code=1)
    run(b, "remove", "--yes")
    run(a, "promote", "--yes")
    run(a, "remove", "--yes")
    for store in pair:
        put(store, "alone.jpg")
        run(store, "--check", code=1)
    wait_for_problems(pair)


def test_fail_over_get_unsent_writes_back_and_fail_back(pair):
    a, b = pair
    put(a, "both.jpg", b"old")
    run(a, "--wait")
    b.stop()
    put(a, "new.jpg", b"unsent")
    put(a, "both.jpg", b"unsent too")
    a.s3.delete_object(Bucket="photos", Key="first.jpg")
    a.command("user", "add", "carol")
    a.stop()
    b.start()
    run(b)
    run(b, "promote", "--yes")
    put(b, "both.jpg", b"after the failover")

    a.start()
    until("the old primary to step down", lambda: not is_chosen_for_writes(a))
    run(a, "--wait")
    run(a, "unsent")
    wait_for_problems(pair, "StandbyUnsentWrites")
    run(a, "--check", code=1)
    run(b, "unsent")
    entries = json.loads(a.command("standby", "unsent", "--json"))["entries"]
    kinds = {each["key"]: each["kind"] for each in entries if each["bucket"]}
    assert kinds == {"new.jpg": "kept", "both.jpg": "moved", "first.jpg": "undone"}
    assert get(a, "photos/both.jpg", "holdfast-unsent") == b"unsent too"
    put(b, "new.jpg", get(a, "new.jpg"))
    run(a, "--wait")
    run(a, "unsent", "--discard", "--yes")
    wait_for_problems(pair)

    run(a, "promote", "--yes")
    found = [get(a, key) for key in ("first.jpg", "new.jpg", "both.jpg")]
    assert found == [b"content", b"unsent", b"after the failover"]


def test_the_remedy_for_a_rolled_back_primary_keeps_the_newer_data(pair):
    a, b = pair
    snapshot = a.servers.dir / "snapshot"
    a.stop()
    shutil.copytree(a.path, snapshot)
    a.start()
    put(a, "newer.jpg")
    run(b, "--wait")
    a.stop()
    shutil.rmtree(a.path)
    snapshot.rename(a.path)
    a.start()
    wait_for_problems(pair, "StandbyStopped")
    run(b, "--wait", code=1)
    run(a)
    run(b, "promote", "--yes")
    run(a, "--wait")
    assert get(a, "newer.jpg") == b"content"
    wait_for_problems(pair)


def test_a_lost_standby_is_reported_and_replaced(pair):
    a, b = pair
    b.stop()
    run(a, "--wait", code=1)
    wait_for_problems((a,), "StandbyLinkDown")
    run(a, "--check", code=1)
    run(a, "invite", code=1)
    run(a, "remove", "--yes")
    new = Holdfast(a.servers, "new")
    run(new, "follow", json.loads(a.command("standby", "invite", "--json"))["token"])
    run(a, "--wait")
    assert get(new, "first.jpg") == b"content"
    wait_for_problems((a, new))


def test_every_node_of_a_cluster_reports_the_link():
    with DevCluster(nodes=3, drives=1, HOLDFAST_DOMAIN="s3.test") as cluster:
        cluster.client().create_bucket(Bucket="photos")
        standby = Holdfast(cluster.servers, "standby")
        token = json.loads(cluster.command("standby", "invite", "--json", node=3))["token"]
        run(standby, "follow", token)
        cluster.command("standby", "--wait", node=2)

        def reports_it(node: int) -> bool:
            status = json.loads(cluster.run("status", "--json", node=node).stdout)
            codes = [each["code"] for each in status["problems"] if "Standby" in each["code"]]
            return codes == ["StandbyNotCovered"] and status["standby"]["lag_s"] is not None

        for node in cluster.numbers:
            until(f"node {node} to report it", partial(reports_it, node))
            assert "\nholdfast_standby_lag_seconds " in cluster.metrics(node)
        cluster.stop(1)
        cluster.command("standby", "--wait", node=3)
        until("the next leader to report it", partial(reports_it, 3))
        run(standby)
