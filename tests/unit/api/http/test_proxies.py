"""Tests that only trusted proxies can set the client's address and scheme."""

from __future__ import annotations

import pytest

from node.api.http.proxies import resolve_client_origin

TRUSTED = ("10.0.0.0/8", "fd00::/8")


@pytest.mark.parametrize(
    ("client", "forwarded", "address"),
    [
        ("203.0.113.9", "1.2.3.4", "203.0.113.9"),
        ("10.0.0.1", "1.2.3.4", "1.2.3.4"),
        ("fd00::1", "2001:db8::7", "2001:db8::7"),
        ("10.0.0.1", "6.6.6.6, 1.2.3.4, 10.0.0.2", "1.2.3.4"),
        ("10.0.0.1", "nonsense", "10.0.0.1"),
        ("10.0.0.1", "", "10.0.0.1"),
    ],
)
def test_only_a_trusted_proxy_sets_the_client_address(
    client: str, forwarded: str, address: str
) -> None:
    headers = [(b"x-forwarded-for", forwarded.encode())] if forwarded else []
    scope = {"client": (client, 1), "headers": headers, "scheme": "http"}
    assert resolve_client_origin(scope, TRUSTED) == (address, "http")
    assert resolve_client_origin(scope, ()) == (client, "http")


@pytest.mark.parametrize(
    ("client", "arrived", "forwarded", "proto", "scheme"),
    [
        ("10.0.0.1", "http", "1.2.3.4", "https", "https"),
        ("10.0.0.1", "http", "1.2.3.4", "HTTPS", "https"),
        ("10.0.0.1", "http", "", "https", "https"),
        (
            "10.0.0.1",
            "https",
            "1.2.3.4",
            "http",
            "http",
        ),  # the proxy uses TLS, but its client did not
        ("10.0.0.1", "https", "1.2.3.4", "", "https"),
        ("10.0.0.1", "http", "1.2.3.4", "", "http"),
        ("203.0.113.9", "http", "1.2.3.4", "https", "http"),  # an untrusted sender
        ("203.0.113.9", "https", "1.2.3.4", "http", "https"),
        # Only the value that the proxy appended is trusted; earlier values come from the client.
        ("10.0.0.1", "http", "1.2.3.4", "https, http", "http"),
        # With two trusted proxies, the outer one saw the client.
        ("10.0.0.1", "http", "1.2.3.4, 10.0.0.2", "https, http", "https"),
        ("10.0.0.1", "http", "1.2.3.4, 10.0.0.2", "https", "https"),
        ("10.0.0.1", "http", "1.2.3.4", "gopher", "http"),
    ],
)
def test_only_a_trusted_proxy_sets_the_scheme(
    client: str, arrived: str, forwarded: str, proto: str, scheme: str
) -> None:
    given = ((b"x-forwarded-for", forwarded), (b"x-forwarded-proto", proto))
    headers = [(name, value.encode()) for name, value in given if value]
    scope = {"client": (client, 1), "headers": headers, "scheme": arrived}
    assert resolve_client_origin(scope, TRUSTED).scheme == scheme
    assert resolve_client_origin(scope, ()).scheme == arrived
