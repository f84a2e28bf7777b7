"""The cluster map, its actions, node failures and the page without a quorum.

The tests share a cluster of five nodes, which is the smallest with a spare drive. The last two damage it.
"""
import os
import pathlib
import re
import shutil
import signal

from fixtures import Server, expect, run_tests, wait_for


def store_objects(server):
    server.s3.create_bucket(Bucket="stones")
    for number in range(12):
        server.s3.put_object(Bucket="stones", Key=str(number), Body=os.urandom(1 << 20))


def processes(server):
    """The node that serves `server.url`, and the list of the others."""
    rows = re.findall(r"^node-\d+ +(\w+) +(\d+) +\S+ +http://127.0.0.1:(\d+)", server.banner, re.MULTILINE)
    local, *others = [{"id": id, "pid": int(pid), "port": int(port)} for id, pid, port in rows]
    return local, others


def find(server, kind, id):
    return next((found for found in server.cairn("status")[kind] if found["id"] == id), None)


def fullest(drives):
    return max(drives, key=lambda drive: drive["chunks"])


def card(tab, node_id):
    return tab.locator(f"[data-node='{node_id}']")


def tile(tab, drive):
    return tab.locator(f".tile[data-dialog$='{drive['id']}']")


def open_map(tab):
    # A refresh can coincide with an election.
    tab.allow_failed_requests(503)
    tab.open("cluster")


def open_node(tab, node_id):
    tab.open_dialog(card(tab, node_id).get_by_role("heading").get_by_role("button"))


def choose(tab, button, title):
    """Clicks a button that replaces the open dialog."""
    tab.button(button).click()
    expect(tab.get_by_role("dialog", name=title, exact=True)).to_be_visible()


def close(tab):
    tab.button("Close").click()
    expect(tab.get_by_role("dialog")).to_have_count(0)


def set_repair(tab, verb):
    tab.open_dialog(f"{verb} repair")
    assert tab.command() == f"cairn repair {verb.lower()}"
    tab.submit(f"{verb} repair", {"Pause": "Repair is paused", "Resume": "Repair has resumed"}[verb])
    assert tab.server.cairn("repair", "status")["paused"] == (verb == "Pause")


def test_drives_of_a_single_server(new_tab):
    with Server() as server:
        store_objects(server)
        tab = new_tab(server).log_in()
        open_map(tab)
        expect(tab.locator(".tile")).to_have_count(6)

        tab.open_dialog(tab.locator(".tile").first)
        tab.expect_text("Filesystem")
        tab.audit("cluster-drive")
        choose(tab, "Drain", "Drain the drive")
        expect(tab.scope.locator(".notice.danger")).to_be_visible()
        expect(tab.button("Start the drain")).to_have_count(0)
        close(tab)

        new = pathlib.Path(server.home, "disk <b>7")
        tab.open_dialog("Add a drive")
        tab.enter({"Directory": str(new)})
        assert tab.command() == f"cairn drive add '{new}'"
        tab.button("Add the drive").click()
        expect(tab.get_by_role("alert")).to_contain_text("does not exist")
        new.mkdir()
        choose(tab, "Add the drive", "The drive was added")
        tab.expect_text("is in use")
        close(tab)
        expect(tab.locator(".tile").filter(has_text="disk <b>7")).to_be_visible()

        # While repair is paused, a rebalance or a drain stays in progress.
        set_repair(tab, "Pause")
        tab.open_dialog("Rebalance")
        expect(tab.row("disk <b>7")).to_be_visible()
        tab.audit("cluster-rebalance")
        tab.submit("Start the rebalance", "The rebalance has started")
        assert server.cairn("repair", "status")["rebalancing"]
        tab.open_dialog("Stop the rebalance")
        tab.submit("Stop the rebalance", "The rebalance is stopped")
        assert not server.cairn("repair", "status")["rebalancing"]

        drive = fullest(server.cairn("status")["drives"])
        tab.open_dialog(tile(tab, drive))
        choose(tab, "Drain", "Drain the drive")
        tab.expect_text("6 other drives")
        tab.submit("Start the drain", "has started")
        expect(tile(tab, drive)).to_contain_text("Draining")
        tab.open_dialog(tile(tab, drive))
        choose(tab, "Cancel the drain", "Cancel the drain")
        server.shell(tab.command())
        close(tab)
        expect(tile(tab, drive)).to_have_attribute("title", re.compile("Active|Nearly full"))

        path = pathlib.Path(server.dir, drive["path"])
        wait_for(lambda: shutil.rmtree(path, ignore_errors=True) or not path.exists())
        expect(tile(tab, drive)).to_contain_text(re.compile("Failed|Lost"))
        replacement = pathlib.Path(server.home, "disk-8")
        replacement.mkdir()
        tab.open_dialog(tile(tab, drive))
        choose(tab, "Replace", "Replace the drive")
        tab.expect_text("or rebuilt from other drives")
        tab.enter({"Directory": str(replacement)})
        choose(tab, "Replace the drive", "The drive was added")
        close(tab)
        expect(tile(tab, drive)).to_contain_text("Lost")
        set_repair(tab, "Resume")
        # A replaced drive is removed as soon as its chunks are rebuilt.
        expect(tile(tab, drive)).to_have_count(0)
        expect(tab.locator(".tile")).to_have_count(7)
        wait_for(lambda: server.cairn("status")["fully_redundant"])
        tab.allow_failed_requests(409)
        tab.goto("about:blank")


def test_second_drive_is_offered_as_a_mirror(new_tab):
    with Server("--drives", "1") as server:
        store_objects(server)
        tab = new_tab(server).log_in()
        open_map(tab)
        new = pathlib.Path(server.home, "second")
        new.mkdir()
        tab.open_dialog("Add a drive")
        tab.enter({"Directory": str(new)})
        choose(tab, "Add the drive", "The drive was added")
        expect(tab.row("Afterwards: 1+1")).to_contain_text("1 drive")
        tab.audit("cluster-better-profile")
        assert server.cairn("profile", "ls")["profiles"][0]["geometry"] == "1+0"
        tab.submit("Change the profile", "STANDARD is now 1+1")
        assert server.cairn("profile", "ls")["profiles"][0]["geometry"] == "1+1"


def test_map_shows_zones_nodes_and_roles(server, tab):
    local, others = processes(server)
    server.cairn("zone", "set", local["id"], "east")
    open_map(tab)
    expect(tab.locator(".node")).to_have_count(5)
    expect(tab.locator(".zone").filter(has_text="Zone east").locator(".node")).to_have_attribute("data-node", local["id"])
    expect(tab.locator(".node").get_by_text("Leader", exact=True)).to_have_count(1)
    expect(tab.locator(".node").get_by_text("Repair leader")).to_have_count(1)
    tab.get_by_text("Legend").click()
    tab.audit("cluster")
    for node in others:
        server.cairn("zone", "set", node["id"], "east")
    expect(tab.locator(".zone")).to_have_count(1)

    open_node(tab, others[0]["id"])
    choose(tab, "Can it be stopped?", "Can the node be stopped?")
    tab.expect_text(re.compile(r"Yes\. |No\. "))


def test_jobs_table_follows_a_pause(server, tab):
    open_map(tab)
    tab.get_by_role("link", name="Jobs", exact=True).click()
    row = tab.get_by_role("row").filter(has_text="expiration")
    expect(row).to_contain_text("idle")
    server.cairn("jobs", "pause", "expiration")
    expect(row.locator("code")).to_have_text("cairn jobs resume expiration")
    expect(row.locator(".job-node bdi")).to_have_css("white-space", "nowrap")
    server.cairn("jobs", "resume", "expiration")


def test_scrub_shows_its_plan(server, tab):
    open_map(tab)
    tab.open_dialog("Scrub")
    tab.expect_text("Data to read")
    tab.enter({"Read rate for each drive, in MiB/s": "200"})
    assert tab.command() == "cairn scrub start --bytes-per-second 200MiB"
    tab.submit("Start the scrub", "being scrubbed")
    tab.open_dialog(card(tab, processes(server)[0]["id"]).locator(".tile"))
    tab.expect_text("Pass ")
    choose(tab, "Scrub", "Scrub the drive")
    assert "1 drive is" in server.shell(tab.command())
    tab.submit("Start the scrub", "1 drive is being scrubbed")


def test_drive_is_added_on_the_node_of_the_plan(new_tab):
    with Server("--processes", "3") as server:
        local, (remote, _) = processes(server)
        tab = new_tab(server).log_in()
        open_map(tab)
        tab.open_dialog("Add a drive")
        tab.expect_text(f"added to node {find(server, 'nodes', local['id'])['address']}")
        # As if a load balancer had sent the plan and the form to different nodes.
        tab.scope.locator("form").evaluate("(form, id) => form.setAttribute('action', `drive-add?node=${id}`)", remote["id"])
        path = pathlib.Path(server.home, "added")
        path.mkdir()
        tab.enter({"Directory": str(path)})
        choose(tab, "Add the drive", "The drive was added")
        added = wait_for(lambda: next((it for it in server.cairn("status")["drives"] if it["path"] == str(path)), None))
        assert added["node"] == remote["id"]

        tab.open("drive-add", replaces=added["id"])
        assert f"--node {added['address']}" in tab.command()
        tab.goto("about:blank")


def test_observer_is_offered_no_action(server, new_tab):
    tab = new_tab().log_in(server.new_user("observer", ["cairn:GetStatus"]))
    tab.allow_failed_requests(403)
    open_map(tab)
    expect(tab.locator(".page-header button")).to_have_count(0)
    tab.open_dialog(tab.locator(".tile").first)
    expect(tab.scope.get_by_role("button")).to_have_count(1)
    assert tab.evaluate("cairn.request('repair?action=pause', { method: 'POST' }).catch(error => error.status)") == 403


def test_login_and_logout_apply_to_all_nodes(server, tab, new_tab):
    # Only the first node is behind the proxy, so the second browser gets a copy of the cookie.
    other, url = new_tab(), f"http://127.0.0.1:{processes(server)[1][0]['port']}/"
    other.context.add_cookies([{"name": it["name"], "value": it["value"], "url": url} for it in tab.context.cookies()])
    # A page that refreshes itself would open the login dialog.
    tab.goto("about:blank")
    other.goto(url + "credentials")
    other.button("Log out").click()
    expect(other.button("Log in")).to_be_visible()
    tab.open("cluster")
    expect(tab.button("Log in")).to_be_visible()


def test_killed_node_is_lost_rebuilt_and_removed(server, tab):
    store_objects(server)
    local, others = processes(server)
    status = server.cairn("status")
    # Losing a leader would only add the time of an election.
    spared = local["id"], status["metadata"]["leader"], status["repair"]["node"]
    drive = fullest(drive for drive in status["drives"] if drive["node"] not in spared)
    (victim,) = [node for node in others if node["id"] == drive["node"]]
    open_map(tab)
    # While repair is paused, the states "Draining" and "Lost" cannot be missed.
    set_repair(tab, "Pause")

    open_node(tab, victim["id"])
    choose(tab, "Drain", "Drain the node")
    tab.expect_text("4 other drives")
    tab.audit("cluster-drain")
    tab.submit("Start the drain", "has started")
    assert find(server, "drives", drive["id"])["state"] == "draining"
    open_node(tab, victim["id"])
    choose(tab, "Cancel the drain", "Cancel the drain")
    tab.submit("Use the drives again", "is canceled")
    assert find(server, "drives", drive["id"])["state"] == "active"

    state = card(tab, victim["id"]).locator("header .badge")
    expect(state).to_have_text("Alive")
    tab.evaluate("""id => {
        window.states = new Set(["Alive"]);
        const record = () => states.add(document.querySelector(`[data-node='${id}'] header .badge`)?.textContent);
        new MutationObserver(record).observe(document.body, { subtree: true, childList: true, characterData: true });
    }""", victim["id"])
    os.kill(victim["pid"], signal.SIGKILL)
    expect(state).to_have_text("Lost")
    expect(card(tab, victim["id"])).to_contain_text("left to rebuild")
    tab.expect_text("not fully redundant")
    warning = tab.locator(".notice").filter(has_text="not fully redundant")
    expect(warning.locator("[data-problem=node-down] .sentence")).to_have_text([re.compile(r"Node .* is down, .* Since ")])
    assert warning.bounding_box()["y"] < tab.locator(".map").bounding_box()["y"]
    tab.audit("cluster-lost")
    set_repair(tab, "Resume")
    expect(state).to_have_text("Rebuilt")
    # A reload would have discarded the record. The states before "Lost" are brief.
    states = tab.evaluate("[...states]")
    assert states.index("Alive") < states.index("Lost") < states.index("Rebuilt")
    # The dead node keeps its vote until it is removed.
    wait_for(lambda: [reason.endswith(" is down") for reason in server.cairn("status")["reasons"]] == [True])

    address = find(server, "nodes", victim["id"])["address"]
    open_node(tab, victim["id"])
    choose(tab, "Remove", "Remove the node")
    tab.expect_text("No data depends on this node")
    tab.enter({f"Type {address} to confirm": address})
    # The removal is refused while the voters are being changed.
    wait_for(lambda: tab.evaluate("() => { const form = document.querySelector('dialog form'); form?.requestSubmit(); return !form }"))
    expect(tab.locator(".node")).to_have_count(4)
    assert find(server, "nodes", victim["id"]) is None


def test_page_without_a_quorum_is_stale_and_read_only(server, new_tab):
    administrator = new_tab().log_in(server.new_user("administrator", ["cairn:*"]))
    restricted = new_tab().log_in(server.new_user("restricted", ["s3:*"]))
    for tab in administrator, restricted:
        tab.allow_failed_requests(503, "ERR_")
    administrator.open("cluster")
    administrator.open_dialog("Pause repair")
    names = {node["id"]: node["address"] for node in server.cairn("status")["nodes"] if node["liveness"] != "dead"}
    stopped = [node for node in processes(server)[1] if node["id"] in names]
    try:
        for node in stopped:
            os.kill(node["pid"], signal.SIGSTOP)
        expect(administrator.locator("h1")).to_have_text("No quorum")
        administrator.button("Pause repair").click()
        expect(administrator.get_by_role("alert")).to_contain_text("No quorum")

        administrator.open("buckets")
        administrator.expect_text("Stale and read-only")
        expect(administrator.locator(".node.down h3")).to_have_count(len(stopped))
        assert set(administrator.locator(".node.down h3").all_inner_texts()) == {names[node["id"]] for node in stopped}
        expect(administrator.locator(".notice.danger")).to_contain_text("is down")
        expect(administrator.locator("main [data-dialog], main form")).to_have_count(0)
        administrator.audit("cluster-no-quorum")

        assert restricted.open("cluster").status == 503
        assert not any(name in restricted.content() for name in names.values())
    finally:
        for node in stopped:
            os.kill(node["pid"], signal.SIGCONT)
    expect(administrator.locator("h1")).to_have_text("Buckets")
    assert not wait_for(lambda: server.cairn("status").get("repair"))["paused"]


run_tests(globals(), "--processes", "5")
