"""BlockedEncryptionTypes in a bucket's encryption configuration."""

from __future__ import annotations

import base64
import hashlib

import pytest

from tests.conformance import forms
from tests.conformance.one_node import expect_error

KEY = b"k" * 32
SSE_C = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": KEY.decode()}
DEFAULT = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
DENIED = (403, "AccessDenied")


def blocking(*types):
    return {"BlockedEncryptionTypes": {"EncryptionType": list(types)}}


def configuration(bucket, rule):
    return {"Bucket": bucket, "ServerSideEncryptionConfiguration": {"Rules": [rule]}}


def test_every_write_with_a_customer_key_is_refused(node, s3, bucket):
    old, new = {"Bucket": bucket, "Key": "old"}, {"Bucket": bucket, "Key": "new", **SSE_C}
    s3.put_object(**old, Body=b"secret", **SSE_C)
    part = {"UploadId": s3.create_multipart_upload(**new)["UploadId"], "PartNumber": 1}
    s3.put_bucket_encryption(**configuration(bucket, DEFAULT | blocking("SSE-C")))
    found = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]
    assert found == {"Rules": [DEFAULT | blocking("SSE-C")]}
    source = {"CopySource": old, **{f"CopySource{name}": value for name, value in SSE_C.items()}}
    assert expect_error(s3.put_object, **new) == DENIED
    assert expect_error(s3.create_multipart_upload, **new) == DENIED
    assert expect_error(s3.upload_part, **new, **part) == DENIED
    assert expect_error(s3.upload_part_copy, **new, **part, **source) == DENIED
    assert expect_error(s3.copy_object, **new, **source) == DENIED
    prefix = "x-amz-server-side-encryption-customer"
    fields = {
        "key": "new",
        f"{prefix}-algorithm": "AES256",
        f"{prefix}-key": base64.b64encode(KEY).decode(),
        f"{prefix}-key-md5": base64.b64encode(hashlib.md5(KEY).digest()).decode(),
    }
    conditions = [{"bucket": bucket}, *({name: value} for name, value in fields.items())]
    form = forms.signed(node, bucket, {"expiration": forms.utc(), "conditions": conditions}, fields)
    assert "blocks uploads" in forms.send(node, bucket, form).text
    assert s3.get_object(**old, **SSE_C)["Body"].read() == b"secret"
    assert s3.copy_object(Bucket=bucket, Key="new", **source)["ServerSideEncryption"] == "AES256"


@pytest.mark.parametrize("rule", [DEFAULT, blocking("NONE"), None])
def test_a_new_configuration_replaces_the_default_and_the_block(s3, bucket, rule):
    s3.put_bucket_encryption(**configuration(bucket, DEFAULT | blocking("SSE-C")))
    if rule is None:
        s3.delete_bucket_encryption(Bucket=bucket)
    else:
        s3.put_bucket_encryption(**configuration(bucket, rule))
    s3.put_object(Bucket=bucket, Key="k", **SSE_C)
    assert ("ServerSideEncryption" in s3.put_object(Bucket=bucket, Key="k")) == (rule == DEFAULT)


@pytest.mark.parametrize("rule", [{}, DEFAULT | blocking("SSE-S3"), blocking("NONE", "SSE-C")])
def test_an_invalid_rule_is_refused(s3, bucket, rule):
    refused = expect_error(s3.put_bucket_encryption, **configuration(bucket, rule))
    assert refused == (400, "MalformedXML")


def test_the_block_waits_until_every_node_enforces_it(node, s3, bucket):
    setting = configuration(bucket, blocking("SSE-C"))
    with node.beside_an_older_node():
        assert expect_error(s3.put_bucket_encryption, **setting) == (400, "InvalidRequest")
    s3.put_bucket_encryption(**setting)
    assert expect_error(s3.put_object, Bucket=bucket, Key="k", **SSE_C) == DENIED
