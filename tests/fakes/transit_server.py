"""A fake of the transit engine of HashiCorp Vault and OpenBao: what their documentation says of it, no code of theirs.

Keys with versions, data keys, decryption, tokens, and the errors of each. It listens on loopback.
"""

from __future__ import annotations

import base64
import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM


class TransitServer:
    def __init__(self, token: str) -> None:
        self.token = token
        self.keys: dict[str, list[bytes]] = {}
        self.asked: list[str] = []
        self.sealed = False
        engine = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                token = self.headers.get("x-vault-token", "")
                status, answer = engine.answer(self.path, token, json.loads(body))
                data = json.dumps(answer).encode()
                self.send_response(status)
                self.send_header("content-type", "application/json")
                self.send_header("content-length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, *_: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.address = f"http://127.0.0.1:{self._server.server_port}/v1/transit"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def rotate(self, name: str) -> None:
        """Makes the key, or a new version of it."""
        self.keys.setdefault(name, []).append(os.urandom(32))

    def answer(self, path: str, token: str, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        self.asked.append(path)
        if self.sealed:
            return 503, {"errors": ["Vault is sealed"]}
        if token != self.token:
            return 403, {"errors": ["permission denied"]}
        deed, _, name = path.removeprefix("/v1/transit/").rpartition("/")
        versions = self.keys.get(name)
        if versions is None:
            return 400, {"errors": ["encryption key not found"]}
        if deed == "datakey/plaintext":
            plain, nonce = os.urandom(int(body.get("bits", 256)) // 8), os.urandom(12)
            sealed = nonce + AESGCM(versions[-1]).encrypt(nonce, plain, None)
            text = f"vault:v{len(versions)}:{base64.b64encode(sealed).decode()}"
            return 200, {
                "data": {"plaintext": base64.b64encode(plain).decode(), "ciphertext": text}
            }
        if deed == "decrypt":
            _, version, text = body["ciphertext"].split(":")
            data = base64.b64decode(text)
            try:
                plain = AESGCM(versions[int(version[1:]) - 1]).decrypt(data[:12], data[12:], None)
            except InvalidTag:
                return 400, {"errors": ["cipher: message authentication failed"]}
            return 200, {"data": {"plaintext": base64.b64encode(plain).decode()}}
        return 404, {"errors": []}
