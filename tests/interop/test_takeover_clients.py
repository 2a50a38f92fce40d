"""What clients can do during a takeover of real MinIO's folders while nothing can be copied."""

from __future__ import annotations

import os
import shutil

import pytest
from botocore.exceptions import ClientError

from tests.interop.source_data import MIB
from tests.servers.process import Servers, until
from tests.servers.takeover import MinioFolders, Successor


def test_versions_are_changed_and_buckets_deleted_on_a_full_drive() -> None:
    with Servers() as servers:
        minio, data = MinioFolders(servers, servers.dir, 1), os.urandom(MIB)
        at, tags = {"Bucket": "locked", "Key": "k"}, [{"Key": "a", "Value": "b"}]
        with minio:
            for bucket in ("empty", "emptied", "locked"):
                minio.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
            minio.s3.put_object(Bucket="emptied", Key="d/k", Body=data)
            minio.s3.put_object(Bucket="locked", Key="gone/k", Body=b"")
            minio.s3.delete_object(Bucket="locked", Key="gone/k")
            held, tagged, deleted = (
                minio.s3.put_object(**at, Body=data, ObjectLockLegalHoldStatus=hold)["VersionId"]
                for hold in ("ON", "OFF", "OFF")
            )
        files, reserve = minio.hash_files(), 2 * shutil.disk_usage(servers.dir).free // MIB
        with Successor(minio, HOLDFAST_DRIVE_RESERVE=f"{reserve}MiB") as node:
            s3 = node.s3
            with pytest.raises(ClientError, match="StorageFull"):
                s3.put_object(Bucket="locked", Key="new", Body=data)
            assert "CommonPrefixes" not in s3.list_objects_v2(Bucket="locked", Delimiter="/")
            with pytest.raises(ClientError, match="AccessDenied"):
                s3.delete_object(**at, VersionId=held)
            s3.delete_object(**at, VersionId=deleted)
            assert s3.put_object_tagging(**at, Tagging={"TagSet": tags})["VersionId"] == tagged
            s3.put_object_legal_hold(**at, LegalHold={"Status": "ON"})
            assert s3.get_object(**at)["Body"].read() == data

            with pytest.raises(ClientError, match="BucketNotEmpty"):
                s3.delete_bucket(Bucket="emptied")
            s3.delete_object(Bucket="emptied", Key="d/k")
            for bucket in ("empty", "emptied"):
                s3.delete_bucket(Bucket=bucket)
            s3.create_bucket(Bucket="emptied")

            node.restart(HOLDFAST_DRIVE_RESERVE="4MiB")
            until("the end of two takeovers", lambda: list(node.migrations()) == ["locked"])
            assert node.wait_until_idle()["locked"]["unproven"] == ""
            assert minio.hash_files() == files
            node.finish()
            assert minio.list_entries() == {".holdfast", ".minio.sys", "empty", "emptied"}
            assert [each["Name"] for each in s3.list_buckets()["Buckets"]] == ["emptied", "locked"]
            assert s3.list_objects_v2(Bucket="emptied")["KeyCount"] == 0
            versions = s3.list_object_versions(Bucket="locked", Prefix="k")["Versions"]
            assert [each["VersionId"] for each in versions] == [tagged, held]
            assert s3.get_object_tagging(**at)["TagSet"] == tags
            for version in (tagged, held):
                assert s3.get_object(**at, VersionId=version)["Body"].read() == data
                with pytest.raises(ClientError, match="AccessDenied"):
                    s3.delete_object(**at, VersionId=version)
