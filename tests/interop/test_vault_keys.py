"""The key ring and the token keeper against a real Vault. A new `Process` stands for a restarted node."""

from __future__ import annotations

import asyncio
import signal
from dataclasses import replace

import pytest
import structlog

from node.base.errors import CodedError, DataCorrupt, VaultUnavailable
from node.base.limits import (
    MAX_TRANSIT_REDIRECTS,
    TRANSIT_BACKOFF_S,
    TRANSIT_KEY_LIFETIME_S,
    VAULT_TOKEN_CHECK_INTERVAL_S,
)
from node.runtime.network.http_client import HttpClient
from node.runtime.network.verification import client_tls_context
from node.runtime.observe.metrics import Metrics
from node.runtime.system.system_resources import CpuThreadPool, SystemClock, SystemRng
from node.services.identity.kms.client import VaultTransitClient
from node.services.identity.kms.keys import VaultKeyRing
from node.services.identity.kms.token_renewer import TokenRenewer
from tests.fakes.key_ring import PlaintextKeyRing
from tests.servers.process import until
from tests.servers.vault import POLICY, Vault

KEY = bytes(range(32))
GENERATE = 'path "transit/datakey/plaintext/*" { capabilities = ["update"] }\n'
RELEASED_POLICY = GENERATE + 'path "transit/decrypt/*" { capabilities = ["update"] }\n'


class Clock(SystemClock):
    """Its monotonic time stands still until a test moves it."""

    time = 0.0

    def monotonic(self):
        return self.time


class Process:
    """`asked` has the URL of each request. `alter` changes each answer."""

    def __init__(self, vault, address="", alter=lambda answer: answer):
        self.clock, self.metrics, self.asked = Clock(), Metrics(), []
        requests = HttpClient()

        async def send(method, url, *rest, **options):
            self.asked.append(url)
            return alter(await requests.send(method, url, *rest, **options))

        engine = f"{address or vault.url}/v1/transit"
        client = VaultTransitClient(
            engine, str(vault.token_file), send, CpuThreadPool(), self.clock, self.metrics.vault
        )
        self.keys = VaultKeyRing(
            PlaintextKeyRing(), client, lambda _: True, self.clock, SystemRng()
        )
        self.keeper = TokenRenewer(client, self.clock, self.metrics.vault, structlog.get_logger())

    async def write(self, name, context=""):
        """Wraps KEY as a PUT does."""
        key_id, wrapped = await self.keys.wrap(f"vault/{name}", KEY, context)
        return await self.keys.rewrap(key_id, wrapped, context)

    async def read(self, name, wrapped, context=""):
        return await self.keys.unwrap(f"vault/{name}", wrapped, context)

    async def check_token(self):
        self.clock.time += VAULT_TOKEN_CHECK_INTERVAL_S
        await self.keeper.run_once()
        return self.keeper.notice

    def metric(self, name, **labels):
        return self.metrics.registry.get_sample_value(f"holdfast_vault_{name}", labels)


@pytest.fixture(scope="module")
def server(servers):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", servers.tls.ca)
        client_tls_context.cache_clear()
        yield Vault(servers, with_standby=True)
    client_tls_context.cache_clear()


@pytest.fixture(scope="module")
def single(server):
    """A Vault without a standby, which would take over when this one is sealed or frozen."""
    return Vault(server.servers)


@pytest.fixture
def vault(server):
    server.new_token()
    return server


def use_policy(vault, text, **options):
    vault("sys/policies/acl/other", policy=text)
    return vault.new_token("other", **options)


async def code_of(call):
    with pytest.raises(CodedError) as caught:
        await call
    return caught.value.code


# ---- what is acknowledged can be read ------------------------------------------------------------------
async def test_vault_itself_decrypts_the_stored_data_key_under_the_newest_version(vault):
    name, node = vault.new_key(), Process(vault)
    for version in (1, 2, 3):
        wrapped = await node.write(name)
        ciphertext = wrapped[2 : 2 + int.from_bytes(wrapped[:2], "big")].decode()
        assert ciphertext.startswith(f"vault:v{version}:") and KEY not in wrapped
        assert vault(f"transit/decrypt/{name}", ciphertext=ciphertext)["data"]["plaintext"]
        vault.rotate(name)


async def test_a_write_after_a_key_was_deleted_fails_and_follows_its_replacement(vault):
    name, node = vault.new_key(), Process(vault)
    old = await node.write(name)
    vault.delete_key(name)
    assert await code_of(node.write(name)) == "KMS.NotFoundException"
    assert await code_of(Process(vault).read(name, old)) == "KMS.NotFoundException"
    vault(f"transit/keys/{name}")
    assert await Process(vault).read(name, await node.write(name)) == KEY


async def test_a_key_that_was_created_again_is_noticed_although_its_version_is_the_same(vault):
    name, node = vault.new_key(), Process(vault)
    old = await node.write(name)
    vault.delete_key(name)
    vault(f"transit/keys/{name}")
    assert await Process(vault).read(name, await node.write(name)) == KEY
    with pytest.raises(DataCorrupt, match="deleted and created again"):
        await Process(vault).read(name, old)


async def test_a_token_that_cannot_decrypt_cannot_write(vault):
    name, warm = vault.new_key(), Process(vault)
    await warm.write(name)
    use_policy(vault, GENERATE)
    for node in (warm, Process(vault)):
        with pytest.raises(VaultUnavailable, match=f"denies decrypt/{name}"):
            await node.write(name)
        assert node.metric("failures_total", reason="denied") == 1


async def test_concurrent_writes_share_a_confirmation_but_not_one_that_began_earlier(vault):
    name, late = vault.new_key(), []

    def withdraw_during_the_confirmation(answer):
        if len(node.asked) == 4:  # Vault has just confirmed version 1 for the second time
            vault.rotate(name, withdraw=True)
            late.extend(asyncio.ensure_future(node.write(name)) for _ in range(50))
        return answer

    node = Process(vault, alter=withdraw_during_the_confirmation)
    await node.write(name)
    written = await asyncio.gather(*late)
    assert len(written) == 50 and len(node.asked) <= 8  # the first one's, and one for the rest
    restarted = Process(vault)
    assert await asyncio.gather(*(restarted.read(name, each) for each in written)) == [KEY] * 50
    assert len(restarted.asked) == 1


async def test_the_previously_documented_policy_still_reads_and_writes(vault):
    name = vault.new_key()
    use_policy(vault, RELEASED_POLICY)
    node = Process(vault)
    assert await Process(vault).read(name, await node.write(name)) == KEY
    assert "lookup-self" in await node.check_token() and node.metric("unavailable") == 0
    use_policy(vault, RELEASED_POLICY, no_default_policy=False)
    assert await node.check_token() == ""


# ---- errors ------------------------------------------------------------------------------------------
async def test_a_refused_key_does_not_affect_another(vault):
    good, withdrawn, denied = vault.new_key(), vault.new_key(), vault.new_key()
    stored = {name: await Process(vault).write(name) for name in (good, withdrawn, denied)}
    vault.rotate(withdrawn, withdraw=True)
    use_policy(vault, POLICY + f'path "transit/decrypt/{denied}" {{ capabilities = ["deny"] }}')
    node = Process(vault)
    with pytest.raises(CodedError, match=r"version 1 .* min_decryption_version") as caught:
        await node.read(withdrawn, stored[withdrawn])
    assert caught.value.code == "KMS.DisabledException"
    assert node.metric("failures_total", reason="withdrawn") == 1
    with pytest.raises(VaultUnavailable, match="denies"):
        await node.read(denied, stored[denied])
    for options in ({"type": "ed25519"}, {"derived": True}):
        unusable = vault.new_key(**options)
        assert await code_of(node.write(unusable)) == "KMS.InvalidKeyUsageException"
    assert await node.read(good, stored[good]) == KEY
    assert await node.read(good, await node.write(good)) == KEY


@pytest.mark.parametrize("name", ["missing", "../sys/seal", "a/b", "", "..", "a-", "a\n", "ä"])
async def test_a_name_that_is_no_key_is_not_found(vault, name):
    node = Process(vault)
    assert await code_of(node.write(name)) == "KMS.NotFoundException"
    assert node.asked in ([], [f"{vault.url}/v1/transit/datakey/plaintext/missing"])


async def test_a_damaged_wrapped_key_is_corrupt(vault):
    name, node = vault.new_key(), Process(vault)
    wrapped = await node.write(name, "context")
    version_at = wrapped.index(b"vault:v1") + len("vault:v")
    damaged = [b"", wrapped[:1], wrapped[:40], wrapped[:-1], wrapped + b"x"]
    for at in set(range(len(wrapped))) - {version_at}:
        damaged += [
            wrapped[:at] + bytes([wrapped[at] ^ bit]) + wrapped[at + 1 :] for bit in (1, 128)
        ]
    for each in damaged:
        with pytest.raises(DataCorrupt):
            await node.read(name, each, "context")
    with pytest.raises(DataCorrupt):
        await node.read(name, wrapped, "another context")


async def test_a_sealed_vault_refuses_writes_and_leaves_cached_keys_readable(single):
    name, warm, cold = single.new_key(), Process(single), Process(single)
    wrapped = await warm.write(name)
    single.seal()
    try:
        for call in (warm.write(name), cold.read(name, wrapped)):
            with pytest.raises(VaultUnavailable, match="Vault is sealed"):
                await call
        assert await warm.read(name, wrapped) == KEY
        assert "sealed" in await warm.check_token() and warm.metric("unavailable") == 1
    finally:
        single.unseal()
    assert await cold.read(name, await warm.write(name)) == KEY
    assert await warm.check_token() == "" and warm.metric("unavailable") == 0


async def test_requests_do_not_pile_up_behind_a_frozen_vault(single):
    name, node = single.new_key(), Process(single)
    single.process.send_signal(signal.SIGSTOP)
    try:
        for _ in range(5):
            with pytest.raises(VaultUnavailable, match="did not respond"):
                await node.write(name)
    finally:
        single.process.send_signal(signal.SIGCONT)
    assert len(node.asked) == 1
    node.clock.time += TRANSIT_BACKOFF_S
    assert await node.read(name, await node.write(name)) == KEY


async def test_data_keys_change_and_their_cache_is_bounded(vault, monkeypatch):
    monkeypatch.setattr("node.services.identity.kms.keys.TRANSIT_KEY_CACHE_SIZE", 2)
    name, node, written = vault.new_key(), Process(vault), []
    for _ in range(3):
        written.append(await node.write(name))
        node.clock.time += TRANSIT_KEY_LIFETIME_S
    node.asked.clear()
    assert [await node.read(name, each) for each in written[1:]] == [KEY] * 2 and not node.asked
    assert await node.read(name, written[0]) == KEY and len(node.asked) == 1


# ---- a standby ---------------------------------------------------------------------------------------
async def test_a_standby_is_followed_to_the_active_server(vault):
    name, node = vault.new_key(), Process(vault, vault.standby)
    assert await Process(vault, vault.standby).read(name, await node.write(name)) == KEY
    assert [url.partition("/v1/")[0] for url in node.asked[:2]] == [vault.standby, vault.url]
    assert f"vault/{name}" in await node.keys.key_ids()
    assert await node.check_token() == ""


async def test_redirects_are_bounded_and_never_leave_tls(vault):
    def redirected_to(address):
        def alter(answer):
            location = answer.headers["location"].replace(vault.url, address)
            return replace(answer, headers={"location": location})

        return Process(vault, vault.standby, alter)

    circle = redirected_to(vault.standby)
    with pytest.raises(VaultUnavailable, match="redirected more than"):
        await circle.write("any")
    assert len(circle.asked) == 1 + MAX_TRANSIT_REDIRECTS
    plain = redirected_to(vault.url.replace("https:", "http:"))
    with pytest.raises(VaultUnavailable, match="without TLS"):
        await plain.write("any")
    assert len(plain.asked) == 1


# ---- the token ---------------------------------------------------------------------------------------
def shorten(vault, token, seconds):
    """Leaves the token as little time as it would have late in its life."""
    vault("auth/token/renew-accessor", accessor=lookup(vault, token)["accessor"], increment=seconds)


def lookup(vault, token):
    return vault("auth/token/lookup-self", "GET", token)["data"]


async def test_a_token_is_renewed_when_a_third_of_its_time_has_passed(vault):
    token, node = vault.new_token(ttl="1h"), Process(vault)
    assert await node.check_token() == "" and "last_renewal_time" not in lookup(vault, token)
    shorten(vault, token, 300)
    assert await node.check_token() == "" and lookup(vault, token)["ttl"] > 3000
    assert node.metric("token_expiry_timestamp_seconds") > node.clock.now() + 3000


@pytest.mark.parametrize("options", [{"renewable": False}, {"type": "batch"}])
async def test_a_token_that_cannot_be_renewed_is_reported_near_its_end(vault, options):
    node = Process(vault)
    vault.new_token(ttl="1h", **options)
    assert await node.check_token() == "" and node.metric("token_expiring") == 0
    vault.new_token(ttl="9m", **options)
    assert "cannot be renewed" in await node.check_token()
    assert (node.metric("token_expiring"), node.metric("unavailable")) == (1, 0)


async def test_a_token_that_may_not_renew_itself_is_reported(vault):
    lookup_only = 'path "auth/token/lookup-self" { capabilities = ["read"] }'
    shorten(vault, use_policy(vault, lookup_only, ttl="1h"), 300)
    assert "cannot be renewed" in await Process(vault).check_token()


async def test_a_token_at_its_maximum_ttl_is_reported_before_and_after_it_expires(vault):
    node = Process(vault)
    token = vault.new_token(ttl="15s", explicit_max_ttl="15s")
    until("the token to age", lambda: lookup(vault, token)["ttl"] < 10)
    assert "cannot be renewed" in await node.check_token()
    until("its expiry", lambda: vault.send("auth/token/lookup-self", "GET", token).status == 403)
    assert "has expired" in await node.check_token() and node.metric("unavailable") == 1


async def test_a_root_token_never_expires_and_a_bad_file_is_named(vault):
    node = Process(vault)
    vault.token_file.write_text(vault.root)
    assert await node.check_token() == "" and node.metric("token_expiry_timestamp_seconds") == 0
    vault.token_file.write_text("")
    assert "HOLDFAST_VAULT_TOKEN_FILE does not contain" in await node.check_token()
    vault.token_file.unlink()
    assert "HOLDFAST_VAULT_TOKEN_FILE cannot be read" in await node.check_token()
    with pytest.raises(VaultUnavailable, match="cannot be read"):
        await node.write("any")
