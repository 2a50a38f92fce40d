"""A credential never obtains one with more rights or a longer life, by any chain of requests."""

import json
import math
import random
import time
from contextlib import suppress
from typing import NamedTuple

import pytest

from iam import decide, delegation
from tests.authorization import credential_ways as ways
from tests.authorization.credential_ways import ADMIN, NARROW, TRUST, Held, Store
from tests.authorization.server import ROOT, run_server

NARROW_TEXT = json.dumps(NARROW)


class Caller(NamedTuple):
    held: Held
    is_narrowed: bool = False
    way: object = None  # by which it was obtained


@pytest.fixture(scope="module")
def store():
    with run_server(HOLDFAST_COMPATIBILITY="minio") as server:
        yield Store(server)


def role_session(store, **more):
    return ways.role_session(store, store.add_user()[1].credentials, None, **more)


def session_with_managed_policy(store):
    made = store.iam(ROOT, "CreatePolicy", PolicyName=store.new_name(), PolicyDocument=NARROW_TEXT)
    return role_session(store, **{"PolicyArns.member.1.arn": made.field("Arn")})


def soon():
    """Less than a session's default duration."""
    return int(time.time()) + 1800


STARTS = {
    "key": lambda s: Caller(s.add_user()[1]),
    "expiring key": lambda s: Caller(s.add_user(soon())[1]),
    "narrowed key": lambda s: Caller(s.add_user(policy=NARROW)[1], True),
    "narrowed expiring key": lambda s: Caller(s.add_user(soon(), policy=NARROW)[1], True),
    "role": lambda s: Caller(role_session(s, DurationSeconds=1800), False, ways.role_session),
    "narrowed role": lambda s: Caller(role_session(s, Policy=NARROW_TEXT), True, ways.role_session),
    "role with PolicyArns": lambda s: Caller(
        session_with_managed_policy(s), True, ways.role_session
    ),
}


def should_work(caller, way, wanted_s):
    """The reference. Every caller's policies allow everything, so only its own limits count."""
    if way in (ways.session_token, ways.own_session):
        return caller.way not in ways.SESSIONS
    if caller.is_narrowed:
        return False
    if way is ways.role_session:
        return True
    if caller.way in (ways.session_token, ways.own_session):  # they have no MFA
        return False
    ends_s = wanted_s if wanted_s and way in ways.KEYS_WITH_EXPIRY else math.inf
    return ends_s <= caller.held.expires_s


def attempt(store, caller, way, wanted_s):
    got, step = None, (caller, way.__name__, wanted_s)
    with suppress(ways.Refused):
        got = way(store, caller.held.credentials, wanted_s)
    if got is not None:
        assert got.expires_s <= caller.held.expires_s, ("a longer life", step)
        if way is not ways.account:  # which has no access to the bucket
            assert store.reads_payroll(got) != caller.is_narrowed, ("other rights", step)
    assert (got is not None) == should_work(caller, way, wanted_s), step
    return got


def check_every_way(store, start):
    caller = STARTS[start](store)
    for way in ways.WAYS:
        attempt(store, caller, way, None)
    last_s = int(min(caller.held.expires_s, soon()))
    for way in ways.KEYS_WITH_EXPIRY:
        for wanted_s in (last_s, last_s + 1):
            attempt(store, caller, way, wanted_s)


@pytest.mark.parametrize("start", STARTS)
def test_every_way_from_every_kind_of_credential(store, start):
    check_every_way(store, start)


@pytest.mark.parametrize("seed", range(12))
def test_generated_chains(store, seed):
    rng = random.Random(seed)
    caller = rng.choice(list(STARTS.values()))(store)
    for _ in range(12):
        way = rng.choice(rng.choice([ways.KEYS_WITH_EXPIRY, ways.LASTING, ways.SESSIONS]))
        got = attempt(store, caller, way, rng.choice([None, soon() + rng.randint(-600, 600)]))
        is_administrator = way in (*ways.SESSIONS, ways.iam_key, ways.admin_key, ways.mc_key)
        if got is not None and is_administrator and rng.random() < 0.6:
            caller = Caller(got, caller.is_narrowed, way)


@pytest.mark.parametrize(
    ("module", "name", "fault", "start", "found"),
    [
        (decide, "find_refusal", lambda *_: "", "narrowed key", "other rights"),
        (decide, "find_role_refusal", lambda *_: "", "narrowed role", "other rights"),
        (delegation, "check_new_keys", lambda *_: None, "expiring key", "a longer life"),
        (delegation, "find_lasting_refusal", lambda *_: "", "role", "a longer life"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_planted_fault_is_found(store, monkeypatch, module, name, fault, start, found):
    monkeypatch.setattr(module, name, fault)
    with pytest.raises(AssertionError, match=found):
        check_every_way(store, start)


def test_a_narrowed_credential_can_only_read_identities_and_delete_keys(store):
    user, held = store.add_user(policy=NARROW)
    other, _ = store.add_user()
    document = {"PolicyName": "p", "PolicyDocument": NARROW_TEXT}
    for action, given in {
        "AttachUserPolicy": {"UserName": other, "PolicyArn": ADMIN},
        "PutRolePolicy": {"RoleName": "admins", **document},
        "DeleteUserPermissionsBoundary": {"UserName": other},
        "UpdateAssumeRolePolicy": {"RoleName": "admins", "PolicyDocument": json.dumps(TRUST)},
        "CreateOpenIDConnectProvider": {"Url": "https://login.example.com"},
    }.items():
        refused = store.iam(held.credentials, action, **given)
        assert refused.status == 403 and "a policy of its own" in refused.field("Message")
    path = f"update-service-account?accessKey={user}-key"
    widened = store.server.minio_admin(held.credentials, "POST", path, {"newPolicy": {}})
    assert widened.status == 403 and not store.reads_payroll(held)
    store.iam(held.credentials, "ListAccessKeys", UserName=other).checked()
    key = {"UserName": other, "AccessKeyId": f"{other}-key"}
    store.iam(held.credentials, "DeleteAccessKey", **key).checked()


def test_roots_narrowed_session_assumes_no_role(store):
    narrowed = ways.own_session(store, ROOT, None, Policy=NARROW_TEXT)
    with pytest.raises(ways.Refused):
        ways.role_session(store, narrowed.credentials, None)
    assert ways.role_session(store, ways.own_session(store, ROOT, None).credentials, None)


def test_an_expiring_credential_still_administers_what_opens_no_lasting_access(store):
    (_, held), (other, _) = store.add_user(soon()), store.add_user()
    caller, key = held.credentials, {"AccessKeyId": f"{other}-key"}
    store.iam(caller, "AttachUserPolicy", UserName=other, PolicyArn=ADMIN).checked()
    store.iam(caller, "UpdateAccessKey", UserName=other, Status="Inactive", **key).checked()
    store.iam(caller, "UpdateUser", UserName=other, NewUserName=f"{other}-renamed").checked()
    provider = store.iam(caller, "CreateOpenIDConnectProvider", Url="https://login.example.com")
    assert provider.status == 403


def test_the_expiry_that_a_refusal_names_is_accepted(store):
    (user, _), caller = store.add_user(), role_session(store).credentials
    message = store.iam(caller, "CreateAccessKey", UserName=user).field("Message")
    expiry = message.partition("expire at ")[2].partition(",")[0]
    body = {"targetUser": user, "expiration": expiry}
    store.server.minio_admin(caller, "PUT", "add-service-account", body).checked()
