"""Freezes a real MinIO or Vault, and requires that work which does not need it continues."""

from __future__ import annotations

import contextlib
import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from node.base.limits import COLD_BLOCK_BYTES, EVENTS_CONCURRENCY
from tests.interop.cold_buckets import bucket_with, classes, read, transition
from tests.interop.remote_targets import NodeWithTargets
from tests.interop.replicated_buckets import Pair
from tests.servers.holdfast import Holdfast
from tests.servers.process import until
from tests.servers.vault import Vault

DATA = os.urandom(COLD_BLOCK_BYTES)
POLICY = """{"Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::*"}]}"""


@pytest.fixture(scope="module")
def world(servers):
    world = NodeWithTargets(servers, POLICY)
    world.second, world.vault = Holdfast(servers, drives=1), Vault(servers)
    world.targets["holdfast"] = world.second.target
    world.create_bucket("archive")
    world.start(
        HOLDFAST_STORAGE_CLASSES="COLD=minio/archive",
        HOLDFAST_LIFECYCLE_DAY_S=2,
        **world.vault.settings,
    )
    return world


@contextlib.contextmanager
def frozen(server):
    server.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        server.process.send_signal(signal.SIGCONT)


def test_downloads_from_a_frozen_cold_target_leave_room_for_others(world):
    cold, local = (bucket_with(world, {"key": DATA}) for _ in range(2))
    transition(world, cold, "COLD")
    until("the transition", lambda: classes(world, cold) == {"COLD"})
    with ThreadPoolExecutor(30) as pool, frozen(world.minio):
        downloads = [pool.submit(read, world, cold, "key") for _ in range(30)]  # 21 fill the class
        until("half to be refused", lambda: sum(each.done() for each in downloads) >= 15, 25)
        assert read(world, local, "key") == DATA
    refusals = [each.exception() for each in downloads if each.exception()]
    assert {each.response["Error"]["Code"] for each in refusals} == {"SlowDown"}
    assert {each.result() for each in downloads if not each.exception()} == {DATA}


def test_uploads_that_wait_for_a_frozen_vault_leave_room_for_others(world):
    s3, bucket = world.node.s3, bucket_with(world, {})
    body = DATA[: len(DATA) // 3]
    key = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": f"vault/{world.vault.new_key()}"}

    def put_until_refused(number):
        while "waiting for Vault" not in world.node.log() and not is_over:
            with contextlib.suppress(BotoCoreError, ClientError):
                s3.put_object(Bucket=bucket, Key=f"k{number}", Body=body, **key)

    is_over = False
    with ThreadPoolExecutor(16) as pool, frozen(world.vault):  # 16 fill the class
        pool.map(put_until_refused, range(16))
        try:
            until("a refusal", lambda: "waiting for Vault" in world.node.log(), 30)
        finally:
            is_over = True
        s3.put_object(Bucket=bucket, Key="plain", Body=body)
    assert read(world, bucket, "plain") == body


def test_replication_to_a_frozen_target_does_not_stop_that_to_another(world):
    stuck, healthy = Pair(world, "minio"), Pair(world, "holdfast")

    def wait_for(pair, count):
        until(
            "the copies",
            lambda: pair.there.list_objects_v2(Bucket=pair.bucket)["KeyCount"] == count,
            60,
        )

    stuck.put("first")
    wait_for(stuck, 1)
    with frozen(world.minio):
        for number in range(2 * EVENTS_CONCURRENCY):
            stuck.put(f"k{number}")
        for count in (1, 2):  # the first may be sent together with the stuck ones
            healthy.put(f"k{count}")
            wait_for(healthy, count)
    wait_for(stuck, 1 + 2 * EVENTS_CONCURRENCY)
