"""Signatures of versions 2 and 4 in headers and queries. The input is a request target and header lines."""

from urllib.parse import unquote_to_bytes

from iam import sigv4
from iam.errors import AuthError

NOW_S = 1_800_000_000
SIGNER = ("key", "secret", "us-east-1", NOW_S)
SIGNED = sigv4.sign_headers("GET", "/b/k", [], {"host": "h"}, *SIGNER, "UNSIGNED-PAYLOAD")
V2 = b"/b/k?acl\nauthorization:AWS key:c2ln\nx-amz-meta-a:b\ndate:"
SEEDS = [
    "\n".join(["/b/k", "host:h", *map(":".join, SIGNED.items())]).encode(),
    sigv4.presign("GET", "h", "/b/k", [("a", "é")], *SIGNER, 60).encode() + b"\nhost:h",
    V2 + b"Fri, 15 Jan 2027 08:00:00 +0000",
    b"/b/k?AWSAccessKeyId=key&Expires=1800000060&Signature=c2ln&versionId=%41",
]
TOKENS = [b"\ndate:", b"%ff", b"31 Dec 9999 23:59:59 -2359", b"00000000", b"99991231", b"\xb2"]
FINDINGS = {"date beyond the year 9999 in UTC": V2 + b"31 Dec 9999 23:59:59 -2359"}


def check(data):
    target, *lines = data.split(b"\n")
    path, _, query = target.partition(b"?")
    headers = [(name.lower(), value) for name, _, value in (n.partition(b":") for n in lines)]
    parts = sigv4.RequestParts("GET", path, query, headers, host_bucket="")
    try:
        auth = sigv4.parse(parts, sigv2_header=True)
        sigv4.verify(auth, parts, "secret", now_s=NOW_S, region="us-east-1")
    except AuthError as error:
        str(error).encode()  # it is sent to the client
        return
    assert unquote_to_bytes(path) == b"/b/k", "accepted a path that was never signed"
    assert dict(headers)[b"host"].strip() == b"h", "accepted a host that was never signed"
