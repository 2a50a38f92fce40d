"""The console below a path, behind real nginx, with a login through a real OpenID provider."""

from __future__ import annotations

import io
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import httpx
import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from playwright.sync_api import Browser, Page, expect

from tests.browser.conftest import TIMEOUT_MS, check_access
from tests.cluster.dev_cluster import run_cli, wait_for_console
from tests.servers.holdfast import PASSWORD, ROOT_SETTINGS, USER, Holdfast
from tests.servers.openid_provider import OpenIdProvider
from tests.servers.process import Servers, find_program, free_port, request

BASE = "/minio/ui"
# The first is what MinIO's users configure.
LOCATIONS = {"strips": f"rewrite ^{BASE}/(.*) /$1 break;", "keeps": ""}


class Site(NamedTuple):
    node: Holdfast
    idp: OpenIdProvider
    urls: dict[str, str]  # by kind of proxy


def start_nginx(servers: Servers, ports: dict[str, int], console: str) -> None:
    """Serves nothing but the console's path. Only the proxy that strips it uses TLS."""
    folder, tls = servers.dir, servers.tls
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    blocks = "".join(
        f"""server {{
            listen 127.0.0.1:{ports[name]} {"ssl" if name == "strips" else ""};
            location / {{ return 404; }}
            location {BASE}/ {{ {rewrite} proxy_pass {console}; }}
        }}"""
        for name, rewrite in LOCATIONS.items()
    )
    (folder / "nginx.conf").write_text(f"""
        daemon off; pid {folder}/pid; error_log stderr; events {{}}
        http {{
            access_log off; {"".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)}
            ssl_certificate {tls.crt}; ssl_certificate_key {tls.key};
            proxy_http_version 1.1; proxy_buffering off; proxy_request_buffering off;
            proxy_set_header Host $http_host;
            proxy_set_header X-Forwarded-Proto $scheme;
            {blocks}
        }}""")
    command = [find_program("nginx"), "-p", folder, "-e", "stderr", "-c", folder / "nginx.conf"]
    process = servers.start("nginx", command)
    servers.wait("nginx", process, lambda: request("GET", f"http://127.0.0.1:{ports['keeps']}"))


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with Servers() as servers:
        ports = {name: free_port() for name in LOCATIONS}
        urls = {
            "strips": f"https://127.0.0.1:{ports['strips']}{BASE}",
            "keeps": f"http://127.0.0.1:{ports['keeps']}{BASE}",
        }
        idp = OpenIdProvider(
            servers, ["strips", "keeps"], [f"{url}/oauth_callback" for url in urls.values()]
        )
        node = Holdfast(
            servers,
            drives=1,
            HOLDFAST_ROOT_USER=None,
            HOLDFAST_ROOT_PASSWORD=None,
            HOLDFAST_TRUSTED_PROXIES="127.0.0.1/32",
            MINIO_ROOT_USER=USER,
            MINIO_ROOT_PASSWORD=PASSWORD,
            MINIO_BROWSER_REDIRECT_URL=f"{urls['strips']}/",
            **idp.minio_variables("strips", DISPLAY_NAME="strips"),
            **idp.minio_variables(
                "keeps", "keeps", ROLE_POLICY="readwrite", REDIRECT_URI_DYNAMIC="on"
            ),
        )
        wait_for_console(node.console)
        start_nginx(servers, ports, node.console)
        yield Site(node, idp, urls)


@pytest.fixture(params=LOCATIONS)
def proxy(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def page(site: Site, proxy: str, browser: Browser) -> Iterator[Page]:
    """A script error fails the test, and so does a request that leaves the console's path or finds no asset."""
    context = browser.new_context(ignore_https_errors=True, accept_downloads=True)
    context.set_default_timeout(TIMEOUT_MS)
    found, problems, requested = context.new_page(), [], []
    found.on("pageerror", lambda error: problems.append(str(error)))
    context.on("request", lambda each: requested.append(each.url))
    context.on(
        "response", lambda r: "/static/" in r.url and r.status >= 400 and problems.append(r.url)
    )
    yield found
    context.close()
    url = site.urls[proxy]
    outside = [
        u for u in requested if u.startswith(url.removesuffix(BASE) + "/") and not u.startswith(url)
    ]
    assert problems + outside == []


def check_links(page: Page) -> None:
    links = page.eval_on_selector_all(
        "[href], [src], form[action]",
        "all => all.map((e) => e.getAttribute('href') ?? e.getAttribute('src') ?? e.getAttribute('action'))",
    )
    assert [
        each for each in links if each.startswith("/") and not each.startswith(f"{BASE}/")
    ] == []


def log_in(page: Page) -> None:
    page.get_by_label("Access key").fill(USER)
    page.get_by_label("Secret key").fill(PASSWORD)
    page.get_by_role("button", name="Log in", exact=True).click()
    page.locator("#menu").wait_for(state="attached")


@pytest.mark.ci_cases("strips")
def test_every_page_stays_below_the_path(site: Site, proxy: str, page: Page) -> None:
    url, name = site.urls[proxy], f"pages-{proxy}"
    site.node.s3.create_bucket(Bucket=name)
    site.node.iam.create_user(UserName=name)
    site.node.iam.create_group(GroupName=name)
    site.node.iam.add_user_to_group(GroupName=name, UserName=name)
    site.node.iam.attach_user_policy(UserName=name, PolicyArn="arn:aws:iam::aws:policy/readonly")
    page.goto(f"{url}/")
    check_links(page)
    log_in(page)
    expect(page).to_have_url(f"{url}/cluster")
    (cookie,) = page.context.cookies()
    assert (cookie["path"], cookie["secure"]) == (BASE, proxy == "strips")
    menu = page.eval_on_selector_all("#menu a:not(.brand)", "all => all.map((a) => a.href)")
    assert len(menu) > 10
    more = ["manual/start/console", "policies/edit", "uploads", "unreadable", f"users?start={name}"]
    more += [
        f"users/{name}",
        f"groups/{name}",
        f"buckets/{name}/summary",
        f"buckets/{name}/settings",
    ]
    for address in (*menu, *(f"{url}/{path}" for path in more)):
        assert page.goto(address).status == 200, address
        check_links(page)
    assert page.goto(f"{url}/missing").status == 404
    check_links(page)
    page.goto(f"{url}/buckets/")
    expect(page).to_have_url(f"{url}/buckets")
    page.get_by_role("button", name="Log out").click()
    expect(page).to_have_url(f"{url}/login")
    assert page.context.cookies() == []


@pytest.mark.ci_cases("keeps")
def test_objects_are_uploaded_and_downloaded(site: Site, proxy: str, page: Page) -> None:
    """The browser's S3 URL has the wrong scheme behind the TLS proxy, so that upload passes through the console."""
    url, bucket = site.urls[proxy], f"objects-{proxy}"
    site.node.s3.create_bucket(Bucket=bucket)
    site.node.s3.put_object(Bucket=bucket, Key="in/old.txt", Body=b"old text")
    page.goto(f"{url}/buckets/{bucket}?prefix=in%2F")
    log_in(page)
    with page.expect_file_chooser() as chooser:
        page.get_by_role("button", name="Upload", exact=True).click()
    chooser.value.set_files({"name": "a b+%.txt", "mimeType": "text/plain", "buffer": b"new"})
    expect(page.get_by_role("region", name="Uploads")).to_contain_text("Upload complete")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download a b+%.txt").click()
    assert Path(download.value.path()).read_bytes() == b"new"
    page.get_by_label("Select all loaded objects").check()
    with page.expect_download() as download:
        page.locator("#chosen").get_by_role("button", name="Download").click()
    archive = zipfile.ZipFile(io.BytesIO(Path(download.value.path()).read_bytes()))
    assert sorted(archive.namelist()) == ["a b+%.txt", "old.txt"]
    page.get_by_role("link", name="old.txt", exact=True).click()
    expect(page.get_by_text("old text")).to_be_visible()
    check_links(page)

    page.context.clear_cookies()  # a script notices that the session has ended
    page.locator("#crumbs").get_by_role("link", name=bucket).dispatch_event("click")
    log_in(page)
    expect(page).to_have_url(f"{url}/buckets/{bucket}")


@pytest.mark.ci_cases("keeps")
def test_an_openid_user_logs_in_and_manages_a_key(site: Site, proxy: str, page: Page) -> None:
    url = site.urls[proxy]
    site.idp.set_claims(proxy, policy="readwrite", email=f"{proxy}@example.com")
    page.goto(f"{url}/buckets")
    page.get_by_role("link", name=f"Log in with {proxy}").click()
    page.get_by_label("Name").fill(proxy)
    page.get_by_role("button", name="Sign in").click()
    expect(page).to_have_url(f"{url}/buckets")
    expect(page.locator("#menu")).to_contain_text(f"{proxy}@example.com")
    page.get_by_role("link", name="My access keys").click()
    page.get_by_role("button", name="Create access key").click()
    page.get_by_role("dialog").get_by_role("button", name="Create").click()
    shown = page.get_by_role("dialog", name="Access key created")
    keys = [
        shown.get_by_role("textbox", name=n).input_value() for n in ("Access key", "Secret key")
    ]
    shown.get_by_role("button", name="Done").click()
    s3 = site.node.client("s3", keys)
    s3.create_bucket(Bucket=f"own-{proxy}")
    expect(page.get_by_role("button", name=f"Disable {keys[0]}")).to_be_visible()
    check_access(page)
    page.get_by_role("button", name=f"Disable {keys[0]}").click()
    expect(page.get_by_text("Disabled", exact=True)).to_be_visible()
    with pytest.raises(s3.exceptions.ClientError, match="InvalidAccessKeyId"):
        s3.list_buckets()
    assert page.goto(f"{url}/users").status == 403


def test_the_admin_api_works_through_the_proxy_and_beside_it(site: Site, proxy: str) -> None:
    url = site.urls[proxy]
    with httpx.Client(verify=False, trust_env=False, timeout=60) as client:
        for password, status in ((PASSWORD, 200), ("wrong-password", 403)):
            signed = AWSRequest("GET", f"{url}/admin/v1/users")
            S3SigV4Auth(Credentials(USER, password), "s3", "us-east-1").add_auth(signed)
            assert client.get(signed.url, headers=dict(signed.headers)).status_code == status
        schema = client.get(f"{url}/admin/v1/openapi.json").json()
    assert schema["servers"] == [{"url": urlsplit(url).path}]
    assert "online" in site.node.command("status")
    settings = {**ROOT_SETTINGS, "HOLDFAST_TLS_CA": str(site.node.servers.tls.ca)}
    done = run_cli(settings, "status", "--endpoint", site.node.url, "--console", url)
    assert done.returncode == 0 and "online" in done.stdout, done.stderr
