"""Stores a generated world in a node through the public APIs, and keeps the callers' credentials."""

import base64
import json
import time

from botocore.credentials import Credentials
from cryptography.hazmat.primitives.hashes import SHA1
from cryptography.hazmat.primitives.twofactor.hotp import HOTP

from tests.authorization.generator import READ_KEYS
from tests.authorization.model import DEFAULT_ACCOUNT, Policy
from tests.authorization.server import ROOT

ADMINISTRATOR = "arn:aws:iam::aws:policy/AdministratorAccess"
MFA_STEP_S = 30


class Deployment:
    def __init__(self, server):
        self.server = server
        self.credentials = {}  # by caller
        self._mfa_devices = {}  # by user
        self._account_ids = {}  # by name, on the first node
        self.create_accounts()

    def create_accounts(self):
        server = self.server
        self.owners = dict([(DEFAULT_ACCOUNT, ROOT), *map(self._create_account, ("east", "west"))])
        # An administrator of a further account opens each role's first sessions, so that every role has callers.
        self._issuer_account, owner = self._create_account("issuer")
        name = {"UserName": "issuer"}
        server.query(owner, "iam", "CreateUser", **name).checked()
        server.query(owner, "iam", "AttachUserPolicy", **name, PolicyArn=ADMINISTRATOR).checked()
        self._issuer = server.query(owner, "iam", "CreateAccessKey", **name).credentials()

    def _create_account(self, name):
        made = self.server.admin("/accounts", json.dumps({"name": name}).encode())
        first = self._account_ids.setdefault(name, made["account_id"])
        if first != made["account_id"]:
            self.server.account_ids[first] = made["account_id"]
        return first, Credentials(made["access_key"], made["secret_key"])

    def iam(self, account, action, **parameters):
        return self.server.query(self.owners[account], "iam", action, **parameters).checked()

    def change(self, identity, action, **parameters):
        """Calls an IAM action on a user, group or role. "{}" in the action stands for that word."""
        parameters[f"{identity.kind}Name"] = identity.name
        return self.iam(identity.account, action.format(identity.kind), **parameters)

    def create_identities(self, world):
        for policy in world.managed:
            self.iam(
                policy.account, "CreatePolicy", PolicyName=policy.name, PolicyDocument=policy.text
            )
        for identity in world.identities:
            self.create_identity(identity)

    def complete(self, world):
        """Stores the rest, except for the role sessions that depend on the generated policies."""
        for caller in world.callers:
            if not (caller.kind == "session" and caller.source):
                self.issue_credentials(caller)
        for bucket in world.buckets:
            if (
                self.server.s3(ROOT, "HEAD", f"/{bucket.name}").status == 404
            ):  # else it was restored
                self._create_bucket(bucket)
        for identity in world.identities:
            self.attach_policies(identity)
        for policy in world.resource_policies:
            self.save(policy)

    # ---- identities -----------------------------------------------------------------------------
    def create_identity(self, identity):
        """Creates it without its policies. A role trusts only the issuer."""
        parameters = {"Path": identity.path}
        if identity.team:
            parameters |= {"Tags.member.1.Key": "team", "Tags.member.1.Value": identity.team}
        if identity.kind == "Role":
            trust = {
                "Effect": "Allow",
                "Principal": {"AWS": self._issuer_account},
                "Action": "sts:AssumeRole",
            }
            parameters["AssumeRolePolicyDocument"] = Policy("trust", "", [trust]).text
        self.change(identity, "Create{}", **parameters)

    def attach_policies(self, identity):
        for policy in identity.policies:
            if policy.kind == "inline":
                self.save(policy)
            else:
                self.change(identity, "Attach{}Policy", PolicyArn=policy.arn)
        for group in identity.groups:
            self.change(identity, "AddUserToGroup", GroupName=group.name)
        if identity.boundary:
            self.change(
                identity, "Put{}PermissionsBoundary", PermissionsBoundary=identity.boundary.arn
            )

    def detach_policies(self, identity):
        for policy in identity.policies:
            if policy.kind == "inline":
                self.change(identity, "Delete{}Policy", PolicyName=policy.name)
            else:
                self.change(identity, "Detach{}Policy", PolicyArn=policy.arn)
        for group in identity.groups:
            self.change(identity, "RemoveUserFromGroup", GroupName=group.name)
        if identity.boundary:
            self.change(identity, "Delete{}PermissionsBoundary")

    def delete_identity(self, identity):
        self.detach_policies(identity)
        for caller, credentials in self.credentials.items():
            if caller.identity is identity and caller.kind == "key":
                self.change(identity, "DeleteAccessKey", AccessKeyId=credentials.access_key)
        if serial := self._mfa_devices.pop(identity, None):
            self.change(identity, "DeactivateMFADevice", SerialNumber=serial)
        self.change(identity, "Delete{}")

    def save(self, policy):
        """Stores the current statements of a policy."""
        holder, text = policy.holder, policy.text
        if policy.kind == "bucket":
            self.server.s3(ROOT, "PUT", f"/{holder.name}?policy", text.encode()).checked()
        elif policy.kind == "trust":
            self.change(holder, "UpdateAssumeRolePolicy", PolicyDocument=text)
        elif policy.kind == "inline":
            self.change(holder, "Put{}Policy", PolicyName=policy.name, PolicyDocument=text)
        else:
            self.iam(
                policy.account,
                "CreatePolicyVersion",
                PolicyArn=policy.arn,
                PolicyDocument=text,
                SetAsDefault="true",
            )
        policy.deleted.clear()

    # ---- buckets --------------------------------------------------------------------------------
    def _create_bucket(self, bucket):
        user, credentials = bucket.creator, self.owners[bucket.account]
        if user:
            credentials = next(v for k, v in self.credentials.items() if k.identity is user)
            self.change(user, "AttachUserPolicy", PolicyArn=ADMINISTRATOR)
        self.server.s3(credentials, "PUT", f"/{bucket.name}").checked()
        self.fill_bucket(bucket, credentials)
        if user:
            self.change(user, "DetachUserPolicy", PolicyArn=ADMINISTRATOR)

    def fill_bucket(self, bucket, credentials=ROOT):
        for key, team in READ_KEYS.items():
            headers = {"x-amz-tagging": f"team={team}"} if team else {}
            self.server.s3(credentials, "PUT", f"/{bucket.name}/{key}", b"data", headers).checked()

    # ---- credentials ----------------------------------------------------------------------------
    def issue_credentials(self, caller):
        issue = {
            "key": self._create_key,
            "token": self._get_token,
            "session": self._assume_role,
        }.get(caller.kind)
        self.credentials[caller] = issue(caller) if issue else self.owners.get(caller.account)

    def _create_key(self, caller):
        user = caller.identity
        key = self.change(user, "CreateAccessKey").credentials()
        if caller.state == "disabled":
            self.change(user, "UpdateAccessKey", AccessKeyId=key.access_key, Status="Inactive")
        restrictions = {}
        if caller.key_policy:
            restrictions["newPolicy"] = json.loads(caller.key_policy.text)
        if caller.state == "expired":
            restrictions["newExpiration"] = "2020-01-01T00:00:00Z"
        if restrictions:
            path = f"update-service-account?accessKey={key.access_key}"
            self.server.minio_admin(self.owners[user.account], "POST", path, restrictions).checked()
        return key

    def _get_token(self, caller):
        mfa = self._enable_mfa(caller.identity) if caller.has_mfa else {}
        return self.server.query(
            self.credentials[caller.source], "sts", "GetSessionToken", **mfa
        ).credentials()

    def _enable_mfa(self, user):
        """Gives the user an MFA device, and returns the parameters that authenticate with it once."""
        device = self.iam(user.account, "CreateVirtualMFADevice", VirtualMFADeviceName=user.name)
        serial = self._mfa_devices[user] = device.field("SerialNumber")
        codes = HOTP(
            base64.b32decode(base64.b64decode(device.field("Base32StringSeed"))), 6, SHA1()
        )
        for _ in range(2):  # the first code expires if a new step begins meanwhile
            step = int(time.time() // MFA_STEP_S)
            response = self.server.query(
                self.owners[user.account],
                "iam",
                "EnableMFADevice",
                UserName=user.name,
                SerialNumber=serial,
                AuthenticationCode1=codes.generate(step - 1),
                AuthenticationCode2=codes.generate(step),
            )
            if response.status == 200:
                break
        response.checked()
        return {"SerialNumber": serial, "TokenCode": codes.generate(step + 1)}

    def _assume_role(self, caller):
        parameters = {"RoleArn": caller.identity.arn, "RoleSessionName": caller.session_name}
        for policy in caller.session_policies:
            if policy.kind == "managed":
                parameters["PolicyArns.member.1.arn"] = policy.arn
            else:
                parameters["Policy"] = policy.text
        source = self.credentials[caller.source] if caller.source else self._issuer
        return self.server.query(source, "sts", "AssumeRole", **parameters).credentials()
