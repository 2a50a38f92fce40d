"""Logins and the job that checks LDAP users again, against a server in memory and on virtual time."""

import asyncio
import random
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from iam import directory as ops
from iam import ldap_mappings, ldap_users, own_keys, policies
from iam.errors import AuthError, InvalidName, NodesTooOld
from iam.ldap_mappings import MappingKind, derive_mapping_name
from iam.ldap_users import LdapUser
from iam.model import AccessKey, Policy
from node.api.iam.local_client import LocalIamClient
from node.api.minio.policy_names import PolicyNames
from node.base import limits
from node.base.config.ldap import LdapConfig
from node.base.config.openid_providers import SignOnProvider
from node.base.errors import Unavailable
from node.runtime.guard.guard import Guard
from node.runtime.ldap.interface import LdapUnavailable, LdapUserRefused
from node.services.identity import ldap_check
from node.services.identity.ldap_check import LdapCheck
from node.services.identity.ldap_peers import LdapPeers, LdapState
from node.services.identity.ldap_service import LdapService, WrongLdapPassword
from node.services.identity.ldap_unconfigured import UnconfiguredLdapCheck
from node.services.identity.login_throttle import TooManyAttempts
from node.services.identity.service import IdentityService
from node.services.identity.sign_on import SignOnRules
from tests.fakes.virtual_time import SeededRng, run_virtual
from tests.unit.services.identity.identity_cluster import KEKS, IdentityCluster, change

INTERVAL_S, MAX_AGE_S = 300, 100_000
STAFF, WRITERS = "cn=staff,dc=a", "cn=writers,dc=a"
CHANGES = ("add", "disable", "enable", "group", "move", "rename", "outage")
OPENID = SignOnProvider(config_url="https://id.example", client_id="app")
READ, WRITE = "s3:GetObject", "s3:PutObject"


class MemoryServer:
    """`users` has the enabled entries by their unique ids."""

    def __init__(self):
        self.users, self.errors, self.groups = {}, {}, set()
        self.is_down, self.binds = False, 0
        self.after_search, self.useless_filter = None, ""

    def put(self, name, *groups, unique_id=None):
        user = LdapUser(
            dn=f"uid={name},dc=a",
            username=name,
            unique_id=unique_id or name,
            groups=(STAFF, *groups),
        )
        self.users[user.unique_id] = user
        return user

    @asynccontextmanager
    async def connect(self):
        if self.is_down:
            raise LdapUnavailable("ldap.example refused the connection")
        yield self

    async def find_user(self, username):
        return await self._find("username", username.lower())

    async def find_user_by_dn(self, dn):
        return await self._find("dn", dn)

    async def find_group(self, dn):
        if dn in self.errors:
            raise self.errors[dn]
        return dn if dn in self.groups else None

    async def find_entry(self, dn):
        return dn if any(user.dn == dn for user in self.users.values()) else None

    async def find_useless_filter(self):
        return self.useless_filter

    async def _find(self, attribute, value):
        found = next((u for u in self.users.values() if getattr(u, attribute) == value), None)
        if found and found.username in self.errors:
            raise self.errors[found.username]
        if hook := self.after_search:
            self.after_search = None
            await hook()
        return found

    async def check_password(self, user, password):
        self.binds += 1
        await asyncio.sleep(0.01)
        return password == "right"


def join(values, name, **settings):
    """`values` has the heartbeat values of the online nodes."""
    values[name] = {}
    heartbeats = SimpleNamespace(
        set_heartbeat_value=values[name].__setitem__,
        peer_heartbeat_value=lambda peer, value: values[peer].get(value, 0),
        online_peers=lambda: tuple(values.keys() - {name}),
    )
    config = LdapConfig(servers=(), lookup_dn="", user_bases=(), user_filter="(uid=%s)")
    return LdapPeers(replace(config, **settings), heartbeats, name, lambda: "abc")


class Site:
    """One node with LDAP. Members of STAFF may read, and members of WRITERS may write."""

    def __init__(self):
        self.cluster, self.server = IdentityCluster(1), MemoryServer()
        clock, rng, node = self.cluster.clock, SeededRng(), self.cluster.node(1)
        ldap = LdapService(self.server, MAX_AGE_S, Guard(clock, rng), clock)
        self.identity = IdentityService(
            "root-user", "root-password", "us-east-1", node.replica, KEKS, clock, rng, node.identity.key_usage,
            sign_on=SignOnRules({"_": OPENID}, naming=PolicyNames(False)), ldap=ldap,
        )  # fmt: skip
        self.iam = LocalIamClient(lambda: self.identity, None, clock, ())
        self.values = {}
        peers = join(self.values, "a")
        self.job = LdapCheck(ldap, node.replica, clock, INTERVAL_S, peers, lambda: True)

    async def start(self):
        for dn, policy in ((STAFF, "readonly"), (WRITERS, "writeonly")):
            await self.change(ldap_mappings.ensure_mapping, MappingKind.GROUP, dn, 1.0)
            name = derive_mapping_name(MappingKind.GROUP, dn)
            await self.change(policies.attach, policy, group=name)
        return self

    async def change(self, operation, *arguments, **named):
        await change(self.identity, operation, *arguments, deadline=self.cluster.by(5), **named)

    @property
    def directory(self):
        return self.identity.replica.snapshot.directory

    async def log_in(self, name, password="right", address="192.0.2.1"):
        scope = {"headers": [], "client": (address, 1), "scheme": "http"}
        credential, token = await self.iam.sign_in_with_password(
            scope, name, password, deadline=self.cluster.by(15)
        )
        return credential.caller.access_key, token

    async def add_key(self, user):
        key = AccessKey(
            id=f"key-{len(self.directory.all_access_key_ids)}",
            secret="12345678",
            created_s=1.0,
        )
        await self.change(ops.add_access_key, user.holder_name, key)
        return key.id, ""

    async def rights(self, credentials):
        (key, token), deadline = credentials, self.cluster.by(5)
        try:
            if token:
                found = await self.identity.token_service.verify_token(
                    key, token, deadline=deadline
                )
            else:
                found = await self.identity.get_credential(key, deadline=deadline)
        except AuthError:
            return set()
        resource = "arn:aws:s3:::bucket/key"
        return {a for a in (READ, WRITE) if self.identity.is_allowed(found.caller, a, resource, {})}

    async def pass_interval(self, seconds=INTERVAL_S):
        await asyncio.sleep(seconds)
        await self.job.run_once()


def with_site(test):
    async def run():
        await test(await Site().start())

    def wrapper():
        run_virtual(run())

    wrapper.__name__ = test.__name__
    return wrapper


@dataclass
class Account:
    """What the manual promises about one entry."""

    rights: set = field(default_factory=set)  # as of the last check or login
    names: tuple = ()  # its name and DN then
    keys: list = field(default_factory=list)
    sessions: list = field(default_factory=list)
    ended: list = field(default_factory=list)  # sessions that never work again

    def confirm(self, user):
        self.rights = {READ, WRITE} if WRITERS in user.groups else {READ}
        self.names = user.username, user.dn

    def check(self, user):
        if user and (user.username == self.names[0] or user.dn == self.names[1]):
            self.confirm(user)
        else:
            self.rights, self.ended, self.sessions = set(), self.ended + self.sessions, []


async def check_history(seed):
    site, rng = await Site().start(), random.Random(seed)
    server, accounts, disabled = site.server, {}, []
    for step in range(80):
        taken = {text for user in server.users.values() for text in (user.username, user.dn)}
        name = rng.choice(["ann", "bob", "cy", "di"])
        user = rng.choice(list(server.users.values()) or [None])
        action = rng.choice(CHANGES + ("login", "check") * 3)
        if action == "add" and taken.isdisjoint({name, f"uid={name},dc=a"}):
            server.put(name, unique_id=f"id-{step}")
        elif action == "enable" and disabled:
            if taken.isdisjoint({disabled[-1].username, disabled[-1].dn}):
                user = disabled.pop()
                server.users[user.unique_id] = user
        elif action == "outage":
            server.is_down = not server.is_down and rng.random() < 0.5
        elif action == "check":
            with pytest.raises(LdapUnavailable) if server.is_down else nullcontext():
                await site.pass_interval()
            for unique_id, account in () if server.is_down else accounts.items():
                account.check(server.users.get(unique_id))
        elif user is None:
            continue
        elif action == "disable":
            disabled.append(server.users.pop(user.unique_id))
        elif action == "group":
            groups = (STAFF,) if WRITERS in user.groups else (STAFF, WRITERS)
            server.users[user.unique_id] = replace(user, groups=groups)
        elif action == "move":
            server.users[user.unique_id] = replace(user, dn=f"uid=x,ou={step},dc=a")
        elif action == "rename" and name not in taken:
            server.users[user.unique_id] = replace(user, username=name)
        elif action == "login" and not server.is_down:
            account = accounts.setdefault(user.unique_id, Account())
            account.sessions.append(await site.log_in(user.username.upper()))
            account.keys = account.keys or [await site.add_key(user)]
            account.confirm(user)
        for account in accounts.values():
            for credentials in (*account.keys, *account.sessions[:1], *account.sessions[-1:]):
                assert await site.rights(credentials) == account.rights, (seed, step, action)
            for credentials in account.ended[-1:]:
                assert not await site.rights(credentials), (seed, step, action)
    assert len(site.directory.all_access_key_ids) == len(accounts)


@pytest.mark.parametrize("seed", range(12))
def test_access_follows_the_server_within_one_interval(seed, monkeypatch):
    monkeypatch.setattr(ldap_check, "BATCH_USERS", 2)
    run_virtual(check_history(seed))


@pytest.mark.parametrize(
    ("owner", "name", "fault"),
    [
        (ldap_users, "revoke_user", lambda directory, *_: directory),
        (LdapUser, "holder_name", property(lambda user: f"ldap-{user.username}")),
        (ldap_users, "strip_for_session", lambda record: replace(record, revocations=0)),
    ],
)
def test_planted_faults_are_found(monkeypatch, owner, name, fault):
    monkeypatch.setattr(owner, name, fault)
    with pytest.raises((AssertionError, AuthError)):
        for seed in range(12):
            run_virtual(check_history(seed))


@with_site
async def test_a_long_outage_stops_keys_and_deletes_nothing(site):
    ann = site.server.put("ann")
    await site.log_in("ann")
    key = await site.add_key(ann)
    for _ in range(25):  # the job renews the record
        await site.pass_interval(MAX_AGE_S / 10)
    site.server.is_down, before = True, site.directory
    with pytest.raises(LdapUnavailable, match="refused"):
        await site.pass_interval(0.89 * MAX_AGE_S)
    with pytest.raises(LdapUnavailable) as refusal:
        await site.log_in("ann")
    assert "example" not in str(refusal.value)
    assert await site.rights(key) == {READ}
    await asyncio.sleep(0.12 * MAX_AGE_S)
    assert not await site.rights(key)
    assert site.directory == before
    site.server.is_down = False
    await site.pass_interval()
    assert await site.rights(key) == {READ}


@with_site
async def test_unchanged_users_cause_no_writes_and_log_in_without_a_quorum(site):
    site.server.put("ann")
    site.server.put("bob")
    await site.log_in("ann")
    writes = site.cluster.store.writes
    await site.pass_interval()
    await site.log_in("ann")
    assert site.cluster.store.writes == writes
    site.cluster.store.reachable = False
    assert await site.rights(await site.log_in("ann")) == {READ}
    site.server.put("ann", WRITERS)
    for name in ("ann", "bob"):
        with pytest.raises(Unavailable):
            await site.log_in(name)


@with_site
async def test_users_from_a_backup_are_checked_without_waiting_for_the_interval(site):
    await asyncio.sleep(MAX_AGE_S)
    await site.job.run_once()
    now_s, keys = site.cluster.clock.now(), []
    for name, age_s in (("removed", 1), ("kept", MAX_AGE_S + 1)):
        await site.change(ldap_users.confirm_user, user := site.server.put(name), now_s - age_s, 0)
        keys.append(await site.add_key(user))
    del site.server.users["removed"]
    assert [await site.rights(key) for key in keys] == [{READ}, set()]
    await site.pass_interval(1)
    assert [await site.rights(key) for key in keys] == [set(), {READ}]


@with_site
async def test_entries_that_fail_hide_no_removal(site):
    sessions = {}
    for name in "abcdefgh":
        site.server.put(name)
        sessions[name] = await site.log_in(name)
    names = [record.name for record in ldap_users.iter_records(site.directory)]
    site.server.errors = dict.fromkeys(names[:4], LdapUnavailable("time limit"))
    site.server.errors[names[4]] = LdapUserRefused("too many groups")
    del site.server.users[names[-1]]
    for seconds in (INTERVAL_S, 30):
        with pytest.raises(Unavailable, match="time limit"):
            await site.pass_interval(seconds)
    assert [n for n in names if not await site.rights(sessions[n])] == [names[4], names[-1]]
    site.server.errors = {}
    await site.pass_interval()


@with_site
async def test_a_missing_group_is_reported_if_it_has_a_deny(site):
    name = derive_mapping_name(MappingKind.GROUP, WRITERS)
    document = '{"Statement": {"Effect": "Deny", "Action": "s3:*", "Resource": "*"}}'
    await site.change(policies.add_policy, Policy(name="deny", document=document))
    await site.change(policies.attach, "deny", group=name)
    site.server.groups = {WRITERS}
    await site.pass_interval()
    site.server.groups = set()
    with pytest.raises(Unavailable, match=f"no group {WRITERS}"):
        await site.pass_interval()
    site.server.put("ann")
    session, site.server.errors = await site.log_in("ann"), {WRITERS: LdapUnavailable("busy")}
    for rights in ({READ}, set()):  # a failure here does not stop the checks of users
        with pytest.raises(Unavailable, match="not checked: busy"):
            await site.pass_interval()
        assert await site.rights(session) == rights
        site.server.users = {}
    await site.change(policies.detach, "deny", group=name)
    await site.pass_interval()


@with_site
async def test_a_moved_user_is_reported_if_the_old_dn_has_a_deny(site):
    ann = site.server.put("ann")
    await site.change(ldap_mappings.ensure_mapping, MappingKind.USER, ann.dn, 1.0)
    document = '{"Statement": {"Effect": "Deny", "Action": "s3:*", "Resource": "*"}}'
    await site.change(policies.add_policy, Policy(name="deny", document=document))
    await site.change(policies.attach, "deny", group=derive_mapping_name(MappingKind.USER, ann.dn))
    await site.pass_interval()
    site.server.users["ann"] = replace(ann, dn="uid=ann,ou=sales,dc=a")
    with pytest.raises(Unavailable, match=f"no user {ann.dn}"):
        await site.pass_interval()


@with_site
async def test_a_node_with_a_useless_filter_checks_users_only_if_no_other_can(site):
    site.server.put("ann")
    session = await site.log_in("ann")
    site.server.users, site.server.useless_filter = {}, "user_filter"
    other = join(site.values, "b")
    for state, rights in ((LdapState.WORKING, {READ}), (LdapState.UNCONNECTED, set())):
        other.publish(state)
        with pytest.raises(Unavailable, match="user_filter matches no entry"):
            await site.pass_interval()
        assert other.is_responsible() == bool(rights)
        assert await site.rights(session) == rights


@with_site
async def test_nodes_with_other_settings_are_reported(site):
    site.values["b"] = {}
    with pytest.raises(Unavailable, match="b has no LDAP settings"):
        await site.job.run_once()
    join(site.values, "b", user_filter="(cn=%s)")
    with pytest.raises(Unavailable, match="b has other LDAP bases or filters"):
        await site.job.run_once()
    join(site.values, "b", servers=("ldaps://replica",))
    await site.job.run_once()


@with_site
async def test_a_node_without_settings_reports_the_keys_that_it_refuses(site):
    job = UnconfiguredLdapCheck(site.identity.replica)
    assert not job.is_due()
    users = [site.server.put(name) for name in ("ann", "bob", "keyless")]
    for user in users:
        await site.log_in(user.username)
    await job.run_once()
    assert not job.is_due()
    for user in users[:2]:
        await site.add_key(user)
    for user in sorted(users[:2], key=lambda user: user.holder_name):
        assert job.is_due()
        with pytest.raises(Unavailable, match=f"'{user.username}' .{user.holder_name}"):
            await job.run_once()
        await site.change(ops.set_user_enabled, user.holder_name, False)
    await job.run_once()


@with_site
async def test_the_iam_user_keeps_its_name_and_disabling_it_ends_sessions(site):
    ann = site.server.put("ann")
    session, key = await site.log_in("ann"), await site.add_key(ann)
    with pytest.raises(InvalidName, match="cannot be renamed"):
        await site.change(ops.rename_user, ann.holder_name, "ann")
    for enabled in (False, True):
        await site.change(ops.set_user_enabled, ann.holder_name, enabled)
        assert not await site.rights(session)
        assert bool(await site.rights(key)) == enabled
    assert await site.rights(await site.log_in("ann")) == {READ}


@with_site
async def test_a_slow_login_does_not_undo_a_removal(site):
    site.server.put("ann")
    session = await site.log_in("ann")
    site.server.put("ann", WRITERS)

    async def remove():
        site.server.users.clear()
        await site.job.run_once()

    site.server.after_search = remove
    with pytest.raises(Unavailable, match="concurrently"):
        await site.log_in("ann")
    assert not await site.rights(session)


@with_site
async def test_a_slow_check_does_not_undo_a_login(site):
    site.server.put("ann", WRITERS)
    session = await site.log_in("ann")
    site.server.put("ann", WRITERS, "cn=other")

    async def demote():
        site.server.put("ann")
        await site.log_in("ann")

    site.server.after_search = demote
    with pytest.raises(Unavailable, match="concurrently"):
        await site.job.run_once()
    assert await site.rights(session) == {READ}


@with_site
async def test_keys_from_a_takeover_go_to_the_first_entry_with_their_dn(site):
    imported = replace(site.server.put("ann", WRITERS), unique_id="", groups=(STAFF,))
    await site.change(ldap_users.confirm_user, imported, site.cluster.clock.now(), 0.0)
    key = await site.add_key(imported)
    assert await site.rights(key) == {READ}
    await site.pass_interval()
    assert await site.rights(key) == {READ, WRITE}
    site.server.users.clear()
    site.server.put("ann", unique_id="another")
    await site.log_in("ann")
    await site.pass_interval()
    assert not await site.rights(key)


@with_site
async def test_keys_from_a_takeover_stay_stopped_once_their_dn_was_missing(site):
    imported = replace(site.server.put("ann"), unique_id="")
    await site.change(ldap_users.confirm_user, imported, site.cluster.clock.now(), 0.0)
    key = await site.add_key(imported)
    site.server.users = {}
    await site.pass_interval()
    for unique_id in ("", "another"):
        site.server.users = {"new": replace(imported, unique_id=unique_id)}
        assert await site.rights(await site.log_in("ann")) == {READ}
        await site.pass_interval()
        assert not await site.rights(key)
    assert key[0] in site.directory.all_access_key_ids


@with_site
async def test_keys_from_before_the_first_login_follow_the_server_too(site):
    ann = site.server.put("ann")
    await site.change(ops.add_user, "renamed", now_s=1.0)
    await site.change(
        ops.add_access_key, "renamed", AccessKey(id="older", secret="12345678", created_s=1.0)
    )
    await site.change(ops.rename_user, "renamed", ann.holder_name)
    await site.change(policies.attach, "readwrite", user=ann.holder_name)
    keys = [await site.add_key(ann), ("older", "")]
    assert not await site.rights(keys[0])
    await site.log_in("ann")
    assert [await site.rights(key) for key in keys] == [{READ, WRITE}] * 2
    site.server.users = {}
    await site.pass_interval()
    assert [await site.rights(key) for key in keys] == [set()] * 2


@with_site
async def test_an_openid_namesake_gets_no_mappings_and_is_not_checked(site):
    ann = site.server.put("ann")
    session = await site.log_in("ann")
    claims = {
        "iss": "i",
        "sub": ann.dn,
        "preferred_username": "ann",
        "groups": [STAFF],
        "policy": "writeonly",
    }
    sign_in = site.identity.sign_on.build_sign_in(OPENID, claims, site.directory, 1.0)
    await site.change(own_keys.record_sign_in, sign_in, 0.0)
    key = AccessKey(id="openid", secret="12345678", created_s=1.0, provider=OPENID.id)
    await site.change(ops.add_access_key, sign_in.user, key)
    assert (await site.rights(session), await site.rights(("openid", ""))) == ({READ}, {WRITE})
    site.server.users = {}
    await site.pass_interval()
    assert (await site.rights(session), await site.rights(("openid", ""))) == (set(), {WRITE})


@with_site
async def test_a_user_without_a_policy_is_refused_and_not_stored(site):
    site.server.users["ann"] = replace(site.server.put("ann"), groups=())
    with pytest.raises(AuthError, match="no policy is attached"):
        await site.log_in("ann")
    assert not site.directory.user_index


@with_site
async def test_hundreds_of_groups_fit_into_a_session(site):
    site.server.put("ann", *(f"cn=group {n},ou=a long name,dc=a" for n in range(900)))
    assert await site.rights(await site.log_in("ann")) == {READ}


@with_site
async def test_older_nodes_keep_ldap_users_out(site):
    site.server.put("ann")
    site.cluster.old.append("node2:9002")
    with pytest.raises(NodesTooOld, match="feature level 8"):
        await site.log_in("ann")


@with_site
async def test_wrong_passwords_are_throttled_by_name_and_by_address(site):
    for name in ("ann", "bob"):
        site.server.put(name)
    await asyncio.gather(*(site.log_in("ann") for _ in range(3 * limits.LOGIN_BURST)))
    site.server.binds = 0
    for number in range(2 * limits.LOGIN_BURST):
        for name in ("aNn", "unknown"):
            error = WrongLdapPassword if number < limits.LOGIN_BURST else TooManyAttempts
            with pytest.raises(error):
                await site.log_in(name, "wrong", f"192.0.2.{number % 2}")
    assert site.server.binds == limits.LOGIN_BURST
    await site.log_in("bob")
    with pytest.raises(TooManyAttempts):
        for number in range(20 * limits.LOGIN_BURST):
            with suppress(WrongLdapPassword):
                await site.log_in(f"user{number}", "wrong")
    await site.log_in("bob", address="192.0.2.99")
