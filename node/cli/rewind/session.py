"""Sends S3 requests for one bucket over persistent connections, because a rewind needs several for each key."""

from __future__ import annotations

import contextlib
import hashlib
import re
import time
from collections.abc import Mapping
from urllib.parse import quote, urlsplit
from xml.etree.ElementTree import Element, ParseError

import httpx
from defusedxml.ElementTree import fromstring

from iam.signer import encode_pairs, sign_headers
from node.cli.admin_requests import Query
from node.cli.client import ClientConfig, RequestFailed, explain_failure
from node.cli.client_tls import choose_tls_context
from node.cli.request_errors import build_error, parse_s3_error
from node.services.remote_s3.object_metadata import decode_stored_header

_TIMEOUT_S = 60.0  # without any byte; a node sends white space during a long copy
_RETRY_DELAYS_S = (0.2, 1.0, 3.0)
# Responses echo keys, even those that XML 1.0 cannot hold. Only listings are read for keys, and they are URL-encoded.
_INVALID_XML = re.compile(rb"(?i)&#x0*([0-8bcef]|1[0-9a-f]|fff[ef]);|\xef\xbf[\xbe\xbf]")


class BucketSession(contextlib.ExitStack):
    """Thread-safe. Errors are raised as RequestFailed."""

    def __init__(self, config: ClientConfig, bucket: str) -> None:
        super().__init__()
        self._config, self.bucket = config, bucket
        self._http = self.enter_context(
            httpx.Client(
                verify=choose_tls_context(config, config.s3), timeout=_TIMEOUT_S, trust_env=False
            )
        )

    def build_path(self, key: str) -> str:
        return f"/{self.bucket}/{quote(key)}"

    def head(self, key: str, query: Query) -> dict[str, str]:
        response = self._send("HEAD", key, query, {"x-amz-checksum-mode": "ENABLED"}, b"")
        if not response.is_success:
            raise parse_s3_error(response.status_code, b"")
        response.headers.encoding = "latin-1"
        return {name: decode_stored_header(value) for name, value in response.headers.items()}

    def request(
        self,
        method: str,
        key: str,
        query: Query,
        headers: Mapping[str, str] = {},
        data: bytes = b"",
    ) -> Element:
        response = self._send(method, key, query, headers, data)
        status = response.status_code
        try:
            root: Element = fromstring(_INVALID_XML.sub(b"?", response.content) or b"<Empty/>")
        except ParseError:
            raise RequestFailed(
                f"the server at {self._config.s3} is not an S3 endpoint: check --endpoint (HTTP {status})"
            ) from None
        # A long copy reports its failure after the status 200.
        if not response.is_success or root.tag.rpartition("}")[2] == "Error":
            raise build_error(status, root.findtext("{*}Code", ""), root.findtext("{*}Message", ""))
        return root

    def get_setting(self, name: str) -> Element:
        """Returns a bucket subresource, which is empty if it is not set."""
        try:
            return self.request("GET", "", ((name, ""),))
        except RequestFailed as error:
            if error.status == 404 and error.code != "NoSuchBucket":
                return Element("Empty")
            if error.status == 404:
                raise RequestFailed(
                    f"bucket {self.bucket} does not exist. `holdfast bucket list` shows the buckets."
                ) from error
            raise RequestFailed(f"cannot read {name} of {self.bucket}: {error}") from error

    def _send(
        self, method: str, key: str, query: Query, headers: Mapping[str, str], data: bytes
    ) -> httpx.Response:
        for delay_s in _RETRY_DELAYS_S:
            response = self._send_once(method, key, query, headers, data)
            if response.status_code != 503:
                return response
            time.sleep(delay_s)
        return self._send_once(method, key, query, headers, data)

    def _send_once(
        self, method: str, key: str, query: Query, headers: Mapping[str, str], data: bytes
    ) -> httpx.Response:
        config, path = self._config, self.build_path(key)
        signed = {"host": urlsplit(config.s3).netloc, **headers}
        signed |= sign_headers(
            method, path, query, signed, config.user, config.password.value, config.region,
            time.time(), hashlib.sha256(data).hexdigest(),
        )  # fmt: skip
        target = f"{path}?{encode_pairs(query)}" if query else path
        try:
            return self._http.request(
                method,
                config.s3,
                headers=httpx.Headers(signed, encoding="utf-8"),
                content=data,
                extensions={"target": target.encode()},  # a URL would lose the ".." in a key
            )
        except httpx.HTTPError as error:
            raise explain_failure(config.s3, _find_root_cause(error), _TIMEOUT_S) from error


def _find_root_cause(error: BaseException) -> BaseException:
    cause = error.__cause__ or error.__context__
    return error if cause is None or isinstance(error, OSError) else _find_root_cause(cause)
