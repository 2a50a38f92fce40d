"""Signs S3 requests with SigV4 for the chaos tool, the benchmarks and the tests.

It shares no code with the server's verifier, so an error in one cannot hide the same error in the other.
"""

from __future__ import annotations

import hashlib
import hmac
import time
import urllib.parse
from collections.abc import Iterable, Mapping

Query = Iterable[tuple[str, str]]
UNSIGNED = "UNSIGNED-PAYLOAD"
EMPTY_SHA = hashlib.sha256(b"").hexdigest()


def _uri_encode(text: str) -> str:
    return urllib.parse.quote(text, safe="-_.~")


def canonical_query(pairs: Query) -> str:
    return "&".join(f"{_uri_encode(k)}={_uri_encode(v)}" for k, v in sorted(pairs))


class Signer:
    """A SigV4 signer. It uses its creation time, so signed headers expire after 15 minutes. Paths must be encoded."""

    def __init__(self, access_key: str, secret_key: str, region: str = "us-east-1") -> None:
        self.date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        self.scope = f"{self.date[:8]}/{region}/s3/aws4_request"
        self.access_key, self.key = access_key, b"AWS4" + secret_key.encode()
        for part in self.scope.split("/"):
            self.key = hmac.digest(self.key, part.encode(), "sha256")

    def _compute_signature(self, canonical: str) -> str:
        digest = hashlib.sha256(canonical.encode()).hexdigest()
        text = f"AWS4-HMAC-SHA256\n{self.date}\n{self.scope}\n{digest}"
        return hmac.digest(self.key, text.encode(), "sha256").hex()

    def sign_chunk(self, previous: str, sha: str) -> str:
        """Returns the signature of an aws-chunked chunk. The first chunk follows the request's signature."""
        text = (
            f"AWS4-HMAC-SHA256-PAYLOAD\n{self.date}\n{self.scope}\n{previous}\n{EMPTY_SHA}\n{sha}"
        )
        return hmac.digest(self.key, text.encode(), "sha256").hex()

    def presign(self, method: str, host: str, path: str, query: Query = ()) -> str:
        """Returns the request target of a presigned URL that is valid for one day."""
        pairs = [
            *query,
            ("X-Amz-Algorithm", "AWS4-HMAC-SHA256"),
            ("X-Amz-Credential", f"{self.access_key}/{self.scope}"),
            ("X-Amz-Date", self.date),
            ("X-Amz-Expires", "86400"),
            ("X-Amz-SignedHeaders", "host"),
        ]
        text = canonical_query(pairs)
        canonical = f"{method}\n{path}\n{text}\nhost:{host}\n\nhost\n{UNSIGNED}"
        return f"{path}?{text}&X-Amz-Signature={self._compute_signature(canonical)}"

    def sign(
        self,
        method: str,
        host: str,
        path: str,
        query: Query = (),
        sha: str = UNSIGNED,
        headers: Mapping[str, str] | None = None,
    ) -> tuple[str, dict[str, str]]:
        """Returns the request target and the headers to add.

        `sha` is the payload's SHA-256. `headers` are further ones to sign, with names in lower case.
        """
        text = canonical_query(query)
        added = {**(headers or {}), "x-amz-content-sha256": sha, "x-amz-date": self.date}
        signed = sorted({"host": host, **added}.items())
        names = ";".join(name for name, _ in signed)
        lines = "".join(f"{name}:{value}\n" for name, value in signed)
        canonical = f"{method}\n{path}\n{text}\n{lines}\n{names}\n{sha}"
        return path + (f"?{text}" if text else ""), added | {
            "Authorization": f"AWS4-HMAC-SHA256 Credential={self.access_key}/{self.scope}, "
            f"SignedHeaders={names}, Signature={self._compute_signature(canonical)}",
        }
