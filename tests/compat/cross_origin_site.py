"""A web page on another origin that uploads to S3, first with a form and then with `fetch`."""

from __future__ import annotations

import html
import json
import os
import queue
import signal
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Self
from urllib.parse import parse_qsl, urlsplit

from tests.compat.cli_client import MIB
from tests.servers import chromium

BROWSER_S = 90.0

_FORM = """<!doctype html><meta charset="utf-8"><form method="post" enctype="multipart/form-data" action="{action}">
{fields}<input type="file" name="file"></form><script>
const chosen = new DataTransfer();
chosen.items.add(new File([new Uint8Array({size}).fill(7)], {name}, {{type: "text/plain"}}));
document.querySelector("input[type=file]").files = chosen.files;
document.forms[0].submit();
</script>"""

_FETCHES = """<!doctype html><meta charset="utf-8"><script>
(async () => {{
  const results = {{}};
  const put = await fetch({put}, {{method: "PUT", body: "by fetch", headers: {{"x-amz-meta-from": "a page"}}}});
  results.put = [put.status, put.headers.get("etag")];
  const got = await fetch({get});
  results.get = [got.status, (await got.arrayBuffer()).byteLength];
  results.refused = await fetch({refused}).then(() => "answered", (error) => error.name);
  return results;
}})().catch(String).then((results) => fetch("/results", {{method: "POST", body: JSON.stringify(results)}}));
</script>"""


class CrossOriginSite:
    """Serves the form at `/` and the redirect target at `/uploaded`, and receives the second page's results."""

    def __init__(self) -> None:
        self.form = self.uploaded = ""
        self.redirect = ""  # the path and query of the redirect
        self.results: queue.Queue[Any] = queue.Queue()
        site = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                if self.path.startswith("/uploaded?"):
                    site.redirect = self.path
                self._answer(site.uploaded if self.path.startswith("/uploaded") else site.form)

            def do_POST(self) -> None:
                site.results.put(json.loads(self.rfile.read(int(self.headers["content-length"]))))
                self._answer("")

            def _answer(self, text: str) -> None:
                body = text.encode()
                self.send_response(200)
                self.send_header("content-type", "text/html")
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.origin = f"http://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def offer_form(self, action: str, fields: dict[str, str], *, name: str, size: int) -> None:
        hidden = "".join(
            f'<input type="hidden" name="{html.escape(key)}" value="{html.escape(value)}">'
            for key, value in fields.items()
        )
        self.form = _FORM.format(
            action=html.escape(action), fields=hidden, name=json.dumps(name), size=size
        )

    def fetch_afterwards(self, *, put: str, get: str, refused: str) -> None:
        """Sets the presigned URLs that the second page fetches."""
        urls = {"put": put, "get": get, "refused": refused}
        self.uploaded = _FETCHES.format(**{key: json.dumps(url) for key, url in urls.items()})

    def visit(self, profile: Path) -> Any:
        """Opens `/` in a browser and returns the second page's results."""
        program, options = chromium.find_chromium(), ("--headless", *chromium.OPTIONS)
        with open(profile.with_suffix(".log"), "w+b") as log:
            browser = subprocess.Popen(
                [program, *options, f"--user-data-dir={profile}", "--remote-debugging-port=0", self.origin],
                stdout=log,
                stderr=log,
                start_new_session=True,
            )  # fmt: skip
            try:
                return self.results.get(timeout=BROWSER_S)
            except queue.Empty:
                log.seek(0)
                output = log.read().decode(errors="replace")[-2000:]
                raise AssertionError(f"the page sent no results; browser log: {output}") from None
            finally:
                # Debian starts the browser from a shell script, which does not pass signals on.
                os.killpg(browser.pid, signal.SIGTERM)
                browser.wait(30)


def check_browser_uploads(s3: Any, profile: Path) -> None:
    """Uploads with a form that redirects, then checks that `fetch` works only where CORS allows it."""
    ours, others = "of-the-page", "of-others"
    key, size = "in/ein Bild & mehr+größer.txt", 11 * MIB
    for bucket in (ours, others):
        s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=others, Key="k", Body=b"x")

    def url(what: str, bucket: str, name: str, **more: Any) -> str:
        return str(s3.generate_presigned_url(what, Params={"Bucket": bucket, "Key": name, **more}))

    with CrossOriginSite() as site:
        rule = {
            "AllowedOrigins": [site.origin],
            "AllowedMethods": ["GET", "PUT"],
            "AllowedHeaders": ["x-amz-meta-*"],
            "ExposeHeaders": ["ETag"],
        }
        s3.put_bucket_cors(Bucket=ours, CORSConfiguration={"CORSRules": [rule]})
        fields = {
            "success_action_redirect": f"{site.origin}/uploaded",
            "Content-Type": "text/plain",
        }
        conditions = [
            *({name: value} for name, value in fields.items()),
            ["content-length-range", 1, size],
        ]
        form = s3.generate_presigned_post(ours, "in/${filename}", fields, conditions)
        site.offer_form(form["url"], form["fields"], name=key.removeprefix("in/"), size=size)
        site.fetch_afterwards(
            put=url("put_object", ours, "by-fetch", Metadata={"from": "a page"}),
            get=url("get_object", ours, key),
            refused=url("get_object", others, "k"),
        )
        results = site.visit(profile)
    assert isinstance(results, dict), results
    fetched = s3.get_object(Bucket=ours, Key="by-fetch")
    assert results == {"put": [200, fetched["ETag"]], "get": [200, size], "refused": "TypeError"}
    assert (fetched["Body"].read(), fetched["Metadata"]) == (b"by fetch", {"from": "a page"})
    uploaded = s3.get_object(Bucket=ours, Key=key)
    assert uploaded["ContentType"] == "text/plain" and uploaded["Body"].read() == b"\7" * size
    query = dict(parse_qsl(urlsplit(site.redirect).query))
    assert query == {"bucket": ours, "key": key, "etag": uploaded["ETag"]}
