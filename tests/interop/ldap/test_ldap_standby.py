"""LDAP users at a primary and its standby: two real nodes and slapd."""

import json

import pytest
from botocore.exceptions import ClientError

from tests.interop.ldap.login_harness import create_key, log_in, works
from tests.servers import minio
from tests.servers.holdfast import Holdfast
from tests.servers.ldap_server import Slapd
from tests.servers.process import until


@pytest.fixture(scope="module")
def slapd(servers):
    return Slapd(servers)


@pytest.fixture(scope="module")
def staff(slapd):
    return slapd.add_group("staff")


@pytest.fixture(scope="module")
def pair(servers, slapd, staff):
    settings = {
        "HOLDFAST_LDAP": json.dumps(slapd.plain_config()),
        "HOLDFAST_LDAP_CHECK_INTERVAL": "1s",
    }
    a, b = (Holdfast(servers, f"ldap-{name}", **settings) for name in "ab")
    a.s3.create_bucket(Bucket="data")
    a.command("policy", "attach", "readwrite", "--ldap-group", staff)
    b.command("standby", "follow", json.loads(a.command("standby", "invite", "--json"))["token"])
    b.command("standby", "--wait")
    return a, b


@pytest.fixture
def hire(pair, slapd, staff):
    def add(name):
        slapd.add_member(staff, dn := slapd.add_user(name))
        key = create_key(pair[0].url, log_in(pair[0].url, name))
        until("the key at the standby", lambda: can_read(pair[1], key))
        return dn, key

    return add


def can_read(node, keys):
    try:
        node.client("s3", keys).list_objects_v2(Bucket="data")
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (400, 403), error
        return False
    return True


def test_a_standby_refuses_every_change_of_mappings_and_keys(pair, servers, staff, hire):
    a, b = pair
    hire("ann")
    for verb, policy in (("attach", "readonly"), ("detach", "readwrite")):
        assert a.url in b.command("policy", verb, policy, "--ldap-group", staff, code=1)
        words = ("idp", "ldap", "policy", verb, "b", policy, "--group", staff)
        assert a.url in minio.mc(servers, *words, b=b.target, code=1)
    words = ("idp", "ldap", "accesskey", "create", "b", "ann")
    assert a.url in minio.mc(servers, *words, b=b.target, code=1)
    with pytest.raises(ClientError, match=a.url):
        create_key(b.url, log_in(b.url, "ann"))


def test_a_removal_reaches_the_standby(pair, slapd, hire):
    _, b = pair
    dn, key = hire("bob")
    session = log_in(b.url, "bob")
    assert can_read(b, session)
    slapd.remove_user(dn)
    until("the key to stop", lambda: not can_read(b, key))
    assert not can_read(b, session)


def test_a_promoted_standby_applies_the_removals_that_it_missed(pair, slapd, hire):
    a, b = pair
    (dn, removed), (_, kept) = hire("carl"), hire("dora")
    dora = a.client("sts", kept).get_caller_identity()["Arn"].rpartition("/")[2]
    a.stop()
    slapd.remove_user(dn)
    assert "standby" in b.command("user", "disable", dora, code=1)
    b.command("standby", "promote", "--force", "--yes")
    until("the key to stop", lambda: not can_read(b, removed))
    assert works(b.url, kept) and works(b.url, log_in(b.url, "dora"))
    b.command("user", "disable", dora)
    assert not can_read(b, kept)
