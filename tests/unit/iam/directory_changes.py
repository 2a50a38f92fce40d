"""Random changes to an identity directory."""

from __future__ import annotations

import json
import random
from collections.abc import Callable

from iam import accounts, mfa, policies
from iam import directory as ops
from iam.model import ACCOUNT_ID, AccessKey, Directory, KeyStatus, MfaDevice, Role

NAMES = ("ann", "Ann", "an", "ann-2", "bob", "root", "Zed", "readonly")
ACCOUNTS = ("red", "blue", "bob")
KEYS = tuple(f"KEY{number}" for number in range(12))
TRUST = json.dumps({"Statement": {"Effect": "Allow", "Principal": "*", "Action": "sts:AssumeRole"}})


def policy_text(bucket: object) -> str:
    statement = {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{bucket}/*"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def make_random_change(rng: random.Random, now_s: float) -> Callable[[Directory], Directory]:
    """Returns a change to the top-level directory. It often raises an IamError."""
    one, other, name = rng.choice(NAMES), rng.choice(NAMES), rng.choice(ACCOUNTS)
    key = AccessKey(id=rng.choice(KEYS), secret=f"secret-{now_s:04}", created_s=now_s)
    holder = {rng.choice(("user", "group", "role")): one}
    is_default = rng.choice((True, False))
    status, text = rng.choice(list(KeyStatus)), policy_text(rng.random())
    device = MfaDevice(name=other, secret=b"s" * 20, created_s=now_s)
    step = int(now_s // mfa.STEP_S)
    codes = mfa.compute_code(device.secret, step + 1), mfa.compute_code(device.secret, step + 2)
    inside = rng.choice(
        (
            *[lambda d: ops.add_user(d, one, now_s=now_s)] * 2,
            lambda d: ops.remove_user(d, one),
            lambda d: ops.rename_user(d, one, other),
            lambda d: ops.set_user_path(d, one, f"/{other}/"),
            lambda d: ops.set_user_enabled(d, one, status is KeyStatus.ACTIVE),
            lambda d: ops.add_access_key(d, one, key),
            lambda d: ops.remove_access_key(d, key.id),
            lambda d: ops.set_access_key_status(d, key.id, status),
            lambda d: ops.add_group(d, one, now_s=now_s),
            lambda d: ops.change_group(d, one, new=other, path="/"),
            lambda d: ops.remove_group(d, one),
            *[lambda d: ops.add_member(d, one, other)] * 2,
            lambda d: ops.remove_member(d, one, other),
            lambda d: ops.add_role(d, Role(name=one, trust=TRUST, created_s=now_s)),
            lambda d: ops.remove_role(d, one),
            lambda d: policies.put_policy(d, other, text),
            lambda d: policies.remove_policy(d, other),
            *[lambda d: policies.attach(d, other, **holder)] * 2,
            lambda d: policies.detach(d, other, **holder),
            lambda d: policies.put_inline_policy(d, ops.get_holder(d, **holder), other, text),
            lambda d: policies.set_boundary(d, ops.get_user(d, one), other),
            lambda d: mfa.add_device(d, device),
            lambda d: mfa.enable(d, other, one, codes, now_s=now_s),
            lambda d: mfa.disable(d, other, one),
            lambda d: mfa.remove_device(d, other),
        )
    )

    def account(directory: Directory) -> str:
        return ACCOUNT_ID if is_default else accounts.get_account(directory, name).id

    return rng.choice(
        (
            *[lambda d: accounts.modify_account(d, account(d), inside)] * 40,
            lambda d: accounts.add_account(d, name, key, now_s=now_s),
            lambda d: accounts.remove_account(d, name),
            lambda d: accounts.change_account_keys(d, account(d), lambda keys: (key,)),
            lambda d: accounts.set_alias(d, account(d), one.strip("bo")),
        )
    )
