"""What the console needs of its node; node.app.compose hands the real ones in.

Objects, and the identities of users, are behind `Data` and `Judge` alone, who decide before they give: a handler that
asks nobody has no way to them.

No request asks a peer on its way: `ClusterView` answers from membership, this node's drives and what
peers were heard to say, dated. So a page costs the same with a node dark.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from iam.model import AccessKey, Account, Directory, MasterKey
from iam.sigv4 import RequestParts
from node.admin_api.models import (
    Alerts,
    Census,
    Cluster,
    ConfigValue,
    Diagnosis,
    History,
    KeyPass,
    KeyStep,
    Lock,
    Log,
    LogLevel,
    Migration,
    MigrationPlan,
    MigrationTask,
    NewMigration,
    Pools,
    Repair,
    Replication,
    Scrub,
    Standing,
    Trace,
    VaultKeys,
)
from node.http.asgi import Receive, Scope
from node.identity.callers import Authenticated, Caller, Credential
from node.identity.key_usage import KeyUsageTracker
from node.identity.openid_login import CodeFlow
from node.model.bucket_import import ImportOptions
from node.model.buckets import BucketInfo, BucketUsage
from node.model.listings import Listing
from node.model.objects import ObjectReader


# ---- who may do what --------------------------------------------------------------------------------
class Allowed(Protocol):
    """The identities of an account, for somebody who may do what he asked for: `action`."""

    action: str
    now_s: float
    root_key: str  # the access key of the root, which nobody else can have

    @property
    def directory(self) -> Directory: ...

    def may(self, action: str, **given: str) -> bool:
        """Whether he may do something else as well."""
        ...

    def new_key(self, access_key: str, secret: str) -> AccessKey:
        """An access key that nobody has yet; random values where none are given."""
        ...

    async def change(self, modify: Callable[[Directory], Directory]) -> Directory:
        """By a function of `iam`; what the identities are then."""
        ...


class Judge(Protocol):
    """As the IAM API judges (node.iam_api.local_client). `scope`: of the request that `caller` sent."""

    @property
    def logins(self) -> CodeFlow | None:
        """By the issuers that browsers may log in with."""
        ...

    def may(self, scope: Scope, caller: Caller, action: str) -> bool:
        """Whether the caller may do this to the cluster."""
        ...

    async def identities(
        self,
        scope: Scope,
        caller: Caller,
        action: str | Callable[[Directory], str],
        given: Mapping[str, str],
        *,
        deadline: float,
    ) -> Allowed:
        """AuthError("AccessDenied") where the caller may not do `action` to the one whom `given` names, by the
        parameters of IAM. It may depend on who is there."""
        ...

    async def perform(
        self,
        scope: Scope,
        caller: Caller,
        action: str,
        given: Mapping[str, Any],
        *,
        deadline: float,
    ) -> Mapping[str, Any]:
        """Done as the IAM API does it, with its answer; `given` has its parameters, read."""
        ...

    async def take_role(
        self, scope: Scope, token: str, role: str, session: str, *, deadline: float
    ) -> tuple[Credential, str]:
        """Of the first account, for whoever the token of an OpenID Connect issuer proves, with the session's token.
        AuthError or ClientError where its trust policy does not let him."""
        ...


class Imported(Protocol):
    @property
    def done(self) -> tuple[str, ...]: ...
    @property
    def lost(self) -> tuple[str, ...]: ...


class Data(Protocol):
    """Buckets and objects, as S3 gives them to the caller (node.s3.local_client). `scope`: of the request that he sent."""

    async def buckets(
        self, scope: Scope, caller: Caller, *, deadline: float
    ) -> tuple[tuple[BucketInfo, bool], ...]:
        """Those that he may know of, and of each whether he may list what is in it."""
        ...

    async def create_bucket(
        self, scope: Scope, caller: Caller, bucket: str, *, deadline: float
    ) -> BucketInfo: ...

    async def delete_bucket(
        self, scope: Scope, caller: Caller, bucket: str, *, deadline: float
    ) -> None:
        """Only an empty one goes."""
        ...

    async def import_settings(
        self,
        scope: Scope,
        caller: Caller,
        archive: bytes,
        options: ImportOptions,
        *,
        dry_run: bool,
        deadline: float,
    ) -> Imported:
        """Of buckets, from an archive of MinIO."""
        ...

    async def objects(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        *,
        prefix: str,
        delimiter: str,
        after: str,
        limit: int,
        deadline: float,
    ) -> Listing: ...

    async def get(
        self, scope: Scope, caller: Caller, bucket: str, key: str, *, deadline: float
    ) -> ObjectReader: ...

    async def put(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        key: str,
        receive: Receive,
        *,
        deadline: float,
    ) -> str:
        """The body of the caller's request, with its content type; answers the ETag."""
        ...

    async def delete(
        self, scope: Scope, caller: Caller, bucket: str, key: str, *, deadline: float
    ) -> None: ...


# ---- who asks, and what concerns the whole cluster --------------------------------------------------
class ClusterChanges(Protocol):
    async def create_account(self, name: str, *, deadline: float) -> Account: ...
    async def delete_account(self, name: str, *, deadline: float) -> None: ...
    async def create_master_key(self, name: str, *, deadline: float) -> MasterKey: ...
    async def rotate_master_key(self, name: str, *, deadline: float) -> MasterKey: ...


class ClusterDirectory(Protocol):
    @property
    def accounts(self) -> tuple[Account, ...]: ...
    @property
    def master_keys(self) -> tuple[MasterKey, ...]: ...


class Identity(Protocol):
    """The part of node.identity.service.Identity that the console sees."""

    uses: KeyUsageTracker

    @property
    def changes(self) -> ClusterChanges: ...
    @property
    def problem(self) -> str: ...
    @property
    def lag_s(self) -> float: ...

    def session_keys(self, purpose: str) -> tuple[bytes, ...]: ...
    async def authenticate(self, parts: RequestParts, *, deadline: float) -> Authenticated: ...
    async def credential(self, access_key: str, *, deadline: float) -> Credential: ...
    async def log_in(self, access_key: str, secret: str, *, deadline: float) -> Caller: ...
    async def directory(self, *, deadline: float) -> ClusterDirectory: ...


class Store(Protocol):
    """What the cluster's operators may know and set of buckets (node.model.objects.ObjectStore). No objects."""

    async def list_buckets(self, *, deadline: float) -> tuple[BucketInfo, ...]: ...
    async def usage(self, buckets: Sequence[str], *, deadline: float) -> dict[str, BucketUsage]: ...
    async def configure_bucket(
        self, bucket: str, change: Callable[[dict[str, str]], None], *, deadline: float
    ) -> BucketInfo: ...
    async def resync(self, bucket: str, *, deadline: float) -> object: ...


# ---- the cluster ------------------------------------------------------------------------------------
class ClusterView(Protocol):
    """The cluster as this node knows it. What is synchronous answers at once, from memory."""

    def cluster(self) -> Cluster: ...

    def repair(self) -> Repair: ...

    async def pause_repair(self, paused: bool, *, deadline: float) -> Repair:
        """On every node that can be reached; Unavailable when that is too few to mean anything."""
        ...

    async def census(self, *, deadline: float) -> Census:
        """Counts shards on every drive: the one question that takes longer than a second."""
        ...

    def start_census(self) -> Census:
        """In the background; its progress, and the last one."""
        ...

    def own_census(self) -> Census: ...

    async def start_scrub(self, *, deadline: float) -> Scrub:
        """Every living node reads its drives from the beginning; answers at once."""
        ...

    def scrub(self) -> Scrub: ...

    async def replication(self, bucket: str, *, deadline: float) -> Replication:
        """ClientError where the bucket is not replicated."""
        ...

    async def vault_keys(self) -> VaultKeys: ...

    async def key_step(self, wanted: KeyPass, *, rewrap: bool, deadline: float) -> KeyStep:
        """Counts, or rewraps, the next objects under a Vault key."""
        ...

    def locks(self, after: str | None = None) -> tuple[Lock, ...]:
        """A page of those this node's lock server knows: the oldest; with `after` by name, behind that one."""
        ...

    async def release_lock(self, resource: str, *, deadline: float) -> bool:
        """By force, on every lock server that can be reached. False: nobody held it."""
        ...

    async def accept_drive(
        self, node: str, path: str, *, rebuild: bool = False, deadline: float
    ) -> None:
        """ClientError when that node has no such drive to take in. `rebuild`: a damaged one, emptied first."""
        ...

    def pools(self) -> Pools: ...

    async def add_pool(self, parity: int | None, *, deadline: float) -> Pools:
        """ClientError and Unavailable say what has to be done first; so they do with the other changes."""
        ...

    async def drain_pool(self, number: int, *, force: bool, deadline: float) -> Pools:
        """`number` as in models.Pool. `force`: even where the others may lack room."""
        ...

    async def remove_pool(self, number: int, *, deadline: float) -> Pools: ...

    async def replace_node(self, old: str, new: str, *, deadline: float) -> Pools: ...

    async def standing(self, node: str, *, deadline: float) -> Standing:
        """As that node says itself; Unavailable names it where it does not answer."""
        ...

    async def end_node(self, node: str, *, anew: bool, force: bool, deadline: float) -> Standing:
        """It ends when its requests have, and starts `anew`. Without `force` only if the cluster can spare it."""
        ...

    async def log(self, node: str, after: int | None, level: LogLevel, *, deadline: float) -> Log:
        """Of `node`, "" is this one; Unavailable names it where it does not answer. `after`: as in Log."""
        ...

    async def trace(
        self, node: str, after: int | None, *, failed: bool, slow: bool, deadline: float
    ) -> Trace:
        """The same of its requests; all, or those that failed or were slow."""
        ...

    async def diagnosis(self, node: str, *, deadline: float) -> Diagnosis:
        """What a node knows of itself, for a bug report, without secrets."""
        ...

    async def history(self, node: str, *, coarse: bool, deadline: float) -> History:
        """The last minutes, with `coarse` hours, of `node`, "" is all; whose part is missing is said."""
        ...

    def alerts(self) -> Alerts:
        """What all living nodes say is wrong now; without runbooks."""
        ...

    def config(self) -> tuple[ConfigValue, ...]:
        """Effective values with their origin, secrets hidden."""
        ...


class Migrations(Protocol):
    """Buckets that are migrated from other endpoints (node.migration.admin). What is refused is a ClientError."""

    async def buckets_there(self, target: str) -> tuple[str, ...]: ...

    async def plan(
        self, scope: Scope, caller: Caller, wanted: NewMigration, *, deadline: float
    ) -> MigrationPlan:
        """Changes nothing."""
        ...

    async def begin(
        self, scope: Scope, caller: Caller, wanted: NewMigration, *, deadline: float
    ) -> Migration:
        """The bucket belongs to the caller then, and answers for all that is there."""
        ...

    async def migrations(self, *, deadline: float) -> tuple[Migration, ...]: ...

    async def migration(self, bucket: str, *, deadline: float) -> Migration: ...

    async def pause(self, bucket: str, paused: bool, *, deadline: float) -> Migration: ...

    async def ask(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        task: str,
        wanted: MigrationTask,
        *,
        deadline: float,
    ) -> Migration: ...

    async def finish(self, bucket: str, force: bool, *, deadline: float) -> Migration: ...


class Settings(Protocol):
    """The part of node.config.settings.Settings that the console reads."""

    @property
    def node(self) -> str: ...
    @property
    def trusted_proxies(self) -> tuple[str, ...]: ...


class Metrics(Protocol):
    def shed(self, what: str) -> None: ...
