"""Browsing, previews, downloads, versions, tags, share links and deletion."""
import base64
import concurrent.futures
import datetime
import gzip
import json
import pathlib
import re
import struct
import urllib.parse
import zlib

from fixtures import HOSTILE, LONG, expect, fetch, run_tests, wait_for

SCRIPT = "<script>alert(1)</script>"
SVG = f'<svg xmlns="http://www.w3.org/2000/svg" width="40" height="30" onload="alert(1)">{SCRIPT}<rect width="9" height="9"/></svg>'
PDF = b"""%PDF-1.4
1 0 obj <</Type /Catalog /Pages 2 0 R>> endobj
2 0 obj <</Type /Pages /Kids [3 0 R] /Count 1>> endobj
3 0 obj <</Type /Page /Parent 2 0 R /MediaBox [0 0 200 100]>> endobj
trailer <</Root 1 0 R>>
%%EOF
"""
# 16 by 16 pixels in VP8, recorded with MediaRecorder.
WEBM = base64.b64decode(
    "GkXfo59ChoEBQveBAULygQRC84EIQoKEd2VibUKHgQRChYECGFOAZwEAAAAAAAHSEU2bdLlNu4tTq4QVSalmU6yBbk27i1OrhBZUrmtTrIGTTbuL"
    "U6uEH0O2dVOsgdRNu4xTq4QcU7trU6yCAcDsrgAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAVSalmoCrXsYMP"
    "QkBEiYRErvryTYCGQ2hyb21lV0GGQ2hyb21lFlSua7yuuteBAXPFh9lFVcUJsjqDgQFV7oEBhoVWX1ZQOOCdsIEQuoEQU8CBAVWwkFWxgQFVuYEC"
    "VbqBDVW7gQEfQ7Z1AQAAAAAAAODngQCg6KG9gQAAALACAJ0BKhAAEAAABwiFhYiZhIgBJBATrVAfwBBn7iD++NAL/0mzxNnibPkkf/0lr+ktf0lr"
    "/6Q4AHWhpqak7oEBpZ8QAgCdASoQABAAAAcIhYWImYSIASQQAGBrAP7/uoMAoLehloECvADRAQAAEAkgAMAAwsF/oABAAAB1oZmml+6BAaWS0QEA"
    "ABAJIADAAMLBf6AAQAAA+4EAoLihloEFdwDRAQAAEAkgAMAAwsF/oABAAAB1oZmml+6BAaWS0QEAABAJIADAAMLBf6AAQAAA+4ICvBxTu2uNu4uz"
    "gQC3hveBAfGB1A=="
)


def png(width, height):
    def chunk(kind, data):
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    rows = b"".join(b"\0" + bytes([40, 80 + y * 150 // height, 160]) * width for y in range(height))
    header = struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0)
    return b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", header) + chunk(b"IDAT", zlib.compress(rows, 0)) + chunk(b"IEND", b"")


def create_bucket(server, bucket, keys=(), versioned=False, **options):
    server.s3.create_bucket(Bucket=bucket, **options)
    if versioned:
        server.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: server.s3.put_object(Bucket=bucket, Key=key, Body=b"content"), keys))


def keys_of(server, bucket):
    return [entry["Key"] for entry in server.s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def versions_of(server, bucket):
    listing = server.s3.list_object_versions(Bucket=bucket)
    return sorted(entry["Key"] for entry in listing.get("Versions", []) + listing.get("DeleteMarkers", []))


def download(tab, method="GET", headers=None, **parameters):
    cookies = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in tab.context.cookies())
    url = f"{tab.server.url}download?{urllib.parse.urlencode(parameters)}"
    return fetch(url, method, headers={"Cookie": cookies, **(headers or {})})


def follow(tab, link):
    """Clicks a link, and waits until the scripts of the new page have run."""
    with tab.expect_navigation():
        (tab.link(link) if isinstance(link, str) else link).click()


def search(tab, text):
    tab.enter({"Search this folder": text})
    with tab.expect_navigation():
        tab.keyboard.press("Enter")


def test_folders_are_paged_and_created(server, tab):
    create_bucket(server, "browse")
    tab.open("objects", bucket="browse")
    tab.expect_text("This bucket is empty")
    # The first page ends with a folder.
    create_bucket(server, "browse", [f"logs/a{number:03}" for number in range(99)] + ["logs/b/1", "logs/b/2", "logs/c", "notes.txt"])
    tab.open_dialog("New folder")
    tab.enter({"Name": "my photos"})
    command = tab.command()
    tab.submit("Create folder", "Created the folder")
    server.shell(command)
    expect(tab.locator("tbody tr")).to_have_text([re.compile(name) for name in ["logs/", "my photos/", "notes.txt"]])
    follow(tab, "my photos/")
    tab.expect_text("This folder is empty")
    follow(tab, tab.get_by_label("Breadcrumbs").get_by_role("link", name="browse"))
    follow(tab, "logs/")
    expect(tab.locator("tbody tr")).to_have_count(100)
    follow(tab, "Next page")
    expect(tab.locator("tbody a bdi")).to_have_text(["c"])


def expect_results(tab, *names):
    tab.expect_text("Finished:")
    expect(tab.locator("tbody a bdi")).to_have_text(list(names))


def test_search_finds_any_part_of_a_name(server, tab, new_tab):
    create_bucket(server, "find", ["docs/2026/Tax-Report.pdf", "docs/old report.txt", "docs/notes", "report"], versioned=True)
    server.s3.put_object(Bucket="find", Key="docs/report.zip", Body=bytes(20_000))
    server.s3.delete_object(Bucket="find", Key="docs/old report.txt")
    tab.open("objects", bucket="find", prefix="docs/")
    tab.keyboard.press("/")
    tab.keyboard.type("REPORT")
    with tab.expect_navigation():
        tab.keyboard.press("Enter")
    current = ["2026/Tax-Report.pdf", "report.zip"]
    expect_results(tab, *current)
    for filters, names in [
        ({"At least": "10 KiB"}, ["report.zip"]),
        ({"At least": "Any", "Older than": "1 day"}, []),
        ({"Older than": "Any", "Newer than": "1 day", "Include deleted objects": True}, [*current, "old report.txt"]),
    ]:
        tab.enter(filters)
        follow(tab, tab.button("Search"))
        expect_results(tab, *names)
    tab.audit("objects-search")
    server.cairn("bucket", "history", "find", "--window", "1d")
    server.s3.delete_object(Bucket="find", Key="docs/report.zip")
    tab.reload()
    expect_results(tab, *current, "old report.txt")
    create_bucket(server, "forgetful")
    tab.open("object-search", bucket="forgetful", deleted="true")
    tab.expect_text("deleted objects cannot be found here")

    reader = new_tab().log_in(server.new_user("no-listing", ["s3:GetObject"]))
    reader.allow_failed_requests(403)
    reader.open("object-search", bucket="find", text="report")
    reader.expect_text("The search is incomplete: 0 results among 0 objects")


def test_search_is_stopped_and_continued(server, tab):
    create_bucket(server, "stopped", ["match"])
    held = []
    tab.route("**/object-search-step*", lambda route: held.append(route), times=1)
    with tab.expect_request("**/object-search-step*"):
        tab.open("object-search", bucket="stopped", text="at")
    tab.button("Stop").click()
    tab.expect_text("Stopped: 0 results")
    held[0].continue_()
    tab.button("Continue").click()
    expect_results(tab, "match")


def test_whole_folder_is_sorted_and_ranges_are_selected(server, tab):
    create_bucket(server, "sorted", [f"{number:03}" for number in range(102)])
    server.s3.put_object(Bucket="sorted", Key="largest", Body=bytes(100))
    tab.open("objects", bucket="sorted")
    follow(tab, "Size")
    expect(tab.locator("tbody a bdi").first).to_have_text("largest")
    tab.get_by_label("Select 001").click()
    tab.get_by_label("Select 004").click(modifiers=["Shift"])
    expect(tab.locator("tbody input:checked")).to_have_count(4)
    follow(tab, "Next page")
    expect(tab.locator("tbody a bdi")).to_have_text(["099", "100", "101"])


def test_grid_shows_images_and_previews_lead_to_their_neighbors(server, tab):
    create_bucket(server, "gallery", ["album/one", "notes.txt", "songs.zip"])
    for key, width in [("a.png", 300), ("b.png", 120)]:
        server.s3.put_object(Bucket="gallery", Key=key, Body=png(width, 200))
    tab.open("objects", bucket="gallery")
    follow(tab, "Show as a grid")
    expect(tab.locator("tbody img").last).to_have_js_property("naturalWidth", 120)
    tab.audit("objects-grid")
    follow(tab, "a.png")
    expect(tab.button("Previous object")).to_be_disabled()
    with tab.expect_navigation():
        tab.keyboard.press("ArrowRight")
    follow(tab, "Next object")
    expect(tab.get_by_role("heading", level=1)).to_have_text("notes.txt")
    follow(tab, "Previous object")
    expect(tab.get_by_role("heading", level=1)).to_have_text("b.png")


def test_expired_link_is_a_page_only_for_browsers(server, tab):
    create_bucket(server, "expired", ["a"])
    url = server.s3.generate_presigned_url("get_object", {"Bucket": "expired", "Key": "a"}, ExpiresIn=1)
    wait_for(lambda: fetch(url).status == 403)
    assert b"<Code>AccessDenied</Code>" in fetch(url).read()
    tab.allow_failed_requests(403)
    assert tab.goto(url).status == 403
    expect(tab.get_by_role("heading")).to_have_text("This link has expired")
    tab.audit("expired-link")


def test_hostile_keys_are_listed_opened_and_deleted(server, tab):
    folder = "/../a\r\n%2F+#?//"
    names = ["..", " a ", "a+b %41", "a?b#c&d=e", "cr\r\nlf", "nul\0\x01", "\u202egpj.exe", HOSTILE]
    create_bucket(server, "hostile", [folder + name for name in names] + [folder + "x\n/y", "kept"])
    server.s3.put_object(Bucket="hostile", Key=folder + HOSTILE, Body=b"content", Metadata={"a": HOSTILE, "b": "=?UTF-8?B?w6nigK4=?="})
    tab.open("objects", bucket="hostile")
    for _ in range(folder.count("/")):
        follow(tab, tab.locator("tbody a").first)
    search(tab, "cr")
    expect(tab.locator("tbody a bdi")).to_have_text([r"cr\r\nlf"])
    follow(tab, "Back to the folder")
    tab.audit("objects-hostile")
    for link in tab.link("Download").all():
        assert download(tab, **dict(urllib.parse.parse_qsl(link.get_attribute("href").partition("?")[2]))).read() == b"content"
    follow(tab, HOSTILE)
    expect(tab.get_by_role("heading", level=1)).to_have_text(HOSTILE)
    expect(tab.locator(".card:has(h2:text('Metadata')) dd")).to_have_text([HOSTILE, r"é\u{202e}"])
    tab.open("objects", bucket="hostile", prefix=folder)
    tab.enter({"Select all": True})
    tab.open_dialog("Delete 9 selected")
    tab.expect_text("This deletes 8 objects, and 1 folder with 1 object")
    tab.enter({"Type delete to confirm": "delete"})
    tab.audit("objects-delete-selection")
    tab.submit("Delete", "Deleted 9 objects.")
    assert keys_of(server, "hostile") == ["kept"]


def test_media_and_text_are_previewed(server, tab):
    create_bucket(server, "preview")

    def show(key, body, **headers):
        server.s3.put_object(Bucket="preview", Key=key, Body=body, **headers)
        tab.open("object", bucket="preview", key=key)

    show("photos/sky.png", png(640, 300), Metadata={"camera": "X100"}, Tagging="album=summer")
    expect(tab.locator(".preview img")).to_have_js_property("naturalWidth", 640)
    tab.expect_text("This object survives the loss of any 2 drives")
    expect(tab.locator(".placement .chunk.data")).to_have_count(4)
    expect(tab.locator(".placement .chunk.parity")).to_have_count(2)
    tab.audit("object")
    show("drawing", SVG, ContentType="image/svg+xml")
    expect(tab.locator(".preview img")).to_have_js_property("naturalWidth", 40)
    show("clip.webm", WEBM)
    expect(tab.locator("video")).to_have_js_property("videoWidth", 16)
    show("page.html", f"\n\t{SCRIPT}\r\n\x1bb", ContentType="text/html")
    assert tab.locator("pre.preview").text_content() == f"\n\t{SCRIPT}\n\\u{{1b}}b"
    show("long", "a" + "é" * 100_000)
    tab.expect_text("These are the first 128.0 KiB")
    show("binary", b"\0\xff")
    tab.expect_text("No preview")
    show("empty", b"")
    tab.expect_text("This object is empty")
    with tab.expect_response(re.compile("X-Amz-Signature")) as framed:
        show("paper.pdf", PDF, ContentType="text/html", ContentDisposition="attachment")
    assert framed.value.headers["content-type"] == "application/pdf" and framed.value.headers["content-disposition"] == "inline"
    assert not framed.value.url.startswith(server.url) and fetch(framed.value.url).read() == PDF


def test_placement_of_a_large_object_is_paged(server, tab):
    create_bucket(server, "stripes")
    server.s3.put_object(Bucket="stripes", Key="part", Body=bytes(5 << 20))
    upload = {"Bucket": "stripes", "Key": "large"}
    upload["UploadId"] = server.s3.create_multipart_upload(**upload)["UploadId"]
    copies = {number: server.s3.upload_part_copy(**upload, PartNumber=number, CopySource="stripes/part") for number in range(1, 18)}
    parts = [{"PartNumber": number, "ETag": copy["CopyPartResult"]["ETag"]} for number, copy in copies.items()]
    server.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    tab.open("object", bucket="stripes", key="large")
    follow(tab, "Next stripes")
    tab.expect_text("This part of the object survives")
    expect(tab.link("First stripes")).to_be_visible()


def test_downloads_are_attachments_that_never_run(server, tab):
    create_bucket(server, "download")
    for key, body, content_type in [("é.html", SCRIPT, "text/html"), ("a.svg", SVG, "image/svg+xml")]:
        server.s3.put_object(Bucket="download", Key=key, Body=body, ContentType=content_type, ContentDisposition="inline")
        url = "download?" + urllib.parse.urlencode({"bucket": "download", "key": key, "preview": "true"})
        with tab.expect_download() as started:
            tab.evaluate("url => { location = url }", url)
        assert started.value.suggested_filename == key and pathlib.Path(started.value.path()).read_text() == body
    for key, preview, destination, content_type in [
        ("é.html", "true", "image", "application/octet-stream"),
        ("a.svg", "", "image", "application/octet-stream"),
        ("a.svg", "true", "document", "application/octet-stream"),
        ("a.svg", "true", "image", "image/svg+xml"),
    ]:
        headers = download(tab, headers={"Sec-Fetch-Dest": destination}, bucket="download", key=key, preview=preview).headers
        assert headers["Content-Type"] == content_type and headers["Content-Disposition"].startswith("attachment;")
        assert headers["Content-Security-Policy"] == "sandbox; default-src 'none'" and headers["X-Content-Type-Options"] == "nosniff"

    stored, target = gzip.compress(b"text"), {"bucket": "download", "key": "z"}
    server.s3.put_object(Bucket="download", Key="z", Body=stored, ContentEncoding="gzip", CacheControl="public", Metadata={"a": "b"})
    whole = download(tab, **target)
    assert whole.read() == stored and whole.headers["Cache-Control"] == "no-store"
    assert "Content-Encoding" not in whole.headers and "x-amz-meta-a" not in whole.headers
    part = download(tab, headers={"Range": "bytes=2-4"}, **target)
    assert (part.status, part.read(), part.headers["Content-Range"]) == (206, stored[2:5], f"bytes 2-4/{len(stored)}")
    assert download(tab, headers={"If-None-Match": whole.headers["ETag"]}, **target).status == 304
    assert download(tab, "HEAD", **target).headers["Content-Length"] == str(len(stored))
    assert download(tab, bucket="download", key="missing").status == 404


def test_tags_are_added_edited_and_removed(server, tab):
    create_bucket(server, "tags", ["a"])

    def tags():
        return {tag["Key"]: tag["Value"] for tag in server.s3.get_object_tagging(Bucket="tags", Key="a")["TagSet"]}

    tab.open("object", bucket="tags", key="a")
    tab.open_dialog("Add tag")
    tab.enter({"Key": "a=b"})
    tab.submit("Save tag", "Saved the tag a=b")
    tab.open_dialog("Add tag")
    tab.enter({"Key": "team", "Value": "x y"})
    server.shell(tab.command())
    assert tags() == {"a=b": "", "team": "x y"}
    tab.button("Cancel").click()
    tab.open_dialog("Edit a=b")
    tab.enter({"Key": "c", "Value": "d"})
    tab.submit("Save tag", "Saved the tag c")
    tab.open_dialog("Remove team")
    tab.submit("Remove tag", "Removed the tag")
    assert tags() == {"c": "d"}


def test_share_link_works_without_a_login(server, tab):
    create_bucket(server, "share", ["a b+c?.txt"])
    tab.open("object", bucket="share", key="a b+c?.txt")
    tab.open_dialog("Share")
    tab.enter({"Valid for": "604800"})
    assert tab.command() == "aws s3 presign 's3://share/a b+c?.txt' --expires-in 604800"
    tab.button("Create link").click()
    link = tab.get_by_role("group", name="Link").inner_text()
    assert "X-Amz-Expires=604800" in link and fetch(link).read() == b"content"
    tab.audit("object-share")


def test_share_link_ends_with_the_credentials(server, new_tab):
    create_bucket(server, "expiring", ["a"])
    server.new_user("guest", ["s3:GetObject"])
    key = server.cairn("key", "add", "guest", "--expires", "2h")
    tab = new_tab().log_in((key["access_key"], key["secret_key"]))
    tab.open("object", bucket="expiring", key="a")
    tab.open_dialog("Share")
    tab.enter({"Valid for": "86400"})
    tab.button("Create link").click()
    tab.expect_text("when your credentials expire")
    assert 3600 < int(re.search(r"X-Amz-Expires=(\d+)", tab.get_by_role("group", name="Link").inner_text())[1]) <= 7200


def test_versions_are_restored_and_deleted(server, tab):
    key = "a +%?é"
    create_bucket(server, "versions", [key + "2"], versioned=True)
    ids = [server.s3.put_object(Bucket="versions", Key=key, Body=f"text {number}")["VersionId"] for number in range(22)]
    tab.open("object", bucket="versions", key=key)
    follow(tab, "Next page")
    expect(tab.locator("tr.version")).to_have_count(2)
    tab.open_dialog(tab.row(ids[0]).get_by_role("button", name="Restore"))
    server.shell(tab.command())
    server.s3.put_object(Bucket="versions", Key=key, Body="newer")
    tab.submit("Restore", "Restored the version")
    expect(tab.locator("pre.preview")).to_have_text("text 0")
    tab.open("object", bucket="versions", key=key, version=ids[21])
    tab.expect_text("This is an older version")
    tab.audit("object-versions")
    tab.open_dialog("Delete version")
    tab.submit("Delete version", "Deleted the version")
    assert versions_of(server, "versions").count(key) == 24

    tab.open_dialog("Delete")
    tab.expect_text("only adds delete markers")
    tab.submit("Delete object", "Deleted a +")
    assert keys_of(server, "versions") == [key + "2"]
    follow(tab, "Show versions")
    follow(tab, tab.row("Deleted").get_by_role("link"))
    tab.open_dialog("Undo the deletion")
    tab.submit("Remove marker", "Removed the delete marker")
    expect(tab.locator("pre.preview")).to_have_text("text 0")

    tab.open("objects", bucket="versions", versions="true")
    tab.row("Older version").last.get_by_role("checkbox").check()
    tab.audit("objects-versions")
    tab.open_dialog("Delete 1 selected")
    tab.submit("Delete", "Deleted 1 version.")
    assert ids[0] not in [entry["VersionId"] for entry in server.s3.list_object_versions(Bucket="versions")["Versions"]]


def test_folder_is_deleted_in_batches(server, tab):
    create_bucket(server, "batches", [f"a/b/{number}" for number in range(1005)] + ["a/bc"])
    tab.open("objects", bucket="batches", prefix="a/b/")
    tab.open_dialog("Delete this folder")
    tab.expect_text("This deletes 1,005 objects (6.9 KiB)")
    assert tab.command() == "aws s3 rm --recursive s3://batches/a/b/"
    tab.enter({"Type delete to confirm": "delete"})
    tab.submit("Delete folder", "Deleted 1,005 objects.")
    expect(tab.locator("tbody a bdi")).to_have_text(["bc"])
    assert keys_of(server, "batches") == ["a/bc"]


def test_locked_versions_are_reported_when_a_bucket_is_emptied(server, tab):
    create_bucket(server, "locked", ["a", "b", "c/1", "c/2"], ObjectLockEnabledForBucket=True)
    until = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(days=1)
    server.s3.put_object(Bucket="locked", Key="held", Body=b"x", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
    server.s3.delete_objects(Bucket="locked", Delete={"Objects": [{"Key": "a"}, {"Key": "c/1"}]})
    tab.open("object", bucket="locked", key="held")
    tab.expect_text("COMPLIANCE until")
    tab.open("objects", bucket="locked", prefix="c/")
    tab.open_dialog("Delete this folder")
    tab.button("Delete all versions instead").click()
    tab.expect_text("This deletes 3 versions")
    tab.audit("objects-delete-folder")
    server.shell(tab.command())
    tab.evaluate("cairn.request('prefix-delete?bucket=locked&versions=true').then(reply => cairn.showDialog(reply.dialog))")
    tab.enter({"Type locked to confirm": "locked"})
    tab.button("Empty bucket").click()
    tab.expect_text("Deleted 3 versions. 1 version could not be deleted.")
    tab.expect_text("The first failure was held: ")
    assert versions_of(server, "locked") == ["held"]


def test_incomplete_uploads_are_aborted(server, tab):
    create_bucket(server, "incomplete")
    for key in ["a\r\n?%", "b", "c", "d"]:
        server.s3.create_multipart_upload(Bucket="incomplete", Key=key)
    tab.open("objects", bucket="incomplete")
    tab.expect_text("4 incomplete multipart uploads")
    tab.open_dialog("Review")
    tab.enter({r"Select a\r\n?%": True, "Select b": True, "Select c": True})
    assert tab.command().count("aws s3api abort-multipart-upload") == 3
    server.shell(tab.command().splitlines()[1])
    tab.audit("objects-incomplete")
    tab.submit("Abort selected", "Aborted 3 uploads")
    assert [upload["Key"] for upload in server.s3.list_multipart_uploads(Bucket="incomplete")["Uploads"]] == ["d"]


def test_user_with_one_prefix_sees_only_that(server, new_tab):
    create_bucket(server, "homes", ["alice/a.txt", "alice/b.tmp", "bob/b.txt"])
    key = server.new_user("alice", ["s3:GetObject"], "arn:aws:s3:::homes/alice/*")
    condition = {"StringLike": {"s3:prefix": "alice/*"}}
    statements = [
        {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::homes", "Condition": condition},
        {"Effect": "Allow", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::homes/alice/*.tmp"},
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements})
    server.iam.put_user_policy(UserName="alice", PolicyName="more", PolicyDocument=policy)
    tab = new_tab().log_in(key)
    tab.open("objects", bucket="homes")
    tab.expect_text("You may not list this folder")
    search(tab, "alice/")
    tab.enter({"Select all": True})
    tab.open_dialog("Delete 2 selected")
    tab.button("Delete").click()
    tab.expect_text("Deleted 1 object. 1 object could not be deleted.")
    tab.open("object", bucket="homes", key="alice/a.txt")
    expect(tab.locator("pre.preview")).to_have_text("content")
    expect(tab.get_by_text("Where the data is")).to_have_count(0)
    tab.open("object", bucket="homes", key="bob/b.txt")
    tab.expect_text("You do not have permission to read this object")
    assert download(tab, bucket="homes", key="bob/b.txt").status == 403
    assert len(keys_of(server, "homes")) == 2


if LONG:

    def test_version_above_the_copy_limit_is_restored_in_parts(server, tab):
        create_bucket(server, "huge", versioned=True)
        server.s3.put_object(Bucket="huge", Key="part", Body=b"0123456789abcdef" * (4 << 20))
        target = {"Bucket": "huge", "Key": "huge"}
        created = server.s3.create_multipart_upload(**target, ContentType="a/b", Metadata={"c": "d"}, Tagging="e=f%20g")
        upload = {**target, "UploadId": created["UploadId"]}
        copies = {number: server.s3.upload_part_copy(**upload, PartNumber=number, CopySource="huge/part") for number in range(1, 82)}
        parts = [{"PartNumber": number, "ETag": copy["CopyPartResult"]["ETag"]} for number, copy in copies.items()]
        server.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        server.s3.put_object(**target, Body=b"small")
        tab.open("object", bucket="huge", key="huge")
        tab.open_dialog("Restore")
        tab.button("Restore").click()
        # This copies 5 GiB, which takes several minutes on a busy machine.
        expect(tab.locator("#messages")).to_contain_text("Restored the version", timeout=900_000)
        head = server.s3.head_object(**target)
        assert (head["ContentLength"], head["ContentType"], head["Metadata"]) == (81 << 26, "a/b", {"c": "d"})
        assert server.s3.get_object_tagging(**target)["TagSet"] == [{"Key": "e", "Value": "f g"}]
        assert server.s3.get_object(**target, Range="bytes=-4")["Body"].read() == b"cdef"


def test_deletion_of_a_folder_is_undone(server, tab):
    create_bucket(server, "undone", ["a/1", "a/b/2", "a/kept", "other"], versioned=True)
    for key in ["a/1", "a/b/2", "other"]:
        server.s3.delete_object(Bucket="undone", Key=key)
    tab.open("objects", bucket="undone", prefix="a/", versions="true")
    tab.open_dialog("Undo deletions")
    tab.submit("Undo deletions", "Removed 2 delete markers")
    assert [it["Key"] for it in server.s3.list_objects_v2(Bucket="undone")["Contents"]] == ["a/1", "a/b/2", "a/kept"]
    tab.open("prefix-undelete", bucket="undone")
    server.shell(tab.command())
    assert len(server.s3.list_object_versions(Bucket="undone")["Versions"]) == server.s3.list_objects_v2(Bucket="undone")["KeyCount"] == 4


def test_command_does_not_read_the_file_that_a_key_names(server, tab):
    key = f"file://{server.log}"
    create_bucket(server, "references", [key])
    tab.open("object-delete", bucket="references", key=key)
    server.shell(tab.command())
    assert server.s3.list_objects_v2(Bucket="references")["KeyCount"] == 0


def test_public_objects_are_marked(server, tab):
    create_bucket(server, "marked", ["open/a", "closed"])
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::marked/open/*"}
    server.s3.put_bucket_policy(Bucket="marked", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    tab.open("buckets", prefix="marked")
    expect(tab.row("marked")).to_contain_text("Public")
    tab.open("objects", bucket="marked")
    tab.expect_text("This bucket is public")
    tab.open("object", bucket="marked", key="open/a")
    assert fetch(tab.get_by_role("group", name="Public URL").inner_text()).read() == b"content"
    tab.open("object", bucket="marked", key="closed")
    expect(tab.scope).not_to_contain_text("Public URL")


def test_oversized_parameters_are_refused(tab):
    tab.allow_failed_requests(400, 414)
    assert [tab.open("objects", bucket="any", prefix="a" * size).status for size in (1025, 20_000)] == [400, 414]
    post = "body => cairn.request('selection-plan?bucket=any', { method: 'POST', body }).catch(error => error.message)"
    tab.open("buckets")
    assert "longer than" in tab.evaluate(post, "object=?&prefix=" + "/" * 1025)
    assert "longer than" in tab.evaluate(post, "policy=" + "a" * 70_000)
    assert "longer than" not in str(tab.evaluate(post, "&".join(f"pending{row}={'a' * 3000}" for row in range(50))))
    assert "too many fields" in tab.evaluate(post, "object=?&" * 4000)


run_tests(globals())
