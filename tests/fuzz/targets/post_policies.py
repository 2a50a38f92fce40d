"""The policy of a POST upload. The target signs it, so that the fuzzer gets past the signature."""

import base64
import hmac
import json

from iam.errors import AuthError
from iam.post_policy import verify_post_policy
from tests.fuzz import json_edits

NOW_S = 1_800_000_000
FIELDS = {"bucket": "b", "key": "up/a"}
CONDITIONS = [{"bucket": "b"}, ["starts-with", "$key", "up/"], ["content-length-range", 1, "10"]]
SEEDS = json_edits.json_seeds({"expiration": "2030-01-01T00:00:00.000Z", "conditions": CONDITIONS})
TOKENS = [*json_edits.TOKENS, b'"eq"', b"9999-12-31", b"0001", b"+23:59"]
FINDINGS = {"surrogate in the error": rb'{"expiration": "\ud800"}'}


def check(data):
    text = json_edits.edit_json(data)
    encoded = base64.b64encode(text)
    signature = base64.b64encode(hmac.digest(b"secret", encoded, "sha1"))
    signed = {"awsaccesskeyid": "key", "policy": encoded.decode(), "signature": signature.decode()}
    try:
        policy = verify_post_policy(FIELDS | signed, "secret", NOW_S, region="us-east-1")
    except AuthError as error:
        assert error.code in ("InvalidPolicyDocument", "AccessDenied")
        str(error).encode()  # it is sent to the client
        return
    assert policy.expires_s > NOW_S and policy.min_bytes >= 0
    covered = set()
    for condition in json.loads(text)["conditions"]:
        name, value = condition.popitem() if isinstance(condition, dict) else condition[1:]
        if (field := str(name).lower().removeprefix("$")) in FIELDS:
            assert FIELDS[field].startswith(value)
            covered.add(field)
    assert covered == FIELDS.keys()
