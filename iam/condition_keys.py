"""The condition keys that a policy may name, and who sets them.

A key that no request ever has would silently decide a condition (a negated operator over it always holds), so keys
that are not here are refused when a policy is written. Some belong to what does not exist here: a VPC, an
organisation, a service that asks on somebody's behalf. Requests lack them, as they do at AWS where none of that is
involved; ``iam.effects`` refuses a Deny that would wait for one.

Source: "AWS global condition context keys" in the IAM user guide; "Actions, resources, and condition keys" for Amazon
S3, IAM and STS in the service authorization reference.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from .patterns import normal_key


class SetBy(StrEnum):
    """Where a key gets its value."""

    DECISION = "iam.decide"  # who asks, and whose the resource is
    FACES = "node.s3.authorization.context, node.iam_api.api"  # any request
    S3 = "node.s3.authorization.context"
    QUERY = "node.iam_api.api"  # IAM, and STS where it concerns a role
    STS = "node.iam_api.handlers.sessions"
    NOBODY = ""


_KEYS = {
    SetBy.DECISION: """
        aws:username aws:userid aws:PrincipalArn aws:PrincipalType aws:PrincipalAccount aws:PrincipalIsAWSService
        aws:ResourceAccount aws:TokenIssueTime aws:MultiFactorAuthPresent aws:MultiFactorAuthAge aws:ViaAWSService
        aws:FederatedProvider aws:PrincipalTag/
    """,
    SetBy.FACES: """
        aws:CurrentTime aws:EpochTime aws:SourceIp aws:SecureTransport aws:UserAgent aws:Referer aws:RequestedRegion
        aws:TagKeys aws:RequestTag/
    """,
    SetBy.S3: """
        s3:ResourceAccount s3:prefix s3:delimiter s3:max-keys s3:VersionId s3:LocationConstraint
        s3:authType s3:signatureAge s3:signatureversion s3:TlsVersion s3:if-match s3:if-none-match
        s3:x-amz-acl s3:x-amz-content-sha256 s3:x-amz-copy-source s3:x-amz-metadata-directive
        s3:x-amz-server-side-encryption s3:x-amz-server-side-encryption-aws-kms-key-id
        s3:x-amz-server-side-encryption-customer-algorithm s3:x-amz-storage-class
        s3:x-amz-website-redirect-location s3:x-amz-object-ownership s3:x-amz-grant-read s3:x-amz-grant-write
        s3:x-amz-grant-read-acp s3:x-amz-grant-write-acp s3:x-amz-grant-full-control
        s3:object-lock-mode s3:object-lock-retain-until-date s3:object-lock-legal-hold
        s3:object-lock-remaining-retention-days
        s3:RequestObjectTagKeys s3:RequestObjectTag/ s3:ExistingObjectTag/
    """,
    SetBy.QUERY: """
        iam:PolicyARN iam:PassedToService iam:PermissionsBoundary iam:ResourceTag/ aws:ResourceTag/
    """,
    SetBy.STS: "sts:ExternalId sts:RoleSessionName sts:TransitiveTagKeys",
    SetBy.NOBODY: """
        aws:VpcSourceIp aws:SourceVpc aws:SourceVpce aws:PrincipalOrgID aws:ResourceOrgID aws:SourceArn
        aws:SourceAccount aws:SourceIdentity sts:SourceIdentity aws:CalledVia iam:ResourceTag
    """,
}
# By their normal names; those that end with a slash go on with the name of a tag.
CONDITION_KEYS: Mapping[str, SetBy] = {
    key.lower(): setter for setter, keys in _KEYS.items() for key in keys.split()
}
# Those that requests here may have, as AWS writes them.
WRITTEN = tuple(
    key for setter, keys in _KEYS.items() if setter is not SetBy.NOBODY for key in keys.split()
)
# Claims of a web identity token, named "<issuer>:<claim>"; an issuer is a host name, maybe with
# a path.
CLAIMS = ("sub", "aud", "oaud", "azp", "amr", "email", "groups")


def is_known_key(key: str) -> bool:
    """Whether policies may use the condition key, in any case of letters."""
    return setter_of(key) is not None


def setter_of(key: str) -> SetBy | None:
    """None: there is no such key."""
    head, slash, tag = normal_key(key).partition("/")
    if not slash or tag:
        found = CONDITION_KEYS.get(head + slash)
        if found is not None:
            return found
    issuer, colon, claim = key.rpartition(":")
    is_claim = bool(colon) and claim in CLAIMS and ("." in issuer or issuer.lower() == "jwt")
    return SetBy.STS if is_claim else None
