"""Targets, consumers and migrations."""
from fixtures import HOSTILE, expect, run_tests


def test_target_is_added_and_watched(server, tab):
    for bucket in ["photos", "replica"]:
        server.s3.create_bucket(Bucket=bucket)
    server.s3.put_object(Bucket="photos", Key="plain", Body=b"x")
    tab.link("Transfers").click()
    tab.open_dialog("Add a target")
    access_key, secret_key = server.root_key
    tab.enter({"Name": "site-b", "Kind": "s3", "URL": f"{server.endpoint}/replica", "Access key": access_key, "Secret key": "wrong"})
    tab.allow_failed_requests(409)
    tab.button("Test and add").click()
    tab.expect_text("does not work")
    tab.enter({"Secret key": secret_key})
    assert tab.command() == f"cairn target add site-b s3 {server.endpoint}/replica --user {access_key} --secret-file secret.txt", tab.command()
    tab.submit("Test and add", "Added the target site-b.")

    server.cairn("replication", "add", "photos", "site-b", "--deletes")
    server.cairn("replication", "status", "--wait")
    # Replication records the changes of a bucket, but that is not history.
    assert [bucket["history_bytes"] for bucket in server.cairn("bucket", "ls")] == [None, None]
    server.s3.put_object(Bucket="replica", Key=HOSTILE, Body=b"x")
    tab.open_dialog("Details of photos to site-b")
    tab.submit("Compare with the replica", "The comparison has started.")
    server.cairn("replication", "status", "--wait")
    server.cairn("migrate", "start", "site-b", "replica=moved", "--yes", "--wait")
    tab.reload()
    expect(tab.row("moved")).to_contain_text("site-b")
    assert secret_key not in tab.content()
    tab.audit("transfers")
    tab.open_dialog("Details of photos to site-b")
    expect(tab.row(HOSTILE)).to_contain_text("extra")
    tab.audit("transfers-consumer")
    tab.expect_text("A repair deletes 1 object that only the replica has")
    tab.submit("Repair these differences", "The repair has started.")
    server.cairn("replication", "status", "--wait")
    assert [listed["Key"] for listed in server.s3.list_objects_v2(Bucket="replica")["Contents"]] == ["plain"]

    tab.reload()
    tab.open_dialog("Details of site-b")
    tab.button("Test").click()
    tab.expect_text("The target works.")
    tab.button("Remove").click()
    tab.expect_text("is used by")


run_tests(globals())
