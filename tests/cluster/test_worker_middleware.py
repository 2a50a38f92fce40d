"""Checks that middleware sees each request once on a node with workers, which relay some to the main process."""

import sys
from urllib.request import ProxyHandler, Request, build_opener

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.servers.process import Servers, aws_client, free_port, request

KEYS = ("test-root", "test-root-password")
PROGRAM = """
from node.app import http_apps
from node.cli import main
from node.api.s3.app import create_app

async def stamp(request, call_next):
    response = await call_next(request)
    response.headers.append("x-seen", "yes")
    return response

def create_with_middleware(*arguments, **options):
    app = create_app(*arguments, **options)
    app.middleware("http")(stamp)
    return app

http_apps.create_app = create_with_middleware
main()
"""


def test_middleware_sees_direct_relayed_and_endless_responses_once():
    address = f"127.0.0.1:{free_port(2)}"
    url = f"http://{address}"

    def get(path, signed=True, region="us-east-1"):
        message = AWSRequest("GET", url + path)
        if signed:
            S3SigV4Auth(Credentials(*KEYS), "s3", region).add_auth(message)
        prepared = Request(message.url, headers=dict(message.headers))
        response = servers.enter_context(build_opener(ProxyHandler({})).open(prepared, timeout=60))
        assert response.headers.get_all("x-seen") == ["yes"], path
        return response

    with Servers() as servers:
        process = servers.start(
            "node",
            [sys.executable, "-c", PROGRAM, "serve", servers.dir / "data", "--s3-listen", address],
            HOLDFAST_ROOT_USER=KEYS[0],
            HOLDFAST_ROOT_PASSWORD=KEYS[1],
            HOLDFAST_WORKERS="2",
            HOLDFAST_MEMORY_LIMIT="1GiB",
        )
        health = f"{url}/health/ready/write"
        servers.wait("node", process, lambda: request("GET", health).status == 200)
        s3 = aws_client("s3", url, KEYS)
        s3.create_bucket(Bucket="bucket")
        events = get("/bucket?events=s3%3AObjectCreated%3A%2A")
        s3.put_object(Bucket="bucket", Key="watched", Body=b"data")
        assert any(b"watched" in line for line in events)
        assert get("/bucket/watched").read() == b"data"
        get("/health/live", signed=False)
        get("/minio/admin/v3/info", region="")
        get("/minio/admin/v3/trace?s3=true", region="")
