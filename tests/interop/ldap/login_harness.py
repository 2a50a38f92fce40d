"""What an LDAP user's program does at a real node, which has the bucket `data`."""

import re

import httpx
from botocore.exceptions import ClientError

from tests.servers.ldap_server import PASSWORD
from tests.servers.process import aws_client


def assume(url, name, password):
    """Like MinIO's SDKs, it sends the password in the URL."""
    query = {"Action": "AssumeRoleWithLDAPIdentity", "LDAPUsername": name, "LDAPPassword": password}
    return httpx.post(url, params=query, trust_env=False, timeout=60)


def log_in(url, name):
    fields = dict(
        re.findall(r"<(\w+)>([^<]*)</", assume(url, name, PASSWORD).raise_for_status().text)
    )
    return [fields[each] for each in ("AccessKeyId", "SecretAccessKey", "SessionToken")]


def create_key(url, session):
    key = aws_client("iam", url, session).create_access_key()["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


def works(url, keys):
    try:
        aws_client("s3", url, keys).put_object(Bucket="data", Key="a")
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (400, 403), error
        return False
    return True
