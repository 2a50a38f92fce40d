"""Authenticates requests and authorizes their actions.

Root's credentials come from the configuration, so they work before cluster bootstrap and without a quorum. All
other callers are in the IAM directory (`node.services.identity.replica`). A node that cannot read the directory raises
Unavailable (503) rather than reporting a denial, an unknown key or a wrong signature.
"""

from __future__ import annotations

import hmac
import math
from collections.abc import Callable, Mapping
from dataclasses import replace

from iam import decide, ids, sigv4
from iam.claim import MAX_REGION_CHARACTERS
from iam.document import Document as PolicyDocument
from iam.errors import AuthError
from iam.evaluate import CompiledPolicy, Decision, Request
from iam.minio.requests import SERVICE_ACCOUNT
from iam.model import ROOT, Directory, Ids
from iam.patterns import ContextValue
from iam.secrets import derive_kek
from iam.sigv4 import Authentication, PostPolicy, RequestParts
from node.base.config.feature_levels import MINIO_POLICIES
from node.base.config.settings import Settings
from node.runtime.guard.guard import Guard
from node.runtime.interfaces import Clock, CpuExecutor, Rng
from node.runtime.observe.metrics.identity import IdentityMetrics
from node.services.documents.store import DocumentStore
from node.services.identity.callers import (
    ANONYMOUS_CALLER,
    S3,
    AuthenticatedRequest,
    Caller,
    Credential,
    SigningScope,
)
from node.services.identity.directory_backup import DirectoryBackup
from node.services.identity.directory_encryption import (
    DirectoryCipher,
    KeyEncryptionKeys,
    derive_keks,
)
from node.services.identity.directory_store import DirectorySnapshot
from node.services.identity.directory_writer import DirectoryWriter, RelabelBuckets
from node.services.identity.interfaces import DirectoryCopyStore, VersionBroadcaster
from node.services.identity.key_usage import KeyUsageTracker
from node.services.identity.ldap_service import LdapService
from node.services.identity.mfa_verifier import MfaVerifier
from node.services.identity.policy_audit import PolicyAuditor
from node.services.identity.replica import DirectoryReplica
from node.services.identity.service_roles import ServiceRoleProvider
from node.services.identity.sessions import SessionTokenService
from node.services.identity.sign_on import NO_PROVIDERS, PolicyNaming, SignOnRules
from node.services.identity.standby_link import StandbyLinkStore

CREDENTIALS_KEPT = 4096  # per version of the directory


class IdentityService:
    """A node's authentication and authorization service. `directory_writer` modifies the directory."""

    def __init__(
        self,
        root_user: str,
        root_password: str,
        region: str,
        replica: DirectoryReplica,
        keks: KeyEncryptionKeys,
        clock: Clock,
        rng: Rng,
        uses: KeyUsageTracker,
        *,
        store_id: str = "",
        any_region: bool = False,
        relabel_buckets: RelabelBuckets | None = None,
        sign_on: SignOnRules = NO_PROVIDERS,
        ldap: LdapService | None = None,
    ) -> None:
        """With `any_region`, a client may sign for any region. Policies and records still see only `region`."""
        caller = Caller(access_key=root_user, name=root_user, is_root=True, principal=ROOT)
        self._root = Credential(caller, root_password)
        self._region = region
        self.store_id = store_id  # by which an export is recognized where it was made
        self._any_region = any_region
        self.replica = replica
        self._keks = keks
        self._clock = clock
        self.key_usage = uses
        self.sign_on = sign_on if ldap is None else replace(sign_on, ldap=ldap.provider)
        self.ldap = ldap
        self._callers: dict[str, Credential] = {}
        self._callers_of: DirectorySnapshot | None = None
        self.directory_writer = DirectoryWriter(root_user, replica, clock, rng, relabel_buckets)
        self.backup = DirectoryBackup(root_user, replica)
        self.standby_link = StandbyLinkStore(replica)
        self.mfa_verifier = MfaVerifier(replica, clock)
        self.service_roles = ServiceRoleProvider(replica)
        # Console logins of an adopted cluster are not accepted, because its list of revoked ones is not copied.
        keys = _derive_session_keys("temporary credentials", keks.own + keks.adopted)
        self.token_service = SessionTokenService(
            keys, self.get_credential, replica, clock, rng, self.sign_on
        )

    # ---- lifecycle ------------------------------------------------------------------------------------
    def start(self) -> None:
        self.replica.start()

    async def close(self) -> None:
        await self.replica.close()

    def set_node_count(self, nodes: int) -> None:
        """Sets the number of voters, a majority of which must apply each change."""
        self.replica.nodes = nodes

    async def handle_version_announcement(
        self, payload: bytes, deadline: float = math.inf
    ) -> bytes:
        return await self.replica.handle_version_announcement(payload, deadline)

    # ---- authentication -------------------------------------------------------------------------------
    async def authenticate(
        self,
        parts: RequestParts,
        *,
        deadline: float,
        scope: SigningScope = S3,
        payload_sha256: str = "",
    ) -> AuthenticatedRequest:
        """Verifies a request's signature. Raises AuthError, or Unavailable if the directory cannot be read.

        `payload_sha256` is for services whose requests do not state it (PayloadKind.UNSTATED).
        """
        auth = sigv4.parse(parts, sigv2_header=scope.sigv2_header)
        if not auth.signed:
            # A POST form also counts as anonymous until its handler has read the policy in the body.
            return AuthenticatedRequest(caller=ANONYMOUS_CALLER, verification=None, auth=auth)
        credential = await self._get_signer_credential(auth, deadline)
        region = auth.region if auth.region in scope.regions else self._region
        service = auth.service if auth.service in scope.services else scope.services[0]
        verified = sigv4.verify(
            auth,
            parts,
            credential.secret,
            now_s=self._clock.now(),
            region=region if auth.region == region else self._region_to_verify(auth, scope),
            service=service,
            payload_sha256=payload_sha256,
        )
        self._record_key_use(credential, service, region)
        return AuthenticatedRequest(caller=credential.caller, verification=verified, auth=auth)

    async def authenticate_form(
        self, fields: Mapping[str, str], *, deadline: float
    ) -> tuple[AuthenticatedRequest, PostPolicy | None]:
        """Authenticates a POST form upload. Returns the caller and the form's policy, or None if it has none."""
        auth = sigv4.parse_post_form(fields)
        if not auth.access_key:
            return AuthenticatedRequest(caller=ANONYMOUS_CALLER, verification=None, auth=auth), None
        credential = await self._get_signer_credential(auth, deadline)
        policy = sigv4.verify_post_policy(
            fields, credential.secret, self._clock.now(), region=self._region_to_verify(auth)
        )
        self._record_key_use(credential, S3.services[0], self._region)
        return AuthenticatedRequest(caller=credential.caller, verification=None, auth=auth), policy

    def _region_to_verify(self, auth: Authentication, scope: SigningScope = S3) -> str:
        is_accepted = (self._any_region or scope.any_region) and len(
            auth.region
        ) <= MAX_REGION_CHARACTERS
        return auth.region if is_accepted else self._region

    async def get_secret_key(self, auth: Authentication, *, deadline: float) -> str:
        """Returns the signer's secret key, for protocols that also encrypt with it. Raises like `authenticate`."""
        return (await self._get_signer_credential(auth, deadline)).secret

    async def _get_signer_credential(self, auth: Authentication, deadline: float) -> Credential:
        if auth.session_token:
            return await self.token_service.verify_token(
                auth.access_key, auth.session_token, deadline=deadline
            )
        return await self.get_credential(auth.access_key, deadline=deadline)

    async def get_credential(self, access_key: str, *, deadline: float) -> Credential:
        """Returns the credential of an active access key.
        Raises AuthError (InvalidAccessKeyId) if it is unknown or disabled, or Unavailable if the directory is
        unreadable.
        """
        if access_key == self._root.caller.access_key:
            return self._root
        snapshot = await self.replica.get_current_snapshot(deadline=deadline)
        found = self._find_credential(snapshot, access_key)
        if found is None or self._is_expired(found):
            # Another node may have just created the key, so only a fresh read can reject it.
            snapshot = await self.replica.read_fresh_snapshot(deadline=deadline)
            found = self._find_credential(snapshot, access_key)
        if found is None or self._is_expired(found):
            raise AuthError(
                "InvalidAccessKeyId",
                "The AWS Access Key Id you provided does not exist in our records.",
                {"AWSAccessKeyId": access_key},
            )
        return found

    def _is_expired(self, credential: Credential) -> bool:
        return 0 < credential.expires_s <= self._clock.now()

    async def log_in(self, access_key: str, secret: str, *, deadline: float) -> Caller:
        """Authenticates with the secret key itself, as the console does. Raises like `authenticate`."""
        credential = await self.get_credential(access_key, deadline=deadline)
        if not hmac.compare_digest(credential.secret.encode(), secret.encode()):
            raise AuthError("SignatureDoesNotMatch", "The secret key is wrong.")
        self._record_key_use(credential, S3.services[0], self._region)
        return credential.caller

    def _record_key_use(self, credential: Credential, service: str, region: str) -> None:
        """Records the use of an access key, except root's and temporary ones, which are not in the directory."""
        caller = credential.caller
        if not caller.is_root and caller.principal.session is None:
            self.key_usage.record_use(caller.access_key, service, region)

    async def flush_key_usage(self, *, deadline: float) -> None:
        directory = await self.get_directory(deadline=deadline)
        await self.key_usage.flush(directory.all_access_key_ids, deadline=deadline)

    def _find_credential(self, snapshot: DirectorySnapshot, access_key: str) -> Credential | None:
        if self._callers_of is not snapshot:
            self._callers, self._callers_of = {}, snapshot
        found = self._callers.get(access_key)
        if found is None:
            credential = self.sign_on.find_credential(snapshot.directory, access_key)
            if credential is None:
                return None
            principal = credential.principal
            caller = Caller(
                access_key=access_key,
                name=principal.name,
                principal=principal,
                key_secret=credential.secret,
                key_created_s=credential.created_s,
            )
            found = Credential(caller, credential.secret, credential.expires_s)
            if len(self._callers) >= CREDENTIALS_KEPT:
                self._callers.clear()
            self._callers[access_key] = found
        return found

    # ---- authorization --------------------------------------------------------------------------------
    def evaluate_policies(
        self,
        caller: Caller,
        action: str,
        resource_arn: str,
        context: Mapping[str, ContextValue],
        *,
        resource_policy: PolicyDocument | CompiledPolicy | None = None,
        owner: str = "",
    ) -> Decision:
        """Evaluates the policies for an action on a resource that belongs to `owner`.
        Raises KeyNotRead if a condition needs a key that the context does not have yet.
        """
        if caller.is_root and caller.principal.session is None:
            return Decision.ALLOW
        if caller.access_key != caller.principal.name:
            context = {**context, SERVICE_ACCOUNT: "true"}
        request = Request(action, resource_arn, context)
        return decide.authorize(
            self._directory, caller.principal, request, resource_policy=resource_policy, owner=owner
        )

    def has_minio_policy(self, caller: Caller) -> bool:
        return decide.has_minio_policy(self._directory, caller.principal)

    def list_own_policies(self, caller: Caller) -> list[str]:
        return decide.list_identity_policies(self._directory, caller.principal)

    def require_minio_policy_support(self) -> None:
        """Raises NodesTooOld unless every node can read policies in MinIO's dialect."""
        self.replica.committer.require_feature_level(MINIO_POLICIES)

    def is_account(self, owner: str) -> bool:
        """Returns whether an owner name is that of an account, rather than root or a user of the default account."""
        return self.get_account_id(owner) != self._directory.account

    def get_account_id(self, owner: str) -> str:
        return self._directory.get_account_id(owner)

    @property
    def _directory(self) -> Directory:
        snapshot = self.replica.snapshot
        return snapshot.directory if snapshot is not None else _EMPTY

    def is_allowed(
        self, caller: Caller, action: str, resource_arn: str, context: Mapping[str, ContextValue]
    ) -> bool:
        return self.evaluate_policies(caller, action, resource_arn, context) is Decision.ALLOW

    async def resolve_principals(
        self, document: PolicyDocument, *, deadline: float
    ) -> ids.ResolvedPrincipals:
        """Resolves a policy's principals to ids. Raises Unavailable if the directory cannot be read."""
        snapshot = await self.replica.get_current_snapshot(deadline=deadline)
        found = ids.resolve_principals(snapshot.directory, document)
        if found.missing:  # another node may have just created them
            snapshot = await self.replica.read_fresh_snapshot(deadline=deadline)
            found = ids.resolve_principals(snapshot.directory, document)
        return found

    def refresh_principal_names(self, text: str, principals: Ids) -> str:
        return ids.refresh_principal_names(self._directory, text, principals)

    async def get_owner_name(self, canonical_id: str, *, deadline: float) -> str:
        """Returns the name for a canonical id, or "". Raises Unavailable if the directory cannot be read."""
        snapshot = await self.replica.get_current_snapshot(deadline=deadline)
        if canonical_id not in snapshot.directory.names_by_canonical_id:
            snapshot = await self.replica.read_fresh_snapshot(deadline=deadline)
        return snapshot.directory.names_by_canonical_id.get(canonical_id, "")

    # ---- sessions -------------------------------------------------------------------------------------
    def derive_session_keys(self, purpose: str) -> tuple[bytes, ...]:
        """Returns 32-byte keys that are the same on every node. The first signs; any of them may verify."""
        return _derive_session_keys(purpose, self._keks.own)

    @property
    def keks(self) -> tuple[bytes, ...]:
        """The key-encryption keys, passed to this node's other processes so that they need not derive them."""
        return self._keks.own

    # ---- the directory --------------------------------------------------------------------------------

    @property
    def ready(self) -> bool:
        """Whether this node has a directory to authenticate with, even if only its local copy from an earlier run."""
        return self.replica.snapshot is not None

    @property
    def directory_lag_s(self) -> float:
        return self.replica.lag_s

    @property
    def directory_error_message(self) -> str:
        """Why this node cannot open the stored directory, or "" if it can."""
        return self.replica.problem

    async def get_directory(self, *, deadline: float) -> Directory:
        return (await self.replica.get_current_snapshot(deadline=deadline)).directory

    async def get_policy_auditor(self, *, deadline: float) -> PolicyAuditor:
        return PolicyAuditor(await self.get_directory(deadline=deadline))


_EMPTY = Directory()


def _derive_session_keys(purpose: str, keks: tuple[bytes, ...]) -> tuple[bytes, ...]:
    label = b"holdfast session 1\0" + purpose.encode()
    return tuple(hmac.digest(kek, label, "sha256") for kek in keks)


async def derive_node_keks(
    settings: Settings, cluster_id: bytes, cpu: CpuExecutor, snapshot: tuple[bytes, ...] = ()
) -> KeyEncryptionKeys:
    """Derives the node's key-encryption keys. `snapshot` has those that another local process derived."""
    secrets = settings.cluster_secret, settings.previous_cluster_secret
    current, previous = (secret.value if secret else None for secret in secrets)
    keks = await derive_keks(
        current, previous, settings.root_password.value, cluster_id, cpu, snapshot
    )
    keks = replace(keks, retired=settings.retired_keks)
    if settings.adopted_cluster is None:
        return keks
    adopted_id, secret = settings.adopted_cluster
    return replace(keks, adopted=(await cpu.run(derive_kek, secret.value, adopted_id),))


def create_identity_service(
    settings: Settings,
    cluster_id: bytes,
    nodes: int,
    *,
    documents: DocumentStore,
    copies: DirectoryCopyStore,
    broadcaster: VersionBroadcaster,
    guard: Guard,
    clock: Clock,
    rng: Rng,
    metrics: IdentityMetrics,
    publish: Callable[[str, int], None],
    highest_seen: Callable[[], int],
    below: Callable[[int], tuple[str, ...]],
    can_use_log: Callable[[], bool],
    keks: KeyEncryptionKeys,
    relabel_buckets: RelabelBuckets,
    policy_naming: PolicyNaming,
) -> IdentityService:
    """Builds a node's identity service. The caller must `start` it.

    `publish(name, version)` adds a version to the heartbeats, and `highest_seen()` returns the highest in the
    peers'. `below(level)` returns the nodes that lack a feature level.
    """
    replica = DirectoryReplica(
        nodes,
        documents,
        copies,
        broadcaster,
        DirectoryCipher(keks, cluster_id, rng),
        guard,
        clock,
        rng,
        metrics,
        publish,
        highest_seen,
        below,
        can_use_log,
        settings.discarded_identity_version,
    )
    uses = KeyUsageTracker(documents, clock, lambda: replica.uses_log)
    user, password = settings.root_user, settings.root_password.value
    return IdentityService(
        user,
        password,
        settings.region,
        replica,
        keks,
        clock,
        rng,
        uses,
        store_id=cluster_id.hex(),
        any_region=settings.any_region,
        relabel_buckets=relabel_buckets,
        sign_on=SignOnRules(settings.openid_providers, settings.openid_max_age_s, policy_naming),
        ldap=_create_ldap_service(settings, guard, clock),
    )


def _create_ldap_service(settings: Settings, guard: Guard, clock: Clock) -> LdapService | None:
    if settings.ldap is None:
        return None
    from node.runtime.ldap.client import LdapClient  # other nodes do not load the library

    return LdapService(LdapClient(settings.ldap, clock), settings.ldap_max_age_s, guard, clock)
