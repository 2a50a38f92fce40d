"""A real Vault under TLS, with the transit engine, an optional standby and its OpenID provider."""

from __future__ import annotations

import json
import secrets
from collections.abc import Iterable
from typing import Any
from urllib.parse import urlsplit

from tests.servers.process import ROOT, Response, Servers, find_program, free_port, request, until

# The tests use the policy that the manual prints.
POLICY = (ROOT / "docs/deploy/vault.md").read_text().partition("```hcl\n")[2].partition("```")[0]
PROVIDER = "corp"


class Vault:
    """A Vault server. Calling the object sends a request to its API as the root.

    `settings` are the variables with which a node uses the transit engine. With `with_standby`, the data is in
    etcd and `standby` is a second server that answers with 307.
    """

    def __init__(self, servers: Servers, *, with_standby: bool = False) -> None:
        self.servers, self.ca, self.root = servers, servers.tls.ca, ""
        storage = _etcd_storage(servers) if with_standby else 'storage "inmem" {}'
        self.url, self.process = _start(servers, storage)
        created = self("sys/init", secret_shares=1, secret_threshold=1)
        self.root, self._share = created["root_token"], created["keys"][0]
        self.unseal()
        self("sys/mounts/transit", type="transit")
        self("sys/policies/acl/holdfast", policy=POLICY)
        self.token_file = servers.dir / f"vault-token-{urlsplit(self.url).port}"
        self.new_token()
        self.settings = {
            "HOLDFAST_VAULT": f"{self.url}/v1/transit",
            "HOLDFAST_VAULT_TOKEN_FILE": str(self.token_file),
            "HOLDFAST_TRUSTED_CAS": self.ca,
        }
        if with_standby:
            self.standby, _ = _start(servers, storage)
            request("POST", f"{self.standby}/v1/sys/unseal", self._unseal_body(), ca=self.ca)
            until(
                "the standby to redirect",
                lambda: request("GET", f"{self.standby}/v1/sys/mounts", ca=self.ca).status == 307,
            )

    def __call__(self, path: str, method: str = "POST", token: str = "", **body: Any) -> Any:
        """Returns the decoded response, which must be a success."""
        response = self.send(path, method, token, **body)
        assert response.status < 300, f"{path}: {response.status} {response.body!r}"
        return json.loads(response.body or "{}")

    def send(self, path: str, method: str = "POST", token: str = "", **body: Any) -> Response:
        data = json.dumps(body) if method == "POST" else None
        headers = {"X-Vault-Token": token or self.root}
        return request(method, f"{self.url}/v1/{path}", data, headers, self.ca)

    def seal(self) -> None:
        self("sys/seal")

    def unseal(self) -> None:
        request("POST", f"{self.url}/v1/sys/unseal", self._unseal_body(), ca=self.ca)
        until("Vault to become active", lambda: self.send("sys/health", "GET").status == 200)

    def _unseal_body(self) -> str:
        return json.dumps({"key": self._share})

    def new_key(self, **options: Any) -> str:
        """Creates a transit key and returns its name."""
        name = f"key-{secrets.token_hex(4)}"
        self(f"transit/keys/{name}", **options)
        return name

    def rotate(self, name: str, *, withdraw: bool = False) -> None:
        """Adds a version to a key. `withdraw` makes it the only one that decrypts."""
        self(f"transit/keys/{name}/rotate")
        if withdraw:
            newest = self(f"transit/keys/{name}", "GET")["data"]["latest_version"]
            self(f"transit/keys/{name}/config", min_decryption_version=newest)

    def delete_key(self, name: str) -> None:
        self(f"transit/keys/{name}/config", deletion_allowed=True)
        self(f"transit/keys/{name}", "DELETE")

    def new_token(self, policy: str = "holdfast", **options: Any) -> str:
        """Creates a token, puts it into `token_file` and returns it. `options` are those of auth/token/create."""
        # Without Vault's default policy, a test proves that the given one is sufficient.
        options = {"ttl": "24h", "policies": [policy], "no_default_policy": True, **options}
        token = self("auth/token/create", **options)["auth"]["client_token"]
        written = self.token_file.with_suffix(".new")
        written.write_text(token + "\n")
        written.replace(self.token_file)
        return token

    # ---- the OpenID provider ---------------------------------------------------------------------------
    def provider(self, *redirect_uris: str) -> tuple[str, str, str]:
        """Sets up the provider with the scopes `groups` and `email`. Returns the issuer, client id and secret."""
        self("sys/auth/userpass", type="userpass")
        self("identity/oidc/scope/groups", template='{"groups": {{identity.entity.groups.names}}}')
        self("identity/oidc/scope/email", template='{"email": {{identity.entity.metadata.email}}}')
        self("identity/oidc/client/console", redirect_uris=redirect_uris, assignments=["allow_all"])
        path = f"identity/oidc/provider/{PROVIDER}"
        self(path, allowed_client_ids=["*"], scopes_supported=["groups", "email"])
        client = self("identity/oidc/client/console", "GET")["data"]
        return f"{self.url}/v1/{path}", client["client_id"], client["client_secret"]

    def person(self, name: str, groups: Iterable[str] = ()) -> str:
        """Creates a user with an email address and adds them to `groups`. Returns the user's Vault token."""
        self(f"auth/userpass/users/{name}", password="test-password")
        auth = self(f"auth/userpass/login/{name}", password="test-password")["auth"]
        entity = auth["entity_id"]
        self(f"identity/entity/id/{entity}", metadata={"email": f"{name}@example.com"})
        for group in groups:
            found = self.send(f"identity/group/name/{group}", "GET")
            known = json.loads(found.body).get("data", {}).get("member_entity_ids") or []
            self(f"identity/group/name/{group}", member_entity_ids=[*known, entity])
        return auth["client_token"]

    def authorize(self, query: str, person: str) -> dict[str, str]:
        """Answers an authorization request as Vault's page does for a logged-in user. Returns `code` and `state`."""
        return self(f"identity/oidc/provider/{PROVIDER}/authorize?{query}", "GET", person)

    def log_in(self, console: str, person: str, login: str = PROVIDER) -> tuple[int, str, str]:
        """Logs in at a console as a browser does. Returns the status, the page and the cookies."""
        begin = f"{console}/login/openid/{login}"
        until("the console to redirect to Vault", lambda: request("GET", begin).status == 303)
        headers = request("GET", begin).headers
        given = self.authorize(urlsplit(headers["location"]).query, person)
        status, headers, page = request(
            "GET",
            f"{begin}/back?code={given['code']}&state={given['state']}",
            headers={"Cookie": headers["set-cookie"].partition(";")[0]},
        )
        cookies = "; ".join(each.partition(";")[0] for each in headers.get_all("set-cookie") or ())
        return status, page.decode(), cookies


def _start(servers: Servers, storage: str) -> tuple[str, Any]:
    """Starts a sealed server. Returns its URL and its process."""
    port, tls = free_port(2), servers.tls
    name, url = f"vault-{port}", f"https://127.0.0.1:{port}"
    config = servers.dir / f"{name}.hcl"
    config.write_text(f"""
        {storage}
        disable_mlock = true
        api_addr = "{url}"
        listener "tcp" {{
          address = "127.0.0.1:{port}"
          cluster_address = "127.0.0.1:{port + 1}"
          tls_cert_file = "{tls.crt}"
          tls_key_file = "{tls.key}"
        }}
    """)
    process = servers.start(name, [find_program("vault"), "server", f"-config={config}"])
    status = f"{url}/v1/sys/seal-status"
    servers.wait(name, process, lambda: request("GET", status, ca=tls.ca).status == 200)
    return url, process


def _etcd_storage(servers: Servers) -> str:
    """Starts etcd. Without clustering a standby redirects instead of forwarding, and Raft storage forbids that."""
    port = free_port(2)
    name, url, peer = f"etcd-{port}", f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
    command = [
        *(find_program("etcd"), f"--data-dir={servers.dir / name}"),
        *(f"--listen-client-urls={url}", f"--advertise-client-urls={url}"),
        *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
        f"--initial-cluster=default={peer}",
    ]
    process = servers.start(name, command)
    servers.wait(name, process, lambda: request("GET", f"{url}/health").status == 200)
    return f"""
        storage "etcd" {{
          address = "{url}"
          ha_enabled = "true"
        }}
        disable_clustering = true
    """
