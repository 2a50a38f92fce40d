"""Sends the requests of tests.fakes.bucket_reference through boto3, so that real servers can be compared with it."""

from __future__ import annotations

import heapq
from datetime import UTC, datetime
from random import Random
from typing import Any

from botocore.exceptions import ClientError

from tests.fakes.bucket_histories import KINDS
from tests.fakes.bucket_reference import ANY, BucketReference, Request
from tests.sim.version_reference import NULL

_FAR = datetime(2096, 1, 1, tzinfo=UTC)
_LARGE = 140_000  # MinIO keeps smaller objects inside their metadata file


def _build_body(label: str) -> bytes:
    return label.encode().ljust(_LARGE * (int(label[1:]) % 2))


def _translate(action: str, result: Any) -> Any:
    """The reference has the object store's errors, which the S3 API renames for two operations."""
    if action == "bulk":
        return [code.replace("NoSuchKey", "PreconditionFailed") for code in result]
    if action == "copy":
        return result.replace("MethodNotAllowed", "InvalidRequest")
    return result


class S3History:
    """One bucket and its reference. Assign `s3` to continue at another server."""

    def __init__(self, s3: Any, bucket: str, kind: str, rng: Random) -> None:
        self.s3, self.bucket, self.rng = s3, bucket, rng
        versioning = KINDS[kind].get("versioning", "")
        self.reference = BucketReference(versioning, has_locks=kind == "locked")
        self.sent: list[Any] = [bucket]
        self._ids = {NULL: NULL}
        self._etags: dict[str, str] = {}
        self._contents: dict[str, str] = {}  # by ETag
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=kind == "locked")
        if versioning:
            self._send(Request("versioning", value=versioning))

    def draw(self, **options: Any) -> Request:
        request = self.reference.draw(self.rng, **options)
        if request.action == "bulk":  # the response does not tell one key's entries apart
            return request._replace(value=list({one.key: one for one in request.value}.values()))
        return request

    def check(self, request: Request) -> None:
        self.sent.append(request)
        try:
            found = self._send(request)
        except ClientError as error:
            found = self._describe_error(error)
        expected = _translate(request.action, self.reference.apply(request))
        assert found == expected, "\n".join(map(str, [*self.sent, f"{found} != {expected}"]))

    def check_everything(self) -> None:
        for request in self.reference.list_all_reads():
            self.check(request)

    def _describe_error(self, error: ClientError) -> str:
        code = error.response["Error"]["Code"]
        has_marker = "x-amz-delete-marker" in error.response["ResponseMetadata"]["HTTPHeaders"]
        return code + ", with a marker" * (has_marker and code == "NoSuchKey")

    def _send(self, request: Request) -> Any:
        action, key, target, _, value = request
        s3, name = self.s3, {"Bucket": self.bucket, "Key": key}
        version = {"VersionId": self._ids[target]} if target else {}
        only_if = self._build_condition(request)
        match action:
            case "put":
                done = s3.put_object(**name, Body=_build_body(value), **only_if)
                self._remember(value, done, done["ETag"], value)
            case "upload":
                name["UploadId"] = s3.create_multipart_upload(**name)["UploadId"]
                etag = s3.upload_part(**name, PartNumber=1, Body=_build_body(value))["ETag"]
                parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
                done = s3.complete_multipart_upload(**name, MultipartUpload=parts, **only_if)
                self._remember(value, done, done["ETag"], value)
            case "copy":
                source = {"Bucket": self.bucket, "Key": value[1], **version}
                done = s3.copy_object(
                    **name,
                    CopySource=source,
                    MetadataDirective="REPLACE",
                    TaggingDirective="REPLACE",
                    **only_if,
                )
                content = self.reference.apply(Request("get", value[1], target))
                self._remember(value[0], done, done["CopyObjectResult"]["ETag"], content)
            case "delete":
                done = s3.delete_object(**name, **version, **only_if)
                if not target and done.get("VersionId", NULL) != NULL:
                    self._ids[value] = done["VersionId"]
            case "bulk":
                return self._delete_many(value)
            case "tag":
                tags = {"TagSet": [{"Key": "tag", "Value": value}]}
                s3.put_object_tagging(**name, **version, Tagging=tags)
            case "hold" | "release":
                hold = {"Status": "ON" if action == "hold" else "OFF"}
                s3.put_object_legal_hold(**name, **version, LegalHold=hold)
            case "retain":
                retention = {"Mode": "COMPLIANCE", "RetainUntilDate": _FAR}
                s3.put_object_retention(**name, **version, Retention=retention)
            case "get":
                body = s3.get_object(**name, **version)["Body"].read()
                label = body.decode().rstrip()
                assert body == _build_body(label)
                return label
            case "head":
                return self._head(name | version)
            case "objects" | "versions":
                return self._list(action, *value)
            case "versioning":
                s3.put_bucket_versioning(
                    Bucket=self.bucket, VersioningConfiguration={"Status": value}
                )
        return "ok"

    def _head(self, name: dict[str, str]) -> tuple[str, str, bool, bool]:
        try:
            found = self.s3.head_object(**name)
        except ClientError as error:
            # The response to HEAD has no body, and so no error code.
            missing = "NoSuchVersion" if "VersionId" in name else "NoSuchKey"
            codes, described = {"404": missing, "405": "MethodNotAllowed"}, error.response["Error"]
            described["Code"] = codes.get(described["Code"], described["Code"])
            raise
        tag = "".join(each["Value"] for each in self.s3.get_object_tagging(**name)["TagSet"])
        is_held = found.get("ObjectLockLegalHoldStatus") == "ON"
        return self._name(found), tag, is_held, "ObjectLockMode" in found

    def _delete_many(self, requests: list[Request]) -> list[str]:
        entries = [
            {"Key": one.key}
            | ({"VersionId": self._ids[one.target]} if one.target else {})
            | ({"ETag": self._build_condition(one)["IfMatch"]} if one.condition else {})
            for one in requests
        ]
        done = self.s3.delete_objects(Bucket=self.bucket, Delete={"Objects": entries})
        reported = [*done.get("Deleted", ()), *done.get("Errors", ())]
        by_name = {(each["Key"], each.get("VersionId")): each for each in reported}
        results = [by_name[entry["Key"], entry.get("VersionId")] for entry in entries]
        for one, result in zip(requests, results, strict=True):
            if not one.target and result.get("DeleteMarkerVersionId", NULL) != NULL:
                self._ids[one.value] = result["DeleteMarkerVersionId"]
        return [result.get("Code", "ok") for result in results]

    def _list(self, kind: str, prefix: str, delimiter: str, limit: int) -> tuple[Any, list[str]]:
        operation = "list_objects_v2" if kind == "objects" else "list_object_versions"
        pages = self.s3.get_paginator(operation).paginate(
            Bucket=self.bucket,
            Prefix=prefix,
            Delimiter=delimiter,
            PaginationConfig={"PageSize": limit},
        )
        rows, prefixes = [], []
        for page in pages:
            prefixes += [each["Prefix"] for each in page.get("CommonPrefixes", ())]
            rows += [(one["Key"], self._contents[one["ETag"]]) for one in page.get("Contents", ())]
            rows += self._merge_versions(page)
        return rows, prefixes

    def _merge_versions(self, page: dict[str, Any]) -> list[tuple[str, str, bool, bool]]:
        """boto3 separates versions from delete markers, so the reference can only decide how they interleave."""
        versions, markers = (
            [
                (one["Key"], self._name(one), is_marker, one["IsLatest"])
                for one in page.get(name, ())
            ]
            for name, is_marker in (("Versions", False), ("DeleteMarkers", True))
        )
        expected, _ = self.reference.apply(Request("versions", value=("", "", 9)))
        places = {row: place for place, row in enumerate(expected)}
        return list(heapq.merge(versions, markers, key=lambda row: places.get(row, -1)))

    def _build_condition(self, request: Request) -> dict[str, str]:
        if request.condition in ("", ANY):
            return {"IfNoneMatch": ANY} if request.condition else {}
        return {"IfMatch": self._etags.get(request.condition, f'"{"0" * 32}"')}

    def _remember(self, label: str, response: dict[str, Any], etag: str, content: str) -> None:
        self._etags[label], self._contents[etag] = etag, content
        if response.get("VersionId", NULL) != NULL:
            self._ids[label] = response["VersionId"]

    def _name(self, described: dict[str, Any]) -> str:
        shown = described.get("VersionId", NULL)
        return next((label for label, one in self._ids.items() if one == shown), shown)
