"""IAM roles that the S3 service assumes for background work on a user's behalf, such as replication."""

from __future__ import annotations

from iam import ids
from iam.errors import AuthError
from iam.evaluate import Decision, Request, evaluate
from iam.model import Directory, Principal, PrincipalKind
from iam.session import Session
from node.services.identity.callers import Caller
from node.services.identity.replica import DirectoryReplica
from node.services.identity.sessions import assumed_role_arn

S3 = "s3.amazonaws.com"  # the service principal in trust policies and iam:PassedToService


class ServiceRoleProvider:
    def __init__(self, replica: DirectoryReplica) -> None:
        self._replica = replica

    async def find_role_id(self, arn: str, *, deadline: float) -> str:
        """Returns the id of the role with this ARN, or "". Raises AccessDenied if the role does not trust S3."""
        snapshot = await self._replica.get_current_snapshot(deadline=deadline)
        identifier = ids.find_role_id(snapshot.directory, arn)
        if not identifier:  # another node may have just created it
            snapshot = await self._replica.read_fresh_snapshot(deadline=deadline)
            identifier = ids.find_role_id(snapshot.directory, arn)
        if identifier and _build_role_principal(snapshot.directory, identifier) is None:
            raise AuthError("AccessDenied", f"The role {arn} does not trust {S3}")
        return identifier

    async def assume_role(self, identifier: str, *, deadline: float) -> Caller | None:
        """Returns a caller for S3 in the role, or None if the role was deleted or no longer trusts S3."""
        snapshot = await self._replica.get_current_snapshot(deadline=deadline)
        principal = _build_role_principal(snapshot.directory, identifier)
        if principal is None:
            return None
        return Caller(access_key="", name=principal.name, principal=principal)


def _build_role_principal(directory: Directory, identifier: str) -> Principal | None:
    found = ids.role_by_id(directory, identifier)
    if found is None:
        return None
    account, role = found
    arn = directory.arns_by_principal_id[identifier]
    request = Request("sts:AssumeRole", arn, principal=S3, principal_type="Service")
    trust = ids.load_trust_policy(role.trust, role.principals or ())
    if evaluate([trust], request) is not Decision.ALLOW:
        return None
    session = Session(
        access_key_id=f"{S3} {identifier}",
        secret="",
        issued_s=0.0,
        expires_s=0.0,
        account=account,
        role=role.name,
        role_created_s=role.created_s,
        name="s3-replication",
    )
    return Principal(
        kind=PrincipalKind.ROLE,
        name=f"{role.name}/{session.name}",
        arn=assumed_role_arn(account, role.name, session.name),
        account=account,
        session=session,
    )
