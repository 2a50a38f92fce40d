"""Adds users of a real LDAP server, with mappings and their own access keys, to a seed's world."""

import hashlib
import json
from unittest import mock

from iam import ldap_users
from tests.authorization.comparison import Comparison, WrongDecision
from tests.authorization.generator import TEAMS
from tests.authorization.model import DEFAULT_ACCOUNT, Identity, LdapEntry, Person
from tests.authorization.server import ROOT, run_server
from tests.authorization.sign_ins import PersonGenerator, SignIns
from tests.servers.ldap_server import GROUPS, PASSWORD, PEOPLE
from tests.servers.process import until

NAMES = ("ann", "bob", "cy", "di")


class LdapGenerator(PersonGenerator):
    """Its policies also test the keys of LDAP users."""

    def _condition(self, policy):
        if self.chance(0.6):
            return super()._condition(policy)
        operator = self.choice(["StringEquals", "StringNotEquals"])
        if self.chance(0.5):
            quantifier = self.choice(["ForAnyValue", "ForAllValues"])
            groups = [f"cn={team},{GROUPS}" for team in TEAMS]
            return {f"{quantifier}:{operator}": {"ldap:groups": self.element(groups)}}
        dns = [f"uid={name},{PEOPLE}" for name in NAMES]
        key, values = self.choice([("ldap:username", list(NAMES)), ("ldap:user", dns)])
        return {operator: {key: self.element(values)}}

    def _identity_scope(self):
        if self.chance(0.85):
            return super()._identity_scope()
        return {"Action": "s3:*Object", "Resource": "arn:aws:s3:::*/home/${ldap:username}/*"}


class LdapSignIns(SignIns):
    def __init__(self, comparison, slapd):
        super().__init__(comparison)
        self._slapd = slapd
        self.groups = [LdapEntry(slapd.add_group(team)) for team in TEAMS]
        self.people = [self._add_person(name) for name in NAMES]

    def _add_person(self, name):
        dn = self._slapd.add_user(name)
        (uuid,) = self._slapd.read(dn, "entryUUID")
        holder = "ldap-" + hashlib.sha256(b"id " + uuid).hexdigest()[:32]
        return Person(name, "", Identity("User", DEFAULT_ACCOUNT, holder), entry=LdapEntry(dn))

    def sign_in(self, person):
        entry, typed = person.entry, self._generator.choice([str.lower, str.upper])(person.subject)
        has_policy = any(each.policies for each in (entry, *entry.groups))
        action = "AssumeRoleWithLDAPIdentity"
        self.issue(person, action, has_policy, LDAPUsername=typed, LDAPPassword=PASSWORD)

    def change_mappings(self):
        users = [("user", person.entry) for person in self.people]
        for kind, entry in (*users, *(("group", each) for each in self.groups)):
            old = entry.policies
            entry.policies = self._generator.some(self._generator.own_policies(), 2)
            if self._generator.chance(0.3):
                entry.policies = []
            for verb, these, others in (
                ("detach", old, entry.policies),
                ("attach", entry.policies, old),
            ):
                if names := [each.name for each in these if each not in others]:
                    body = {"policies": names, kind: entry.dn}
                    path = f"idp/ldap/policy/{verb}"
                    self._deployment.server.minio_admin(ROOT, "POST", path, body).checked()

    def change_groups(self):
        for person in self.people:
            person.entry.groups = [each for each in self.groups if self._generator.chance(0.5)]
        for group in self.groups:
            members = [each.entry.dn for each in self.people if group in each.entry.groups]
            self._slapd.modify(group.dn, "member", [self._slapd.admin_dn, *members])

    def end_access(self):
        removed, disabled, moved = ended = self._generator.sample(self.people, 3)
        self._slapd.remove_user(removed.entry.dn)
        self._slapd.disable_user(disabled.entry.dn)
        self._slapd.move_user(moved.entry.dn)
        for caller in self.callers:
            if caller.person in ended:
                caller.state = "disabled"

    def check_credentials(self):
        """Generated policies may deny so much that no request shows whether the credentials work."""
        for caller in self.callers:
            credentials = self._deployment.credentials[caller]
            response = self._deployment.server.query(credentials, "sts", "GetCallerIdentity")
            if (response.status == 200) != (caller.state == "active"):
                raise WrongDecision(f"the reference disagrees about {caller}: {response}")


def check_ldap_sign_ins(seed, slapd):
    """Returns the number of decisions by operation and rule, or raises WrongDecision. `slapd` must be empty."""
    rounds, iter_records = [], ldap_users.iter_records

    def count_rounds(directory, after=""):
        rounds.extend(() if after else (True,))
        return iter_records(directory, after)

    def wait_for_job():
        wanted = len(rounds) + 2  # the first has ended when the second begins
        until("the job to check every user", lambda: len(rounds) >= wanted)

    settings = {
        "HOLDFAST_LDAP": json.dumps(slapd.plain_config()),
        "HOLDFAST_LDAP_CHECK_INTERVAL": "1s",
    }
    with (
        mock.patch.object(ldap_users, "iter_records", count_rounds),
        run_server(**settings) as server,
    ):
        comparison = Comparison(seed, server, LdapGenerator)
        comparison.deployment.create_identities(comparison.world)
        comparison.deployment.complete(comparison.world)
        users = LdapSignIns(comparison, slapd)
        users.change_groups()
        users.change_mappings()
        for person in users.people:
            users.sign_in(person)
        comparison.check_callers("the first login", users.callers)
        users.change_mappings()
        comparison.check_callers("changing the mappings", users.callers)
        users.change_groups()
        wait_for_job()
        comparison.check_callers("changing the groups", users.callers)
        users.configure_holders()
        comparison.check_callers("changing the holders", users.callers)
        users.end_access()
        wait_for_job()
        comparison.check_callers("removing users", users.callers)
        users.check_credentials()
    return comparison.counts
