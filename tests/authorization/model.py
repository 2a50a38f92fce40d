"""Identities, policies, callers and requests as plain data."""

import json
from dataclasses import dataclass, field

DEFAULT_ACCOUNT = "000000000000"


def account_arn(account):
    return f"arn:aws:iam::{account}:root"


@dataclass(eq=False)
class Policy:
    kind: str  # inline, managed, bucket, trust, session or key
    name: str
    statements: list
    holder: Identity | Bucket | None = None
    account: str = ""  # of a managed policy
    # ARNs of the principals that were deleted since the policy was saved.
    deleted: set = field(default_factory=set)

    @property
    def arn(self):
        return f"arn:aws:iam::{self.account}:policy/{self.name}"

    @property
    def text(self):
        document = {"Version": "2012-10-17", "Statement": self.statements}
        return json.dumps(document, separators=(",", ":"))


@dataclass(eq=False)
class Identity:
    kind: str  # User, Group or Role, as in the names of IAM's actions
    account: str
    name: str
    path: str = "/"
    team: str | None = None  # the value of the tag `team`
    policies: list = field(default_factory=list)
    groups: list = field(default_factory=list)
    boundary: Policy | None = None
    policy: Policy | None = None  # a role's trust policy

    @property
    def arn(self):
        return f"arn:aws:iam::{self.account}:{self.kind.lower()}{self.path}{self.name}"

    def session_arn(self, name):
        return f"arn:aws:sts::{self.account}:assumed-role/{self.name}/{name}"


@dataclass(eq=False)
class Bucket:
    account: str
    name: str
    creator: Identity | None = None  # None for the account's owner
    policy: Policy | None = None

    @property
    def arn(self):
        return f"arn:aws:s3:::{self.name}"


@dataclass(frozen=True)
class SignIn:
    """The managed policies and the group that one token, or its client's role policy, gave a person."""

    policies: list
    group: str


@dataclass(eq=False)
class LdapEntry:
    """A user or a group as the LDAP server has it now, with the managed policies that its DN is mapped to."""

    dn: str
    policies: list = field(default_factory=list)
    groups: list = field(default_factory=list)


@dataclass(eq=False)
class Person:
    """A user of an OpenID provider, or with `entry` of the LDAP server. `holder` is the IAM user with their keys."""

    subject: str
    client: str
    holder: Identity
    sign_ins: list = field(default_factory=list)
    entry: LdapEntry | None = None


@dataclass(eq=False)
class Caller:
    """One set of credentials."""

    # root, owner, anonymous, key, token (from GetSessionToken), session (of a role), or a person's sign-in or own key
    kind: str
    account: str | None = None
    identity: Identity | None = None
    source: Caller | None = None  # the caller that requested these temporary credentials
    session_name: str = ""
    session_policies: list = field(default_factory=list)
    key_policy: Policy | None = None
    has_mfa: bool = False
    state: str = "active"  # or disabled, expired, deleted
    person: Person | None = None
    sign_in_number: int = 0  # of the sign-in that issued or created it

    @property
    def arn(self):
        if self.kind == "session":
            return self.identity.session_arn(self.session_name)
        return self.identity.arn if self.identity else self.account and account_arn(self.account)

    @property
    def identity_policies(self):
        holders = [self.identity, *self.identity.groups] if self.identity else []
        return [policy for holder in holders for policy in holder.policies]

    @property
    def boundaries(self):
        return [self.identity.boundary] if self.identity and self.identity.boundary else []

    @property
    def key_policies(self):
        return [self.key_policy] if self.key_policy else []

    def __str__(self):
        team = self.identity and self.identity.team
        text = f"{self.kind} {self.arn} ({self.state}, MFA: {self.has_mfa}, team: {team})"
        return f"{text} from {self.source}" if self.source else text


@dataclass(frozen=True)
class Access:
    """One action on one resource. `context` has the condition keys that the request's parameters set."""

    action: str
    target: Bucket | Identity
    key: str = ""
    context: dict = field(default_factory=dict)

    @property
    def resource(self):
        return f"{self.target.arn}/{self.key}" if self.key else self.target.arn


@dataclass(eq=False)
class Request:
    """An API call, which must succeed if and only if all of `needs` are allowed."""

    caller: Caller
    operation: str
    needs: list
    # The other keys of a DeleteObjects request, which must not affect the result for this one.
    other_keys: tuple = ()


@dataclass
class World:
    accounts: list
    managed: list = field(default_factory=list)
    groups: list = field(default_factory=list)
    users: list = field(default_factory=list)
    roles: list = field(default_factory=list)
    buckets: list = field(default_factory=list)
    callers: list = field(default_factory=list)

    @property
    def identities(self):
        return self.groups + self.users + self.roles

    @property
    def resource_policies(self):
        return [each.policy for each in self.buckets + self.roles]

    @property
    def editable_policies(self):
        inline = [p for each in self.identities for p in each.policies if p.kind == "inline"]
        return self.managed + inline + self.resource_policies
