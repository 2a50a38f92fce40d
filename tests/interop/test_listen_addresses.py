"""An address without a host means IPv4 and IPv6, as at MinIO."""

import json
import sys

import pytest

from tests.cluster.dev_cluster import ROOT, wait_for_console
from tests.servers.holdfast import PASSWORD, USER
from tests.servers.process import PROGRAM, Servers, aws_client, free_port, request


def test_both_families_are_served_and_policies_see_plain_addresses(servers):
    """The node listens on all addresses, so it runs in a network namespace that has only loopback."""
    script = 'ip link set lo up && exec "$@"'
    isolated = ["unshare", "--map-root-user", "--net", "sh", "-c", script, "sh", sys.executable]
    probe = "import socket; socket.create_server(('::1', 0), family=socket.AF_INET6)"
    if (tried := servers.run([*isolated, "-c", probe], code=None)).returncode:
        pytest.skip(f"this machine allows no private network with IPv6: {tried.stderr}")
    servers.run([*isolated, __file__], PYTHONPATH=ROOT)


def check_both_families(servers):
    port = free_port(3)
    process = servers.start(
        "dual-stack",
        [PROGRAM, "server", servers.dir / "dual-stack", "--address", f":{port}"],
        MINIO_ROOT_USER=USER,
        MINIO_ROOT_PASSWORD=PASSWORD,
        HOLDFAST_WORKERS="2",
        HOLDFAST_TRUSTED_PROXIES="127.0.0.1/32",
        HOLDFAST_DRIVE_RESERVE="100MiB",
    )
    ipv4, ipv6 = f"http://127.0.0.1:{port}", f"http://[::1]:{port}"
    ready = f"{ipv4}/health/ready/write"
    servers.wait("dual-stack", process, lambda: request("GET", ready).status == 200)
    wait_for_console(f"http://[::1]:{port + 1}")
    s3 = aws_client("s3", ipv6, (USER, PASSWORD))
    s3.create_bucket(Bucket="data")
    s3.put_object(Bucket="data", Key="a")
    for network, statuses in (("127.0.0.0/8", (200, 403)), ("::1/128", (403, 200))):
        statement = {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::data/*",
            "Condition": {"IpAddress": {"aws:SourceIp": network}},
        }
        s3.put_bucket_policy(
            Bucket="data", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        )
        assert tuple(request("GET", f"{url}/data/a").status for url in (ipv4, ipv6)) == statuses
    # An IPv4 proxy is still recognized as trusted.
    assert request("GET", f"{ipv4}/data/a", headers={"X-Forwarded-For": "::1"}).status == 200


if __name__ == "__main__":
    with Servers() as private:
        check_both_families(private)
