"""Bucket history: the time slider, deleted objects, snapshots, diffs, rewinds, forks and deleted buckets."""
import datetime
import pathlib
import re
import time

from fixtures import HOSTILE, expect, run_tests, wait_for


def put(server, bucket, objects):
    for key, body in objects.items():
        server.s3.put_object(Bucket=bucket, Key=key, Body=body)


def contents(server, bucket):
    keys = [entry["Key"] for entry in server.s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: server.s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


BEFORE = {"docs/changed.txt": b"the first draft", "docs/deleted.txt": b"lost", "other.txt": b"first"}
AFTER = {"docs/changed.txt": b"garbage", "docs/added.txt": b"junk", "other.txt": b"second"}


def create_bucket(server, bucket):
    """Creates a bucket that holds AFTER, and held BEFORE at the start of its history and in the snapshot `monday`."""
    server.s3.create_bucket(Bucket=bucket)
    put(server, bucket, BEFORE)
    server.cairn("bucket", "history", bucket, "--window", "1d")
    server.cairn("snapshot", "create", bucket, "monday")
    put(server, bucket, AFTER)
    server.s3.delete_object(Bucket=bucket, Key="docs/deleted.txt")


def follow(tab, control):
    with tab.expect_navigation():
        control.click()


def expect_names(tab, *names):
    expect(tab.locator(".browser tbody a bdi")).to_have_text(list(names))


def unfold_slider(page):
    page.get_by_text("Go back in time").click()


def test_settings_are_saved_as_by_their_commands(server, tab):
    for bucket in ["settings", "commands"]:
        server.s3.create_bucket(Bucket=bucket)
    tab.open("objects", bucket="settings")
    expect(tab.locator(".timeline")).to_have_count(0)
    follow(tab, tab.link("History"))
    tab.open_dialog("Enable history")
    tab.enter({"Window": "a week"})
    tab.allow_failed_requests(400)
    tab.button("Save").click()
    expect(tab.get_by_role("alert")).to_contain_text("such as 30s")
    tab.enter({"Window": "7d", "Guaranteed age": "2d", "Limit": "5"})
    commands = [tab.command()]
    tab.submit("Save", "Saved the history settings")
    tab.expect_text("Window 7d, guaranteed 2d, limit 5.0 GiB")
    for button, values, message, text in [
        ("Edit schedule", {"Interval": "1h", "Snapshots to keep": "24", "Protected": True}, "Saved the schedule", "every 1h, keeping 24"),
        ("Edit change feed", {"Retention": "30d"}, "Saved the change feed", "kept for 30d"),
    ]:
        tab.open_dialog(button)
        tab.enter(values)
        commands.append(tab.command())
        tab.submit("Save", message)
        tab.expect_text(text)
    server.shell(" && ".join(commands).replace(" settings ", " commands "))
    saved, expected = (server.cairn("bucket", "history", bucket) for bucket in ["settings", "commands"])
    assert (saved["settings"], saved["feed_seconds"]) == (expected["settings"], 30 * 86400)


def test_slider_shows_a_read_only_past(server, tab):
    create_bucket(server, "slider")
    tab.open("objects", bucket="slider", prefix="docs/")
    expect_names(tab, "added.txt", "changed.txt")
    slider = tab.get_by_role("slider", name="Time")
    expect(slider).to_be_hidden()
    unfold_slider(tab)
    slider.press("Home")
    expect_names(tab, "changed.txt", "deleted.txt")
    tab.expect_text("Read-only")
    expect(tab.locator("[data-choose], [popovertarget]")).to_have_count(0)
    expect(tab.locator(".selection-bar button")).to_have_text(["Download", "Copy"])
    expect(slider).to_be_focused()
    tab.audit("history-folder")
    slider.press("End")
    expect_names(tab, "added.txt", "changed.txt")
    expect(tab.button("Upload files")).to_be_visible()

    tab.enter({"Snapshot": "monday"})
    follow(tab, tab.button("Show this snapshot"))
    follow(tab, tab.link("changed.txt"))
    expect(tab.get_by_role("group", name="Content")).to_have_text("the first draft")
    expect(tab.get_by_role("button", name=re.compile("Delete|Add tag|Share"))).to_have_count(0)
    with tab.expect_download() as download:
        tab.link("Download").click()
    assert pathlib.Path(download.value.path()).read_bytes() == b"the first draft"
    tab.open_dialog("Restore")
    tab.submit("Restore", "Restored changed.txt")
    assert contents(server, "slider") == {**AFTER, "docs/changed.txt": b"the first draft"}

    tab.open("objects", bucket="slider", prefix="docs/", time=int(1000 * time.time()))
    tab.expect_text("Read-only")
    expect_names(tab, "added.txt", "changed.txt")
    tab.allow_failed_requests(410)
    assert tab.open("objects", bucket="slider", at="2h").status == 410
    tab.expect_text("the oldest readable one is")


def test_marks_and_the_time_field_move_the_slider(server, tab):
    create_bucket(server, "marks")
    put(server, "marks", {"late/a": b""})
    tab.open("objects", bucket="marks", prefix="never/")
    expect(tab.locator("[data-change]")).to_have_count(0)
    tab.open("objects", bucket="marks", prefix="late/")
    unfold_slider(tab)
    tab.locator("[data-change]").click()
    tab.expect_text("Nothing here at that moment")

    written = server.s3.head_object(Bucket="marks", Key="late/a")["LastModified"]
    wait_for(lambda: time.time() > written.timestamp() + 1)
    server.s3.delete_object(Bucket="marks", Key="late/a")
    with tab.context.browser.new_context(timezone_id="Asia/Tokyo", storage_state=tab.context.storage_state()) as context:
        page = context.new_page()
        page.goto(f"{server.url}objects?bucket=marks&prefix=late/")
        unfold_slider(page)

        def go(**offset):
            local = written + datetime.timedelta(hours=9, **offset)
            page.get_by_label("Date and time").fill(local.strftime("%Y-%m-%dT%H:%M:%S").removesuffix(":00"))
            page.get_by_role("button", name="Go to this time").click()

        go()
        expect_names(page, "a")
        go(days=-1)
        expect(page.locator("#messages")).to_contain_text("The history begins on")
        go(days=1)
        expect(page.locator("output")).to_have_text("Now")
        expect_names(page)


def test_slider_works_without_scripts(server, tab):
    create_bucket(server, "plain")
    with tab.context.browser.new_context(java_script_enabled=False, storage_state=tab.context.storage_state()) as context:
        page = context.new_page()
        page.goto(f"{server.url}objects?bucket=plain&prefix=docs/")
        unfold_slider(page)
        for key, names in [("Home", ["changed.txt", "deleted.txt"]), ("End", ["added.txt", "changed.txt"])]:
            page.get_by_role("slider").press(key)
            follow(page, page.get_by_role("button", name="Show this time"))
            expect_names(page, *names)


def test_deleted_objects_are_restored(server, tab):
    create_bucket(server, "deleted")
    server.s3.put_bucket_versioning(Bucket="deleted", VersioningConfiguration={"Status": "Enabled"})
    # This key is in no diff from the start of the history, and has two delete markers.
    put(server, "deleted", {f"docs/{HOSTILE}": b"brief", "elsewhere": b""})
    for key in [f"docs/{HOSTILE}", f"docs/{HOSTILE}", "elsewhere"]:
        server.s3.delete_object(Bucket="deleted", Key=key)
    tab.open("objects", bucket="deleted", prefix="docs/")
    tab.open_dialog("Delete this folder")
    tab.expect_text("history keeps deleted data for up to 1d")
    tab.button("Cancel").click()
    follow(tab, tab.link("Deleted objects"))
    expect(tab.locator("tbody a")).to_have_text([HOSTILE, "deleted.txt"])
    tab.open_dialog(tab.row("deleted.txt").get_by_role("button", name="Restore"))
    server.shell(tab.command())
    tab.button("Cancel").click()
    tab.audit("history-deleted")
    tab.open_dialog(tab.row("onerror").get_by_role("button", name="Restore"))
    tab.submit("Restore", "Restored")
    tab.expect_text("No deleted objects")
    assert contents(server, "deleted") == {**AFTER, "docs/deleted.txt": b"lost", f"docs/{HOSTILE}": b"brief"}


def test_folder_is_restored_and_newer_objects_stay(server, tab):
    create_bucket(server, "restore")
    tab.open("object-search", bucket="restore", text="DELETED", deleted="true")
    expect(tab.row("docs/deleted.txt").get_by_role("button", name="Restore")).to_be_visible()
    tab.open("objects", bucket="restore", prefix="docs/")
    tab.open_dialog("Restore deleted objects")
    tab.audit("history-restore")
    tab.button("Review").click()
    tab.expect_text("No existing object is changed or deleted")
    tab.audit("history-restore-plan")
    assert contents(server, "restore") == AFTER
    tab.submit("Restore", "Restored 1 object")
    assert contents(server, "restore") == {**AFTER, "docs/deleted.txt": b"lost"}

    tab.open_dialog("Restore deleted objects")
    tab.enter({"As they were at": "monday", "Also replace the objects that have changed since that moment": True})
    tab.button("Review").click()
    tab.expect_text("1 existing object is replaced")
    server.shell(tab.command())
    assert contents(server, "restore") == {**AFTER, **BEFORE, "other.txt": b"second"}


def test_folder_is_compared_rewound_and_the_rewind_undone(server, tab):
    create_bucket(server, "rewind")
    tab.open("objects", bucket="rewind", prefix="docs/", at="monday")
    follow(tab, tab.link("Compare with now"))
    expect(tab.locator("tbody tr")).to_have_text(["docs/changed.txtChanged15 B7 B", "docs/added.txtAdded4 B", "docs/deleted.txtDeleted4 B"])
    tab.audit("history-diff")
    follow(tab, tab.link("History"))
    tab.open_dialog("Rewind")
    tab.enter({"Rewind to": "monday", "Prefix": "docs/"})
    tab.button("Review").click()
    expect(tab.scope.locator("dd")).to_have_text(["2 objects (19 B)", "1 object (4 B)"])
    assert contents(server, "rewind") == AFTER
    tab.submit("Rewind", "Started the rewind")
    expect(tab.get_by_role("heading", name="Rewind Finished")).to_be_visible()
    tab.expect_text("3 keys changed")
    assert contents(server, "rewind") == {**BEFORE, "other.txt": b"second"}
    tab.audit("history")
    tab.open_dialog("Undo the rewind")
    server.shell(tab.command())
    assert contents(server, "rewind") == AFTER


def test_snapshot_is_created_forked_and_deleted(server, tab):
    create_bucket(server, "source")
    tab.open("bucket-history", bucket="source")
    tab.open_dialog("Create snapshot")
    tab.enter({"Name": "tuesday"})
    tab.submit("Create snapshot", "Created the snapshot tuesday")
    tab.open_dialog("Delete tuesday")
    tab.submit("Delete snapshot", "Deleted the snapshot tuesday")
    expect(tab.locator("tbody td:first-child")).to_have_text(["monday"])
    tab.open_dialog("Fork monday")
    tab.enter({"New bucket": "forked"})
    tab.submit("Create fork", "Started the fork")
    expect(tab.get_by_role("heading", name="Fork Finished")).to_be_visible()
    assert contents(server, "forked") == BEFORE


def test_deleted_bucket_is_brought_back(server, tab):
    create_bucket(server, "gone")
    server.s3.delete_objects(Bucket="gone", Delete={"Objects": [{"Key": key} for key in AFTER]})
    server.s3.delete_bucket(Bucket="gone")
    tab.open("buckets")
    tab.open_dialog("Undelete gone")
    tab.enter({"Bucket name": "back"})
    tab.submit("Undelete", "The bucket back is back")
    expect(tab.link("monday")).to_be_visible()
    tab.open("buckets")
    expect(tab.row("back").get_by_role("cell").nth(3)).to_have_text(re.compile(r"^[1-9].*B$"))
    expect(tab.get_by_role("heading", name="Deleted buckets")).to_have_count(0)


def test_only_permitted_features_are_offered(server, new_tab):
    create_bucket(server, "limited")
    tab = new_tab().log_in(server.new_user("writer", ["s3:*"]))
    tab.open("objects", bucket="limited")
    expect_names(tab, "docs/", "other.txt")
    expect(tab.locator("main .notice, .timeline, [href^=bucket-history], [href^=deleted-objects]")).to_have_count(0)

    actions = ["s3:*", "cairn:GetHistory", "cairn:ReadHistory"]
    tab = new_tab().log_in(server.new_user("reader", actions, "arn:aws:s3:::limited*"))
    tab.open("bucket-history", bucket="limited")
    expect(tab.locator("main button")).to_have_text(["Compare"])
    follow(tab, tab.link("monday"))
    tab.expect_text("Read-only")
    expect_names(tab, "docs/", "other.txt")


run_tests(globals())
