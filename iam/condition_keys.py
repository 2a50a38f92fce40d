"""The condition keys that a policy may use, and the component that sets each.

A key that no request has would silently decide a condition (a negated operator on it is always true), so unlisted
keys are rejected when a policy is written. Some listed keys refer to things that Holdfast lacks: VPCs,
organizations, services acting for a user. As in AWS, requests then do not have them; strict validation rejects a
Deny that depends on one.

Source: "AWS global condition context keys" in the IAM user guide; "Actions, resources, and condition keys" for
Amazon S3, IAM and STS in the service authorization reference.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from .patterns import normalize_condition_key


class KeySource(StrEnum):
    DECISION = "iam.decide"  # the principal and the resource's owner
    FACES = "node.api.s3.authorization.condition_keys, node.api.iam.api"  # any request
    S3 = "node.api.s3.authorization.condition_keys"
    QUERY = "node.api.iam.api"  # IAM, and STS where it concerns a role
    STS = "node.api.iam.handlers.sessions"
    NOBODY = ""


_KEYS = {
    KeySource.DECISION: """
        aws:username aws:userid aws:PrincipalArn aws:PrincipalType aws:PrincipalAccount aws:PrincipalIsAWSService
        aws:ResourceAccount aws:TokenIssueTime aws:MultiFactorAuthPresent aws:MultiFactorAuthAge aws:ViaAWSService
        aws:FederatedProvider aws:PrincipalTag/ ldap:user ldap:username ldap:groups
    """,
    KeySource.FACES: """
        aws:CurrentTime aws:EpochTime aws:SourceIp aws:SecureTransport aws:UserAgent aws:Referer aws:RequestedRegion
        aws:TagKeys aws:RequestTag/
    """,
    KeySource.S3: """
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
    KeySource.QUERY: """
        iam:PolicyARN iam:PassedToService iam:PermissionsBoundary iam:ResourceTag/ aws:ResourceTag/
    """,
    KeySource.STS: "sts:DurationSeconds sts:ExternalId sts:RoleSessionName sts:TransitiveTagKeys",
    KeySource.NOBODY: """
        aws:VpcSourceIp aws:SourceVpc aws:SourceVpce aws:PrincipalOrgID aws:ResourceOrgID aws:SourceArn
        aws:SourceAccount aws:SourceIdentity sts:SourceIdentity aws:CalledVia iam:ResourceTag
    """,
}
# By normalized name. A key that ends with a slash is followed by a tag name.
CONDITION_KEYS: Mapping[str, KeySource] = {
    key.lower(): setter for setter, keys in _KEYS.items() for key in keys.split()
}
# The keys that requests can have here, in AWS's spelling.
WRITTEN = tuple(
    key for setter, keys in _KEYS.items() if setter is not KeySource.NOBODY for key in keys.split()
)
# Claims of a web identity token, named "<issuer>:<claim>"; an issuer is a host name, maybe with
# a path.
CLAIMS = ("sub", "aud", "oaud", "azp", "amr", "email", "groups")
# Those of a `SignIn`, named "jwt:<claim>" as at MinIO.
_SIGN_IN = """
    sub iss aud azp amr upn name groups given_name family_name middle_name nickname preferred_username profile picture
    website email gender birthdate phone_number address scope client_id
"""
SIGN_IN_CLAIMS = tuple(_SIGN_IN.split())
# Any other prefix can be an issuer, because a host name such as "keycloak" needs no dot.
_NOT_ISSUERS = ("", "aws", "s3", "iam", "sts", "kms", "ldap", "saml", "holdfast")


def is_known_key(key: str) -> bool:
    """Returns whether policies may use the condition key, ignoring case."""
    return find_key_source(key) is not None


def find_key_source(key: str) -> KeySource | None:
    head, slash, tag = normalize_condition_key(key).partition("/")
    if not slash or tag:
        found = CONDITION_KEYS.get(head + slash)
        if found is not None:
            return found
    issuer, colon, claim = key.rpartition(":")
    if issuer.lower() == "jwt" and claim in SIGN_IN_CLAIMS:
        return KeySource.DECISION
    is_claim = bool(colon) and claim in CLAIMS and issuer.lower() not in _NOT_ISSUERS
    return KeySource.STS if is_claim else None


# Former names, kept for code that imports them.
setter_of = find_key_source
SetBy = KeySource
