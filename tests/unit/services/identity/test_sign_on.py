"""The settings for OpenID providers without roles, and the bounds of their users' keys. Real servers are in interop."""

from __future__ import annotations

from typing import Any

import pytest

from iam import accounts, decide, own_keys, policies, stored
from iam.condition_keys import is_known_key
from iam.errors import AuthError, InvalidName
from iam.evaluate import Decision, Request
from iam.foreign_policies import translate_policy
from iam.model import AccessKey, Directory, Provider
from iam.session import Session, SignIn
from node.api.minio.policy_names import PolicyNames
from node.base.config.minio_variables import translate_minio_variables
from node.base.config.openid_providers import SignOnProvider, parse_sign_on_providers
from node.services.identity.sign_on import SignOnRules

URL = "http://keycloak:8080/realms/a/.well-known/openid-configuration"
PROVIDER = SignOnProvider(config_url=URL, client_id="app")
RULES = SignOnRules({"_": PROVIDER}, 1000.0, PolicyNames(minio_compatible=True))


def translate(**variables: str) -> Any:
    named = {f"MINIO_IDENTITY_OPENID_{name}": value for name, value in variables.items()}
    return translate_minio_variables(named, ())


def test_named_configurations_keep_their_own_variables() -> None:
    found = translate(
        CONFIG_URL=URL,
        CLIENT_ID="app",
        CONFIG_URL_MY_IDP=URL,
        CLIENT_ID_MY_IDP="two",
        REDIRECT_URI_DYNAMIC_MY_IDP="on",
        REDIRECT_URI_MY_IDP="https://a.example/oauth_callback",
        SCOPES_MY_IDP="openid, email",
        ENABLE_UNUSED="off",
        CLIENT_ID_ALONE="three",
        VENDOR="keycloak",
    )
    assert parse_sign_on_providers(found.values["openid_providers"][0]) == {
        "_": PROVIDER,
        "MY_IDP": SignOnProvider(
            config_url=URL,
            client_id="two",
            scopes=("openid", "email"),
            redirect_uri="https://a.example/oauth_callback",
            redirect_to_host=True,
        ),
    }
    assert not found.problems and [w.split()[0] for w in found.warnings] == [
        "MINIO_IDENTITY_OPENID_CLIENT_ID_ALONE",
        "MINIO_IDENTITY_OPENID_VENDOR",
    ]


@pytest.mark.parametrize(
    ("variables", "named"),
    [
        ({"CONFIG_URL_A": URL}, "CLIENT_ID_A"),
        ({"ENABLE": "on", "CLIENT_ID": "app"}, "CONFIG_URL"),
        ({"CONFIG_URL": URL, "CLIENT_ID": "app", "ENABLE": "maybe"}, "ENABLE"),
        (
            {"CONFIG_URL": URL, "CLIENT_ID": "a", "ROLE_POLICY": "x", "CLAIM_NAME": "y"},
            "ROLE_POLICY",
        ),
    ],
)
def test_an_incomplete_configuration_stops_the_start(variables: dict[str, str], named: str) -> None:
    assert [each.split()[0] for each in translate(**variables).problems] == [
        f"MINIO_IDENTITY_OPENID_{named}"
    ]


@pytest.mark.parametrize(
    "issuer",
    [
        "keycloak:8080/realms/a",
        "dex",
        "id_p.example/t/a%20b/v2.0",
        "[::1]:5556/x",
        "a.example/o:1/@x",
    ],
)
def test_any_issuer_can_be_registered_and_tested_in_a_policy(issuer: str) -> None:
    provider = Provider(url=f"http://{issuer}", created_s=1.0)
    assert issuer in accounts.add_provider(Directory(), provider).provider_index
    assert is_known_key(f"{issuer}:sub")


@pytest.mark.parametrize(
    "url", ["http://a/?x", "http://a#x", "http://u@a", "http://a/*", "ftp://a"]
)
def test_an_invalid_issuer_is_refused(url: str) -> None:
    with pytest.raises(InvalidName):
        accounts.add_provider(Directory(), Provider(url=url, created_s=1.0))


def sign_in(now_s: float, directory: Directory | None = None, **claims: Any) -> SignIn:
    claims = {"iss": "http://keycloak", "sub": "ann", "iat": now_s, "policy": "readwrite"} | claims
    return RULES.build_sign_in(PROVIDER, claims, directory or Directory(), now_s)


def open_session(directory: Directory, signed_in: SignIn) -> Any:
    session = Session(access_key_id="s", secret="", issued_s=0, expires_s=0, sign_in=signed_in)
    return RULES.find_session_principal(directory, session)


def with_key(signed_in: SignIn, expires_s: float = 0.0) -> Directory:
    old = own_keys.record_sign_in(Directory(), signed_in, 10)
    principal = open_session(old, signed_in)
    key = AccessKey(id="own", secret="own-secret", created_s=1.0, expires_s=expires_s)
    return own_keys.bind_keys(old, own_keys.add_key(old, principal, principal.name, key), principal)


@pytest.mark.parametrize(("own_s", "first_s", "later_s"), [(0, 1100, 6000), (2000, 1100, 2000)])
def test_a_sign_in_extends_a_key_up_to_its_own_expiry(
    own_s: int, first_s: int, later_s: int
) -> None:
    directory = stored.decode(stored.encode(with_key(sign_in(100), own_s)))
    assert stored.oldest_sufficient_format(directory) == 5
    assert RULES.find_credential(directory, "own").expires_s == first_s
    assert own_keys.record_sign_in(directory, sign_in(105, jti="new"), 10) is directory
    renewed = own_keys.record_sign_in(directory, sign_in(5000), 10)
    assert RULES.find_credential(renewed, "own").expires_s == later_s
    assert RULES.get_key_expiry(*renewed.key_index["own"]) == later_s
    assert SignOnRules().find_credential(renewed, "own") is None
    assert SignOnRules().get_key_expiry(*renewed.key_index["own"]) == 1.0


def test_tokens_without_an_issue_time_are_ordered_by_their_expiry() -> None:
    def present(now_s: float, exp: int, policy: str) -> SignIn:
        claims = {"iss": "http://keycloak", "sub": "ann", "exp": exp, "policy": policy}
        return RULES.build_sign_in(PROVIDER, claims, Directory(), now_s)

    directory = with_key(present(1, 300, "readwrite"))
    for later in (present(2, 301, "readonly"), present(3, 300, "readwrite")):
        directory = own_keys.record_sign_in(directory, later, 10)
        assert RULES.find_credential(directory, "own").principal.sign_in.policies == (
            "readonly@minio",
        )


def test_a_repeated_sign_in_with_role_policies_creates_keys_without_being_stored() -> None:
    provider = SignOnProvider(config_url=URL, client_id="app", role_policies=("readonly",))
    rules = SignOnRules({"_": provider}, 1000.0, RULES.naming)
    directory = with_key(sign_in(1, policy=""))
    later = sign_in(2, policy="")
    session = Session(access_key_id="s", secret="", issued_s=0, expires_s=0, sign_in=later)
    principal = rules.find_session_principal(directory, session)
    key = AccessKey(id="new", secret="new-secret", created_s=1.0)
    assert "new" in own_keys.add_key(directory, principal, principal.name, key).key_index


def test_a_sign_in_that_was_not_stored_creates_no_key() -> None:
    key = AccessKey(id="new", secret="new-secret", created_s=1.0)
    for directory in (Directory(), with_key(sign_in(1))):
        principal = open_session(directory, sign_in(2, policy="readonly"))
        with pytest.raises(AuthError, match="log in again"):
            own_keys.add_key(directory, principal, principal.name, key)


@pytest.mark.parametrize(
    ("claim", "claims", "decision"),
    [
        ("email", {"email": "good"}, Decision.ALLOW),
        ("email", {"email": "good", "email_verified": False}, Decision.EXPLICIT_DENY),
        ("name", {"name": "good"}, Decision.ALLOW),
        ("name", {"name": "x" * 600}, Decision.EXPLICIT_DENY),
        ("address", {"address": {"country": "bad"}}, Decision.EXPLICIT_DENY),
    ],
)
def test_a_claim_that_cannot_count_does_not_escape_a_deny(
    claim: str, claims: Any, decision: Decision
) -> None:
    condition = {"StringEquals": {f"jwt:{claim}": "bad"}}
    deny = {
        "Effect": "Deny",
        "Action": "s3:*",
        "Resource": "arn:aws:s3:::*",
        "Condition": condition,
    }
    text = translate_policy({"Version": "2012-10-17", "Statement": [deny]}).text
    directory = policies.put_policy(Directory(), "deny", text)
    principal = open_session(directory, sign_in(1, directory, policy="readwrite,deny", **claims))
    request = Request("s3:GetObject", "arn:aws:s3:::bucket/key")
    assert decide.authorize(directory, principal, request) is decision


@pytest.mark.parametrize(
    "claims",
    [{"policy": ["readwrite", 5]}, {"_claim_names": {"policy": "a"}}, {"groups": [7]}, {"sub": ""}],
)
def test_a_token_whose_policies_cannot_all_count_is_refused(claims: Any) -> None:
    with pytest.raises(AuthError):
        sign_in(1, **claims)
