"""The notification and replication rules of a bucket, and the targets that they need."""
import http.server
import json
import pathlib
import threading

from fixtures import HOSTILE, expect, run_tests, wait_for

RECEIVED = []


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        records = json.loads(self.rfile.read(int(self.headers["content-length"])))["Records"]
        RECEIVED.extend((self.headers["authorization"], record["s3"]["object"]["key"]) for record in records)
        self.send_response(500 if self.path == "/broken" else 204)
        self.end_headers()

    def log_message(self, *_):
        pass


WEBHOOK = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
WEBHOOK_URL = f"http://127.0.0.1:{WEBHOOK.server_port}"
threading.Thread(target=WEBHOOK.serve_forever, daemon=True).start()


def add_webhook(server, name, *flags):
    key = pathlib.Path(server.home, "signing.key")
    key.write_text("s1gn")
    server.cairn("target", "add", name, "webhook", WEBHOOK_URL, "--secret-file", key, *flags)


def setting(tab, title):
    return tab.get_by_role("group", name=title, exact=True)


def review(tab, values):
    """Fills in the form of a rule, and returns the equivalent command."""
    tab.enter(values)
    tab.button("Review").click()
    return tab.command()


def save(tab, title, state, button="Save"):
    tab.button(button).click()
    expect(tab.get_by_role("dialog")).to_have_count(0)
    expect(setting(tab, title)).to_contain_text(state)


def notifications(server, bucket):
    configuration = server.s3.get_bucket_notification_configuration(Bucket=bucket)
    del configuration["ResponseMetadata"]
    return configuration


def replication(server, bucket):
    return server.s3.get_bucket_replication(Bucket=bucket)["ReplicationConfiguration"]


def test_first_notification_adds_its_target(server, tab):
    server.s3.create_bucket(Bucket="photos")
    tab.open("bucket-settings", bucket="photos")
    tab.open_dialog("Add notification rule")
    # A webhook has no user, so the server would refuse one that another kind has left behind.
    tab.enter({"Kind": "kafka", "User": "left-behind"})
    tab.enter({"Kind": "webhook", "Name": "hooks", "URL": WEBHOOK_URL + "/broken", "Signing key": "s1gn", "Bearer token": "t0ken"})
    tab.allow_failed_requests(409)
    tab.button("Test and add").click()
    tab.expect_text("does not work")
    tab.enter({"URL": WEBHOOK_URL + "?code=s3cret"})
    assert f""" '{WEBHOOK_URL}?'"$(cat query.txt)" --secret-file""" in tab.command(), tab.command()
    tab.enter({"URL": WEBHOOK_URL})
    assert tab.command() == f"cairn target add hooks webhook {WEBHOOK_URL} --secret-file secret.txt --token-file token.txt --bucket photos", tab.command()
    tab.audit("rule-target")
    tab.button("Test and add").click()
    expect(tab.get_by_label("Target", exact=True)).to_have_value("hooks")
    tab.audit("rule-notification")
    review(tab, {"Key prefix": "raw/", "Key suffix": ".jpg"})
    tab.button("Back").click()
    expect(tab.get_by_label("Key suffix")).to_have_value(".jpg")
    review(tab, {})
    save(tab, "Notifications", "Notifies hooks about objects whose key begins with raw/ and ends with .jpg")
    assert "t0ken" not in tab.content()

    for key in ["other.jpg", "raw/fox.jpg"]:
        server.s3.put_object(Bucket="photos", Key=key)
    assert wait_for(lambda: RECEIVED)[0] == ("Bearer t0ken", "raw/fox.jpg")

    tab.open_dialog("Remove notification rule 1")
    tab.expect_text("No rule for hooks remains")
    save(tab, "Notifications", "None", "Remove")
    assert notifications(server, "photos") == {}


def test_editing_a_notification_keeps_its_form_and_the_other_rules(server, tab):
    server.s3.create_bucket(Bucket="mixed")
    add_webhook(server, "shared", "--bucket", "mixed")
    events = ["s3:ObjectCreated:Put", "s3:ObjectAccessed:*"]
    filters = [{"Name": "prefix", "Value": HOSTILE + "\n"}]
    topic = {"Id": HOSTILE, "TopicArn": "arn:aws:sns:us-east-1:000000000000:shared", "Events": events, "Filter": {"Key": {"FilterRules": filters}}}
    configuration = {
        "QueueConfigurations": [{"QueueArn": "arn:minio:sqs::shared:webhook", "Events": events}],
        "TopicConfigurations": [topic],
        "LambdaFunctionConfigurations": [{"LambdaFunctionArn": "arn:aws:lambda:us-east-1:000000000000:function:shared", "Events": events}],
    }
    server.s3.put_bucket_notification_configuration(Bucket="mixed", NotificationConfiguration=configuration)
    tab.open("bucket-settings", bucket="mixed")
    tab.open_dialog(tab.get_by_role("listitem").filter(has_text=HOSTILE).get_by_role("button", name="Edit"))
    command = review(tab, {"Key suffix": ".png"})
    save(tab, "Notifications", "ends with .png")
    filters.append({"Name": "suffix", "Value": ".png"})
    assert notifications(server, "mixed") == configuration

    server.cairn("notification", "rm", "mixed", "shared")
    server.shell(command)
    assert notifications(server, "mixed") == configuration


def test_first_replication_adds_its_target(server, tab):
    for bucket in ["source", "replica"]:
        server.s3.create_bucket(Bucket=bucket)
    server.s3.put_object(Bucket="source", Key="old", Body=b"x")
    key = server.cairn("user", "add", "site-a", "--bucket", "replica", "--access", "replica")
    tab.open("bucket-settings", bucket="source")
    tab.open_dialog("Add replication rule")
    tab.enter({"Name": "site-b", "URL": f"{server.endpoint}/replica", "Access key": key["access_key"], "Secret key": key["secret_key"]})
    command = tab.command()
    assert key["secret_key"] not in command
    tab.audit("rule-replica")
    tab.button("Test and add").click()
    tab.expect_text("Added the target site-b")
    tab.audit("rule-replication")
    review(tab, {"Rule name": "off-site", "Replicate deletes": True})
    tab.expect_text("also deleted at the replica")
    tab.audit("rule-review")
    save(tab, "Replication", "Copies all objects in the bucket to site-b")
    server.cairn("replication", "status", "source", "--wait")
    assert server.s3.get_object(Bucket="replica", Key="old")["Body"].read() == b"x"
    tab.audit("rule-settings")
    pathlib.Path(server.home, "secret.txt").write_text(key["secret_key"])
    server.shell(command + " --replace")

    tab.open_dialog("Remove replication rule 1")
    save(tab, "Replication", "None", "Remove")
    assert server.cairn("replication", "ls", "source") == []


def test_editing_a_replication_rule_keeps_what_has_no_field(server, tab):
    for bucket in ["tagged", "tagged-copy"]:
        server.s3.create_bucket(Bucket=bucket)
    server.shell(f'CAIRN_TARGET_SECRET="$AWS_SECRET_ACCESS_KEY" cairn target add copy s3 {server.endpoint}/tagged-copy --user "$AWS_ACCESS_KEY_ID"')
    destination = {"Bucket": "arn:aws:s3:::copy", "StorageClass": "STANDARD_IA"}
    tags = [{"Key": "a", "Value": "1"}, {"Key": "b", "Value": "2"}]
    tagged = {"ID": HOSTILE, "Status": "Enabled", "Priority": -3, "Filter": {"And": {"Prefix": "a/", "Tags": tags}}, "Destination": destination,
              "SourceSelectionCriteria": {"ReplicaModifications": {"Status": "Enabled"}}, "ExistingObjectReplication": {"Status": "Disabled"}}
    old_form = {"ID": "old", "Status": "Enabled", "Prefix": "b/", "Destination": destination}
    configuration = {"Role": "arn:aws:iam::000000000000:role/copy", "Rules": [tagged, old_form]}
    server.s3.put_bucket_replication(Bucket="tagged", ReplicationConfiguration=configuration)
    tab.open("bucket-settings", bucket="tagged")
    tab.open_dialog("Edit replication rule 1")
    review(tab, {"Key prefix": "c/"})
    save(tab, "Replication", "begins with c/")
    tagged["Filter"]["And"]["Prefix"] = "c/"
    assert replication(server, "tagged") == configuration

    # The old form replicates deletes implicitly, and the new one does not.
    tab.open_dialog("Edit replication rule 2")
    command = review(tab, {"Key prefix": "d/"})
    save(tab, "Replication", "begins with d/")
    del old_form["Prefix"]
    old_form.update(Filter={"Prefix": "d/"}, DeleteMarkerReplication={"Status": "Enabled"})
    assert replication(server, "tagged") == configuration

    server.s3.delete_bucket_replication(Bucket="tagged")
    server.shell(command)
    assert replication(server, "tagged") == configuration


def test_user_who_may_not_list_targets_enters_a_name(server, new_tab):
    server.s3.create_bucket(Bucket="owned")
    add_webhook(server, "given", "--bucket", "owned")
    tab = new_tab().log_in(server.new_user("owner", "s3:*"))
    tab.open("bucket-settings", bucket="owned")
    expect(setting(tab, "Versioning")).to_contain_text("only if the bucket has history")
    tab.open_dialog("Add notification rule")
    expect(tab.button("New target")).to_have_count(0)
    review(tab, {"Target": "given"})
    save(tab, "Notifications", "Notifies given")
    assert WEBHOOK_URL not in tab.content()


def test_another_target_is_added_from_the_rule(server, tab):
    server.s3.create_bucket(Bucket="second")
    add_webhook(server, "general")
    add_webhook(server, "foreign", "--bucket", "elsewhere")
    tab.open("bucket-settings", bucket="second")
    tab.open_dialog("Add notification rule")
    expect(tab.scope.get_by_role("option")).to_have_text(["Choose a target", f"general ({WEBHOOK_URL})"])
    tab.button("New target").click()
    tab.enter({"Name": "special", "URL": WEBHOOK_URL, "Signing key": "s1gn"})
    tab.button("Test and add").click()
    expect(tab.get_by_label("Target", exact=True)).to_have_value("special")


run_tests(globals())
