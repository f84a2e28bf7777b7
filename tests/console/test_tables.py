"""The Tables tab of a bucket that is an Iceberg warehouse."""
import ast
import json
import urllib.parse

from fixtures import HOSTILE, expect, fetch, run_tests

SCHEMA = {"type": "struct", "schema-id": 0, "fields": [
    {"id": 1, "name": "customer", "type": "long", "required": True, "doc": HOSTILE},
    {"id": 2, "name": "created", "type": "timestamp", "required": False},
]}


def create_warehouse(server):
    """The namespace sales.eu has a table with one snapshot, and a view. It is on the second page of the namespaces."""
    form = {"grant_type": "client_credentials", "client_id": server.root_key[0], "client_secret": server.root_key[1]}
    token = json.load(fetch(f"{server.endpoint}/_iceberg/v1/oauth/tokens", "POST", urllib.parse.urlencode(form).encode()))
    headers = {"Authorization": f"Bearer {token['access_token']}", "Content-Type": "application/json"}

    def post(path, body):
        response = fetch(f"{server.endpoint}/_iceberg/v1/lake/namespaces{path}", "POST", json.dumps(body).encode(), headers)
        assert response.status == 200, response.read()
        return json.load(response)

    for namespace in [["sales", "eu"], *([f"n{number}"] for number in range(100))]:
        post("", {"namespace": namespace})
    spec = {"spec-id": 0, "fields": [{"source-id": 2, "field-id": 1000, "name": "created_day", "transform": "day"}]}
    table = post("/sales%1Feu/tables", {"name": HOSTILE, "schema": SCHEMA, "partition-spec": spec})["metadata"]
    manifests, now = table["location"] + "/metadata/list.avro", table["last-updated-ms"]
    server.s3.put_object(Bucket="lake", Key=manifests.removeprefix("s3://lake/"))
    summary = {"operation": "append", "total-records": "1234", "total-files-size": "56789"}
    snapshot = {"snapshot-id": 2**62, "sequence-number": 1, "timestamp-ms": now, "manifest-list": manifests, "summary": summary}
    post(f"/sales%1Feu/tables/{urllib.parse.quote(HOSTILE)}", {"requirements": [], "updates": [
        {"action": "add-snapshot", "snapshot": snapshot},
        {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": 2**62},
    ]})
    post("/sales%1Feu/views", {"name": "recent", "schema": SCHEMA, "properties": {}, "view-version": {
        "version-id": 1, "timestamp-ms": now, "schema-id": 0, "summary": {}, "default-namespace": ["sales"],
        "representations": [{"type": "sql", "dialect": "spark", "sql": "SELECT *\nFROM orders"}],
    }})


def test_tables_are_browsed_as_the_user_and_restored_by_the_shown_command(server, tab, new_tab):
    server.s3.create_bucket(Bucket="lake")
    tab.open("objects", bucket="lake")
    expect(tab.locator(".tabs a")).to_have_text(["Objects", "History", "Settings"])
    create_warehouse(server)
    tab.reload()
    for link in ["Tables", "Next page", "sales", "sales.eu"]:
        with tab.expect_navigation():
            tab.link(link).click()
    tab.audit("tables")

    tab.link("recent").click()
    assert tab.get_by_role("group", name="Query for spark").inner_text() == "SELECT *\nFROM orders"
    tab.expect_text("history, which is off")
    server.cairn("bucket", "history", "lake", "--window", "1d")
    server.cairn("snapshot", "add", "lake", "monday")

    tab.link("eu").click()
    with tab.expect_navigation():
        tab.link(HOSTILE).click()
    tab.expect_text("day(created)")
    expect(tab.row("customer").get_by_role("cell")).to_have_text(["customer", "long", "Yes", HOSTILE])
    expect(tab.row("Current")).to_contain_text("1,234")
    for client in ["DuckDB", "Spark"]:
        tab.locator("summary", has_text=client).click()
    for client, name in [("pyiceberg", HOSTILE), ("Spark", f"cairn.`sales`.`eu`.`{HOSTILE}`")]:
        snippet = ast.parse(tab.get_by_role("group", name=f"For {client}").inner_text())
        assert name in [node.value for node in ast.walk(snippet) if isinstance(node, ast.Constant)]
    assert server.root_key[1] not in tab.content()
    tab.audit("table")

    lister = new_tab().log_in(server.new_user("lister", ["s3:ListBucket", "s3:ListAllMyBuckets"]))
    lister.allow_failed_requests(403)
    assert lister.goto(tab.url).status == 403

    server.s3.put_object(Bucket="lake", Key=f".iceberg/catalog/sales/eu/@tables/{HOSTILE}", Body=b"garbage")
    table_url = tab.url
    tab.open("objects", bucket="lake", at="monday")
    tab.open_dialog("Rewind the bucket")
    tab.expect_text("cairn tables restore lake --to i")
    tab.goto(table_url)
    tab.expect_text("is damaged")
    tab.audit("table-damaged")
    server.shell(tab.get_by_role("group", name="Restore command").inner_text().replace("--to 1h", "--to monday --yes"))
    tab.reload()
    tab.expect_text("day(created)")


run_tests(globals())
