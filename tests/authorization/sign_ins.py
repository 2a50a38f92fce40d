"""Adds people who sign in through a real OpenID provider, and their own access keys, to a seed's world."""

import base64
import hashlib
import json

from tests.authorization.comparison import Comparison, WrongDecision
from tests.authorization.generator import KEY_PATTERNS, TEAMS, Generator
from tests.authorization.model import DEFAULT_ACCOUNT, Caller, Identity, Person, Policy, SignIn
from tests.authorization.reference import may_sign_in
from tests.authorization.server import run_server

CLAIM_CLIENT, ROLE_CLIENT = "by-claim", "by-role"
ROLE_POLICIES = ("first", "third")
ROLE_ARN = "arn:minio:iam:::role/" + base64.urlsafe_b64encode(
    hashlib.sha1(ROLE_CLIENT.encode()).digest()
).decode().rstrip("=")


class PersonGenerator(Generator):
    def own_policies(self):
        return [each for each in self.world.managed if each.account == DEFAULT_ACCOUNT]

    def narrowing_policy(self):
        return self._fill(Policy("key", "key", []), 2, 4)


class SignInGenerator(PersonGenerator):
    """Its policies also test the claims of a token."""

    def _condition(self, policy):
        if self.chance(0.6):
            return super()._condition(policy)
        key, values = self.choice([("jwt:sub", ["ann", "bob"]), ("jwt:groups", TEAMS)])
        return {self.choice(["StringEquals", "StringNotEquals"]): {key: self.element(values)}}

    def _identity_scope(self):
        if self.chance(0.85):
            return super()._identity_scope()
        folder = self.choice(["home/${jwt:sub}/*", "${jwt:groups}/*", *KEY_PATTERNS[:2]])
        return {"Action": "s3:*Object", "Resource": f"arn:aws:s3:::*/{folder}"}


class SignIns:
    """The sessions and keys of the people of any provider."""

    def __init__(self, comparison):
        self._comparison = comparison
        self._generator, self._deployment = comparison.generator, comparison.deployment
        self.callers = []

    def issue(self, person, action, has_policy=True, **parameters):
        """Signs in, and adds a session and a key, each with and without a policy of its own."""
        generator, server = self._generator, self._deployment.server
        caller = Caller("own key", DEFAULT_ACCOUNT, person.holder, person=person)
        is_allowed = has_policy and may_sign_in(caller)
        for policy in (generator.narrowing_policy(), None):
            owner, text = self._deployment.owners[DEFAULT_ACCOUNT], policy and policy.text
            response = server.query(owner, "sts", action, Policy=text, **parameters)
            if (response.status == 200) != is_allowed:
                raise WrongDecision(f"the reference disagrees about a sign-in: {response}")
            if not is_allowed:
                return
            session = self._add(person, "sign-in", policy)
            self._deployment.credentials[session] = response.credentials()
        for policy in (generator.narrowing_policy(), None):
            self._create_key(person, session, policy)

    def _create_key(self, person, session, policy):
        credentials = self._deployment.credentials
        name = f"key-{len(self.callers)}"
        body = {"accessKey": name, "secretKey": f"{name}-secret"}
        body["policy"] = policy and json.loads(policy.text)
        server = self._deployment.server
        response = server.minio_admin(credentials[session], "PUT", "add-service-account", body)
        self._comparison.check_key_creation(session, response.status == 200)
        if response.status == 200:
            key = self._add(person, "own key", policy)
            credentials[key] = type(credentials[session])(name, body["secretKey"])

    def _add(self, person, kind, policy):
        caller = Caller(kind, DEFAULT_ACCOUNT, person.holder, key_policy=policy, person=person)
        caller.sign_in_number = len(person.sign_ins) - 1
        self.callers.append(caller)
        return caller

    def configure_holders(self):
        """Gives the users who hold the keys policies, boundaries and a place in the resource policies."""
        generator, deployment, world = self._generator, self._deployment, self._comparison.world
        for holder in dict.fromkeys(c.identity for c in self.callers if c.kind == "own key"):
            holder.policies = [generator.choice(generator.own_policies())]
            holder.boundary = generator.choice([None, *generator.own_policies()])
            deployment.attach_policies(holder)
            world.users.append(holder)
            for policy in world.resource_policies:
                policy.statements.append(generator.statement(policy, principal=holder.arn))
        for policy in world.resource_policies:
            deployment.save(policy)


class OpenIdSignIns(SignIns):
    def __init__(self, comparison, provider):
        super().__init__(comparison)
        self._provider = provider
        self.people = [
            Person(name, client, Identity("User", DEFAULT_ACCOUNT, self._derive_id(name)))
            for name, client in (("ann", CLAIM_CLIENT), ("bob", CLAIM_CLIENT), ("cy", ROLE_CLIENT))
        ]

    def _derive_id(self, subject):
        digest = hashlib.sha256(f"openid:{subject}:{self._provider.issuer}".encode()).digest()
        return base64.urlsafe_b64encode(digest).decode().rstrip("=")

    def sign_in(self, person):
        """Signs in with new claims."""
        generator = self._generator
        own = generator.own_policies()
        named, group = generator.some(own, 3), generator.choice(TEAMS)
        token = self._provider.token(
            person.client, person.subject, policy=[each.name for each in named], groups=[group]
        )
        by_role = person.client == ROLE_CLIENT
        granted = [each for each in own if each.name in ROLE_POLICIES] if by_role else named
        person.sign_ins.append(SignIn(granted, group))
        role = ROLE_ARN if by_role else None
        self.issue(person, "AssumeRoleWithWebIdentity", WebIdentityToken=token, RoleArn=role)


def check_sign_ins(seed, provider):
    """Returns the number of decisions by operation and rule, or raises WrongDecision."""
    common = {"config_url": provider.config_url}
    settings = {
        "claim": {**common, "client_id": CLAIM_CLIENT},
        "role": {**common, "client_id": ROLE_CLIENT, "role_policies": ROLE_POLICIES},
    }
    with run_server(HOLDFAST_OPENID_PROVIDERS=json.dumps(settings)) as server:
        comparison = Comparison(seed, server, SignInGenerator)
        comparison.deployment.create_identities(comparison.world)
        comparison.deployment.complete(comparison.world)
        sign_ins = OpenIdSignIns(comparison, provider)
        for step in ("the first sign-in", "a sign-in with other claims"):
            for person in sign_ins.people:
                sign_ins.sign_in(person)
            comparison.check_callers(step, sign_ins.callers)
        sign_ins.configure_holders()
        comparison.check_callers("changing the holders", sign_ins.callers)
    return comparison.counts
