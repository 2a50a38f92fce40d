"""Identity, bucket and trust policies in AWS's and MinIO's dialect.

A document is either refused with MalformedPolicy, or it can be stored, read back and evaluated, with results that do
not depend on the order of its statements.
"""

from dataclasses import replace

from iam.document import PolicyKind, parse
from iam.errors import MalformedPolicy
from iam.evaluate import CompiledPolicy, Request, evaluate
from iam.foreign_policies import translate_bucket_policy, translate_policy_text
from iam.strict_validation import parse_submitted_policy
from tests.fuzz import json_edits

USER = "arn:aws:iam::123456789012:user/ann"
CONTEXT = {
    "aws:username": "ann",
    "aws:SourceIp": "10.0.0.1",
    "aws:CurrentTime": "2026-01-01T00:00:00Z",
    "aws:TagKeys": ["a", "é"],
    "s3:max-keys": "10",
    "s3:prefix": "home/",
}
REQUESTS = [
    Request("s3:GetObject", "arn:aws:s3:::b/ann/x", CONTEXT, USER),
    Request("s3:ListBucket", "arn:aws:s3:::b", CONTEXT),
    Request("sts:AssumeRole", "arn:aws:iam::123456789012:role/r", {}, USER),
]
ALLOW = {"Effect": "Allow", "Action": ["s3:*"], "Resource": "arn:aws:s3:::b*"}
DENY = {"Effect": "Deny", "NotAction": "s3:P?t*", "NotResource": "arn:aws:s3:::b/${aws:username}/*"}
CONDITIONS = [
    {"StringLike": {"s3:prefix": "h?m*${aws:userid, 'x'}"}},
    {"NumericLessThanIfExists": {"s3:max-keys": 1.5}},
    {"DateGreaterThan": {"aws:CurrentTime": "2020-01-01T00:00:00+01:00"}},
    {"NotIpAddress": {"aws:SourceIp": ["10.0.0.0/8", "::1"]}},
    {"ForAllValues:StringEqualsIgnoreCase": {"aws:TagKeys": "A"}},
    {"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/*"}},
    {"BinaryEquals": {"s3:prefix": "aG9tZS8="}},
    {"Bool": {"aws:SecureTransport": True}, "Null": {"s3:prefix": "false"}},
]


def seeds(*statements):
    return json_edits.json_seeds({"Version": "2012-10-17", "Statement": list(statements)})


SEEDS = [
    *seeds(ALLOW, DENY),
    *seeds(ALLOW | {"Sid": "a", "Principal": {"AWS": ["*"]}}),
    *seeds({"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": USER}}),
    *seeds({"Effect": "Allow", "Action": "admin:*"}),
    *(seeds(ALLOW | {"Condition": each})[n] for each in CONDITIONS for n in (0, -1)),
]
TOKENS = [*json_edits.TOKENS, b'"Dialect":"MinIO",', b"Not", b"${*}", b"9999", b"0001"]
FINDINGS = {
    "repeated key": SEEDS[0].replace(b'"Effect"', b'"Effect": "Deny", "Effect"', 1),
    "surrogate in the error": seeds(ALLOW | {"Condition": {"\ud800": {}}})[0],
}


def check(data):
    source = json_edits.edit_json(data)
    attempts = [
        *((kind, lambda kind=kind: parse_submitted_policy(source, kind)) for kind in PolicyKind),
        (PolicyKind.IDENTITY, lambda: translate_policy_text(source.decode(errors="replace"))),
        (PolicyKind.RESOURCE, lambda: translate_bucket_policy(source, "b", into="bb")),
    ]
    for kind, attempt in attempts:
        try:
            text = attempt().text
        except MalformedPolicy as error:
            str(error).encode()  # it is sent to the client
            continue
        if not text:  # a bucket policy of which no statement can be imported
            continue
        stored = parse(text.encode(), kind)
        forwards = CompiledPolicy(stored)
        backwards = CompiledPolicy(replace(stored, statements=stored.statements[::-1]))
        for request in REQUESTS:
            assert evaluate([forwards], request) is evaluate([backwards], request)
