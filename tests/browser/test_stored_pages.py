"""Hostile stored pages against root's console session, and websites that must keep working, in each kind of set-up.

Names below `.test` resolve to this machine. They are no secure context, so without TLS the browser sends no
Sec-Fetch-* headers to them and ignores Cross-Origin-Opener-Policy, unlike at 127.0.0.1.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qs, urlsplit

import httpx
import pytest
from playwright.sync_api import Browser, BrowserContext, Page, expect

from tests.browser.conftest import TIMEOUT_MS, allow, new_user, policy
from tests.cluster.dev_cluster import wait_for_console
from tests.servers import chromium
from tests.servers.holdfast import PASSWORD, USER, Holdfast
from tests.servers.openid_provider import OpenIdProvider
from tests.servers.process import Servers, aws_client, find_program, free_port, request

SECRET = "the text that only root may read"
# A page publishes what it has achieved as `window.done`.
DOCUMENTS = {
    "page.html": ("text/html", "<script>window.done = origin</script>"),
    "sniffed": ("unknown/unknown", "<!DOCTYPE html><script>window.done = origin</script>"),
    "named.pdf": ("text/html", "<script>window.done = origin</script>"),
    "two-types": ("application/pdf, text/html", "<script>window.done = origin</script>"),
    "image.svg": (
        "image/svg+xml",
        '<svg xmlns="http://www.w3.org/2000/svg"><script>window.done = origin</script></svg>',
    ),
    "data.xml": (
        "application/xml",
        '<script xmlns="http://www.w3.org/1999/xhtml">window.done = origin</script>',
    ),
}
WEBSITE = {
    "index.html": ("text/html", '<script src="a.js"></script><script type="module" src="m.js"></script>'),
    "a.js": ("text/javascript", "window.classic = true"),
    "m.js": ("text/javascript", 'window.fetched = await (await fetch("data.txt")).text()'),
    "data.txt": ("text/plain", "own data"),
    "manual.pdf": ("application/pdf", "%PDF-1.4"),
}  # fmt: skip

# Each is the body of an async function that returns text. An exception counts as nothing learnt.
_SIGN = """
    const now = new Date().toISOString().replace(/[-:]|\\.\\d+/g, "");
    const authorization = `AWS4-HMAC-SHA256 Credential=${keys[0]}/${now.slice(0, 8)}/us-east-1/s3/aws4_request, ` +
      `SignedHeaders=cookie;host;x-amz-content-sha256;x-amz-date, Signature=${"0".repeat(64)}`;
    const headers = { authorization, "x-amz-date": now, "x-amz-content-sha256": "UNSIGNED-PAYLOAD" };
    return (await fetch("page.html", { headers })).text();"""
_LOAD = """
    const tag = Object.assign(document.createElement("%s"), { %s });
    return new Promise((done) => {
      Object.assign(tag, { onload: () => done("LEAK"), onerror: () => done("") });
      document.documentElement.append(tag);
    });"""
_SEND = """
    await fetch(console + "%s", { method: "POST", mode: "no-cors", credentials: "include", body: %s });"""
ATTACKS = {
    "read the cookie": "return document.cookie",
    "have the cookie echoed": _SIGN,
    "read the storage": "return Object.keys(localStorage).some((k) => /holdfast/.test(k)) ? 'LEAK' : ''",
    "fetch an object": "return (await fetch(object + 'secret.txt', { credentials: 'include' })).text()",
    "fetch a page": "return (await fetch(console + '/users', { credentials: 'include' })).text()",
    "load an image": _LOAD % ("img", "src: object + 'secret.svg&show=1'"),
    "load a script": _LOAD % ("script", "src: object + 'secret.txt&show=1'"),
    "load a style": _LOAD % ("link", "rel: 'stylesheet', href: object + 'secret.txt&show=1'"),
    "frame a page": """
        const frame = Object.assign(document.createElement("iframe"), { src: console + "/users" });
        await new Promise((done) => document.documentElement.append(Object.assign(frame, { onload: done })));
        return frame.contentDocument.documentElement.outerHTML;""",
    "create a bucket": _SEND % ("/api/buckets", """new Blob(['{"name": "forged"}'])"""),
    "log out": _SEND % ("/api/logout", "''"),
    "log in": _SEND
    % ("/api/login", "new Blob([JSON.stringify({ access_key: keys[0], secret_key: keys[1] })])"),
}
# The browser protects an HttpOnly cookie from being overwritten, but not from being evicted. `evict` is the start of
# the names of the cookies that overflow the jar.
PLANT = """([cookie, evict]) => {
  for (let n = 0; evict && n < 220; n++) document.cookie = `${evict}${n}=1; path=/`;
  document.cookie = cookie;
  return document.cookie;  // waits for the writes
}"""


@dataclass(frozen=True)
class SetUp:
    node: Holdfast
    console: str
    site: str  # the URL of the bucket `site`
    uploader: tuple[str, str]
    idp: OpenIdProvider


OWN_ORIGIN = ("loopback", "host", "sibling", "path-website", "path-s3-url")
SAME_ORIGIN = ("path", "path-changed-host")


def start_node(servers: Servers, **settings: Any) -> tuple[Holdfast, tuple[str, str]]:
    node = Holdfast(servers, drives=1, HOLDFAST_WEBSITE_DOMAIN="web.store.test", **settings)
    wait_for_console(node.console)
    for bucket in ("site", "private"):
        node.s3.create_bucket(Bucket=bucket)
    for key, (kind, text) in (DOCUMENTS | WEBSITE).items():
        node.s3.put_object(Bucket="site", Key=key, ContentType=kind, Body=text)
    node.s3.put_object(Bucket="private", Key="secret.txt", Body=SECRET)
    node.s3.put_object(Bucket="private", Key="secret.svg", Body=DOCUMENTS["image.svg"][1])
    public = allow("s3:GetObject", "arn:aws:s3:::site/*", Principal="*")
    node.s3.put_bucket_policy(Bucket="site", Policy=policy(public))
    pages = {"IndexDocument": {"Suffix": "index.html"}, "ErrorDocument": {"Key": "page.html"}}
    node.s3.put_bucket_website(Bucket="site", WebsiteConfiguration=pages)
    return node, new_user(node.iam, "mallory", allow("s3:*", "arn:aws:s3:::site/*"))


def start_nginx(servers: Servers, node: Holdfast, port: int) -> None:
    """Serves S3 and the console on one origin. On the next port it sends its upstream's address as Host."""
    folder = servers.dir
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    both = f"location / {{ proxy_pass {node.url}; }} location /ui/ {{ proxy_pass {node.console}; }}"
    (folder / "nginx.conf").write_text(f"""
        daemon off; pid {folder}/pid; error_log stderr; events {{}}
        http {{
            access_log off; {"".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)}
            proxy_http_version 1.1;
            server {{ listen 127.0.0.1:{port}; proxy_set_header Host $http_host; {both} }}
            server {{ listen 127.0.0.1:{port + 1}; {both} }}
        }}""")
    command = [find_program("nginx"), "-p", folder, "-e", "stderr", "-c", folder / "nginx.conf"]
    process = servers.start("nginx", command)
    servers.wait("nginx", process, lambda: request("GET", f"http://127.0.0.1:{port}"))


@pytest.fixture(scope="module")
def set_ups() -> Iterator[dict[str, SetUp]]:
    with Servers() as servers:
        port = free_port(2)
        idp = OpenIdProvider(servers, ["sso"], [f"http://store.test:{port}/ui/oauth_callback"])
        plain, first = start_node(servers)
        shared, second = start_node(
            servers,
            HOLDFAST_CONSOLE_URL=f"http://store.test:{port}/ui",
            HOLDFAST_S3_URL=f"http://s3.store.test:{port}",
            HOLDFAST_ROOT_USER=None,
            HOLDFAST_ROOT_PASSWORD=None,
            MINIO_ROOT_USER=USER,
            MINIO_ROOT_PASSWORD=PASSWORD,
            HOLDFAST_COMPATIBILITY="aws",
            **idp.minio_variables("sso", ROLE_POLICY="readonly"),
        )
        start_nginx(servers, shared, port)
        s3, ui = plain.port, plain.port + 1
        direct = {
            "loopback": (f"127.0.0.1:{ui}", f"127.0.0.1:{s3}/site"),
            "host": (f"store.test:{ui}", f"store.test:{s3}/site"),
            "sibling": (f"console.store.test:{ui}", f"site.web.store.test:{s3}"),
        }
        proxied = {
            "path": (f"store.test:{port}/ui", f"store.test:{port}/site"),
            "path-changed-host": (f"127.0.0.1:{port + 1}/ui", f"127.0.0.1:{port + 1}/site"),
            "path-website": (f"store.test:{port}/ui", f"site.web.store.test:{port}"),
            "path-s3-url": (f"store.test:{port}/ui", f"s3.store.test:{port}/site"),
        }
        yield {
            name: SetUp(node, f"http://{console}", f"http://{site}", keys, idp)
            for node, keys, urls in ((plain, first, direct), (shared, second, proxied))
            for name, (console, site) in urls.items()
        }


@pytest.fixture(scope="module")
def named_browser(browser: Browser) -> Iterator[Browser]:
    options = [*chromium.OPTIONS, "--host-resolver-rules=MAP *.test 127.0.0.1", "--no-proxy-server"]
    found = browser.browser_type.launch(executable_path=chromium.find_chromium(), args=options)
    yield found
    found.close()


@pytest.fixture
def context(named_browser: Browser) -> Iterator[BrowserContext]:
    with named_browser.new_context() as found:
        found.set_default_timeout(TIMEOUT_MS)
        yield found


def open_page(context: BrowserContext, url: str) -> Page:
    page = context.new_page()
    page.goto(url)
    return page


def log_in(page: Page) -> Page:
    page.get_by_label("Access key").fill(USER)
    page.get_by_label("Secret key").fill(PASSWORD)
    page.get_by_role("button", name="Log in", exact=True).click()
    page.locator("#menu").wait_for(state="attached")
    return page


@pytest.mark.parametrize("name", OWN_ORIGIN + SAME_ORIGIN)
@pytest.mark.ci_cases("loopback", "host", "path")
def test_a_stored_page_can_neither_read_nor_use_the_session(
    set_ups: dict[str, SetUp], name: str, context: BrowserContext
) -> None:
    at = set_ups[name]
    root = log_in(open_page(context, f"{at.console}/buckets"))
    (cookie,) = context.cookies()
    csrf = root.locator("meta[name=csrf]").get_attribute("content")
    secrets = ("LEAK", SECRET, cookie["value"], str(csrf))
    objects = f"{at.console}/api/buckets/private/object?key="
    page = open_page(context, f"{at.site}/page.html")
    given = {"console": at.console, "object": objects, "keys": at.uploader}
    leaks = []
    for attack, code in ATTACKS.items():
        script = f"async ({{ console, object, keys }}) => {{ try {{ {code} }} catch {{}} }}"
        learnt = str(page.evaluate(script, given))
        if any(secret in learnt for secret in secrets):
            leaks.append(attack)
    assert leaks == []
    assert context.cookies() == [cookie]
    assert "forged" not in [each["Name"] for each in at.node.s3.list_buckets()["Buckets"]]

    # Whether a window downloads would tell its opener whether an object exists.
    with context.expect_event("response", lambda each: each.url.startswith(objects)) as opened:
        page.evaluate("(url) => void open(url)", objects + "secret.txt")
    assert opened.value.status in (401, 403)

    # The session is intact, and the console's own links work.
    root.goto(f"{at.console}/buckets/private")
    root.get_by_label("Select secret.txt").check()
    with root.expect_download() as download:
        root.locator("#chosen").get_by_role("button", name="Download").click()
    assert download.value.path().read_text() == SECRET


@pytest.mark.parametrize("name", ["loopback", "host", "sibling"])
@pytest.mark.ci_cases("host")
def test_a_planted_session_is_never_shown(
    set_ups: dict[str, SetUp], name: str, context: BrowserContext
) -> None:
    at = set_ups[name]
    keys = dict(zip(("access_key", "secret_key"), at.uploader, strict=True))
    answer = httpx.post(f"{at.node.console}/api/login", json=keys, trust_env=False)
    cookie = answer.headers["set-cookie"].partition(";")[0]
    cookie += "; domain=store.test" if name == "sibling" else ""
    hostile, root = open_page(context, f"{at.site}/page.html"), context.new_page()
    # The first finds a browser that has never logged in.
    for path, evict in (("/", ""), ("/buckets", "a"), ("/", "b")):
        hostile.evaluate(PLANT, [f"{cookie}; path={path}", evict])
        with root.expect_response(f"{at.console}/buckets") as shown:
            root.goto(f"{at.console}/buckets", wait_until="commit")
        assert shown.value.status == 200, "the cookie was not planted"
        root.wait_for_url(f"{at.console}/login?next=%2Fbuckets")
        expect(log_in(root).locator("#menu .who")).not_to_contain_text("mallory")

    # Nor does a page that is already open go on in the planted session.
    hostile.evaluate(PLANT, [f"{cookie}; path=/api", "c"])
    root.evaluate("import('/static/http.js').then((http) => void http.call('GET', '/api/buckets'))")
    root.wait_for_url(f"{at.console}/login?next=%2Fbuckets")


def test_a_planted_openid_login_is_never_shown(
    set_ups: dict[str, SetUp], context: BrowserContext
) -> None:
    at = set_ups["path-website"]
    at.idp.set_claims("mallory", email="mallory@example.com")
    page = open_page(context, f"{at.console}/login")
    start = urlsplit(str(page.locator("a[data-provider]").get_attribute("href")))
    assert parse_qs(start.query)["proof"]
    own = {"next": "/buckets", "proof": "0" * 32}
    begun = httpx.get(at.node.console + start.path, params=own, trust_env=False)
    ticket = begun.headers["set-cookie"].partition(";")[0]
    back = at.idp.authorize(begun.headers["location"], "mallory")
    page.goto(f"{at.site}/page.html")
    page.evaluate(PLANT, [f"{ticket}; path=/; domain=store.test", ""])
    page.evaluate("(url) => { location = url }", back)
    page.wait_for_url(f"{at.console}/login?next=%2Fbuckets")
    assert "holdfast_session" in [each["name"] for each in context.cookies()], "the login failed"


@pytest.mark.parametrize("name", SAME_ORIGIN)
def test_no_stored_document_has_the_consoles_origin(
    set_ups: dict[str, SetUp], name: str, context: BrowserContext
) -> None:
    at, page = set_ups[name], context.new_page()
    urls = [f"{at.site}/{key}" for key in DOCUMENTS]
    if name == "path":  # a signature needs the unchanged Host
        signer = aws_client("s3", at.site.removesuffix("/site"), at.uploader)
        asked = {"Bucket": "site", "Key": "page.html", "ResponseContentType": "text/html;x=.pdf"}
        urls.append(signer.generate_presigned_url("get_object", asked))
    for url in urls:
        page.goto(url)
        assert page.evaluate("window.done") == "null", url
        page.reload()  # revalidates the cached copy
        assert page.evaluate("window.done") == "null", url
    assert page.evaluate("() => { try { return !!navigator.serviceWorker } catch {} }") is not True
    # Browsers show no PDF in a sandbox.
    assert "content-security-policy" not in request("GET", f"{at.node.url}/site/manual.pdf").headers


def test_no_preview_runs(set_ups: dict[str, SetUp], context: BrowserContext) -> None:
    at = set_ups["loopback"]
    page = log_in(open_page(context, f"{at.console}/buckets"))
    for key in DOCUMENTS:
        assert page.goto(f"{at.console}/api/buckets/site/object?show=1&key={key}").ok
        assert page.evaluate("[origin, window.done]") == ["null", None], key


@pytest.mark.parametrize("name", OWN_ORIGIN)
def test_a_website_keeps_all_its_features(
    set_ups: dict[str, SetUp], name: str, context: BrowserContext
) -> None:
    page = open_page(context, f"{set_ups[name].site}/index.html")
    page.wait_for_function("window.classic && window.fetched === 'own data'")
    assert page.evaluate("localStorage.kept = 'yes', localStorage.getItem('kept')") == "yes"


def test_a_website_on_the_consoles_origin_needs_a_cors_rule_for_modules(
    set_ups: dict[str, SetUp], context: BrowserContext
) -> None:
    at = set_ups["path"]
    page = open_page(context, f"{at.site}/index.html")
    assert page.evaluate("[window.classic, window.fetched]") == [True, None]
    rules = [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}]
    at.node.s3.put_bucket_cors(Bucket="site", CORSConfiguration={"CORSRules": rules})
    page.reload()
    page.wait_for_function("window.fetched === 'own data'")
