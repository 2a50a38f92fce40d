"""Receivers of events: a webhook, a raw listener and a running `mc` command."""

from __future__ import annotations

import http.client
import json
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from urllib.parse import quote, urlencode, urlsplit

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.servers.process import START_S, find_program, stop

CHANGES = ("s3:ObjectCreated:*", "s3:ObjectRemoved:*")
_numbers = count()


class Webhook:
    """Collects (path, Authorization header, JSON body) of each request in `received`."""

    def __init__(self, servers):
        self.received = received = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                received.append((self.path, self.headers["Authorization"], body))
                self.send_response(200)
                self.end_headers()

            def log_message(self, *_):
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        servers.callback(server.server_close)
        servers.callback(server.shutdown)
        self.url = f"http://127.0.0.1:{server.server_port}"


class Listener:
    """An open ListenBucketNotification request. `target` is a server's URL with credentials."""

    def __init__(self, target, bucket, events=CHANGES, keys=None, **query):
        url = urlsplit(target)
        pairs = [*(("events", event) for event in events), *({"ping": "1"} | query).items()]
        path = f"/{bucket}?{urlencode(sorted(pairs), quote_via=quote)}"
        signed = AWSRequest("GET", f"http://{url.hostname}:{url.port}{path}")
        credentials = Credentials(*(keys or (url.username, url.password)))
        S3SigV4Auth(credentials, "s3", "us-east-1").add_auth(signed)
        self.connection = http.client.HTTPConnection(url.hostname, url.port, timeout=60)
        self.connection.request("GET", path, headers=dict(signed.headers))
        self.response = self.connection.getresponse()
        self.status = self.response.status
        self.unread = b""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.response.close()
        self.connection.close()

    def read_line(self):
        """Returns the next document. Raises IncompleteRead or ConnectionError if the server aborts."""
        while b"\n" not in self.unread:
            data = self.response.read1()
            assert data, "the stream ended cleanly"
            self.unread += data
        line, _, self.unread = self.unread.partition(b"\n")
        return json.loads(line)

    def read(self, wanted):
        found, deadline = [], time.monotonic() + START_S
        while len(found) < wanted:
            assert time.monotonic() < deadline, f"only {len(found)} of {wanted} events arrived"
            found += self.read_line()["Records"] or ()
        return found

    def wait_for_abort(self):
        """Returns the records that arrive before the server aborts the connection."""
        found, deadline = [], time.monotonic() + START_S
        with suppress(http.client.IncompleteRead, ConnectionError):
            while True:
                assert time.monotonic() < deadline, "the stream did not end"
                found += self.read_line()["Records"] or ()
        return found


def summarize(records):
    return [(each["eventName"], each["s3"]["object"]["key"]) for each in records]


class RunningMc:
    """An `mc` command that runs until the `with` block ends. `target` is the alias `it`."""

    def __init__(self, servers, target, *words):
        self.servers, self.name = servers, f"mc-{next(_numbers)}"
        command = [find_program("mc"), "--no-color", *words]
        self.process = servers.start(self.name, command, MC_UPDATE="off", MC_HOST_it=target)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        stop(self.process)

    def wait_until_listening(self, s3, bucket):
        """`mc watch` prints nothing when it has subscribed, so this writes until it reports a write."""

        def sees_a_write():
            s3.put_object(Bucket=bucket, Key="probe", Body=b"")
            return "/probe" in self.servers.log(self.name)

        self.servers.wait(self.name, self.process, sees_a_write)

    def wait_for_events(self, wanted):
        """Returns (type, bucket/key, size) of the events of `mc watch --json`, without the probes."""

        def parse():
            lines = self.servers.log(self.name).split("\n")[:-1]
            events = [json.loads(line)["events"] for line in lines]
            found = [(e["type"], e["path"].split("/", 3)[3], e["size"]) for e in events]
            return [each for each in found if not each[1].endswith("/probe")]

        self.servers.wait(self.name, self.process, lambda: len(parse()) >= wanted)
        return parse()
