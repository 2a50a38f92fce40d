"""Tests session tokens and login throttling without a server."""

from __future__ import annotations

import base64

import pytest

from node.api.admin.session import (
    decode_session,
    issue_session,
    resolve_client_address,
    verify_session,
)
from node.base import limits
from node.services.identity.login_throttle import LoginThrottle
from tests.fakes.retained_items import count_retained

KEYS = (b"k" * 32, b"o" * 32)
NONCE = b"12345678"


def _issue(keys: tuple[bytes, ...] = KEYS, secret: str = "secret") -> tuple[str, str, float]:
    return issue_session(keys, "ann-key", secret, now_s=1000.0, nonce=NONCE)


def test_session_is_valid_with_the_same_secrets_until_it_expires() -> None:
    token, csrf, expires_s = _issue()
    claimed = decode_session(token)
    assert claimed is not None and claimed.access_key == "ann-key"
    assert verify_session(claimed, KEYS, "secret", now_s=1000.0) == csrf
    assert verify_session(claimed, KEYS, "secret", now_s=expires_s - 1) == csrf
    assert verify_session(claimed, KEYS, "secret", now_s=expires_s) is None
    assert verify_session(claimed, KEYS, "replaced", now_s=1000.0) is None
    assert verify_session(claimed, (b"x" * 32,), "secret", now_s=1000.0) is None


def test_a_session_survives_the_rotation_of_the_clusters_secret() -> None:
    token, csrf, _ = _issue(keys=KEYS[1:])
    claimed = decode_session(token)
    assert claimed is not None
    assert verify_session(claimed, KEYS, "secret", now_s=1000.0) == csrf
    assert csrf != _issue()[1]


def test_any_flipped_bit_invalidates_the_cookie() -> None:
    token, _, _ = _issue()
    data = base64.urlsafe_b64decode(token + "=" * (-len(token) % 4))
    for at in range(len(data) * 8):
        changed = bytearray(data)
        changed[at // 8] ^= 1 << at % 8
        claimed = decode_session(base64.urlsafe_b64encode(changed).decode().rstrip("="))
        assert claimed is None or verify_session(claimed, KEYS, "secret", now_s=1000.0) is None


@pytest.mark.parametrize("junk", ["", "a", "a" * 600, "é" * 40, "AAAA", "....", "/+/+" * 20])
def test_malformed_token_is_rejected(junk: str) -> None:
    assert decode_session(junk) is None


def test_throttle_blocks_after_a_burst_and_refills() -> None:
    brake = LoginThrottle()
    assert all(brake.take_token_or_get_delay("a", 0.0) == 0.0 for _ in range(limits.LOGIN_BURST))
    wait_s = brake.take_token_or_get_delay("a", 0.0)
    assert wait_s == pytest.approx(limits.LOGIN_REFILL_S)
    assert brake.take_token_or_get_delay("b", 0.0) == 0.0
    assert brake.take_token_or_get_delay("a", wait_s * 0.99) > 0.0
    assert brake.take_token_or_get_delay("a", wait_s) == 0.0
    assert brake.take_token_or_get_delay("a", wait_s) > 0.0


def test_successful_logins_are_not_throttled_and_memory_is_bounded() -> None:
    brake = LoginThrottle()
    for _ in range(10 * limits.LOGIN_BURST):
        assert brake.take_token_or_get_delay("a", 0.0) == 0.0
        brake.refund_token("a", 0.0)
    for number in range(limits.LOGIN_SOURCES + 10):
        brake.take_token_or_get_delay(f"source{number}", 1.0)
    assert count_retained(brake) == limits.LOGIN_SOURCES


def test_login_source_address() -> None:
    trusted = ("10.0.0.0/8",)
    assert (
        resolve_client_address("192.0.2.1", ["198.51.100.7"], trusted) == "192.0.2.1"
    )  # not a trusted proxy
    assert (
        resolve_client_address("10.0.0.1", ["6.6.6.6", "198.51.100.7", "10.0.0.2"], trusted)
        == "198.51.100.7"
    )
    assert resolve_client_address("10.0.0.1", [""], trusted) == ""
    assert resolve_client_address("2001:db8::1:2", [], ()) == resolve_client_address(
        "2001:db8::9", [], ()
    )
    assert resolve_client_address("", [], ()) == ""
