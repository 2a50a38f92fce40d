"""Tests a cluster that uses TLS for S3, the console and traffic between nodes."""

from __future__ import annotations

import datetime
import ssl
import urllib.request
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.fakes.certificate_authority import CertAuthority
from tests.servers.process import free_port

from .dev_cluster import DevCluster

pytestmark = [pytest.mark.light, pytest.mark.timeout(300)]


def test_all_ports_use_tls_and_load_renewed_certificates(tmp_path: Path) -> None:
    authority = CertAuthority(tmp_path)
    files = authority.files()
    world = DevCluster(
        nodes=3,
        drives=1,
        HOLDFAST_TLS_CERTIFICATE=files.certificate,
        HOLDFAST_TLS_KEY=files.key,
        HOLDFAST_TLS_CA=str(authority.ca),
    )
    data_port = free_port(3)
    world.members[0].environment.update(
        HOLDFAST_WORKERS="2",
        HOLDFAST_MEMORY_LIMIT="1GiB",
        HOLDFAST_DATA_PORTS=f"{data_port}-{data_port + 2}",
    )
    with world:
        clients = [world.client(node) for node in (1, 3)]
        data = bytes(range(256)) * 40_000
        clients[0].create_bucket(Bucket="secure")
        clients[0].put_object(Bucket="secure", Key="k", Body=data)
        assert clients[1].get_object(Bucket="secure", Key="k")["Body"].read() == data
        with pytest.raises(OSError):
            urllib.request.urlopen(f"{world.members[0].s3}/health/live", timeout=5)
        urls = [
            urlsplit(url)
            for number, member in enumerate(world.members, 1)
            for url in (member.s3, member.console, f"//{world.name(number)}")
        ]
        urls += [urlsplit(f"//127.0.0.1:{data_port + process}") for process in range(3)]

        def shown() -> set[str]:
            """Returns the certificates of every node's S3, console and peer ports, and of node 1's data ports."""
            return {
                ssl.get_server_certificate((str(url.hostname), url.port or 0), timeout=5)
                for url in urls
            }

        before = world.until(shown, "all ports to open")
        authority.files(lasts=datetime.timedelta(days=9))
        world.until(lambda: not before & shown(), "renewed certificates to be in use")
        clients[0].put_object(Bucket="secure", Key="k", Body=b"new")
        assert clients[1].get_object(Bucket="secure", Key="k")["Body"].read() == b"new"
