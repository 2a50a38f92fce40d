"""Tests listings of a misbehaving migration source. A broken listing must never count as complete."""

from __future__ import annotations

from typing import Any

import pytest

from node.base.errors import TargetFailed
from node.migration.source_lister import SourceLister
from node.migration.source_versions import SourceVersion, assign_sort_keys
from node.runtime.network.http_client import HttpResponse


class Scripted:
    """A bucket that gives these responses in turn, and then repeats the last."""

    def __init__(self, *responses: str) -> None:
        self.responses, self.queries = list(responses), []

    async def send_or_raise(
        self, method: str, key: str, query: Any, *_: Any, **__: Any
    ) -> HttpResponse:
        self.queries.append(dict(query))
        response = self.responses[min(len(self.queries), len(self.responses)) - 1]
        return HttpResponse(200, {}, f"<Result>{response}</Result>".encode())


def entry(key: str, version: str = "") -> str:
    name = "Version" if version else "Contents"
    return (
        f"<{name}><Key>{key}</Key><VersionId>{version}</VersionId>"
        f"<LastModified>2025-01-01T00:00:00Z</LastModified></{name}>"
    )


MORE, END = "<IsTruncated>true</IsTruncated>", "<IsTruncated>false</IsTruncated>"
TOKEN = (
    MORE + "<NextContinuationToken>%2B+ 1=</NextContinuationToken><EncodingType>url</EncodingType>"
)
MARKER = (
    MORE + "<NextKeyMarker>0 opaque</NextKeyMarker><NextVersionIdMarker>?</NextVersionIdMarker>"
)


@pytest.mark.parametrize(
    ("versioned", "response", "message"),
    [
        (False, entry("a") + MORE, "without a continuation marker"),
        (True, entry("a", "1") + MORE, "without a continuation marker"),
        (False, TOKEN, "repeated a continuation marker"),
        (True, entry("a", "1") + MARKER, "repeated a continuation marker"),
        (False, entry("a"), "whether it is complete"),
        (False, entry("b") + entry("a") + END, "in order"),
    ],
)
async def test_a_broken_listing_is_an_error(versioned: bool, response: str, message: str) -> None:
    with pytest.raises(TargetFailed, match=message):
        await SourceLister("old/b", Scripted(response), versioned).list_page()


async def test_an_empty_page_is_continued_with_its_token() -> None:
    bucket = Scripted(TOKEN, entry("a") + END)
    page = await SourceLister("old/b", bucket, False).list_page()
    assert (list(page.keys), page.after) == (["a"], None)
    assert bucket.queries[1]["continuation-token"] == "%2B+ 1="


async def test_the_versions_of_a_key_are_continued_with_the_markers_of_the_source() -> None:
    bucket = Scripted(entry("k", "2") + MARKER, entry("k", "1") + END)
    assert [
        one.version for one in await SourceLister("old/b", bucket, True).list_key_versions("k")
    ] == ["2", "1"]
    assert {"key-marker": "0 opaque", "version-id-marker": "?"}.items() <= bucket.queries[1].items()


@pytest.mark.parametrize(
    ("listed", "newest_first"),
    [
        ("A3 b9 c1", "A b c"),  # a clock went back
        ("A5 b3 -c4 -d1", "A c b d"),  # delete markers are listed last
        ("b2 c2 -A2", "A b c"),
        ("c1 b1 A1", "A b c"),  # the oldest is listed first
    ],
)
def test_versions_keep_the_order_of_the_source(listed: str, newest_first: str) -> None:
    """Each word is an id and a time. A capital is the latest version, and a dash marks a delete marker."""
    versions = [
        SourceVersion(
            key="k",
            version=word[-2],
            etag="",
            size=0,
            mtime_ns=int(word[-1]) * 10**9,
            is_marker=word.startswith("-"),
            is_latest=word[-2].isupper(),
        )
        for word in listed.split()
    ]
    found = sorted(assign_sort_keys(versions), key=lambda one: one.sort_key)
    assert [one.version for one in found] == newest_first.split()
