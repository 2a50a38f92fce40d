"""Tests that an S3 request creates no reference cycles. test_objects_memory.py does this for the object layer."""

from __future__ import annotations

import gc
import http.client
from collections import Counter
from urllib.parse import urlsplit

from tests.fakes.s3_server import S3TestServer, make_s3_client, serve_s3

REQUESTS = 100


def test_a_request_leaves_nothing_to_the_garbage_collector() -> None:
    with serve_s3(S3TestServer()) as world:
        s3 = make_s3_client(world)
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="key", Body=b"data")
        where = {"Bucket": "bucket", "Key": "key"}
        url = urlsplit(s3.generate_presigned_url("get_object", Params=where))
        connection = http.client.HTTPConnection(url.netloc, timeout=20)

        def get() -> None:
            connection.request("GET", f"{url.path}?{url.query}")
            assert connection.getresponse().read() == b"data"

        get()
        # Finalizing what earlier tests left, such as the tasks of a simulation, can create more garbage.
        for _ in range(10):
            if not gc.collect():
                break
        gc.disable()
        gc.set_debug(gc.DEBUG_SAVEALL)
        try:
            for _ in range(REQUESTS):
                get()
            gc.collect()
            left = Counter(type(each).__qualname__ for each in gc.garbage)
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
            gc.enable()
            connection.close()
    assert left.total() < REQUESTS, left
