"""Generates identities, policies and requests from a seed. Names come from short lists, so that they often match."""

import itertools
import random
from collections import defaultdict

from tests.authorization.model import (
    Access,
    Bucket,
    Caller,
    Identity,
    Policy,
    Request,
    World,
    account_arn,
)
from tests.authorization.reference import POLICY_ACTIONS, decide, decide_request

USERS = ("ann", "anna", "bob")  # in every account
ROLES = ("ann", "deploy")
SESSIONS = ("bob", "job")
TEAMS = ("red", "blue")
FOLDERS = ("public/", "Public/", "private/", "home/ann/", "home/bob/", "red/")
# Requests change other keys than they read, so their order does not matter.
READ_KEYS = {
    f"{folder}a.txt": team for folder, team in zip(FOLDERS, (*TEAMS, None) * 2, strict=True)
}
WRITE_KEYS = [f"{folder}b.txt" for folder in FOLDERS]

PLAIN_KEY_PATTERNS = ("*", "*", "public/*", "p*", "home/*", "*/a.txt", "private/?.txt", "red/b.txt")
KEY_PATTERNS = (*PLAIN_KEY_PATTERNS, "*", "home/${aws:username}/*", "${aws:PrincipalTag/team}/*")
OBJECT_ACTIONS = ("s3:GetObject", "s3:PutObject", "s3:DeleteObject")
S3_ACTIONS = (
    *OBJECT_ACTIONS,
    *POLICY_ACTIONS,
    "s3:ListBucket",
    "s3:*",
    "s3:*",
    "s3:Get*",
    "s3:List*",
    "s3:*Object",
    "s3:???Object",
    "s3:deleteobject",
)
IAM_OPERATIONS = ("GetUser", "ListAccessKeys", "UntagUser")
OTHER_ACTIONS = ("*", "sts:AssumeRole", "sts:*", "iam:*", "iam:*User", "iam:ListAccessKeys")
OPERATION_WEIGHTS = {
    "GetObject": 4,
    "HeadObject": 1,
    "PutObject": 3,
    "DeleteObject": 2,
    "DeleteObjects": 2,
    "CopyObject": 3,
    "ListObjectsV2": 3,
    "GetBucketPolicy": 1,
    "PutBucketPolicy": 0.5,
    "DeleteBucketPolicy": 0.5,
    "AssumeRole": 6,
    **dict.fromkeys(IAM_OPERATIONS, 0.7),
}


def assume_role_access(role, session_name, external_id=None):
    context = {"sts:RoleSessionName": session_name, "sts:ExternalId": external_id}
    return Access("sts:AssumeRole", role, context=context)


def _is_listed_as_exempt(request):
    policy = request.needs[0].target.policy
    lists = [each.get("NotPrincipal") for each in policy.statements] if policy else []
    return any(request.caller.arn in each["AWS"] for each in lists if each)


class Generator(random.Random):
    """Builds `world` for the given account ids, of which the first is the default account."""

    def __init__(self, seed, accounts):
        super().__init__(seed)
        self.world = World(accounts)
        self._add_identities_and_buckets()
        self._add_policies()
        self._add_callers()

    def chance(self, probability):
        return self.random() < probability

    def some(self, items, most=2):
        return list(dict.fromkeys(self.choices(items, k=self.randint(1, most))))

    def element(self, items, most=2):
        """Returns some items as a policy element, in which a single value need not be a list."""
        chosen = self.some(items, most)
        return chosen[0] if len(chosen) == 1 and self.chance(0.5) else chosen

    def near(self, account, items):
        """Chooses an item, more often one of the account."""
        return self.choices(items, [3 if each.account == account else 1 for each in items])[0]

    # ---- identities -----------------------------------------------------------------------------
    def _add_identities_and_buckets(self):
        world = self.world
        for number, account in enumerate(world.accounts):
            groups = [Identity("Group", account, name) for name in ("staff", "guests")]
            world.groups += groups
            world.users += [
                Identity("User", account, name, groups=self.sample(groups, self.randint(0, 2)))
                for name in USERS
            ]
            world.roles += [Identity("Role", account, name) for name in ROLES]
            creator = self.choice([None, world.users[-1]]) if number else None
            world.buckets.append(Bucket(account, f"data-{number}", creator))
        world.buckets.append(Bucket(world.accounts[0], "data-00", creator=world.users[0]))
        for identity in world.users + world.roles:
            identity.path = self.choice(["/", "/", "/unit/"])
            identity.team = self.choice([*TEAMS, None])

    def _add_policies(self):
        world = self.world
        for account, name in itertools.product(world.accounts, ("first", "second", "third")):
            world.managed.append(self._fill(Policy("managed", name, [], account=account), 2, 4))
        for identity in world.identities:
            if self.chance(0.6):
                identity.policies.append(self._fill(Policy("inline", "own", [], identity), 1, 3))
            if self.chance(0.4):
                identity.policies.append(self._managed_policy(identity.account))
            if identity.kind != "Group" and self.chance(0.3):
                identity.boundary = self._managed_policy(identity.account)
        for bucket in world.buckets:
            bucket.policy = self._fill(Policy("bucket", bucket.name, [], bucket), 4, 9)
        for role in world.roles:
            role.policy = self._fill(Policy("trust", role.name, [], role), 2, 5)

    def _managed_policy(self, account):
        return self.choice([each for each in self.world.managed if each.account == account])

    def _add_callers(self):
        world, callers = self.world, self.world.callers
        callers += [Caller("anonymous"), Caller("root", world.accounts[0])]
        callers += [Caller("owner", account) for account in world.accounts[1:]]
        for user in world.users:
            key = Caller("key", user.account, user)
            callers.append(key)
            if self.chance(0.5):
                callers.append(Caller("token", user.account, user, key, has_mfa=self.chance(0.5)))
            if self.chance(0.5):
                policy = self._fill(Policy("key", "key", []), 2, 4)
                restricted = Caller("key", user.account, user, key_policy=policy)
                callers.append(restricted)
                if self.chance(0.3):
                    callers.append(
                        Caller("token", user.account, user, restricted, key_policy=policy)
                    )
            if self.chance(0.3):
                callers.append(
                    Caller("key", user.account, user, state=self.choice(["disabled", "expired"]))
                )
        callers += [self.session(role, name) for role in world.roles for name in SESSIONS]
        # Sessions that the generated policies permit: those of users, and chained ones.
        for kind in ("key", "key", "session", "session"):
            permitted = [
                (role, name, source)
                for role, name, source in itertools.product(world.roles, SESSIONS, callers)
                if source.kind == kind and decide(source, assume_role_access(role, name)).allows
            ]
            if permitted:
                callers.append(self.session(*self.choice(permitted)))

    def session(self, role, name, source=None):
        policies = [self._fill(Policy("session", name, []), 1, 3)] if self.chance(0.4) else []
        if self.chance(0.2):
            policies.append(self._managed_policy(role.account))
        return Caller("session", role.account, role, source, name, policies)

    # ---- statements -----------------------------------------------------------------------------
    def _fill(self, policy, least, most):
        policy.statements = [self.statement(policy) for _ in range(self.randint(least, most))]
        return policy

    def statement(self, policy, effect=None, principal=None):
        """Returns a statement that is valid in the policy."""
        statement = {"Effect": effect or ("Deny" if self.chance(0.2) else "Allow")}
        is_deny = statement["Effect"] == "Deny"
        if policy.kind == "key":
            return statement | self._key_scope()
        if principal:
            statement["Principal"] = {"AWS": principal}
        elif policy.kind == "bucket" and is_deny and self.chance(0.35):
            statement["NotPrincipal"] = {"AWS": self._exempt_principals(policy.holder.account)}
        elif policy.kind in ("bucket", "trust"):
            statement["Principal"] = self._principal(policy)
        if policy.kind == "trust":
            statement["Action"] = self.element(["sts:AssumeRole"] * 4 + ["sts:*", "sts:TagSession"])
        elif policy.kind == "bucket":
            statement |= self._bucket_scope(policy.holder)
        else:
            statement |= self._identity_scope()
        if self.chance(0.6 if is_deny else 0.3):
            statement["Condition"] = self._condition(policy)
        return statement

    def _principal(self, policy):
        if self.chance(0.15):
            return "*" if policy.kind == "bucket" and self.chance(0.5) else {"AWS": "*"}
        world, account = self.world, policy.holder.account
        users = [self.near(account, world.users).arn for _ in range(3)]
        roles = [self.near(account, world.roles).arn for _ in range(2)]
        session = self.near(account, world.roles).session_arn(self.choice(SESSIONS))
        accounts = [self.choice(world.accounts), account_arn(self.choice(world.accounts))]
        return {"AWS": self.element([*users, *roles, session, *accounts], 3)}

    def _exempt_principals(self, account):
        """Always lists the account too, because AWS leaves open what happens without it."""
        arns = []
        for _ in range(self.randint(1, 8)):
            identity = self.near(account, self.world.users + self.world.roles)
            arns += [identity.arn, account_arn(identity.account)]
            if identity.kind == "Role":
                arns.append(identity.session_arn(self.choice(SESSIONS)))
        return list(dict.fromkeys(arns))

    def _maybe_negated(self, name):
        return f"Not{name}" if self.chance(0.15) else name

    def _bucket_scope(self, bucket):
        # AWS refuses an action that applies to none of the resources, so both kinds are always listed.
        objects = [f"{bucket.arn}/{pattern}" for pattern in self.some(KEY_PATTERNS)]
        return {
            self._maybe_negated("Action"): self.element(S3_ACTIONS, 3),
            self._maybe_negated("Resource"): [bucket.arn, *objects],
        }

    def _identity_scope(self):
        world = self.world
        buckets = [self.choice(world.buckets).arn, "arn:aws:s3:::data-?", "arn:aws:s3:::*"]
        resources = ["*", "*", *buckets, *(f"{arn}/{self.choice(KEY_PATTERNS)}" for arn in buckets)]
        actions = S3_ACTIONS
        if self.chance(0.35):
            actions = OTHER_ACTIONS
            resources = ["*", "*", "arn:aws:iam::*:user/${aws:username}", "arn:aws:iam::*:role/*"]
            resources += ["arn:aws:iam::*:user/unit/*", self.choice(world.users + world.roles).arn]
        return {
            self._maybe_negated("Action"): self.element(actions, 3),
            self._maybe_negated("Resource"): self.element(resources, 3),
        }

    def _key_scope(self):
        """A key's policy is in MinIO's dialect. These statements mean the same there as at AWS."""
        bucket = self.choice([self.choice(self.world.buckets).arn, "arn:aws:s3:::data-*"])
        if self.chance(0.25):
            return {"Action": ["s3:ListBucket"], "Resource": [bucket]}
        resources = [f"{bucket}/{pattern}" for pattern in self.some(PLAIN_KEY_PATTERNS)]
        return {"Action": self.some(OBJECT_ACTIONS, 3), "Resource": resources}

    def _condition(self, policy):
        world, booleans = self.world, ["true", "false"]
        equals, like = ["StringEquals", "StringNotEquals"], ["StringLike", "StringNotLike"]
        arns = [self.choice(world.users).arn, self.choice(world.roles).arn]
        tests = [
            ("aws:username", equals + like, [*USERS, "an*", "BOB"]),
            ("aws:username", [f"{each}IgnoreCase" for each in equals], ["Ann", "BOB"]),
            (
                "aws:PrincipalArn",
                ["ArnLike", "ArnNotLike"],
                [*arns, "arn:aws:iam::*:role/*", "arn:aws:iam::*:user/unit/*"],
            ),
            ("aws:PrincipalAccount", equals, world.accounts),
            ("aws:ResourceAccount", equals, [*world.accounts, "${aws:PrincipalAccount}"]),
            ("aws:PrincipalType", equals, ["User", "AssumedRole", "Account", "Anonymous"]),
            ("aws:PrincipalTag/team", equals, TEAMS),
            ("aws:MultiFactorAuthPresent", ["Bool"], [self.choice(booleans)]),
            ("aws:MultiFactorAuthAge", ["NumericLessThan"], ["86400"]),
            ("aws:SecureTransport", ["Bool"], [self.choice(booleans)]),
            ("aws:SourceIp", ["IpAddress", "NotIpAddress"], ["127.0.0.0/8", "192.0.2.0/24"]),
        ]
        if policy.kind != "trust":
            tests += [
                ("s3:prefix", like, ["public/", "p*", "home/${aws:username}/*"]),
                ("s3:ExistingObjectTag/team", equals, [*TEAMS, "${aws:PrincipalTag/team}"]),
            ]
        if policy.kind != "bucket":
            tests += [
                ("sts:ExternalId", equals, TEAMS),
                ("sts:RoleSessionName", equals, [*SESSIONS, "${aws:username}"]),
            ]
        condition = defaultdict(dict)
        for key, operators, values in self.sample(tests, self.choice([1, 1, 2])):
            if self.chance(0.1):
                condition["Null"][key] = self.choice(booleans)
            else:
                operator = self.choice(operators) + ("IfExists" if self.chance(0.2) else "")
                condition[operator][key.lower() if self.chance(0.1) else key] = self.element(values)
        return dict(condition)

    # ---- requests -------------------------------------------------------------------------------
    def requests(self, count, callers=None):
        """Half of the requests are random. The rest are spread evenly over the rules, so that rare rules occur."""
        candidates = [
            self._request(self.choice(callers or self.world.callers)) for _ in range(4 * count)
        ]
        by_rule = defaultdict(list)
        for request in candidates[count // 2 :]:
            by_rule[decide_request(request), _is_listed_as_exempt(request)].append(request)
        spread = [each for row in itertools.zip_longest(*by_rule.values()) for each in row if each]
        return candidates[: count // 2] + spread[: count // 2]

    def _request(self, caller):
        world = self.world
        (operation,) = self.choices(list(OPERATION_WEIGHTS), OPERATION_WEIGHTS.values())
        if caller.kind == "anonymous" and operation in ("AssumeRole", *IAM_OPERATIONS):
            operation = "GetObject"
        bucket = self.near(caller.account, world.buckets)
        key, *other_keys = self.sample(WRITE_KEYS, 3)
        match operation:
            case "GetObject" | "HeadObject":
                needs = [self._read_access(caller)]
            case "PutObject" | "DeleteObject":
                needs = [Access(f"s3:{operation}", bucket, key)]
            case "CopyObject":
                needs = [Access("s3:PutObject", bucket, key), self._read_access(caller)]
            case "DeleteObjects":
                return Request(
                    caller, operation, [Access("s3:DeleteObject", bucket, key)], tuple(other_keys)
                )
            case "ListObjectsV2":
                needs = [
                    Access("s3:ListBucket", bucket, context={"s3:prefix": self.choice(FOLDERS)})
                ]
            case "AssumeRole":
                role = self.near(caller.account, world.roles)
                needs = [
                    assume_role_access(role, self.choice(SESSIONS), self.choice([*TEAMS, None]))
                ]
            case _ if operation in IAM_OPERATIONS:
                user = self.choice([each for each in world.users if each.account == caller.account])
                needs = [Access(f"iam:{operation}", user)]
            case _:
                needs = [Access(f"s3:{operation}", bucket)]
        return Request(caller, operation, needs)

    def _read_access(self, caller):
        key, team = self.choice(list(READ_KEYS.items()))
        bucket = self.near(caller.account, self.world.buckets)
        return Access("s3:GetObject", bucket, key, {"s3:ExistingObjectTag/team": team})
