"""Signs raw S3 requests with a given access key, region and time."""

from __future__ import annotations

import hashlib
import time
from dataclasses import dataclass, replace
from urllib.parse import quote

from iam.signer import presign, sign_headers
from tests.fakes.invalid_requests import Case, RawClient
from tests.fakes.s3_server import ROOT, ROOT_SECRET


@dataclass(frozen=True, slots=True, kw_only=True)
class Keys:
    key: str = ROOT
    secret: str = ROOT_SECRET
    token: str = ""


@dataclass(slots=True)
class Setup:
    """A bucket, object and upload of root. `guest` has no permissions, and `ended` is an expired root session."""

    client: RawClient
    upload: str
    guest: Keys
    ended: Keys

    def signed(
        self,
        case: Case,
        by: Keys | None = None,
        *,
        region: str = "us-east-1",
        service: str = "s3",
        late_s: float = 0.0,
    ) -> Case:
        by = by or Keys()
        headers = {"host": self.host, **dict(case.headers)}
        added = sign_headers(
            case.method, quote(case.path), case.query, headers, by.key, by.secret, region,
            time.time() - late_s, hashlib.sha256(case.body).hexdigest(),
            service=service, session_token=by.token,
        )  # fmt: skip
        return replace(
            case, secret="", raw=tuple(f"{name}: {value}".encode() for name, value in added.items())
        )

    def link(self, case: Case, *, age_s: float) -> Case:
        """Converts the case to a presigned URL that is valid for a minute, moving its headers to the query."""
        kept = tuple(one for one in case.headers if one[0].startswith("x-minio-"))  # never moved
        query = (*case.query, *(one for one in case.headers if one not in kept))
        now_s = time.time() - age_s
        target = presign(
            case.method, self.host, quote(case.path), query, ROOT, ROOT_SECRET, "us-east-1", now_s, 60
        )  # fmt: skip
        return replace(case, path=target, query=(), headers=kept, secret="")

    @property
    def host(self) -> str:
        return f"{self.client.host}:{self.client.port}"
