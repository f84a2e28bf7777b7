"""The overview, the metrics history behind its charts, and `cairn top`."""
import json
import os
import pathlib
import re
import signal
import subprocess

from playwright.sync_api import expect

from fixtures import Server, run_tests, wait_for


def make_traffic(server, bucket):
    """Writes and reads three objects, and reads one that is missing."""
    server.s3.create_bucket(Bucket=bucket)
    for key in "abc":
        server.s3.put_object(Bucket=bucket, Key=key, Body=bytes(300_000))
        server.s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    try:
        server.s3.head_object(Bucket=bucket, Key="missing")
    except server.s3.exceptions.ClientError:
        pass


def restart(server, while_stopped=lambda: None):
    server.process.terminate()
    server.process.wait()
    while_stopped()
    starts = server.log.read_text().count("Press Ctrl-C")
    with server.log.open("a") as log:
        server.process = subprocess.Popen(server.process.args, stdout=log, stderr=log, env=server.environment)
    wait_for(lambda: server.log.read_text().count("Press Ctrl-C") > starts)


def test_new_server_shows_first_steps_and_then_live_charts(server, tab):
    tab.open()
    tab.expect_text("Healthy, but not protected against a disk failure")
    tab.expect_text("All 6 drives share one disk")
    tab.expect_text("A forecast needs 6 hours of history")
    expect(tab.link("Create a bucket")).to_be_visible()
    tab.audit("overview-empty")

    make_traffic(server, "photos")
    expect(tab.link("Create a bucket")).to_have_count(0)
    expect(tab.get_by_role("img", name="Errors: 0 server errors")).to_be_visible()
    chart = tab.get_by_role("img", name="Requests: ")
    expect(chart.locator("canvas")).to_be_visible()
    lines = wait_for(lambda: (found := json.loads(chart.get_attribute("data-chart"))["lines"]) and any(found[0]["values"]) and found)
    assert lines[1]["label"] == "Write" and any(lines[1]["values"])
    expect(tab.link("Create a bucket")).to_have_count(0)

    expect(chart).to_be_in_viewport()
    tab.expect_text("There is room for about")

    canvas = chart.locator("canvas").element_handle()
    tab.evaluate("cairn.refresh()")
    assert canvas.evaluate("canvas => canvas.isConnected")
    tab.audit("overview")

    for name in ["Hour", "Day", "Month", "Year"]:
        tab.link(name).click()
        expect(tab.link(name)).to_have_attribute("aria-current", "true")
        expect(tab.locator("canvas")).to_have_count(4)


def test_user_without_cluster_rights_lands_on_buckets(server, new_tab):
    tab = new_tab().log_in(server.new_user("reader", ["s3:ListAllMyBuckets"]))
    tab.open()
    expect(tab.page).to_have_url(server.url + "buckets")


def test_status_is_shown_without_the_right_to_the_history(server, new_tab):
    tab = new_tab().log_in(server.new_user("watcher", ["cairn:GetStatus"]))
    tab.open()
    tab.expect_text("Healthy, but not protected against a disk failure")
    tab.expect_text("cairn:GetMetricsHistory")


def test_history_counts_only_s3_and_survives_a_restart_and_damage():
    with Server() as server:
        make_traffic(server, "photos")
        server.iam.list_users()
        total = wait_for(lambda: (found := server.cairn("top")["total"])["client_errors"] and found["reads"] == 4 and found)
        assert [total[name] for name in ["writes", "lists", "deletes", "others", "server_errors"]] == [3, 0, 0, 1, 0], total
        assert total["received_bytes"] >= 900_000 and total["sent_bytes"] >= 900_000, total
        assert "Requests" in server.shell(f"cairn top --dir {server.dir}")

        restart(server)
        wait_for(lambda: server.cairn("top")["total"]["writes"] == 3)

        [database] = pathlib.Path(server.dir, "metrics-history").iterdir()
        restart(server, lambda: [(database / name).write_bytes(b"damaged" * 1000) for name in ["conf", "db"]])
        assert server.cairn("top")["total"]["writes"] == 0
        wait_for(lambda: server.cairn("top")["total"]["seconds"])
        assert server.log.read_text().count("cannot use the metrics history") == 1


def test_cluster_history_is_merged_and_names_a_node_that_is_down(new_tab):
    with Server("--processes", "3") as server:
        make_traffic(server, "photos")
        wait_for(lambda: (top := server.cairn("top"))["total"]["writes"] == 3 and top["space"]["drives"] == 3)
        tab = new_tab(server).log_in()
        tab.allow_failed_requests(503)
        # The first node serves the console.
        os.kill(int(re.search(r"^node-3 +\w+ +(\d+)", server.banner, re.MULTILINE)[1]), signal.SIGKILL)
        tab.expect_text("which did not respond")
        expect(tab.locator("[data-problem=node-down]")).to_contain_text("Start node")
        tab.audit("overview-degraded")
        tab.close()


def test_failed_drive_leads_to_the_button_that_replaces_it(new_tab):
    with Server("--drives", "3") as server:
        make_traffic(server, "photos")
        tab = new_tab(server).log_in()
        pathlib.Path(server.dir, "drive-2").rename(pathlib.Path(server.home, "unmounted"))
        problem = tab.locator("[data-problem=drive-failed]")
        expect(problem.locator(".sentence")).to_contain_text("drive-2")
        assert not re.search(r"[0-9a-f]{16}|os error", problem.inner_text()), problem.inner_text()
        tab.audit("overview-drive-failed")
        new = pathlib.Path(server.home, "new")
        new.mkdir()
        tab.open_dialog("Replace the drive")
        tab.enter({"Directory": str(new)})
        tab.scope.get_by_role("button", name="Replace the drive").click()
        tab.expect_text("and replaces")
        wait_for(lambda: server.cairn("status")["fully_redundant"])
        tab.open()
        expect(problem).to_have_count(0)
        tab.close()


run_tests(globals())
