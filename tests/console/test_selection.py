"""Actions on rows and selections: ZIP archives, copies, moves, renames, sharing and sorting."""
import http.client
import io
import json
import pathlib
import re
import shutil
import tempfile
import urllib.parse
import zipfile

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from fixtures import BEHIND_PROXY, HOSTILE, LONG, Server, expect, fetch, run_tests, wait_for

REPORT = "CAIRN-REPORT.txt"

# More than the buffers of a connection hold, so that the server waits for the client within this object.
LARGE = bytes(48 << 20)


def create_bucket(server, bucket, keys=()):
    """Each object contains the end of its key."""
    server.s3.create_bucket(Bucket=bucket)
    for start in range(0, len(keys), 100):
        members = [{"op": "put", "key": key, "text": key[-40:]} for key in keys[start:start + 100]]
        request = AWSRequest("POST", f"{server.endpoint}/{bucket}?cairn-commit", {"Content-Type": "application/json"},
                             json.dumps({"members": members}).encode())
        S3SigV4Auth(Credentials(*server.root_key), "s3", "us-east-1").add_auth(request)
        response = fetch(request.url, "POST", request.data, dict(request.headers))
        assert response.status == 200, response.read()


def keys_of(server, bucket):
    return [entry["Key"] for entry in server.s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def contents(server, bucket):
    return {key: server.s3.get_object(Bucket=bucket, Key=key)["Body"].read().decode() for key in keys_of(server, bucket)}


def unzip(file):
    archive = zipfile.ZipFile(file)
    assert len(set(archive.namelist())) == len(archive.namelist())
    return {name: archive.read(name).decode() for name in archive.namelist()}


def save_archive(tab, name):
    with tab.expect_download() as download:
        tab.button("Download").click()
    expect(tab.get_by_role("dialog")).to_have_count(0)
    assert download.value.suggested_filename == name
    return unzip(download.value.path())


def post(tab, route, **fields):
    """Submits a form without the browser, and returns the response before its body is read."""
    cookies = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in tab.context.cookies())
    headers = {"Cookie": cookies, "Origin": re.match("http://[^/]+", tab.server.url)[0], "X-Cairn-Fetch": "user"}
    return fetch(tab.server.url + route, "POST", urllib.parse.urlencode(fields, doseq=True).encode(), headers)


def assert_aborted(response):
    try:
        response.read()
    except http.client.IncompleteRead as error:
        assert not zipfile.is_zipfile(io.BytesIO(error.partial))
    else:
        raise AssertionError("the download was completed")


def choose(tab, row, action):
    tab.row(row).get_by_label("More actions").click()
    tab.open_dialog(action)


def refused(tab, button, values, message):
    tab.enter(values)
    tab.button(button).click()
    expect(tab.get_by_role("alert")).to_contain_text(message)


def test_selection_and_past_folder_are_downloaded(server, tab):
    create_bucket(server, "zip", ["a.txt", "b.txt", "docs/../../x", "docs/N", "docs/n", "docs/ü"])
    server.s3.put_object(Bucket="zip", Key="docs/empty/")
    server.cairn("bucket", "history", "zip", "--window", "1d")
    server.cairn("snapshot", "create", "zip", "monday")
    tab.open("objects", bucket="zip")
    tab.enter({"Select docs/": True, "Select a.txt": True})
    tab.audit("selection")
    tab.open_dialog("Download 2 selected")
    tab.expect_text("This downloads 6 objects")
    files = save_archive(tab, "zip.zip")
    assert "docs/n\tdocs/n (2)\n" in files.pop(REPORT)
    assert files == {"a.txt": "a.txt", "docs/.._/.._/x": "docs/../../x", "docs/N": "docs/N", "docs/n (2)": "docs/n",
                     "docs/empty/": "", "docs/ü": "docs/ü"}
    server.s3.delete_object(Bucket="zip", Key="docs/ü")
    tab.open("objects", bucket="zip", at="monday")
    tab.open_dialog("Download as ZIP")
    assert save_archive(tab, "docs-monday.zip")["docs/ü"] == "docs/ü"
    assert unzip(io.BytesIO(post(tab, "archive", bucket="zip", prefix="docs/empty/", all="true").read())) == {}

    fields = {"bucket": "zip", "at": "monday", "prefix": "docs/", "object": "ü?", "to_bucket": "zip", "name": "back"}
    assert post(tab, "relocate", action="move", **fields).status == post(tab, "selection-delete", **fields).status == 400
    assert post(tab, "relocate", action="copy", **fields).status == 200
    assert contents(server, "zip")["back"] == "docs/ü"


def test_archive_has_only_what_the_user_may_read(server, new_tab):
    create_bucket(server, "partly", ["hidden/a", "open/a", "open/z", "secret"])
    key = server.new_user("reader", ["s3:ListBucket", "s3:GetObject"], ["arn:aws:s3:::partly", "arn:aws:s3:::partly/open/*"])
    deny = {"Effect": "Deny", "Action": "s3:ListBucket", "Resource": "*", "Condition": {"StringLike": {"s3:prefix": "hidden/*"}}}
    server.iam.put_user_policy(UserName="reader", PolicyName="deny", PolicyDocument=json.dumps({"Version": "2012-10-17", "Statement": [deny]}))
    tab = new_tab().log_in(key)
    tab.open("objects", bucket="partly")
    tab.enter({"Select all": True})
    tab.open_dialog("Download 3 selected")
    report = "Left out of this archive: 2\n\nhidden/\tlisting this folder is denied\nsecret\taccess is denied\n"
    assert save_archive(tab, "partly.zip") == {"open/a": "open/a", "open/z": "open/z", REPORT: report}

    server.s3.put_object(Bucket="partly", Key="open/large", Body=LARGE)
    response = post(tab, "archive", bucket="partly", folder="open/")
    response.read(1)
    server.iam.update_access_key(UserName="reader", AccessKeyId=key[0], Status="Inactive")
    assert_aborted(response)


def test_rename_replaces_only_on_request(server, tab):
    create_bucket(server, "rename", ["one.txt", "two.txt", "rename/a+b %41\n", "rename/deep/" + HOSTILE])
    tab.open("objects", bucket="rename")
    tab.allow_failed_requests(409)
    choose(tab, "one.txt", "Rename")
    tab.keyboard.type("two")
    refused(tab, "Rename", {}, "The destination exists already")
    assert contents(server, "rename")["two.txt"] == "two.txt"
    tab.enter({"Replace existing objects": True})
    tab.submit("Rename", "Renamed 1 object.")
    expect(tab.row("one.txt")).to_have_count(0)
    choose(tab, "rename/", "Rename")
    tab.enter({"Name": "renamed"})
    tab.submit("Rename", "Renamed 2 objects.")
    assert contents(server, "rename") == {"two.txt": "one.txt", "renamed/a+b %41\n": "rename/a+b %41\n", "renamed/deep/" + HOSTILE: HOSTILE}


def test_folder_is_copied_in_batches_but_not_into_itself(server, tab):
    keys = ["a/0", *(f"a/a/{number:03}" for number in range(130)), "a/z"]
    create_bucket(server, "batches", keys)
    tab.open("objects", bucket="batches", prefix="a/")
    tab.allow_failed_requests(400)
    tab.enter({"Select all": True})
    tab.open_dialog("Copy 3 selected")
    refused(tab, "Copy", {}, "the same as the source")
    refused(tab, "Copy", {"To folder": "a/a/b"}, "into itself")
    refused(tab, "Copy", {"To folder": ""}, "which contains it")
    tab.enter({"To folder": "b"})
    held = []
    tab.route("**/relocate?*after=*", lambda route: held.append(route), times=1)
    tab.button("Copy").click()
    expect(tab.get_by_role("progressbar")).to_have_attribute("value", re.compile(r"0\.\d+"))
    if LONG:
        tab.audit("selection-copy")
    wait_for(lambda: tab.title() and held)[0].continue_()
    expect(tab.locator("#messages")).to_contain_text("Copied 132 objects.")
    assert keys_of(server, "batches") == keys + ["b" + key[1:] for key in keys]


ATTRIBUTES = {"ContentType": "a/b", "CacheControl": "no-cache", "Metadata": {"c": "d"}, "ServerSideEncryption": "AES256",
              "StorageClass": "STANDARD_IA", "WebsiteRedirectLocation": "/other"}


def assert_attributes(server, **target):
    head = server.s3.head_object(**target)
    assert {name: head.get(name) for name in ATTRIBUTES} == ATTRIBUTES
    assert server.s3.get_object_tagging(**target)["TagSet"] == [{"Key": "e", "Value": "f g"}]


def test_move_between_buckets_deletes_only_what_it_copied(server, tab):
    create_bucket(server, "source", ["d/taken"])
    create_bucket(server, "destination", ["in/d/taken"])
    server.s3.put_object(Bucket="source", Key="d/rich", Body=b"rich", Tagging="e=f%20g", **ATTRIBUTES)
    tab.open("objects", bucket="source")
    choose(tab, "d/", "Move")
    tab.enter({"To bucket": "destination", "To folder": "in"})
    assert tab.command() == "aws s3 mv --recursive s3://source/d/ s3://destination/in/d/"
    tab.button("Move").click()
    tab.expect_text("Moved 1 object. Skipped 1 object whose destination exists.")
    assert contents(server, "source") == {"d/taken": "d/taken"}
    assert contents(server, "destination") == {"in/d/rich": "rich", "in/d/taken": "in/d/taken"}
    assert_attributes(server, Bucket="destination", Key="in/d/rich")


def test_page_is_sorted_and_a_row_is_shared(server, tab):
    create_bucket(server, "sorted", ["aa", "b", "ccc", "z/1"])
    tab.open("objects", bucket="sorted")
    for heading, names in [("Name", ["ccc", "b", "aa"]), ("Size", ["ccc", "aa", "b"]), ("Size", ["b", "aa", "ccc"])]:
        with tab.expect_navigation():
            tab.link(heading).click()
        expect(tab.locator("tbody a bdi")).to_have_text(["z/", *names])
    tab.open_dialog(tab.row("ccc").get_by_label("Share"))
    tab.button("Create link").click()
    assert fetch(tab.get_by_role("group", name="Link", exact=True).inner_text()).read() == b"ccc"


if LONG and not BEHIND_PROXY:

    def test_commands_copy_and_download_a_selection(server, tab):
        create_bucket(server, "commands", ["d/1", "it's {name}"])
        tab.open("objects", bucket="commands")
        tab.enter({"Select all": True})
        tab.open_dialog("Download 2 selected")
        server.shell(tab.command())
        assert pathlib.Path(server.home, "d/1").read_text() == "d/1"
        tab.button("Cancel").click()
        tab.open_dialog("Move 2 selected")
        tab.enter({"To folder": "new"})
        server.shell(tab.command())
        assert keys_of(server, "commands") == ["new/d/1", "new/it's {name}"]

    def test_rate_limit_only_slows_an_archive(server, tab):
        keys = [f"{number:02}" for number in range(60)]
        create_bucket(server, "limited", keys)
        server.cairn("limit", "set", "--bucket", "limited", "--requests", "10")
        assert list(unzip(io.BytesIO(post(tab, "archive", bucket="limited", all="true").read()))) == keys

    def test_object_above_5_gib_is_archived_and_moved(server, tab):
        create_bucket(server, "huge", ["d/a", "d/z"])
        create_bucket(server, "elsewhere")
        server.s3.put_object(Bucket="huge", Key="part", Body=b"0123456789abcdef" * (4 << 20))
        target = {"Bucket": "huge", "Key": "d/huge"}
        upload = {**target, "UploadId": server.s3.create_multipart_upload(**target, Metadata={"c": "d"})["UploadId"]}
        copies = {number: server.s3.upload_part_copy(**upload, PartNumber=number, CopySource="huge/part") for number in range(1, 82)}
        parts = [{"PartNumber": number, "ETag": copy["CopyPartResult"]["ETag"]} for number, copy in copies.items()]
        server.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        with tempfile.TemporaryFile() as file:
            shutil.copyfileobj(post(tab, "archive", bucket="huge", folder="d/"), file)
            archive = zipfile.ZipFile(file)
            assert [entry.file_size for entry in archive.infolist()] == [3, 81 << 26, 3] and archive.testzip() is None

        def move(between_parts, **options):
            reply = {"next": "relocate?bucket=huge&action=move"}
            while reply.get("next"):
                if "&upload=" in reply["next"]:
                    between_parts()
                reply = json.load(post(tab, reply["next"], folder="d/", to_bucket="elsewhere", name="d", **options))
            return reply

        # New tags change neither the ETag nor the modification time.
        tags = [{"Key": "e", "Value": "f g"}]
        assert "it has changed meanwhile" in move(lambda: server.s3.put_object_tagging(**target, Tagging={"TagSet": tags}))["dialog"]
        assert keys_of(server, "huge") == ["d/huge", "part"]
        assert "exists already" in move(lambda: None)["error"]
        assert move(lambda: None, replace="true")["done"] == "Moved 1 object."
        assert keys_of(server, "huge") == ["part"]
        head = server.s3.head_object(Bucket="elsewhere", Key="d/huge")
        assert head["ContentLength"] == 81 << 26 and head["Metadata"] == {"c": "d"}
        assert server.s3.get_object_tagging(Bucket="elsewhere", Key="d/huge")["TagSet"] == tags

    def test_downloads_of_one_user_leave_memory_for_others(new_tab):
        with Server("--memory", "512MiB") as server:
            create_bucket(server, "busy", ["small"])
            server.s3.put_object(Bucket="busy", Key="large", Body=LARGE)
            greedy = new_tab(server).log_in(server.new_user("greedy", "s3:*"))
            other = new_tab(server).log_in()
            responses = [post(greedy, "archive", bucket="busy", all="true") for _ in range(30)]
            assert {response.status for response in responses} == {200, 429}
            assert unzip(io.BytesIO(post(other, "archive", bucket="busy", object="small?").read())) == {"small": "small"}
            for response in responses:
                response.close()
            wait_for(lambda: post(greedy, "archive", bucket="busy", object="small?").status == 200)

    def test_keys_that_exceed_the_budget_are_listed_again(new_tab):
        with Server("--memory", "512MiB") as server:
            keys = [f"{number:08}" + f"/{'k' * 253}" * 4 for number in range(35_000)]
            create_bucket(server, "long", keys)
            tab = new_tab(server).log_in()
            response = post(tab, "archive", bucket="long", all="true")
            start = response.read(1)
            server.s3.put_object(Bucket="long", Key="0")
            assert list(unzip(io.BytesIO(start + response.read()))) == keys
            response = post(tab, "archive", bucket="long", all="true")
            response.read(1)
            server.s3.delete_object(Bucket="long", Key="0")
            assert_aborted(response)

    def test_million_objects_are_archived_with_the_smallest_budget(new_tab):
        with Server("--memory", "512MiB") as server:
            keys = [f"IMG_{number:07}.jpg" for number in range(1_000_000)]
            create_bucket(server, "million", keys)
            response = post(new_tab(server).log_in(), "archive", bucket="million", all="true")
            assert unzip(io.BytesIO(response.read())) == dict(zip(keys, keys))
            peak_kib = int(re.search(r"VmHWM:\s+(\d+)", pathlib.Path(f"/proc/{server.process.pid}/status").read_text())[1])
            print(f"peak resident memory: {peak_kib >> 10} MiB")
            assert peak_kib < 512 << 10


run_tests(globals())
