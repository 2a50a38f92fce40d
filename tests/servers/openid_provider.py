"""A real OpenID provider: npm's oidc-provider, which the OpenID Foundation has certified."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import httpx

from tests.servers.process import Servers, find_program, free_port, report_missing, request

_HERE = Path(__file__).parent
_MODULES = _HERE.parents[1] / "var/tools/oidc_provider/node_modules"
_APPLICATION = "http://127.0.0.1/application"  # the redirect URI of an STS client; never requested
_CLAIMS = {
    "openid": ["sub", "policy", "app/roles"],
    "email": ["email", "email_verified"],
    "profile": ["preferred_username", "name"],
    "groups": ["groups"],
}
SECRET = "client secret:/@+%"


class OpenIdProvider:
    """A provider whose issuer URL ends with `path`. All of its `clients` have the secret SECRET.

    With `only_userinfo`, its ID tokens lack the claims of scopes such as `groups`.
    """

    def __init__(
        self,
        servers: Servers,
        clients: Iterable[str],
        redirect_uris: Iterable[str] = (),
        path: str = "/realms/corp",
        only_userinfo: bool = False,
    ) -> None:
        if not _MODULES.exists():
            report_missing("oidc-provider")
        port = free_port()
        name, self.issuer = f"oidc-provider-{port}", f"http://127.0.0.1:{port}{path}"
        self.config_url = f"{self.issuer.rstrip('/')}/.well-known/openid-configuration"
        common = {"client_secret": SECRET, "redirect_uris": [_APPLICATION, *redirect_uris]}
        self._file = servers.dir / f"{name}.json"
        self._settings: dict[str, Any] = {
            "issuer": self.issuer,
            "clients": [{"client_id": client, **common} for client in clients],
            "claims": _CLAIMS,
            "only_userinfo": only_userinfo,
            "people": {},
        }
        self._file.write_text(json.dumps(self._settings))
        command = [find_program("node"), _HERE / "oidc_provider/provider.cjs", self._file]
        process = servers.start(name, command, NODE_PATH=_MODULES)
        servers.wait(name, process, lambda: request("GET", self.config_url).status == 200)
        self._discovery = json.loads(request("GET", self.config_url).body)

    def set_claims(self, person: str, token_s: int = 7200, **claims: Any) -> None:
        """Replaces a person's claims, and the lifetime of all further tokens."""
        self._settings["people"][person] = claims
        self._file.write_text(json.dumps(self._settings | {"token_s": token_s}))

    def authorize(self, address: str, person: str) -> str:
        """Signs in at an authorization URL as a browser does. Returns the client's URL to which that leads."""
        with httpx.Client(trust_env=False, timeout=60) as browser:
            form = browser.get(address, follow_redirects=True)
            assert form.status_code == 200, form.text
            resume = browser.get(form.url, params={"name": person}).headers["location"]
            return browser.get(resume).headers["location"]

    def token(self, client: str, person: str, token_s: int = 7200, **claims: Any) -> str:
        return self.tokens(client, person, token_s, **claims)[0]

    def tokens(
        self, client: str, person: str, token_s: int = 7200, **claims: Any
    ) -> tuple[str, str]:
        """Returns an ID token with these claims and an access token, from the authorization code flow."""
        self.set_claims(person, token_s, **claims)
        both = {"client_id": client, "redirect_uri": _APPLICATION}
        asked = both | {"response_type": "code", "scope": " ".join(_CLAIMS)}
        address = httpx.URL(self._discovery["authorization_endpoint"], params=asked)
        code = parse_qs(urlsplit(self.authorize(str(address), person)).query)["code"][0]
        form = both | {"grant_type": "authorization_code", "code": code, "client_secret": SECRET}
        response = httpx.post(self._discovery["token_endpoint"], data=form, trust_env=False)
        given = response.raise_for_status().json()
        return given["id_token"], given["access_token"]

    def minio_variables(self, client: str, name: str = "", **more: str) -> dict[str, str]:
        """Returns MinIO's variables for a configuration, which is the default one without a `name`."""
        values = {"CONFIG_URL": self.config_url, "CLIENT_ID": client, "CLIENT_SECRET": SECRET}
        suffix = f"_{name}" if name else ""
        return {f"MINIO_IDENTITY_OPENID_{k}{suffix}": v for k, v in (values | more).items()}
