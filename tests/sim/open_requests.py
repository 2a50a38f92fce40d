"""Callers whose streams and transfers stay open in a simulated cluster."""

import asyncio
import json
import re
from urllib.parse import urlencode

from node.api.admin import session
from node.api.http.asgi import ABORT
from node.base.limits import KIB, MIB
from tests.sim.branch import BranchFailed, run_in_fork
from tests.sim.client import S3_PORT, Client
from tests.sim.sample_requests import CONSOLE_PORT
from tests.sim.world import ROOT, ROOT_SECRET, simulate

NODE = 1
STREAMS = ("watch", "watch all", "trace", "log")
TRANSFERS = ("get", "put", "download", "upload", "zip")
LARGE = bytes(MIB + 64 * KIB)
FORM = {"content-type": "application/x-www-form-urlencoded"}
JSON = {"content-type": "application/json"}


def statement(effect, action, resource="*", **more):
    return {"Effect": effect, "Action": action, "Resource": resource, **more}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


class OpenRequest:
    """A request whose client stalls in the middle of a large request body, or of the response, until `resume`."""

    def __init__(self, world, port, scope, body, stalls, chunk=512 * KIB):
        self.status, self.body, self.outcome = 0, b"", "open"
        self.resume = asyncio.Event()
        if not stalls:
            self.resume.set()
        self.unsent = [body[at : at + chunk] for at in range(0, len(body) or 1, chunk)]
        self.is_upload = len(self.unsent) > 1
        scope["extensions"] = {ABORT: self.abort}
        process, app = world.boxes[NODE].served(port)
        process.spawn(app(scope, self.receive, self.send), "request")

    def abort(self):
        self.outcome = "aborted"

    async def receive(self):
        if not self.unsent:
            await asyncio.Future()
        if self.is_upload and len(self.unsent) == 1:
            await self.resume.wait()
        return {"type": "http.request", "body": self.unsent.pop(0), "more_body": bool(self.unsent)}

    async def send(self, message):
        if "status" in message:
            self.status = message["status"]
            return
        if self.status == 200 and message["body"]:
            await self.resume.wait()
        self.body += message["body"]
        if not message.get("more_body"):
            self.outcome = "complete" if self.status < 300 else "refused"


class Actor:
    """A caller with an access key, with temporary credentials, or with neither."""

    def __init__(self, world, key="", secret="", token=""):
        self.world, self.key, self.secret = world, key, secret
        self.client = Client(world, key, secret)
        self.headers = {"x-amz-security-token": token} if token else {}
        self.session = {}

    async def call(self, method, path, **how):
        """Sends a request that must succeed, to the last node."""
        response = await self.client.request(max(self.world.boxes), method, path, **how)
        assert 200 <= response.status < 300, (response.reason, response.body)
        return response

    async def iam(self, action, service="iam", **fields):
        """Returns the caller whose credentials the action has created, if any."""
        body = urlencode({"Action": action, **fields}).encode()
        response = await self.call("POST", "/", headers=FORM, body=body, service=service)
        found = dict(re.findall(r"<(\w+)>([^<]+)", response.body.decode()))
        names = "AccessKeyId", "SecretAccessKey", "SessionToken"
        return Actor(self.world, *(found.get(name, "") for name in names))

    async def add_user(self, name, *statements):
        await self.iam("CreateUser", UserName=name)
        if statements:
            document = policy(*statements)
            await self.iam(
                "PutUserPolicy", UserName=name, PolicyName="own", PolicyDocument=document
            )
        return await self.iam("CreateAccessKey", UserName=name)

    async def add_account(self, name):
        """Returns the owner of a new account, which has a bucket of the same name."""
        body = json.dumps({"name": name}).encode()
        response = await self.call(
            "POST", "/admin/v1/accounts", headers=JSON, body=body, port=CONSOLE_PORT
        )
        made = json.loads(response.body)
        owner = Actor(self.world, made["access_key"], made["secret_key"])
        await owner.add_bucket(name)
        return owner

    async def add_bucket(self, name):
        await self.call("PUT", f"/{name}")
        await self.call("PUT", f"/{name}/large", body=LARGE)

    async def put_bucket_policy(self, bucket, effect, action, **more):
        arns = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
        document = policy(statement(effect, action, arns, Principal="*", **more))
        await self.call("PUT", f"/{bucket}", query=[("policy", "")], body=document.encode())

    def start_console_session(self):
        """Issues the cookie that a login would. With temporary credentials, that is an OpenID login."""
        cookie, csrf, _ = session.issue_session(
            self.world.engine(NODE).identity.derive_session_keys(session.PURPOSE),
            self.key,
            self.secret,
            now_s=self.world.true_wall_s(),
            nonce=self.world.rng.randbytes(session.NONCE_BYTES),
            session_token=self.headers.get("x-amz-security-token", ""),
        )
        self.session = {"cookie": f"holdfast_session={cookie}", "x-csrf-token": csrf}

    def open(self, kind, bucket, **more):
        api, created = f"/api/buckets/{bucket}", {"events": "s3:ObjectCreated:*"}
        chosen = urlencode({"chosen": '{"keys": ["large"]}'}).encode()
        method, path, query, body = {
            "watch": ("GET", f"/{bucket}", created, b""),
            "watch all": ("GET", "/", created, b""),
            "trace": ("GET", "/minio/admin/v3/trace", {"s3": "true"}, b""),
            "log": ("GET", "/minio/admin/v3/log", {}, b""),
            "get": ("GET", f"/{bucket}/large", {}, b""),
            "put": ("PUT", f"/{bucket}/new-{self.world.rng.random()}", {}, LARGE),
            "download": ("GET", f"{api}/object", {"key": "large"}, b""),
            "upload": ("PUT", f"{api}/object", {"key": "new"}, LARGE),
            "zip": ("POST", f"{api}/zip", {}, chosen),
        }[kind]
        port, headers, service = S3_PORT, self.headers, self.key and "s3"
        if path.startswith(api):
            if not self.session:
                self.start_console_session()
            port, headers, service = CONSOLE_PORT, self.session | FORM, ""
        pairs, host = list((query | more).items()), self.world.boxes[NODE].name
        scope = self.client.build_scope(method, path, pairs, headers, body, host, service)
        return OpenRequest(self.world, port, scope, body, stalls=kind in TRANSFERS)


async def start_as_root(world):
    """Starts the cluster, creates the bucket `data`, and returns root."""
    await world.start()
    root = Actor(world, ROOT, ROOT_SECRET)
    await root.add_bucket("data")
    # These applications are loaded by their first request.
    for node in {NODE, max(world.boxes)}:
        await world.client.request(node, "GET", "/minio/admin/v3/info")
        await world.client.request(node, "GET", "/api/buckets", port=CONSOLE_PORT)
    return root


def run_branches(prepare, branches, **shape):
    """Runs each branch on its own copy of one prepared cluster. Reports all that fail."""
    failures = []

    async def run(world, branch, prepared):
        await branch(prepared)
        assert world.anomalies == [], world.anomalies

    async def scenario(world):
        prepared = await prepare(world)
        for name, branch in branches.items():
            try:
                await run_in_fork(run(world, branch, prepared))
            except BranchFailed as failure:
                failures.append(f"{name}: {failure}")

    simulate(scenario, seed=1, console=True, **shape)
    assert not failures, "\n".join(failures)
