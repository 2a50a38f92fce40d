"""A test server with two accounts, and shortcuts for creating their buckets and users."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from botocore import UNSIGNED

from iam import directory, policies
from iam.model import Directory
from node.base.config.feature_levels import NEWEST, SCALE
from node.cluster.state.heartbeat_fields import LEVEL
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.s3_server import FakeSettings, S3TestServer, error_of, make_s3_client, serve_s3

MASTER_KEY = "main"  # the master key for SSE-KMS


class OneNode:
    """A test server's S3 clients: `owner` and `other` belong to two accounts, and `anonymous` does not sign."""

    def __init__(self, server: S3TestServer) -> None:
        self.server = server
        self.cluster = server.store.cluster
        self.url = server.url
        self._numbers = itertools.count(1)
        self._filled: dict[tuple[str, ...], str] = {}
        accounts = {name: server.create_account(name) for name in ("owner", "other")}
        self.account_ids = {name: account_id for name, (account_id, _) in accounts.items()}
        self.keys = {name: key for name, (_, key) in accounts.items()}
        self.owner: Any = self.client("owner")
        self.other: Any = self.client("other")
        self.anonymous: Any = make_s3_client(server, signature_version=UNSIGNED)

    def user(self, account: str) -> Any:
        """Creates an administrator user in the account and returns its client."""
        identity, name = self.server.identity, f"user-{next(self._numbers)}"
        key = identity.directory_writer.new_access_key()

        def add(found: Directory) -> Directory:
            found = directory.add_user(found, name, now_s=key.created_s)
            return policies.attach(directory.add_access_key(found, name, key), "admin", user=name)

        by = self.server.deadline()
        self.server.in_loop(
            identity.directory_writer.modify_account(self.account_ids[account], add, deadline=by)
        )
        return make_s3_client(self.server, key.id, key.secret)

    def client(self, account: str, **config: Any) -> Any:
        return make_s3_client(self.server, *self.keys[account], **config)

    @contextmanager
    def beside_an_older_node(self) -> Iterator[None]:
        """Holds the cluster at the feature level of release 0.2.0."""

        async def announce(level: int) -> None:
            self.cluster.node(1).membership.set_heartbeat_value(LEVEL, level)

        self.server.in_loop(announce(SCALE))
        try:
            yield
        finally:
            self.server.in_loop(announce(NEWEST))

    def new_name(self) -> str:
        """Returns an unused bucket name."""
        return f"bucket-{next(self._numbers)}"

    def bucket(self, keys: Iterable[str] = (), **settings: Any) -> str:
        """Creates a bucket of `owner`. Each object's content is its key."""
        name = self.new_name()
        self.owner.create_bucket(Bucket=name, **settings)
        for key in keys:
            self.owner.put_object(Bucket=name, Key=key, Body=key.encode())
        return name

    def bucket_with_acls(self, acl: str = "private", **settings: Any) -> str:
        """Creates a bucket with ACLs enabled."""
        return self.bucket(ACL=acl, ObjectOwnership="ObjectWriter", **settings)

    def filled(self, *keys: str) -> str:
        """Returns a shared bucket with these keys, for tests that only read."""
        if keys not in self._filled:
            self._filled[keys] = self.bucket(keys)
        return self._filled[keys]


def expect_error(call: Callable[..., Any], **arguments: Any) -> tuple[int, str]:
    """Returns the status and error code of a call that must fail."""
    return error_of(call, **arguments)[::-1]


@contextmanager
def run_one_node(
    kind: type[InProcessCluster] = InProcessCluster, **settings: Any
) -> Iterator[OneNode]:
    with serve_s3(S3TestServer(FakeSettings(**settings), cluster=kind, drives=4)) as server:
        server.in_loop(
            server.identity.directory_writer.create_master_key(
                MASTER_KEY, deadline=server.deadline()
            )
        )
        yield OneNode(server)
