"""The list of buckets, and every setting of a bucket."""
import json
import pathlib

from botocore.exceptions import ClientError
from playwright.sync_api import expect

from fixtures import HOSTILE, fetch, run_tests

PAGE_MAX = 50
REQUIRE_TLS = {"Sid": HOSTILE, "Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "*",
               "Condition": {"Bool": {"aws:SecureTransport": "false"}}}


def open_settings(tab, bucket):
    tab.server.s3.create_bucket(Bucket=bucket)
    tab.open("bucket-settings", bucket=bucket)


def setting(tab, title):
    return tab.get_by_role("group", name=title, exact=True)


def change(tab, button, values=None):
    tab.open_dialog(button)
    tab.enter(values or {})


def review(tab):
    tab.button("Review").click()
    expect(tab.scope.get_by_role("group", name="Equivalent command")).to_be_visible()


def save(tab, title, state, button="Save"):
    """Submits the dialog, and waits until the page shows the new state."""
    tab.button(button).click()
    expect(tab.get_by_role("dialog")).to_have_count(0)
    expect(setting(tab, title)).to_contain_text(state)


def expect_error(tab, button, message):
    tab.allow_failed_requests(400, 403, 409)
    tab.button(button).click()
    expect(tab.scope.get_by_role("alert")).to_contain_text(message)


def error_code(call, bucket):
    try:
        call(Bucket=bucket)
    except ClientError as error:
        return error.response["Error"]["Code"]


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def statements(server, bucket):
    return json.loads(server.s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]


def test_create_and_delete(server, tab):
    tab.open("buckets")
    tab.expect_text("No buckets yet")
    change(tab, "Create bucket", {"Bucket name": HOSTILE, "Versioning": True})
    expect_error(tab, "Create bucket", "A bucket name must have")
    server.s3.create_bucket(Bucket="taken")
    tab.enter({"Bucket name": "taken"})
    expect_error(tab, "Create bucket", "already exists")
    assert "Status" not in server.s3.get_bucket_versioning(Bucket="taken")
    tab.enter({"Bucket name": "created"})
    tab.audit("bucket-create")
    tab.submit("Create bucket", "Created the bucket created.")
    assert tab.url.endswith("objects?bucket=created")
    assert server.s3.get_bucket_versioning(Bucket="created")["Status"] == "Enabled"

    tab.open("buckets")
    change(tab, "Create bucket", {"Bucket name": "created-locked", "Object Lock": True})
    tab.submit("Create bucket", "Created the bucket created-locked.")
    assert error_code(server.s3.get_object_lock_configuration, "created-locked") is None

    version = server.s3.put_object(Bucket="created", Key="a", Body=b"abc")["VersionId"]
    tab.open("bucket-settings", bucket="created")
    tab.open_dialog("Delete bucket")
    tab.expect_text("still holds 1 object (1 version, 3 B)")
    tab.button("Empty bucket").click()
    expect(tab.scope.get_by_role("group", name="Equivalent command")).to_be_visible()
    tab.button("Cancel").click()
    server.s3.delete_object(Bucket="created", Key="a", VersionId=version)
    change(tab, "Delete bucket", {"Type created to confirm": "other"})
    expect_error(tab, "Delete bucket", "Type created to confirm.")
    tab.enter({"Type created to confirm": "created"})
    tab.submit("Delete bucket", "Deleted the bucket created.")
    assert error_code(server.s3.head_bucket, "created") == "404"
    tab.allow_failed_requests(404)
    assert tab.open("bucket-settings", bucket="created").status == 404


def test_versioning_lock_and_encryption(server, tab):
    s3, bucket = server.s3, "records"
    open_settings(tab, bucket)
    change(tab, "Enable Object Lock", {"Type records to confirm": bucket})
    expect_error(tab, "Save", "Versioning must be 'Enabled'")
    tab.button("Cancel").click()
    for verb, status in [("Enable", "Enabled"), ("Suspend", "Suspended"), ("Enable", "Enabled")]:
        tab.open_dialog(f"{verb} versioning")
        save(tab, "Versioning", status, f"{verb} versioning")
        assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == status

    def retention():
        return s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"].get("Rule")

    values = {"Default retention": "COMPLIANCE", "Period": "2", "Unit": "Years", "Type records to confirm": bucket}
    change(tab, "Enable Object Lock", values)
    expect(tab.get_by_text("Compliance mode cannot be undone")).to_be_visible()
    tab.audit("bucket-lock")
    command = tab.command()
    save(tab, "Object Lock", "2 years in compliance mode")
    assert retention() == {"DefaultRetention": {"Mode": "COMPLIANCE", "Years": 2}}
    change(tab, "Edit Object Lock", {"Default retention": "", "Type records to confirm": bucket})
    save(tab, "Object Lock", "only on request")
    assert retention() is None
    server.shell(command)
    assert retention() == {"DefaultRetention": {"Mode": "COMPLIANCE", "Years": 2}}

    def encryption():
        rules = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"]
        return rules[0]["ApplyServerSideEncryptionByDefault"]

    change(tab, "Edit default encryption", {"Encryption": "aws:kms", "Master key": "archive"})
    command = tab.command()
    save(tab, "Default encryption", "master key archive")
    assert encryption() == {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "archive"}
    change(tab, "Edit default encryption", {"Encryption": "AES256"})
    save(tab, "Default encryption", "SSE-S3")
    assert encryption() == {"SSEAlgorithm": "AES256"}
    change(tab, "Edit default encryption", {"Encryption": ""})
    save(tab, "Default encryption", "Off")
    assert error_code(s3.get_bucket_encryption, bucket) == "ServerSideEncryptionConfigurationNotFoundError"
    server.shell(command)
    assert encryption() == {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "archive"}

    tab.reload()
    change(tab, "Edit default encryption", {"Encryption": "", "Keys of the client (SSE-C)": "SSE-C"})
    command = tab.command()
    save(tab, "Default encryption", "(SSE-C) are refused")
    blocked = [{"BlockedEncryptionTypes": {"EncryptionType": ["SSE-C"]}, "BucketKeyEnabled": False}]
    assert s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"] == blocked
    server.shell(command)
    assert s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"] == blocked


def test_quota_and_profile(server, tab):
    def quota():
        usage = server.cairn("bucket", "show", "photos")
        return usage["quota_bytes"], usage["quota_objects"]

    server.cairn("profile", "add", "NARROW", "2+1")
    open_settings(tab, "photos")
    server.s3.put_object(Bucket="photos", Key="a", Body=bytes(1024))
    change(tab, "Edit quota", {"Maximum size": str(2**60), "Unit": "KiB", "Maximum number of objects": "10"})
    expect_error(tab, "Save", "too large")
    tab.enter({"Maximum size": "4"})
    save(tab, "Quota", "25% of 4.0 KiB")
    assert quota() == (4096, 10)
    change(tab, "Edit quota", {"Maximum number of objects": ""})
    server.shell(tab.command())
    assert quota() == (4096, None)
    tab.enter({"Maximum size": ""})
    save(tab, "Quota", "None")
    assert quota() == (None, None)

    change(tab, "Change storage profile", {"Profile": "NARROW"})
    review(tab)
    tab.expect_text("survives fewer failures than STANDARD")
    assert server.cairn("profile", "ls")["buckets"] == []
    tab.enter({"Type photos to confirm": "photos"})
    save(tab, "Storage profile", "NARROW", "Apply profile")
    assert [(it["bucket"], it["class"]) for it in server.cairn("profile", "ls")["buckets"]] == [("photos", "NARROW")]

    server.cairn("limit", "set", "--bucket", "photos", "--bytes", "2KiB")
    tab.open("buckets")
    for text in ["1.0 KiB", "50% of 2.0 KiB", "NARROW"]:
        expect(tab.row("photos")).to_contain_text(text)
    expect(tab.row("photos").locator(".bucket-profile bdi")).to_have_css("white-space", "nowrap")
    tab.audit("buckets")


def test_lifecycle_edits_keep_what_the_form_does_not_show(server, tab):
    s3, bucket = server.s3, "logs"

    def rules():
        return s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]

    conditions = {"Prefix": "a\nb", "Tags": [{"Key": "k", "Value": "v"}], "ObjectSizeGreaterThan": 1024}
    complex_rule = {"ID": HOSTILE + "\n", "Status": "Enabled", "Filter": {"And": conditions}, "Expiration": {"Date": "2999-01-01"}}
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [complex_rule]})
    [original] = rules()
    tab.open("bucket-settings", bucket=bucket)
    for text in [HOSTILE, "tagged k=v and larger than 1.0 KiB", "from 2999-01-01"]:
        expect(setting(tab, "Lifecycle rules")).to_contain_text(text)

    change(tab, "Add lifecycle rule", {"Rule name": "temporary", "Key prefix": "tmp/"})
    expect_error(tab, "Review", "at least one")
    tab.enter({"Delete objects after (days)": "7", "Noncurrent versions to keep": "3"})
    tab.audit("bucket-lifecycle")
    review(tab)
    tab.button("Back").click()
    expect(tab.get_by_label("Key prefix")).to_have_value("tmp/")
    review(tab)
    tab.expect_text("This rule deletes data")
    command = tab.command()
    save(tab, "Lifecycle rules", "7 days after they are written")
    added = {"ID": "temporary", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 7},
             "NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 3}}
    assert rules() == [original, added]
    tab.audit("bucket-settings")

    change(tab, "Edit lifecycle rule 1", {"Enabled": False})
    review(tab)
    save(tab, "Lifecycle rules", "Disabled")
    assert rules() == [{**original, "Status": "Disabled"}, added]
    change(tab, "Edit lifecycle rule 1", {"Key prefix": "c/"})
    review(tab)
    save(tab, "Lifecycle rules", "begins with c/")
    assert rules()[0]["Filter"] == {"And": {**conditions, "Prefix": "c/"}}

    tab.open_dialog("Remove lifecycle rule 1")
    server.shell(command)
    expect_error(tab, "Remove", "has changed since you opened it")
    assert rules() == [original, added]
    tab.reload()
    tab.open_dialog("Remove lifecycle rule 1")
    tab.submit("Remove", "Removed the lifecycle rule.")
    assert rules() == [added]


def test_storage_tiers(server, tab):
    drive = server.cairn("drive", "ls")[0]["id"]
    tab.open("cluster")
    tab.open_dialog(tab.locator(f".tile[data-dialog$='{drive}']"))
    tab.button("Set class").click()
    tab.enter({"Drive class": "hdd"})
    assert tab.command() == f"cairn drive set-class hdd {drive}"
    tab.submit("Save", "The drive class is saved.")
    server.cairn("profile", "add", "COLD", "2+2", "--drive-class", "hdd")
    tab.expect_text("drive class hdd has 1 active drive")
    server.cairn("profile", "add", "COLD", "2+2", "--drive-class", "")

    open_settings(tab, "tiered")
    change(tab, "Add lifecycle rule", {"Rule name": "cool", "Move objects after (days)": "30"})
    expect_error(tab, "Review", "both a number of days and a storage class")
    tab.enter({"Storage class for objects": "COLD"})
    review(tab)
    save(tab, "Lifecycle rules", "Moves objects to COLD 30 days after they are written.")
    change(tab, "Edit lifecycle rule 1", {"Enabled": False})
    review(tab)
    server.shell(tab.command())
    [rule] = server.s3.get_bucket_lifecycle_configuration(Bucket="tiered")["Rules"]
    assert (rule["Status"], rule["Transitions"]) == ("Disabled", [{"Days": 30, "StorageClass": "COLD"}])


def test_cors_and_tags(server, tab):
    s3, bucket = server.s3, "assets"
    open_settings(tab, bucket)
    values = {"Origins": "https://*.*.test", "PUT": True, "HEAD": False, "Exposed headers": "ETag", "Cache time in seconds": "60"}
    change(tab, "Add CORS rule", values)
    review(tab)
    expect_error(tab, "Save", "more than one wildcard")
    tab.button("Back").click()
    tab.enter({"Origins": "https://a.test, https://b.test"})
    review(tab)
    command = tab.command()
    save(tab, "CORS rules", "GET, PUT from https://a.test, https://b.test")
    rule = {"AllowedMethods": ["GET", "PUT"], "AllowedOrigins": ["https://a.test", "https://b.test"],
            "ExposeHeaders": ["ETag"], "MaxAgeSeconds": 60}
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == [rule]
    tab.open_dialog("Remove CORS rule 1")
    save(tab, "CORS rules", "None", "Remove")
    assert error_code(s3.get_bucket_cors, bucket) == "NoSuchCORSConfiguration"
    server.shell(command)
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == [rule]

    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "team", "Value": "web"}]})
    tab.reload()
    change(tab, "Add tag", {"Key": "team", "Value": HOSTILE})
    expect_error(tab, "Review", "already is a tag")
    tab.enter({"Key": "cost center"})
    review(tab)
    tab.expect_text(HOSTILE)
    expect_error(tab, "Save", "invalid")
    tab.button("Back").click()
    expect(tab.get_by_label("Value")).to_have_value(HOSTILE)
    tab.enter({"Value": "42"})
    review(tab)
    save(tab, "Tags", "cost center = 42")
    tab.open_dialog("Remove tag 2")
    tab.submit("Remove", "Removed the tag.")
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == [{"Key": "cost center", "Value": "42"}]


def test_policy_editor(server, tab):
    bucket = "shared"
    open_settings(tab, bucket)
    misspelled = policy({**REQUIRE_TLS, "Action": "s3:" + HOSTILE})
    change(tab, "Add bucket policy", {"Policy": misspelled})
    expect_error(tab, "Save", "Statement[0].Action")
    editor = tab.scope.get_by_label("Policy", exact=True)
    expect(editor).to_have_value(misspelled)
    tab.enter({"Policy": policy(REQUIRE_TLS)})
    for template, text in [("A user may read and write", "USER_NAME"), ("A network may read", "aws:SourceIp")]:
        tab.button(template).click()
        expect(editor).to_contain_text(text)
    tab.audit("bucket-policy")
    save(tab, "Bucket policy", "3 statements")
    assert statements(server, bucket)[-1] == REQUIRE_TLS

    public = {"Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket", "Resource": "*"}
    change(tab, "Edit bucket policy", {"Policy": policy(public)})
    tab.button("Save").click()
    tab.enter({"Type shared to confirm": bucket})
    assert len(statements(server, bucket)) == 3
    save(tab, "Public access", "grants access to anyone", "Make public")
    assert statements(server, bucket) == [public]

    change(tab, "Edit bucket policy")
    server.s3.put_bucket_policy(Bucket=bucket, Policy=policy(REQUIRE_TLS))
    expect_error(tab, "Save", "has changed since you opened it")
    assert statements(server, bucket) == [REQUIRE_TLS]
    tab.button("Cancel").click()
    tab.open_dialog("Remove bucket policy")
    save(tab, "Bucket policy", "None", "Remove")
    assert error_code(server.s3.get_bucket_policy, bucket) == "NoSuchBucketPolicy"


def test_public_access(server, tab):
    s3, bucket = server.s3, "website"
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(REQUIRE_TLS))
    for key in ["p*/a", "private/a"]:
        s3.put_object(Bucket=bucket, Key=key, Body=b"abc")
    tab.open("bucket-settings", bucket=bucket)
    warning = tab.get_by_text("This bucket is public.")
    change(tab, "Make public", {"Key prefix": "p*/"})
    review(tab)
    tab.expect_text("without logging in")
    tab.enter({"Type website to confirm": bucket})
    tab.audit("bucket-public")
    save(tab, "Public access", "Anyone can read", "Make public")
    expect(warning).to_be_visible()
    url = tab.get_by_role("group", name="Public URL").inner_text() + "a"
    assert fetch(url).read() == b"abc"
    assert fetch(f"{server.endpoint}/{bucket}/private/a").status == 403

    tab.open_dialog("Block public access")
    save(tab, "Public access", "Private", "Block")
    assert fetch(url).status == 403
    change(tab, "Unblock public access", {"Type website to confirm": bucket})
    save(tab, "Public access", "Anyone can read", "Unblock")
    assert fetch(url).status == 200

    tab.open_dialog("Make private")
    save(tab, "Public access", "Private", "Make private")
    expect(warning).to_have_count(0)
    assert fetch(url).status == 403
    assert statements(server, bucket) == [REQUIRE_TLS]

    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    tab.reload()
    expect(warning).to_be_visible()


def test_restricted_user(server, new_tab):
    actions = ["s3:CreateBucket", "s3:GetBucketVersioning"]
    tab = new_tab().log_in(server.new_user("limited", actions, "arn:aws:s3:::limited-*"))
    tab.open("buckets")
    tab.expect_text("Open a bucket by name")
    change(tab, "Create bucket", {"Bucket name": "limited-one", "Versioning": True})
    tab.button("Create bucket").click()
    tab.expect_text("limited-one was created, but enabling versioning failed")
    tab.link("Open its settings").click()
    expect(setting(tab, "Versioning")).to_contain_text("Off")
    for title in ["Quota", "Storage profile", "Bucket policy", "Lifecycle rules", "Public access"]:
        expect(setting(tab, title)).to_contain_text("You may not view this setting.")
        expect(setting(tab, title).get_by_role("button")).to_have_count(0)
    tab.open_dialog("Enable versioning")
    expect_error(tab, "Enable versioning", "s3:PutBucketVersioning")
    assert "Status" not in server.s3.get_bucket_versioning(Bucket="limited-one")

    tab = new_tab().log_in(server.new_user("lister", ["s3:ListAllMyBuckets"]))
    tab.open("buckets")
    expect(tab.row("limited-one")).to_be_visible()
    expect(tab.get_by_role("columnheader", name="Size")).to_have_count(0)
    expect(tab.button("Create bucket")).to_have_count(0)


def test_paging_and_search(server, tab):
    for number in range(PAGE_MAX + 1):
        server.s3.create_bucket(Bucket=f"many-{number:02}")
    server.s3.put_object(Bucket="many-50", Key="a", Body=b"abc")
    tab.open("buckets", prefix=HOSTILE)
    tab.expect_text("No matching buckets")
    tab.enter({"Name prefix": "many-"})
    tab.button("Search").click()
    expect(tab.row("many-")).to_have_count(PAGE_MAX)
    tab.link("Next page").click()
    expect(tab.row("many-")).to_have_count(1)
    expect(tab.row("many-50")).to_contain_text("3 B")
    expect(tab.link("Next page")).to_have_count(0)


def test_history_is_enabled_with_the_bucket(server, tab):
    tab.open("buckets")
    change(tab, "Create bucket", {"Bucket name": "with-past", "History": True})
    expect(tab.get_by_label("Window")).to_have_value("7d")
    tab.audit("bucket-create-history")
    tab.enter({"Window": "a week"})
    expect_error(tab, "Create bucket", "such as 30s")
    assert error_code(server.s3.head_bucket, "with-past") == "404"
    tab.enter({"Window": "2d"})
    server.shell(tab.command().replace("with-past", "with-past-copy"))
    tab.submit("Create bucket", "Created the bucket with-past.")
    for bucket in ["with-past", "with-past-copy"]:
        assert server.cairn("bucket", "history", bucket)["settings"]["window_seconds"] == 2 * 86400

    server.cairn("bucket", "history", "--default", "--window", "3d")
    tab.open("buckets")
    change(tab, "Create bucket")
    server.cairn("bucket", "history", "--default", "--off")
    tab.expect_text("Every new bucket has history, with a window of 3d")


def test_settings_say_what_history_can_restore(tab):
    open_settings(tab, "restorable")
    expect(setting(tab, "Versioning")).to_contain_text("cannot be restored")
    change(tab, "Enable history")
    save(tab, "History", "Window 7d")
    expect(setting(tab, "Versioning")).to_contain_text("within its window of 7d")
    tab.audit("bucket-settings-history")
    change(tab, "Edit history", {"Window": "0", "Guaranteed age": "0"})
    save(tab, "Versioning", "only from a snapshot")


def test_export(server, tab):
    server.s3.create_bucket(Bucket="exported")
    server.s3.put_bucket_versioning(Bucket="exported", VersioningConfiguration={"Status": "Enabled"})
    tab.open("buckets")
    with tab.expect_download() as started:
        tab.link("Export setup").click()
    assert "[buckets.exported]\nversioning = true\n" in pathlib.Path(started.value.path()).read_text()


if __name__ == "__main__":
    run_tests(globals())
