"""Generated histories that begin at real MinIO continue during its takeover, with the results of a plain bucket."""

from __future__ import annotations

from collections import Counter
from copy import deepcopy
from random import Random

import pytest

from tests.fakes.bucket_histories import KINDS
from tests.fakes.bucket_reference import BucketReference, Request, is_marker, name_of
from tests.interop.s3_histories import S3History
from tests.servers.process import Servers, until
from tests.servers.takeover import MinioFolders, Successor, pause_before_the_copy

# The kinds of bucket whose copy is paused, has partly run, and is running.
FEW = {"paused": ("unversioned", "suspended"), "partial": ("locked",), "running": ("enabled",)}
ALL = dict.fromkeys(FEW, KINDS)


def adapt_to_minio(request: Request, reference: BucketReference) -> Request | None:
    """Keeps only changes that succeed, because MinIO's conditions and error codes differ from S3's."""
    if request.action == "bulk":
        entries = (adapt_to_minio(one, reference) for one in request.value)
        request = request._replace(value=[one for one in entries if one])
        return request if request.value else None
    request = request._replace(condition="")
    if request.action == "versioning" and not reference.versioning:
        return None
    if request.action == "delete":
        versions = reference.keys[request.key]
        if request.target not in ("", *map(name_of, versions)):
            return None
        # MinIO adds a marker only on top of an object.
        if not request.target and (not versions or is_marker(versions[0])):
            return None
    return request if deepcopy(reference).apply(request) == "ok" else None


def write_at_minio(history: S3History, count: int) -> None:
    while len(history.sent) <= count:
        if request := adapt_to_minio(history.draw(mostly_writes=True), history.reference):
            history.check(request)
    history.check(Request("versions", value=("", "", 1000)))  # so a later difference is not MinIO's


def send(histories: list[S3History], count: int) -> None:
    for history in histories:
        for _ in range(count):
            history.check(history.draw())


def set_paused(node: Successor, histories: list[S3History], is_paused: bool) -> None:
    for history in histories:
        node.call_admin("POST", f"/migrations/{history.bucket}/pause", {"paused": is_paused})


def sum_copy_reports(node: Successor, histories: list[S3History]) -> Counter[str] | None:
    """Returns the counts of their last copies, once all of them rest."""
    total = Counter[str]()
    for history in histories:
        found = node.call_admin("GET", f"/migrations/{history.bucket}")
        if found["state"] != "resting":
            return None
        total.update(
            {name: found["reports"]["copy"][name] for name in ("versions", "copied", "failed")}
        )
    return total


def wait_for_copies(node: Successor, histories: list[S3History]) -> Counter[str]:
    return until("the copy", lambda: sum_copy_reports(node, histories))


def copy_partly(node: Successor, histories: list[S3History]) -> None:
    """Runs the copy while half of the data files cannot be found."""
    drives = node.minio.drives
    found = [file for one in histories for file in drives[0].glob(f"{one.bucket}/**/part.1")]
    chosen = sorted(found, key=lambda file: file.stat().st_mtime_ns)[::2]
    files = [drive / file.relative_to(drives[0]) for file in chosen for drive in drives]
    for file in files:
        file.rename(file.with_suffix(".hidden"))
    set_paused(node, histories, False)
    counts = wait_for_copies(node, histories)
    assert 0 < counts["failed"] < counts["versions"], counts
    set_paused(node, histories, True)
    for file in files:
        file.with_suffix(".hidden").rename(file)


def send_during_the_copy(node: Successor, history: S3History) -> None:
    """The requests begin before the copy, and end after it."""

    def send_and_check() -> Counter[str] | None:
        send([history], 5)
        return sum_copy_reports(node, [history])

    send([history], 5)
    set_paused(node, [history], False)
    until("the copy", send_and_check, step_s=0)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("drives", "seed"),
    [(1, 0), *(pytest.param(1 + 3 * (n % 2), n, marks=pytest.mark.full) for n in range(1, 5))],
)
def test_clients_get_the_results_of_the_reference(drives: int, seed: int) -> None:
    with Servers() as servers:
        minio = MinioFolders(servers, servers.dir, drives)
        node = Successor(minio)
        with minio:
            pass
        pause_before_the_copy(node)
        with minio:
            paused, partial, running = (
                [
                    S3History(minio.s3, f"{state}-{kind}", kind, Random(f"{state} {kind} {seed}"))
                    for kind in kinds
                ]
                for state, kinds in (ALL if seed else FEW).items()
            )
            histories = [*paused, *partial, *running]
            for history in histories:
                write_at_minio(history, 20)
                history.s3 = node.s3
                history.sent.append("the takeover begins")
        with node:
            set_paused(node, histories, True)
            node.command("jobs", "resume", "migration")
            copy_partly(node, partial)
            send([*paused, *partial], 25)
            for history in (*paused, *partial):
                history.check_everything()
            for history in running:
                send_during_the_copy(node, history)

            for history in partial:  # a verification first copies what is missing
                node.call_admin("POST", f"/migrations/{history.bucket}/tasks/verify")
            set_paused(node, [*paused, *partial], False)
            for group in (paused, partial, running):
                # What a state's last copy has found was only in MinIO's files during its requests.
                counts = wait_for_copies(node, group)
                assert counts["copied"] and not counts["failed"], counts
            node.finish()
            for history in histories:
                history.sent.append("the takeover has ended")
                history.check_everything()
