"""`holdfast bucket uploads` and `abort-upload`: finds and removes incomplete multipart uploads."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Annotated
from urllib.parse import quote

import typer

from node.base.model.quantities import format_duration, format_size
from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, get_response_list, print_json
from node.cli.arguments import parse_object_path
from node.cli.client import RequestFailed, decode_response
from node.cli.declare.bucket_settings import BucketClient, bucket_path
from node.cli.terminal_output import print_line


def list_uploads(
    api: AdminApi,
    path: Annotated[
        str, typer.Argument(metavar="[BUCKET[/PREFIX]]", help="Default: all buckets.")
    ] = "",
    as_json: AsJson = False,
) -> None:
    """List incomplete multipart uploads. They take space until they are completed or aborted."""
    bucket, prefix = parse_object_path(path) if path else ("", "")

    def is_selected(row: object) -> bool:
        upload = decode_response(responses.IncompleteUpload, row)
        return bucket in ("", upload.bucket) and upload.key.startswith(prefix)

    uploads = list(filter(is_selected, _iter_uploads(api)))
    if as_json:
        print_json({"uploads": uploads})
        return
    for each in decode_response(list[responses.IncompleteUpload], uploads):
        idle = format_duration(max(time.time() - each.active_s, 0.0))
        size, name = format_size(each.size_bytes), f"{each.bucket}/{each.key}"
        print_line(f"{each.upload_id}  {size:>10}  idle for {idle:<7}  {name}")
    if uploads:
        print_line("to free the space of one, run `holdfast bucket abort-upload ID`", err=True)
    else:
        print_line("there are no incomplete uploads")


def abort_upload(
    api: AdminApi,
    upload_id: Annotated[str, typer.Argument(help="As shown by `holdfast bucket uploads`.")],
) -> None:
    """Abort an incomplete multipart upload and delete its parts. A client that is still uploading gets an error.

    The lifecycle rule AbortIncompleteMultipartUpload does this automatically.
    """
    uploads = (decode_response(responses.IncompleteUpload, each) for each in _iter_uploads(api))
    found = next((each for each in uploads if each.upload_id == upload_id), None)
    if found is None:
        raise RequestFailed(f"there is no incomplete upload {upload_id}")
    path = f"{bucket_path(found.bucket)}/{quote(found.key)}"
    BucketClient(api.config).request("DELETE", path, (("uploadId", upload_id),))
    size = format_size(found.size_bytes)
    print_line(f"aborted the upload of {found.bucket}/{found.key} ({size})")


def _iter_uploads(api: AdminApi) -> Iterator[object]:
    for page in api.iter_pages("/uploads"):
        yield from get_response_list(page, "uploads")
