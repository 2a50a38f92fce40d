"""Finds the user or account of this cluster that owns a bucket at a Holdfast source."""

from __future__ import annotations

from iam.model import Directory, canonical_id
from node.base.errors import CodedError
from node.migration.listing_parser import parse_xml
from node.migration.remote_source import SourceBucket
from node.services.remote_s3.client import error_from_response


async def find_owner(source: SourceBucket, directory: Directory) -> str:
    """Returns the owner name with the canonical id of the source bucket's owner, or "" if there is none."""
    response = await source.bucket.send_request("GET", "", (("acl", ""),))
    if response.status != 200:
        raise CodedError(
            "SourceRefuses", f"the owner of {source.name}: {error_from_response(response)}"
        )
    wanted = parse_xml(response.body).findtext("{*}Owner/{*}ID", "")
    name = directory.names_by_canonical_id.get(wanted, "")
    user = directory.user_index.get(name)
    return user.stable_name if user and canonical_id(user.stable_name) == wanted else name
