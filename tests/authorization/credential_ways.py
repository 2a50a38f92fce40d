"""Every way in which one credential can obtain another, through each API.

A way takes the `Store`, the caller and the expiry that it asks for (None: never). It returns the credentials that the
caller then knows, or raises Refused.
"""

import io
import itertools
import json
import math
import zipfile
from datetime import UTC, datetime
from typing import NamedTuple

from botocore.credentials import Credentials

from tests.authorization.server import ROOT
from tests.fakes import minio_archives

ACCOUNT = "arn:aws:iam::000000000000"
ROLE = f"{ACCOUNT}:role/admins"
ADMIN = "arn:aws:iam::aws:policy/AdministratorAccess"


def policy(*statements):
    return {"Version": "2012-10-17", "Statement": list(statements)}


NARROW = policy(
    {"Effect": "Allow", "Action": "*", "Resource": "*"},
    {"Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::payroll/*"},
)
TRUST = policy(
    {"Effect": "Allow", "Principal": {"AWS": f"{ACCOUNT}:root"}, "Action": "sts:AssumeRole"}
)


class Refused(Exception):
    pass


class Held(NamedTuple):
    credentials: Credentials
    expires_s: float  # as the node reports it


class Store:
    """A node with a bucket, a role and users. The role and all users may do everything."""

    def __init__(self, server):
        self.server, self._numbers = server, itertools.count()
        server.s3(ROOT, "PUT", "/payroll").checked()
        server.s3(ROOT, "PUT", "/payroll/pay.csv", b"salaries").checked()
        trust = json.dumps(TRUST)
        self.iam(ROOT, "CreateRole", RoleName="admins", AssumeRolePolicyDocument=trust).checked()
        self.iam(ROOT, "AttachRolePolicy", RoleName="admins", PolicyArn=ADMIN).checked()

    def iam(self, credentials, action, **parameters):
        return self.server.query(credentials, "iam", action, **parameters)

    def new_name(self):
        return f"name-{next(self._numbers)}"

    def add_user(self, expires_s=None, **key):
        """Returns the name of a new administrator, and their key."""
        name = self.new_name()
        body = declare(name, f"{name}-key", expires_s, **key)
        body["users"][name]["policies"] = ["admin"]
        self.server.admin_as(ROOT, "POST", "/identities/apply", body).checked()
        return name, self.hold(name, f"{name}-key")

    def hold(self, user, key, secret=None):
        listed = self.server.admin_as(ROOT, "GET", f"/users/{user}/keys").json()["keys"]
        (expires_s,) = (each["expires_s"] for each in listed if each["access_key"] == key)
        return Held(Credentials(key, secret or f"{key}-secret"), expires_s or math.inf)

    def reads_payroll(self, held):
        return self.server.s3(held.credentials, "GET", "/payroll/pay.csv").status == 200


def iso(time_s):
    return time_s and datetime.fromtimestamp(time_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def declare(user, key, expires_s, **more):
    declared = {"id": key, "secret": f"{key}-secret", "expires": iso(expires_s), **more}
    return {"users": {user: {"keys": [declared]}}}


def done(response):
    """Only a denial is a refusal, so that a broken request cannot pass as one."""
    if response.status == 403:
        raise Refused
    return response.checked()


def hold_session(response):
    expiry = datetime.fromisoformat(done(response).field("Expiration"))
    return Held(response.credentials(), expiry.timestamp())


# ---- new keys ---------------------------------------------------------------------------------------
def iam_key(store, caller, _):
    user, _ = store.add_user()
    made = done(store.iam(caller, "CreateAccessKey", UserName=user))
    return store.hold(user, made.field("AccessKeyId"), made.field("SecretAccessKey"))


def _post(store, caller, path, body):
    return done(store.server.admin_as(caller, "POST", path, body)).json()


def admin_key(store, caller, expires_s):
    user, _ = store.add_user()
    key = _post(store, caller, f"/users/{user}/keys", {"expires_s": expires_s})
    return store.hold(user, key["access_key"], key["secret_key"])


def admin_user(store, caller, expires_s):
    body = {"name": store.new_name(), "policies": ["admin"], "key": {"expires_s": expires_s}}
    key = _post(store, caller, "/users", body)["key"]
    return store.hold(body["name"], key["access_key"], key["secret_key"])


def bucket_key(store, caller, expires_s):
    key = _post(store, caller, "/buckets/payroll/keys", {"expires_s": expires_s})
    return store.hold(key["user"], key["access_key"], key["secret_key"])


def declared_key(store, caller, expires_s):
    (user, _), key = store.add_user(), store.new_name()
    _post(store, caller, "/identities/apply", declare(user, key, expires_s))
    return store.hold(user, key)


def mc_key(store, caller, expires_s):
    (user, _), key = store.add_user(), store.new_name()
    body = {"targetUser": user, "accessKey": key, "secretKey": f"{key}-secret"}
    body["expiration"] = iso(expires_s)
    done(store.server.minio_admin(caller, "PUT", "add-service-account", body))
    return store.hold(user, key)


def mc_user(store, caller, _):
    name = store.new_name()
    body = {"secretKey": f"{name}-secret", "policy": "readwrite"}
    done(store.server.minio_admin(caller, "PUT", f"add-user?accessKey={name}", body))
    return store.hold(name, name)


def imported_user(store, caller, _):
    user, export = store.new_name(), minio_archives.iam_export()
    export = {name: {} for name in export} | {
        "policies": {"readwrite": export["policies"]["readwrite"]},
        "users": {user: {"secretKey": f"{user}-secret", "status": "enabled"}},
        "user_mappings": {user: {"version": 0, "policy": "readwrite"}},
    }
    done(store.server.minio_admin(caller, "PUT", "import-iam", minio_archives.iam_archive(export)))
    return store.hold(user, user)


def account(store, caller, _):
    key = _post(store, caller, "/accounts", {"name": store.new_name()})
    return Held(Credentials(key["access_key"], key["secret_key"]), math.inf)


# ---- existing keys ----------------------------------------------------------------------------------
def _update_with_mc(store, caller, key, body):
    done(store.server.minio_admin(caller, "POST", f"update-service-account?accessKey={key}", body))


def mc_secret(store, caller, _):
    user, _ = store.add_user()
    _update_with_mc(store, caller, f"{user}-key", {"newSecretKey": "another-secret"})
    return store.hold(user, f"{user}-key", "another-secret")


def mc_extension(store, caller, expires_s):
    user, _ = store.add_user(expires_s=1000)
    body = {"newExpiration": iso(expires_s) or minio_archives.NEVER}
    _update_with_mc(store, caller, f"{user}-key", body)
    return store.hold(user, f"{user}-key")


def declared_extension(store, caller, expires_s):
    user, _ = store.add_user(expires_s=1000)
    _post(store, caller, "/identities/apply", declare(user, f"{user}-key", expires_s or 4e9))
    return store.hold(user, f"{user}-key")


def config_export(store, caller, _):
    user, _ = store.add_user()
    path = f"/identities/declarations?after={user[:-1]}&secrets=true"
    (key,) = done(store.server.admin_as(caller, "GET", path)).json()["entities"][user]["keys"]
    return store.hold(user, key["id"], key["secret"])


def mc_export(store, caller, _):
    user, _ = store.add_user()
    for each in store.server.admin_as(ROOT, "GET", "/users").json()["users"]:
        if each["name"].startswith("payroll-key-"):  # an archive cannot store their path
            store.server.admin_as(ROOT, "DELETE", f"/users/{each['name']}").checked()
    archive = done(store.server.minio_admin(caller, "GET", "export-iam")).body
    keys = json.loads(zipfile.ZipFile(io.BytesIO(archive)).read("iam-assets/svcaccts.json"))
    return store.hold(user, f"{user}-key", keys[f"{user}-key"]["secretKey"])


# ---- sessions ---------------------------------------------------------------------------------------
def role_session(store, caller, _, **more):
    more |= {"RoleArn": ROLE, "RoleSessionName": "job"}
    return hold_session(store.server.query(caller, "sts", "AssumeRole", **more))


def session_token(store, caller, _):
    return hold_session(store.server.query(caller, "sts", "GetSessionToken"))


def own_session(store, caller, _, **more):
    return hold_session(store.server.query(caller, "sts", "AssumeRole", **more))


KEYS_WITH_EXPIRY = (
    admin_key,
    admin_user,
    bucket_key,
    declared_key,
    mc_key,
    mc_extension,
    declared_extension,
)
LASTING = (iam_key, mc_user, imported_user, account, mc_secret, config_export, mc_export)
SESSIONS = (role_session, session_token, own_session)
WAYS = (*KEYS_WITH_EXPIRY, *LASTING, *SESSIONS)
