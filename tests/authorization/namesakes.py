"""Generates histories in which accounts and users are created, granted rights, deleted and created again.

The reference is a set for each incarnation: it may use what was granted to it while it exists, and nothing else.
"""

import itertools
import json
import random
from dataclasses import dataclass, field
from unittest import mock

from botocore.credentials import Credentials

from iam.model import canonical_id
from node.base.model.archives import pack_archive
from tests.authorization.model import DEFAULT_ACCOUNT
from tests.authorization.server import ROOT

_OBJECT_WRITER = {"x-amz-object-ownership": "ObjectWriter"}


class InheritedRight(AssertionError):
    pass


@dataclass(eq=False)
class Incarnation:
    kind: str
    name: str
    arn: str
    canonical_id: str
    key: Credentials
    session: Credentials
    rights: set = field(default_factory=set)  # probes
    undo: list = field(default_factory=list)  # the IAM calls that DeleteUser needs first


def format_policy(action, resource=None, **more):
    statement = {"Effect": "Allow", "Action": action, **more}
    if resource:
        statement["Resource"] = f"arn:aws:s3:::{resource}"
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


class History:
    def __init__(self, server, seed):
        self.server, self.random, self.prefix = server, random.Random(seed), f"seed{seed}"
        self.numbers = itertools.count()
        self.live, self.past, self.probes, self.steps = {}, [], [], []
        self.drop = self.create_bucket(ROOT)
        policy = format_policy("s3:PutObject", f"{self.drop}/*", Principal="*")
        server.s3(ROOT, "PUT", f"/{self.drop}?policy", policy.encode()).checked()

    def run(self, rounds):
        """Each round ends one incarnation of a name and starts the next, of any kind and in either letter case."""
        for number in range(rounds):
            slot = self.random.choice(("ann", "ann", "bob"))
            name = f"{self.random.choice((slot, slot, slot.title()))}-{self.prefix}"
            is_first = slot not in self.live
            if not is_first:
                self.delete(self.live.pop(slot))
            kind = "account" if (number + self.random.randrange(3)) % 3 else "user"
            if is_first and self.random.random() < 0.5:
                subject = self.create_as_earlier_release(kind, name)
            else:
                subject = self.create(kind, name)
            self.live[slot] = subject
            for grant in self.random.sample(self.list_grants(subject), 4):
                self.steps.append(f"{grant.__name__} for {name}")
                probe = grant(subject)
                subject.rights.add(probe)
                self.probes.append(probe)
            self.check(subject, subject.rights)
        for subject in self.past:
            self.check(subject, set())

    def check(self, subject, expected):
        for credentials in (subject.key, subject.session):
            found = {probe for probe in self.probes if self.is_allowed(credentials, *probe)}
            if found - expected:
                raise InheritedRight(f"{subject.name} has {found - expected} after {self.steps}")
            assert found == expected, self.steps

    def is_allowed(self, credentials, method, target):
        if method == "AssumeRole":
            response = self.server.query(
                credentials, "sts", method, RoleArn=target, RoleSessionName="probe"
            )
        else:
            response = self.server.s3(credentials, method, target)
        assert response.status in (200, 400, 403), response
        return response.status == 200

    def iam(self, action, **parameters):
        return self.server.query(ROOT, "iam", action, **parameters).checked()

    def new_name(self):
        return f"{self.prefix}-{next(self.numbers)}"

    # ---- creation and deletion ------------------------------------------------------------------
    def create(self, kind, name):
        if kind == "account":
            made = self.server.admin("/accounts", {"name": name})
            arn, owner = f"arn:aws:iam::{made['account_id']}:root", made["id"]
            key = Credentials(made["access_key"], made["secret_key"])
            self.steps.append(f"account {name}")
        else:
            # The key's id is reused too.
            key = Credentials(name, f"secret-of-{self.new_name()}")
            way = self.random.choice(
                (self.by_iam, self.by_admin, self.by_mc, self.by_file, self.by_import)
            )
            way(name, key)
            self.steps.append(f"user {name} {way.__name__}")
            users = self.server.admin_as(ROOT, "GET", "/users").json()["users"]
            owner = next(each["canonical_id"] for each in users if each["name"] == name)
            arn = f"arn:aws:iam::{DEFAULT_ACCOUNT}:user/{name}"
        session = self.server.query(key, "sts", "GetSessionToken").credentials()
        return Incarnation(kind, name, arn, owner, key, session)

    def create_as_earlier_release(self, kind, name):
        """Earlier releases made the name itself the owner name."""
        with (
            mock.patch("iam.accounts.unique_account_owner_name", lambda name, *_: name),
            mock.patch("iam.ids.unique_owner_name", lambda user: user.name),
        ):
            subject = self.create(kind, name)
        assert subject.canonical_id == canonical_id(name)
        return subject

    def by_iam(self, name, key):
        self.iam("CreateUser", UserName=name)
        self.server.admin(f"/users/{name}/keys", {"access_key": name, "secret_key": key.secret_key})

    def by_admin(self, name, key):
        given = {"access_key": name, "secret_key": key.secret_key}
        self.server.admin("/users", {"name": name, "key": given})

    def by_mc(self, name, key):
        body = {"secretKey": key.secret_key, "status": "enabled"}
        self.server.minio_admin(ROOT, "PUT", f"add-user?accessKey={name}", body).checked()

    def by_file(self, name, key):
        user = {"keys": [{"id": name, "secret": key.secret_key}]}
        self.server.admin("/identities/apply", {"users": {name: user}})

    def by_import(self, name, key):
        empty = [
            "policies",
            "groups",
            "svcaccts",
            "user_mappings",
            "group_mappings",
            "stsuser_mappings",
        ]
        files = {each: {} for each in empty} | {"users": {name: {"secretKey": key.secret_key}}}
        archive = pack_archive({f"iam-assets/{n}.json": json.dumps(v) for n, v in files.items()})
        self.server.minio_admin(ROOT, "PUT", "import-iam-v2", archive).checked()

    def delete(self, subject):
        name, server = subject.name, self.server
        way = self.random.choice(("iam", "admin", "mc", "rename")) if subject.kind == "user" else ""
        self.steps.append(f"delete {name} {way}")
        if way == "rename":
            self.iam("UpdateUser", UserName=name, NewUserName=(name := self.new_name()))
        if way == "iam":
            for action, parameters in (*subject.undo, ("DeleteAccessKey", {"AccessKeyId": name})):
                self.iam(action, UserName=name, **parameters)
            self.iam("DeleteUser", UserName=name)
        elif way == "mc":
            server.minio_admin(ROOT, "DELETE", f"remove-user?accessKey={name}").checked()
        else:
            server.admin_as(ROOT, "DELETE", f"/{subject.kind}s/{name}").checked()
        self.past.append(subject)
        for method, target in subject.rights:  # nothing is lost
            assert self.is_allowed(ROOT, method, target)

    # ---- grants, each of which returns its probe ------------------------------------------------
    def list_grants(self, subject):
        common = [self.own_object, self.acl, self.bucket_policy, self.trust_policy]
        if subject.kind == "account":
            return [*common, self.own_bucket, self.own_upload]
        return [*common, self.group, self.attachment, self.inline_policy]

    def create_bucket(self, credentials):
        bucket = self.new_name()
        self.server.s3(credentials, "PUT", f"/{bucket}", headers=_OBJECT_WRITER).checked()
        return bucket

    def put_object(self, credentials, bucket, headers=None):
        path = f"{bucket}/{self.new_name()}"
        self.server.s3(credentials, "PUT", f"/{path}", b"data", headers).checked()
        return path

    def own_object(self, subject):
        return "GET", "/" + self.put_object(subject.key, self.drop)

    def own_bucket(self, subject):
        return "GET", "/" + self.create_bucket(subject.key)

    def own_upload(self, subject):
        path = f"/{self.create_bucket(subject.key)}/key"
        upload = self.server.s3(subject.key, "POST", f"{path}?uploads").checked().field("UploadId")
        return "GET", f"{path}?uploadId={upload}"

    def acl(self, subject):
        grant = {"x-amz-grant-read": f'id="{subject.canonical_id}"'}
        return "GET", "/" + self.put_object(ROOT, self.drop, grant)

    def bucket_policy(self, subject):
        bucket = self.create_bucket(ROOT)
        principal = self.random.choice(
            ({"AWS": subject.arn}, {"CanonicalUser": subject.canonical_id})
        )
        policy = format_policy("s3:ListBucket", bucket, Principal=principal)
        self.server.s3(ROOT, "PUT", f"/{bucket}?policy", policy.encode()).checked()
        return "GET", f"/{bucket}"

    def trust_policy(self, subject):
        trust = format_policy("sts:AssumeRole", Principal={"AWS": subject.arn})
        made = self.iam("CreateRole", RoleName=self.new_name(), AssumeRolePolicyDocument=trust)
        return "AssumeRole", made.field("Arn")

    def new_object_with_policy(self):
        path = self.put_object(ROOT, self.drop)
        return ("GET", f"/{path}"), format_policy("s3:GetObject", path)

    def group(self, subject):
        probe, policy = self.new_object_with_policy()
        group = {"GroupName": self.new_name()}
        self.iam("CreateGroup", **group)
        self.iam("PutGroupPolicy", **group, PolicyName="read", PolicyDocument=policy)
        self.iam("AddUserToGroup", **group, UserName=subject.name)
        subject.undo.append(("RemoveUserFromGroup", group))
        return probe

    def attachment(self, subject):
        probe, policy = self.new_object_with_policy()
        made = self.iam("CreatePolicy", PolicyName=self.new_name(), PolicyDocument=policy)
        arn = {"PolicyArn": made.field("Arn")}
        self.iam("AttachUserPolicy", UserName=subject.name, **arn)
        subject.undo.append(("DetachUserPolicy", arn))
        return probe

    def inline_policy(self, subject):
        probe, policy = self.new_object_with_policy()
        name = {"PolicyName": self.new_name()}
        self.iam("PutUserPolicy", UserName=subject.name, **name, PolicyDocument=policy)
        subject.undo.append(("DeleteUserPolicy", name))
        return probe
