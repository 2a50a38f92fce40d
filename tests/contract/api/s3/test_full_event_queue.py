"""A change whose event a full queue would refuse is not made."""

from __future__ import annotations

import httpx
import pytest
from botocore.exceptions import ClientError

from tests.fakes.s3_server import FakeSettings, S3TestServer, make_s3_client, serve_s3


@pytest.mark.parametrize("versioning", [False, True])
def test_only_the_changes_that_need_the_queue_are_refused(monkeypatch, versioning):
    with serve_s3(S3TestServer(FakeSettings(event_targets=frozenset({"full", "other"})))) as world:
        s3 = make_s3_client(world)
        at, old, new = (
            {"Bucket": "events"} | key for key in ({}, {"Key": "in/a"}, {"Key": "in/b"})
        )
        s3.create_bucket(**at)
        if versioning:
            s3.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
        s3.put_object(**old, Body=b"1", Tagging="a=1")
        upload = new | {"UploadId": s3.create_multipart_upload(**new)["UploadId"]}
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"1")["ETag"]}
        rules = [
            {
                "QueueArn": f"arn:aws:sqs:::{target}",
                "Events": ["s3:ObjectCreated:*", "s3:ObjectRemoved:*", "s3:ObjectTagging:*"],
                "Filter": {"Key": {"FilterRules": [{"Name": "prefix", "Value": prefix}]}},
            }
            for target, prefix in (("full", "in/"), ("other", "out/"))
        ]
        s3.put_bucket_notification_configuration(
            **at, NotificationConfiguration={"QueueConfigurations": rules}
        )
        monkeypatch.setattr(
            "node.services.events.notification_outbox.get_queue_level",
            lambda _cluster, target: 2 * (target == "full"),
        )

        for change in (
            lambda: s3.put_object(**new),
            lambda: s3.copy_object(**new, CopySource=old),
            lambda: s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]}),
            lambda: s3.delete_object(**old),
            lambda: s3.put_object_tagging(**old, Tagging={"TagSet": []}),
            lambda: s3.delete_object_tagging(**old),
        ):
            with pytest.raises(ClientError, match="SlowDown"):
                change()
        form = s3.generate_presigned_post(**new)
        assert httpx.post(form["url"], data=form["fields"], files={"file": b"1"}).status_code == 503
        s3.put_object(**at, Key="out/c")
        result = s3.delete_objects(**at, Delete={"Objects": [{"Key": "in/a"}, {"Key": "out/c"}]})
        assert [(one["Key"], one["Code"]) for one in result["Errors"]] == [("in/a", "SlowDown")]

        assert [one["Key"] for one in s3.list_objects_v2(**at)["Contents"]] == ["in/a"]
        assert s3.get_object_tagging(**old)["TagSet"] == [{"Key": "a", "Value": "1"}]
