"""Signs and serves the tokens that no real OpenID provider would issue: malformed, forged or misdirected ones.

Logins and valid tokens are tested against Vault and Kubernetes in tests/interop/test_openid.py.
"""

from __future__ import annotations

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa


class FakeIssuer:
    """An OpenID provider that exchanges every code for `id_token`. While `broken`, every response is a 500.

    It has a UserInfo endpoint unless `userinfo` is None. That is the endpoint's JSON, or a status for it to return.
    """

    def __init__(self) -> None:
        self.keys = {"one": rsa.generate_private_key(public_exponent=65537, key_size=2048)}
        self.asked: list[str] = []
        self.broken = False
        self.id_token = ""
        self.access_token = "opaque"
        self.userinfo: object = None
        issuer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.rfile.read(int(self.headers.get("content-length", 0)))
                issuer.asked.append(self.path)
                status = 500 if issuer.broken else 200
                if self.path == "/realm/userinfo":
                    if self.headers["authorization"] != "Bearer opaque":
                        status = 401
                    elif isinstance(issuer.userinfo, int):
                        status = issuer.userinfo
                self.send_response(status)
                self.end_headers()
                self.wfile.write(json.dumps(issuer.document(self.path)).encode())

            def do_POST(self) -> None:
                self.do_GET()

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

    def document(self, path: str) -> object:
        if path == "/realm/token":
            return {"id_token": self.id_token, "access_token": self.access_token}
        if path == "/realm/userinfo":
            return self.userinfo
        if path == "/realm/keys":
            keys = [
                json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key())) | {"kid": name}
                for name, key in self.keys.items()
            ]
            return {"keys": keys}
        return {
            "issuer": self.url,
            "authorization_endpoint": f"{self.url}/authorize",
            "token_endpoint": f"{self.url}/token",
            "jwks_uri": f"{self.url}/keys",
            **({} if self.userinfo is None else {"userinfo_endpoint": f"{self.url}/userinfo"}),
        }

    def token(self, key: Any = None, kid: str = "one", alg: str = "RS256", **claims: Any) -> str:
        """Returns a signed token, omitting claims that are None."""
        payload = {
            "iss": self.url,
            "sub": "repo:main",
            "aud": "ci",
            "exp": time.time() + 300,
        } | claims
        payload = {name: value for name, value in payload.items() if value is not None}
        load = jwt.Key.from_secret if alg.startswith("HS") else jwt.Key.load
        return jwt.encode(
            payload, load(key or self.keys[kid], alg), algorithm=alg, headers={"kid": kid}
        )
