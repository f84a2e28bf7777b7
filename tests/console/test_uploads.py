"""Uploads from the browser: files, folders, drops, parts, retries and interruptions."""
import hashlib
import pathlib
import random
import re
import socket
import urllib.parse

from fixtures import HOSTILE, LONG, expect, fetch, run_tests, wait_for

MIB = 1 << 20

# Records requests in `window.held` instead of sending them, while their URL contains `window.hold`. Intercepting them with
# Playwright would copy their bodies. A held request can still be aborted.
HOLD = """text => {
    Object.assign(window, { hold: text, held: [] });
    const { open, send } = XMLHttpRequest.prototype;
    XMLHttpRequest.prototype.open = function (method, url) { this.url = url; open.call(this, method, url) };
    XMLHttpRequest.prototype.send = function (body) {
        if (!window.hold || !this.url.includes(window.hold)) return send.call(this, body);
        this.abort = () => this.onloadend();
        held.push(() => send.call(this, body));
    };
}"""

# Sends the first request whose URL contains the text, but reports that its connection has failed.
LOSE_RESPONSE = """text => {
    const { open } = XMLHttpRequest.prototype;
    XMLHttpRequest.prototype.open = function (method, url) {
        if (text && url.includes(text)) text = null, Object.defineProperty(this, "status", { value: 0 });
        open.call(this, method, url);
    };
}"""


def write_file(server, name, content):
    """`content` is bytes, or a number of random MiB."""
    path = pathlib.Path(server.home, "files", name)
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        file.writelines([content] if isinstance(content, bytes) else (random.randbytes(MIB) for _ in range(content)))
    return path


def open_bucket(tab, bucket, **parameters):
    tab.server.s3.create_bucket(Bucket=bucket)
    tab.open("objects", bucket=bucket, **parameters)


def choose(tab, paths, button="Upload files"):
    with tab.expect_file_chooser() as chooser:
        tab.button(button).click()
    chooser.value.set_files(paths)


def expect_title(tab, title):
    expect(tab.locator("#uploads h2")).to_have_text(title)


def contents(server, bucket):
    keys = [entry["Key"] for entry in server.s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: server.s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def open_uploads(server, bucket):
    return server.s3.list_multipart_uploads(Bucket=bucket).get("Uploads", [])


def assert_stored(server, bucket, path):
    stored = hashlib.sha256()
    for chunk in server.s3.get_object(Bucket=bucket, Key=path.name)["Body"].iter_chunks(MIB):
        stored.update(chunk)
    with path.open("rb") as file:
        assert stored.digest() == hashlib.file_digest(file, "sha256").digest()
    assert not open_uploads(server, bucket)


def start_held_upload(tab, bucket):
    """Starts an upload of three parts, of which the second is not sent."""
    path = write_file(tab.server, f"{bucket}.bin", 17)
    open_bucket(tab, bucket)
    tab.evaluate(HOLD, "part=2")
    choose(tab, path)
    # A response that is still on its way would set the cookie again.
    finished = "performance.getEntriesByType('resource').filter(entry => entry.name.includes('upload-part')).length"
    wait_for(lambda: tab.evaluate(finished) == 2)
    assert open_uploads(tab.server, bucket)
    return path


def test_files_are_uploaded_with_their_types(server, tab):
    prefix, files = "../a\r\n+%/", {"a b.txt": b"text", "empty": b"", HOSTILE: b"x"}
    open_bucket(tab, "files", prefix=prefix)
    choose(tab, [write_file(server, name, content) for name, content in files.items()])
    expect_title(tab, "Uploaded 3 files")
    expect(tab.locator("tbody tr")).to_have_count(3)
    expect(tab.locator("#uploads li").last).to_contain_text(HOSTILE)
    expected = {prefix + name: content for name, content in files.items()}
    assert contents(server, "files") == expected
    assert server.s3.head_object(Bucket="files", Key=prefix + "a b.txt")["ContentType"] == "text/plain"
    tab.get_by_text("From the command line").click()
    server.s3.delete_object(Bucket="files", Key=prefix + "a b.txt")
    server.shell("cd files && " + tab.command().splitlines()[0])
    assert contents(server, "files") == expected
    tab.button("Close").click()
    expect(tab.get_by_role("region", name="Uploads")).to_be_hidden()


def test_folder_is_chosen_or_dropped(server, tab):
    # Chromium returns the entries of a dropped folder in batches of 100.
    files = {f"tree/many/{number}": b"%d" % number for number in range(3000 if LONG else 105)} | {"tree/top": b"top"}
    for name, content in files.items():
        folder = write_file(server, name, content).parent
    open_bucket(tab, "dropped")
    devtools = tab.context.new_cdp_session(tab.page)
    data = {"items": [], "files": [str(folder), str(write_file(server, "loose", b"loose"))], "dragOperationsMask": 1}
    for kind in ["dragEnter", "dragOver", "drop"]:
        devtools.send("Input.dispatchDragEvent", {"type": kind, "x": 600, "y": 400, "data": data})
        expect(tab.get_by_text("Drop to upload to dropped/")).to_be_visible(visible=kind != "drop")
    # On a busy machine, thousands of files take longer than one timeout.
    for tenths in range(1, 10):
        wait_for(lambda: tab.locator("#uploads .card > progress").evaluate("bar => bar.value") >= tenths / 10)
    expect_title(tab, f"Uploaded {len(files) + 1:,} files")
    expect(tab.locator("#uploads li")).to_have_count(50)
    listed = server.s3.get_paginator("list_objects_v2").paginate(Bucket="dropped").search("Contents[].[Key, Size]")
    assert dict(listed) == {name: len(content) for name, content in (files | {"loose": b"loose"}).items()}

    write_file(server, "small/a/b", b"b")
    open_bucket(tab, "chosen", prefix="in/")
    choose(tab, write_file(server, "small/c", b"c").parent, "Upload folder")
    expect_title(tab, "Uploaded 2 files")
    assert contents(server, "chosen") == {"in/small/a/b": b"b", "in/small/c": b"c"}


def test_existing_objects_are_replaced_only_on_request(server, tab):
    tab.allow_failed_requests(412)
    open_bucket(tab, "conflicts")
    paths = [write_file(server, name, content) for name, content in {"a": b"new", "b": 15, "c": 17, "d": b"new"}.items()]
    for name in "abc":
        server.s3.put_object(Bucket="conflicts", Key=name, Body=b"old")
    choose(tab, paths)
    expect_title(tab, "Uploaded 1 of 4 files")
    tab.expect_text("Already exists: 3")
    tab.audit("uploads-conflict")
    assert contents(server, "conflicts") == {"a": b"old", "b": b"old", "c": b"old", "d": b"new"}
    tab.button("Skip").first.click()
    tab.button("Replace all").click()
    expect_title(tab, "Uploaded 3 of 4 files")
    assert contents(server, "conflicts") == {path.name: path.read_bytes() for path in paths} | {"a": b"old"}


def test_object_created_during_a_multipart_upload_is_not_overwritten(server, tab):
    tab.allow_failed_requests(412)
    path = start_held_upload(tab, "race")
    server.s3.put_object(Bucket="race", Key=path.name, Body=b"other")
    tab.evaluate("held.pop()()")
    tab.button("Skip all").wait_for()
    assert contents(server, "race") == {path.name: b"other"}
    tab.button("Replace").click()
    expect_title(tab, "Uploaded 1 file")
    assert_stored(server, "race", path)


def test_lost_responses_are_not_reported_as_conflicts(server, tab):
    tab.allow_failed_requests(412)
    open_bucket(tab, "lost")
    paths = [write_file(server, "whole", 1), write_file(server, "parts", 17)]
    for text in ["key=whole", "upload-complete"]:
        tab.evaluate(LOSE_RESPONSE, text)
    choose(tab, paths)
    expect_title(tab, "Uploaded 2 files")
    for path in paths:
        assert_stored(server, "lost", path)


def test_retry_sends_only_the_missing_parts(server, tab):
    tab.allow_failed_requests("ERR_FAILED")
    path, parts = write_file(server, "film.mkv", 40), []
    open_bucket(tab, "retry")
    tab.on("request", lambda request: parts.extend(re.findall(r"&part=(\d+)", request.url)))
    tab.route(re.compile("&part=5"), lambda route: route.abort())
    choose(tab, path)
    tab.expect_text("Failed: 1")
    expect_title(tab, "Uploaded 0 of 1 file")
    assert parts.count("5") == 4 and not contents(server, "retry")
    tab.unroute_all()
    tab.button("Retry").click()
    expect_title(tab, "Uploaded 1 file")
    assert sorted(parts) == list("123455555")
    assert_stored(server, "retry", path)


def test_upload_resumes_after_a_new_login(server, tab):
    tab.allow_failed_requests(401)
    path = start_held_upload(tab, "login")
    tab.context.clear_cookies()
    tab.evaluate("hold = null, held.pop()()")
    expect(tab.get_by_role("dialog")).to_be_visible()
    tab.enter_key()
    expect_title(tab, "Uploaded 1 file")
    assert_stored(server, "login", path)


def test_cancelling_aborts_the_upload(server, tab):
    start_held_upload(tab, "cancel")
    tab.audit("uploads-running")
    tab.button("Cancel").click()
    tab.expect_text("Cancelled: 1")
    wait_for(lambda: not open_uploads(server, "cancel"))
    assert not contents(server, "cancel")


def test_leaving_the_page_warns_and_aborts_the_upload(server, tab):
    start_held_upload(tab, "leave")
    with tab.expect_event("dialog") as warning:
        tab.get_by_role("navigation", name="Main").get_by_role("link", name="Buckets").click()
    assert warning.value.type == "beforeunload"
    tab.wait_for_url(server.url + "buckets")
    wait_for(lambda: not open_uploads(server, "leave"))
    assert not contents(server, "leave")


def test_truncated_or_unsized_body_leaves_no_object(server, tab):
    server.s3.create_bucket(Bucket="truncated")
    url = urllib.parse.urlsplit(server.url + "upload?bucket=truncated&key=a")
    cookies = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in tab.context.cookies())
    headers = {"Host": url.netloc, "Origin": f"http://{url.netloc}", "Cookie": cookies}
    with socket.create_connection(("127.0.0.1", url.port)) as connection:
        lines = [f"PUT {url.path}?{url.query} HTTP/1.1", *map(": ".join, headers.items()), "Content-Length: 9", "", "half"]
        connection.sendall("\r\n".join(lines).encode())
        connection.shutdown(socket.SHUT_WR)
        assert b" 200 " not in connection.makefile("rb").readline()
    assert fetch(url.geturl(), "PUT", b"0\r\n\r\n", {**headers, "Transfer-Encoding": "chunked"}).status == 411
    assert not contents(server, "truncated")
    assert fetch(url.geturl(), "PUT", b"whole", headers).status == 200


def test_user_who_may_only_write_one_prefix_uploads_there(server, new_tab):
    server.s3.create_bucket(Bucket="inbox")
    tab = new_tab().log_in(server.new_user("writer", ["s3:PutObject"], "arn:aws:s3:::inbox/own*"))
    tab.allow_failed_requests(403)
    tab.open("objects", bucket="inbox")
    choose(tab, [write_file(server, "own", 17), write_file(server, "other", b"x")])
    expect_title(tab, "Uploaded 1 of 2 files")
    expect(tab.locator("#uploads li").last).to_contain_text("Failed")
    assert list(contents(server, "inbox")) == ["own"]


if LONG:

    def test_one_gibibyte_is_uploaded(server, tab):
        path = write_file(server, "large.bin", 1024)
        open_bucket(tab, "large")
        choose(tab, path)
        expect_title(tab, "Uploaded 1 file")
        assert_stored(server, "large", path)


run_tests(globals())
