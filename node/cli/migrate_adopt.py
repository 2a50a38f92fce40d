"""`holdfast migrate adopt`: prepares this cluster to take over the clients of another Holdfast node or cluster."""

from __future__ import annotations

import base64
from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import AdminApi, quote_path_segment
from node.cli.client import RequestFailed
from node.cli.declare.bucket_settings import BucketClient, bucket_path
from node.cli.migrate_start import AcceptLoss, Source, split_accept_loss_options, start_buckets
from node.cli.terminal_output import print_line


def adopt_node(
    api: AdminApi,
    source: Source,
    url: Annotated[
        str,
        typer.Argument(help="S3 endpoint of the source. It must have the same root credentials."),
    ],
    source_console: Annotated[
        str | None, typer.Option(help="Console endpoint of the source. Default: its S3 port + 1.")
    ] = None,
    accept_loss: AcceptLoss = None,
) -> None:
    """Take over the users and buckets of another Holdfast store.

    It copies all identities, and starts a paused migration of every bucket with its owner.

    This cluster must have no identities of its own. Afterwards it serves the source's clients with their existing
    keys. The command can be repeated, for example after a bucket was created at the source.
    """
    old = AdminApi(url, source_console)
    theirs, ours = (each.fetch(responses.ClusterStatus, "GET", "/cluster") for each in (old, api))
    if theirs.cluster_id == ours.cluster_id:
        raise RequestFailed(
            f"{url} belongs to this cluster; set HOLDFAST_ENDPOINT to a node of the new cluster"
        )
    api.request("GET", f"/migrations/sources/{quote_path_segment(source)}")  # checks the target
    export = base64.b64decode(
        old.fetch(responses.IdentityExport, "POST", "/identities/export").data
    )
    counts = api.fetch(dict[str, int], "POST", "/identities/copy", export)
    listed = ", ".join(f"{kind.replace('_', ' ')} {count:,}" for kind, count in counts.items())
    print_line(f"identities copied: {listed}")
    # Unlike ListBuckets, the admin API also lists the buckets of additional accounts.
    created = {each.name: each.created_s for each in old.fetch_all(responses.Bucket, "buckets")}
    if "acl" not in split_accept_loss_options(accept_loss):
        _refuse_object_acls(BucketClient(old.config), list(created))
    pairs = [(name, "") for name in created]
    start_buckets(api, source, pairs, accept_loss, paused=True, adopted=created)


def _refuse_object_acls(source: BucketClient, buckets: list[str]) -> None:
    """A migration does not read object ACLs, so clients that depend on one would lose their access."""
    if affected := [name for name in buckets if _has_acls_enabled(source, name)]:
        raise RequestFailed(
            f"nothing was started, because object ACLs are not copied, and these buckets have them enabled: "
            f"{', '.join(affected)}. Grant the access in bucket policies, and add: --accept-loss acl"
        )


def _has_acls_enabled(source: BucketClient, bucket: str) -> bool:
    try:
        controls = source.request("GET", bucket_path(bucket), (("ownershipControls", ""),))
    except RequestFailed as error:
        if error.code == "OwnershipControlsNotFoundError":
            return True
        raise
    return b"BucketOwnerEnforced" not in controls
