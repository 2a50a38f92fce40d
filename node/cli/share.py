"""`holdfast share`: prints a presigned link to one object."""

from __future__ import annotations

import shlex
import time
from typing import Annotated
from urllib.parse import quote, urlsplit

import typer

from iam.signer import presign
from node.base.errors import ConfigError
from node.base.model.buckets import BUCKET_ID
from node.base.model.names import quote_key_for_link
from node.cli.access_keys import format_time
from node.cli.admin_requests import AdminApi
from node.cli.arguments import duration_option, parse_object_path
from node.cli.client import ClientConfig, RequestFailed, send_signed_request
from node.cli.declare.bucket_settings import BucketClient, bucket_path
from node.cli.public_urls import warn_if_local
from node.cli.request_errors import parse_s3_error
from node.cli.terminal_output import print_line

_DEFAULT_PORTS = {"http": ":80", "https": ":443"}


def share_object(
    api: AdminApi,
    path: Annotated[
        str, typer.Argument(metavar="BUCKET/KEY", help="The object, such as photos/cat.jpg.")
    ],
    expires: Annotated[
        int, duration_option(help="How long the link works: at most 7d.", longest="7d")
    ] = 86400,
) -> None:
    """Print a link with which anyone can download one object for a limited time.

    The link is signed with your access key, and stops working early if that key expires, is deleted or is changed.
    It never leads into a later bucket of the same name.
    """
    bucket, key = parse_object_path(path)
    if not key or key.endswith("/"):
        raise ConfigError(
            f"a link leads to one object, such as {bucket}/{key}cat.jpg. To publish a whole bucket or folder, "
            f"use `holdfast bucket public {shlex.quote(path)}`."
        )
    config = api.config
    client = BucketClient(config)
    if not client.has_object(bucket, key):
        client.require_bucket(bucket)
        raise RequestFailed(
            f"the bucket {bucket} has no object {key}. Check its name, including upper and lower case"
        )
    query = _fetch_bucket_binding(config, bucket, key)
    base, now_s = urlsplit(config.public_s3), time.time()
    # The signature covers the host as a browser sends it.
    host = base.netloc.lower().removesuffix(_DEFAULT_PORTS[base.scheme])
    target = presign(
        "GET", host, f"{base.path}/{bucket}/{quote_key_for_link(key)}", query, config.user, config.password.value,
        config.region, now_s, expires,
    )  # fmt: skip
    print_line(f"{base.scheme}://{host}{target}")
    until = format_time(now_s + expires)
    print_line(f"Anyone who has this link can download the object until {until}.", err=True)
    # A bucket's key may not read its own expiry.
    print_line("It stops working earlier if your access key expires or is deleted.", err=True)
    if key in (".", ".."):
        print_line("Note: browsers cannot open a link to this name. Rename the object.", err=True)
    warn_if_local(config.public_s3)


def _fetch_bucket_binding(config: ClientConfig, bucket: str, key: str) -> list[tuple[str, str]]:
    """Returns the query that ties a link to this bucket. It is empty if the node runs 0.4.0."""
    path, query, headers = (
        f"{bucket_path(bucket)}/{quote(key)}",
        [(BUCKET_ID, "")],
        dict[str, str](),
    )
    status, body = send_signed_request(
        config, config.s3, "HEAD", path, query, response_headers=headers
    )
    if status >= 300:
        raise parse_s3_error(status, body)
    found = headers.get(BUCKET_ID.lower())
    return [(BUCKET_ID, found)] if found else []
