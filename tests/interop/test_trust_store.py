"""Every kind of outgoing request trusts the same authorities. The TLS server is a real Vault."""

from __future__ import annotations

import ssl

import pytest

from node.base.errors import Unavailable
from node.runtime.network import http_client
from node.runtime.network.verification import client_tls_context
from tests.servers.certificates import Certificates
from tests.servers.vault import Vault


async def discovery(url):
    assert b"initialized" in await http_client.HttpClient().get(url, max_bytes=10_000)


async def webhook(url):
    assert await http_client.HttpClient().post_json(url, b"{}") == 405


async def remote_s3_and_vault(url):
    assert (
        await http_client.HttpClient().send("GET", url, {}, b"", max_bytes=10_000)
    ).status == 200


@pytest.fixture(scope="module")
def url(servers):
    return f"{Vault(servers).url}/v1/sys/health"


@pytest.fixture(scope="module")
def other_ca(tmp_path_factory):
    return Certificates(tmp_path_factory.mktemp("other-ca")).ca


@pytest.fixture
def trust(monkeypatch):
    """Replaces the system's bundle, which a test must not change, and sets SSL_CERT_FILE."""

    def configure(system, variable):
        paths = ssl.get_default_verify_paths()._replace(openssl_cafile=system)
        monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
        monkeypatch.setenv("SSL_CERT_FILE", variable)
        client_tls_context.cache_clear()

    yield configure
    client_tls_context.cache_clear()


@pytest.mark.parametrize("send", [discovery, webhook, remote_s3_and_vault])
async def test_the_system_store_and_the_variable_add_up(servers, url, other_ca, trust, send):
    trust(system=other_ca, variable=servers.tls.ca)
    await send(url)
    trust(system=servers.tls.ca, variable=other_ca)
    await send(url)
    trust(system=other_ca, variable=other_ca)
    with pytest.raises(Unavailable, match="certificate is not trusted"):
        await send(url)
