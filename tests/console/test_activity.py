"""The live request trace and the operation log."""
import contextlib
import re

from botocore.exceptions import ClientError
from fixtures import HOSTILE, expect, fetch, run_tests, wait_for


def put(server, bucket, *keys):
    server.s3.create_bucket(Bucket=bucket)
    for key in keys:
        server.s3.put_object(Bucket=bucket, Key=key, Body=b"stone")


def apply_filters(tab, values):
    tab.enter(values)
    with tab.expect_navigation():
        tab.button("Apply filters").click()


def test_trace_shows_hostile_requests_as_text(server, tab):
    tab.open("activity")
    server.cairn("status")
    tab.evaluate("fetch('cluster').then(response => response.text())")
    put(server, "traced", "photos/summit.jpg", HOSTILE + "\n\u202e")
    fetch(f"{server.endpoint}/traced/private", headers={"User-Agent": HOSTILE}).close()
    expect(tab.row("traced/private")).to_be_visible()
    expect(tab.row(HOSTILE)).to_contain_text(HOSTILE + r"\n\u{202e}")
    # Only the request of the CLI is shown.
    expect(tab.row("cairn:GetStatus")).to_have_count(1)
    tab.audit("trace")
    tab.open_dialog(tab.row("traced/private").get_by_role("button"))
    tab.expect_text(HOSTILE)
    expect(tab.locator("main img, dialog img")).to_have_count(0)


def test_denial_links_to_its_explanation(server, tab):
    put(server, "denied")
    client = server.client("s3", server.new_user("app"))
    tab.open("activity")
    apply_filters(tab, {"Bucket": "denied", "User, role or key": "app", "Status": "4xx", "Only errors": True})
    assert tab.command() == "cairn trace --bucket denied --user app --status 4xx --errors"
    server.shell(tab.command() + " --for 1ms")
    put(server, "denied", "allowed")
    with contextlib.suppress(ClientError):
        client.get_object(Bucket="denied", Key="a on b")
    expect(tab.locator("tbody tr")).to_have_text([re.compile("403.*GetObject.*AccessDenied")])
    tab.open_dialog("GetObject")
    tab.expect_text("no identity policy allows it")
    tab.audit("trace-request")
    with tab.context.expect_page() as opened:
        tab.link("Why was this denied?").click()
    expect(opened.value.get_by_label("Resource", exact=True)).to_have_value("arn:aws:s3:::denied/a on b")


def test_trace_filters_by_prefix_operation_and_duration(server, tab):
    tab.open("activity", prefix="a/", operation="PutObject")
    assert tab.command() == """cairn trace --json | jq -c 'select((.key // "" | startswith("a/")) and .operation == "PutObject")'"""
    put(server, "filtered", "a/1", "b/1")
    server.s3.head_object(Bucket="filtered", Key="a/1")
    expect(tab.row("filtered/a/1")).to_be_visible()
    put(server, "filtered", "a/2")
    expect(tab.locator("tbody .target")).to_have_text(["filtered/a/2", "filtered/a/1"])

    apply_filters(tab, {"Key prefix": "", "Operation": "", "Slower than (ms)": "500"})
    server.shell(tab.command() + " --for 1ms")
    apply_filters(tab, {"Status": "wrong"})
    tab.expect_text("a status such as 403")


def test_trace_is_bounded_and_can_be_paused(server, tab):
    tab.open("activity", bucket="paused")
    tab.button("Pause").click()
    put(server, "paused", "during")
    expect(tab.locator("#trace-state")).to_have_text("Paused")
    expect(tab.locator("tbody tr")).to_have_count(0)
    tab.button("Resume").click()
    # A node stops recording if it is not polled.
    expect(tab.locator("tbody")).to_contain_text(re.compile("paused/during|Requests may be missing"))
    for number in range(210):
        fetch(f"{server.endpoint}/paused/{number}").close()
    expect(tab.row("paused/209")).to_be_visible()
    expect(tab.locator("tbody tr")).to_have_count(200)
    tab.button("Clear").click()
    tab.expect_text("No requests yet")


def test_trace_recovers_from_an_error_and_an_expired_login(server, tab):
    tab.allow_failed_requests(401, "ERR_FAILED")
    tab.open("activity", bucket="recovered")
    tab.route(re.compile(r"/trace\?"), lambda route: route.abort())
    expect(tab.locator("#trace-state")).to_have_text("Reconnecting")
    tab.unroute_all(behavior="wait")
    expect(tab.locator("#trace-state")).to_have_text("Live")

    tab.context.clear_cookies()
    expect(tab.get_by_role("dialog", name="Log in again")).to_be_visible()
    with tab.expect_response(lambda response: "/trace?" in response.url and response.ok):
        tab.enter_key()
    put(server, "recovered", "after")
    expect(tab.row("recovered/after")).to_be_visible()


def test_requests_of_the_console_are_traced_as_complete(server, tab):
    put(server, "browsed", "a")
    tab.open("activity", bucket="browsed", operation="ListObjectsV2")
    expect(tab.locator("#trace-state")).to_have_text("Live")
    wait_for(lambda: tab.evaluate("fetch('objects?bucket=browsed').then(page => page.ok)") and tab.row("ListObjectsV2").count())
    tab.open_dialog(tab.button("ListObjectsV2").first)
    tab.expect_text("cairn-console")
    expect(tab.scope).not_to_contain_text("Aborted")


def test_log_is_paged_newest_first(server, tab):
    keys = [f"key-{number}" for number in range(120)] + [HOSTILE + "\x1b"]
    put(server, "logged", *keys)
    put(server, "other", "unrelated")
    tab.open("log")
    expect(tab.row("other/unrelated")).to_be_visible()
    expect(tab.locator("td.principal").filter(has_not_text=re.compile("^root(key .*)?$"))).to_have_count(0)
    apply_filters(tab, {"Bucket": "logged", "Include internal operations": True})
    expect(tab.row(HOSTILE)).to_contain_text(HOSTILE + r"\u{1b}")
    assert "logged/key-119" in server.shell(tab.command())
    shown = []
    while True:
        shown += re.findall(r"logged/(key-\d+)", tab.locator("main").inner_text())
        if not tab.link("Next page").count():
            break
        with tab.expect_navigation():
            tab.link("Next page").click()
    assert shown == keys[-2::-1], shown

    tab.open("log", bucket="logged", until=2**64 - 1)
    expect(tab.row(HOSTILE)).to_be_visible()
    tab.open("log", bucket="no such bucket")
    tab.expect_text("is not a bucket name")


def test_audit_trail_is_shown_to_root_and_to_its_tenant(server, tab, new_tab):
    account = server.cairn("account", "add", "audited")
    key = account["access_key"], account["secret_key"]
    s3 = server.client("s3", key)
    s3.create_bucket(Bucket="audited")
    s3.put_bucket_lifecycle_configuration(
        Bucket="audited",
        LifecycleConfiguration={"Rules": [{"ID": HOSTILE, "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]},
    )
    s3.put_object(Bucket="audited", Key="object")
    put(server, "of-root")
    tab.open("log")
    apply_filters(tab, {"Only the audit trail": True})
    expect(tab.row("of-root")).to_contain_text("created the bucket")
    expect(tab.row("audited/object")).to_have_count(0)
    assert "deletes objects after 1d" in server.shell(tab.command())

    tenant = new_tab().log_in(key)
    tenant.link("Activity").click()
    expect(tenant.row("deletes objects after 1d")).to_contain_text(f"key {key[0]}, from 127.0.0.1")
    expect(tenant.row("of-root")).to_have_count(0)
    expect(tenant.locator("main img")).to_have_count(0)
    tenant.audit("audit-trail")


def test_log_follows_new_operations(server, tab):
    tab.open("log", bucket="followed", follow="true")
    tab.expect_text("No operations")
    put(server, "followed", "photos/summit.jpg", HOSTILE)
    expect(tab.row("followed/photos/summit.jpg")).to_be_visible()
    tab.audit("log")


def test_busiest_clients_include_a_running_download(server, tab):
    put(server, "busy")
    server.s3.put_object(Bucket="busy", Key=HOSTILE, Body=bytes(40 << 20))
    with server.s3.get_object(Bucket="busy", Key=HOSTILE)["Body"] as _download:
        tab.open("clients", by="bucket")
        expect(tab.row(f"GET busy/{HOSTILE}")).to_contain_text("root at 127.0.0.1")
        tab.audit("clients")


def test_space_leads_from_a_bucket_to_its_folders(server, tab):
    put(server, "sized", f"{HOSTILE}/a")
    server.s3.put_bucket_versioning(Bucket="sized", VersioningConfiguration={"Status": "Enabled"})
    for key, size in [("videos/2026/a", 300), ("videos/2026/a", 100), ("photos/b", 200)]:
        server.s3.put_object(Bucket="sized", Key=key, Body=bytes(size << 10))
    tab.open("buckets")
    tab.link("What uses the space").click()
    tab.locator(".space a", has_text="sized").click()
    expect(tab.locator(".space a").first).to_contain_text("videos/400")
    tab.audit("space")
    tab.locator(".space a").first.click()
    expect(tab.locator(".space bdi")).to_have_text(["2026/"])
    assert "videos/2026/" in server.shell(tab.command())
    tab.open("objects", bucket="sized")
    expect(tab.row("videos/")).to_contain_text("100")
    tab.open("space")
    tab.link("By drive").click()
    expect(tab.get_by_role("columnheader", name="Parity")).to_be_visible()
    expect(tab.locator("tbody tr").first).to_contain_text("GiB")
    tab.audit("space-drives")


def test_only_public_folders_have_a_warning(server, tab):
    put(server, "partly", "open/a", "closed/a")
    tab.open("bucket-settings", bucket="partly")
    tab.open_dialog("Make public")
    tab.enter({"Key prefix": "open/"})
    tab.keyboard.press("Enter")
    tab.enter({"Type partly to confirm": "partly"})
    tab.submit("Make public", "public")
    for folder, count in [("", 1), ("open/", 1), ("closed/", 0)]:
        tab.open("objects", bucket="partly", prefix=folder)
        expect(tab.get_by_text("bucket is public.").and_(tab.locator("strong"))).to_have_count(count)


def test_tabs_follow_the_permissions(server, new_tab):
    tab = new_tab().log_in(server.new_user("auditor", ["cairn:ReadLog"]))
    tab.link("Activity").click()
    expect(tab.locator(".tabs a")).to_have_text(["Operation log"])
    tab = new_tab().log_in(server.new_user("guest"))
    tab.allow_failed_requests(403)
    assert [tab.open(route).status for route in ("activity", "trace", "log")] == [403] * 3


run_tests(globals())
