"""An OpenID Connect issuer on a port of the loopback, as faithful as a login needs: discovery, keys, a page to log in
on, codes that are good once, PKCE, client secrets, and signed tokens. It knows everybody who types a name.

Source: "OpenID Connect Core 1.0" (3.1), RFC 6749, RFC 7636.
"""

from __future__ import annotations

import base64
import hashlib
import html
import json
import secrets
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self
from urllib.parse import parse_qs, parse_qsl, unquote, urlencode, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

_FORM = """<!doctype html><html lang="en"><meta charset="utf-8"><title>Test issuer</title>
<form method="post"><label>Name <input name="who"></label><button>Log in here</button></form>"""


class Issuer:
    """`claims`: added to each token. `now`: its clock."""

    def __init__(self, client: str = "console", secret: str = "of the/console") -> None:
        self.client, self.secret = client, secret
        self.claims: dict[str, Any] = {}
        self.now = time.time
        self.broken = False
        self.codes: dict[str, tuple[dict[str, str], str]] = {}
        self._key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
        issuer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self._answer(*issuer.get(self.path))

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"])).decode()
                given = dict(parse_qsl(body))
                if urlsplit(self.path).path == "/realm/token":
                    self._answer(*issuer.token(given, self.headers.get("authorization", "")))
                    return
                self.send_response(303)
                self.send_header("location", issuer.agreed(self.path, given["who"]))
                self.send_header("content-length", "0")
                self.end_headers()

            def _answer(self, status: int, body: object) -> None:
                text = body if isinstance(body, str) else json.dumps(body)
                kind = "text/html" if isinstance(body, str) else "application/json"
                self.send_response(status)
                self.send_header("content-type", kind)
                self.send_header("content-length", str(len(text.encode())))
                self.end_headers()
                self.wfile.write(text.encode())

            def log_message(self, *_: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}/realm"

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    @property
    def setting(self) -> str:
        """For HOLDFAST_OPENID_LOGINS, without the roles."""
        quoted = self.secret.replace("/", "%2F").replace(" ", "%20")
        return f"{self.url.replace('://', f'://{self.client}:{quoted}@')}"

    # ---- pages ----------------------------------------------------------------------------------------
    def get(self, path: str) -> tuple[int, object]:
        if self.broken:
            return 500, {}
        place = urlsplit(path).path.removeprefix("/realm")
        if place == "/.well-known/openid-configuration":
            names = {"authorization_endpoint": "authorize", "token_endpoint": "token", "jwks_uri": "keys"}  # fmt: skip
            return 200, {"issuer": self.url} | {k: f"{self.url}/{v}" for k, v in names.items()}
        if place == "/keys":
            public = json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(self._key.public_key()))
            return 200, {"keys": [public | {"kid": "one"}]}
        if place == "/authorize":
            return 200, _FORM
        return 404, html.escape(path)

    def agreed(self, address: str, who: str) -> str:
        """Somebody logged in on the page at `address`: where the browser goes then."""
        asked = {name: values[0] for name, values in parse_qs(urlsplit(address).query).items()}
        assert asked["response_type"] == "code" and "openid" in asked["scope"].split()
        assert asked["client_id"] == self.client and asked["code_challenge_method"] == "S256"
        code = secrets.token_urlsafe(16)
        self.codes[code] = asked, who
        answer = {"code": code, "state": asked["state"], "iss": self.url}
        return f"{asked['redirect_uri']}?{urlencode(answer)}"

    def token(self, given: dict[str, str], authorization: str) -> tuple[int, object]:
        pair = base64.b64decode(authorization.removeprefix("Basic ")).decode()
        if [unquote(part) for part in pair.split(":")] != [self.client, self.secret]:
            return 401, {"error": "invalid_client"}
        asked, who = self.codes.pop(given.get("code", ""), ({}, ""))
        digest = hashlib.sha256(given.get("code_verifier", "").encode()).digest()
        challenge = base64.urlsafe_b64encode(digest).decode().rstrip("=")
        if (
            asked.get("code_challenge") != challenge
            or asked["redirect_uri"] != given["redirect_uri"]
        ):
            return 400, {"error": "invalid_grant", "error_description": "That code is not yours."}
        said = {
            "iss": self.url, "sub": f"id-of-{who}", "aud": self.client, "email": f"{who}@example.com",
            "nonce": asked["nonce"], "iat": int(self.now()), "exp": int(self.now()) + 300, **self.claims,
        }  # fmt: skip
        return 200, {
            "access_token": "x",
            "token_type": "Bearer",
            "id_token": jwt.encode(said, self._key, algorithm="RS256", headers={"kid": "one"}),
        }
