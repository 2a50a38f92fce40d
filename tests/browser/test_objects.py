"""Uploading, listing, previewing, sharing and deleting objects in the console."""

from __future__ import annotations

import base64
import io
import re
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from tests.browser.conftest import Visit, check_access
from tests.cluster.dev_cluster import DevCluster

MIB = 1 << 20
ODD = [
    "<script>alert(1)</script>.txt",
    'it\'s "quoted" & more.txt',
    "two\nlines.txt",
    "שלום עולם.txt",
    "🎉 größe.txt",
]


PICTURE = base64.b64decode(  # one pixel
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg=="
)


@pytest.fixture
def bucket(s3: Any, request: pytest.FixtureRequest) -> Iterator[str]:
    """A versioned bucket that is deleted after the test."""
    name = re.sub("[^a-z]+", "-", request.node.name)[-50:].strip("-")
    s3.create_bucket(Bucket=name)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    yield name
    there = s3.list_object_versions(Bucket=name)
    for each in there.get("Versions", []) + there.get("DeleteMarkers", []):
        s3.delete_object(Bucket=name, Key=each["Key"], VersionId=each["VersionId"])
    s3.delete_bucket(Bucket=name)


_SCROLL_TO_END = """async () => {
  const sum = document.getElementById("sum");
  while (sum.textContent !== "100,000 shown") {
    scrollTo(0, document.body.scrollHeight);
    await new Promise(requestAnimationFrame);
  }
  scrollTo(0, document.body.scrollHeight);
}"""


_DROPPED = """() => {
  const transfer = new DataTransfer();
  transfer.items.add(new File(["dropped"], "dropped.txt", {type: "text/plain"}));
  return transfer;
}"""


def row(page: Page, name: str) -> Any:
    return page.get_by_role("row").filter(has=page.get_by_text(name, exact=True))


def test_files_and_folders_are_uploaded_straight_to_s3(
    console: Page, bucket: str, s3: Any, tmp_path: Path
) -> None:
    large = tmp_path / "large.bin"
    large.write_bytes(bytes(range(256)) * (33 * MIB // 256))
    folder = tmp_path / "trip"
    (folder / "day 1").mkdir(parents=True)
    (folder / "day 1" / "größe.txt").write_text("by the sea")
    uploads: list[str] = []
    console.on("request", lambda sent: sent.method == "PUT" and uploads.append(sent.url))
    console.goto(f"/buckets/{bucket}")
    with console.expect_file_chooser() as chooser:
        console.get_by_role("button", name="Upload", exact=True).click()
    chooser.value.set_files([large])
    expect(row(console, "large.bin")).to_be_visible()
    console.locator("body").dispatch_event(
        "drop", {"dataTransfer": console.evaluate_handle(_DROPPED)}
    )
    expect(row(console, "dropped.txt")).to_be_visible()
    with console.expect_file_chooser() as chooser:
        console.get_by_role("button", name="Upload folder").click()
    chooser.value.set_files(folder)
    expect(row(console, "trip/")).to_be_visible()
    expect(console.get_by_role("region", name="Uploads")).to_contain_text("Upload complete")
    assert uploads and not any(
        url.startswith(console.url.partition("/buckets")[0]) for url in uploads
    )
    head = s3.head_object(Bucket=bucket, Key="large.bin")
    assert (head["ContentLength"], head["ETag"][-3:-1]) == (33 * MIB, "-3")
    assert s3.get_object(Bucket=bucket, Key="trip/day 1/größe.txt")["Body"].read() == b"by the sea"


def test_uploads_pass_through_the_console_if_s3_is_unreachable(
    console: Page, bucket: str, s3: Any, world: DevCluster
) -> None:
    console.route(f"{world.s3_url(1)}/**", lambda route: route.abort())
    console.goto(f"/buckets/{bucket}")
    with console.expect_file_chooser() as chooser:
        console.get_by_role("button", name="Upload", exact=True).click()
    chooser.value.set_files({"name": "small.txt", "mimeType": "text/plain", "buffer": b"small"})
    expect(row(console, "small.txt")).to_be_visible()
    assert s3.get_object(Bucket=bucket, Key="small.txt")["Body"].read() == b"small"


def test_failed_upload_is_retried_and_running_upload_is_cancelled(
    console: Page, bucket: str, s3: Any, world: DevCluster
) -> None:
    waiting: list[Any] = []

    def answer(route: Any) -> None:
        if "slow.txt" in route.request.url:
            waiting.append(route)  # never answered
        else:
            refusal = "<Error><Code>AccessDenied</Code><Message>Not today</Message></Error>"
            allowed = {"access-control-allow-origin": "*"}
            route.fulfill(status=403, headers=allowed, body=refusal)

    at_s3 = f"{world.s3_url(1)}/**"
    console.route(at_s3, answer)
    console.goto(f"/buckets/{bucket}")
    with console.expect_file_chooser() as chooser:
        console.get_by_role("button", name="Upload", exact=True).click()
    chooser.value.set_files(
        [
            {"name": name, "mimeType": "text/plain", "buffer": b"data"}
            for name in ("refused.txt", "slow.txt")
        ]
    )
    uploads = console.get_by_role("region", name="Uploads")
    expect(uploads).to_contain_text("failed: Not today")
    uploads.get_by_role("button", name="Cancel slow.txt").click()
    expect(uploads).to_contain_text("cancelled")
    console.unroute(at_s3)
    uploads.get_by_role("button", name="Retry refused.txt").click()
    expect(row(console, "refused.txt")).to_be_visible()
    assert [each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]] == [
        "refused.txt"
    ]


def test_deleted_objects_and_old_versions_are_restored(console: Page, bucket: str, s3: Any) -> None:
    for key, body in (
        ("a.txt", b"first"),
        ("a.txt", b"second"),
        ("b/c.txt", b"c"),
        ("b/d.txt", b"d"),
    ):
        s3.put_object(Bucket=bucket, Key=key, Body=body)
    console.goto(f"/buckets/{bucket}")
    console.get_by_label("Select all loaded objects").check()
    expect(console.get_by_text("2 selected, 6 B")).to_be_visible()
    console.get_by_role("button", name="Delete", exact=True).click()
    console.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(console.get_by_text("No objects. Drop files", exact=False)).to_be_visible()
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)
    console.get_by_label("Show deleted").check()
    console.get_by_role("button", name="Restore a.txt").click()
    expect(row(console, "a.txt").get_by_text("deleted")).to_be_hidden()
    console.get_by_role("link", name="a.txt", exact=True).click()
    panel = console.get_by_role("dialog", name="a.txt")
    expect(panel.get_by_label("Preview of a.txt")).to_have_text("second")
    panel.get_by_text("Versions", exact=True).click()
    panel.get_by_role("button", name=re.compile("^Restore the version")).click()
    expect(panel.get_by_label("Preview of a.txt")).to_have_text("first")
    check_access(console)
    assert s3.get_object(Bucket=bucket, Key="a.txt")["Body"].read() == b"first"


def test_special_characters_in_keys_survive_pages_downloads_and_archives(
    console: Page, bucket: str, s3: Any
) -> None:
    for name in ODD:
        s3.put_object(Bucket=bucket, Key=f"odd/{name}", Body=name.encode())
    console.on("dialog", lambda dialog: pytest.fail(f"a name was run: {dialog.message}"))
    console.goto(f"/buckets/{bucket}?prefix=odd/")
    for name in (ODD[1], ODD[3], ODD[4]):
        expect(console.get_by_role("link", name=name, exact=True)).to_be_visible()
    expect(console.get_by_role("link", name="<script>alert(1)</", exact=True)).to_be_visible()
    with console.expect_download() as download:
        console.get_by_role("link", name=f"Download {ODD[4]}").click()
    assert download.value.suggested_filename == ODD[4]
    console.get_by_label("Select all loaded objects").check()
    with console.expect_download() as download:
        console.locator("#chosen").get_by_role("button", name="Download").click()
    assert download.value.suggested_filename == "odd.zip"
    archive = zipfile.ZipFile(io.BytesIO(Path(download.value.path()).read_bytes()))
    assert sorted(archive.namelist()) == sorted(ODD)
    assert all(archive.read(name) == name.encode() for name in ODD) and archive.testzip() is None


def test_folder_creation_prefix_search_and_previews(console: Page, bucket: str, s3: Any) -> None:
    s3.put_object(Bucket=bucket, Key="harbour.png", Body=PICTURE, ContentType="image/png")
    s3.put_object(Bucket=bucket, Key="terms.pdf", Body=b"%PDF-1.4", ContentType="application/pdf")
    console.goto(f"/buckets/{bucket}")
    console.get_by_role("button", name="Create folder").click()
    console.get_by_role("dialog").get_by_label("Name").fill("2026")
    console.get_by_role("dialog").get_by_role("button", name="Create").click()
    console.wait_for_url("**prefix=2026**")
    console.get_by_role("link", name=bucket, exact=True).click()
    expect(row(console, "2026/")).to_be_visible()
    console.get_by_label("Where to look").select_option("By prefix")
    console.get_by_role("searchbox").fill("har")
    console.get_by_role("searchbox").press("Enter")
    expect(row(console, "2026/")).to_be_hidden()
    console.get_by_role("link", name="harbour.png", exact=True).click()
    picture = console.get_by_alt_text("Preview of harbour.png")
    expect(picture).to_have_js_property("naturalWidth", 1)
    console.goto(f"/buckets/{bucket}?open=terms.pdf")
    expect(console.get_by_role("dialog").locator("iframe")).to_be_visible()


def test_object_is_tagged_edited_and_shared(
    console: Page, bucket: str, s3: Any, visit: Visit
) -> None:
    s3.put_object(Bucket=bucket, Key="notes.txt", Body=b"<b>bold</b>", ContentType="text/html")
    console.goto(f"/buckets/{bucket}?open=notes.txt")
    panel = console.get_by_role("dialog", name="notes.txt", exact=True)
    expect(panel.get_by_label("Preview of notes.txt")).to_have_text("<b>bold</b>")
    panel.get_by_text("Tags", exact=True).click()
    panel.get_by_role("button", name="Add a tag").click()
    panel.get_by_label("Key of the tag").fill("project")
    panel.get_by_label("Value of the tag").fill("größe & <more>")
    panel.get_by_role("button", name="Save").click()
    expect(console.get_by_text("Tags saved")).to_be_visible()
    tags = s3.get_object_tagging(Bucket=bucket, Key="notes.txt")["TagSet"]
    assert tags == [{"Key": "project", "Value": "größe & <more>"}]
    panel.get_by_text("Metadata", exact=True).click()
    panel.get_by_role("button", name="Add a metadata entry").click()
    panel.get_by_label("Key of the metadata entry").fill("author")
    panel.get_by_label("Value of the metadata entry").fill("Zoë")
    panel.get_by_role("button", name="Save").click()
    expect(console.get_by_text("Metadata saved")).to_be_visible()
    panel.get_by_text("Metadata", exact=True).click()
    expect(panel.get_by_label("Value of the metadata entry")).to_have_value("Zoë")
    panel.get_by_role("button", name="Share").click()
    dialog = console.get_by_role("dialog", name="Share notes.txt")
    dialog.get_by_role("button", name="Create link").click()
    link = dialog.get_by_label("Link", exact=True).input_value()
    anonymous = console.context.browser.new_context()  # type: ignore[union-attr]
    assert anonymous.request.get(link).text() == "<b>bold</b>"
    anonymous.close()


def test_listing_of_100000_keys_renders_only_visible_rows(
    console: Page, bucket: str, s3: Any
) -> None:
    """The page renders only the visible rows, and loads more as the user scrolls."""
    listed = re.compile(r"/api/buckets/.*/objects")
    pages: list[int] = []

    def answer(route: Any) -> None:
        pages.append(1)
        first = (len(pages) - 1) * 10_000
        objects = [
            {"key": f"{n:06}", "size": n, "etag": "e", "modified_s": 0}
            for n in range(first, first + 10_000)
        ]
        following = None if len(pages) == 10 else f"{first + 9_999:06}"
        route.fulfill(json={"prefixes": [], "objects": objects, "next_after": following})

    console.route(listed, answer)
    console.goto(f"/buckets/{bucket}?begin=0")
    expect(console.get_by_text("000000", exact=True)).to_be_visible()
    console.evaluate(_SCROLL_TO_END)
    expect(console.get_by_text("099999", exact=True)).to_be_visible()
    assert console.locator("#rows tr").count() < 200


@pytest.mark.ci_cases("1280-False")
@pytest.mark.parametrize(("width", "dark_mode"), [(1280, False), (360, True)])
def test_pages_are_accessible(
    visit: Visit, bucket: str, s3: Any, width: int, dark_mode: bool
) -> None:
    s3.put_object(Bucket=bucket, Key="a-very-long-name-of-a-key" * 5 + ".txt", Body=b"a")
    page = visit(None, width=width, dark_mode=dark_mode)
    for path in ("", f"/{bucket}", f"/{bucket}/settings", f"/{bucket}/settings?view=access"):
        page.goto(f"/buckets{path}")
        expect(page.get_by_text("Loading…")).to_have_count(0)
        check_access(page)
    page.goto(f"/buckets/{bucket}")
    page.keyboard.press("Tab")
    expect(page.get_by_text("Skip to content")).to_be_focused()
    if width == 360:
        page.get_by_role("button", name="Menu").click()
    expect(page.get_by_role("link", name="Buckets").first).to_be_visible()
