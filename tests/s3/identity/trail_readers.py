"""Who is named in the log and the audit trail, who may read them, and what a client can put in them."""
import json

from admin_fixtures import admin, cairn, log, run
from fixtures import ROOT, allow, new_account, new_bucket, new_role, new_user, run_tests, session, trust, unique


def test_change_of_an_object_names_the_user_behind_a_temporary_key():
    bucket, user = new_bucket("a", "b"), new_user(allow(["s3:*", "sts:AssumeRole"]))
    cairn(f"bucket history {bucket} --feed 1d")
    first = new_role(trust(user.arn), allow("sts:AssumeRole"), name="first")
    second = new_role(trust(first), allow("s3:*"), name="second")
    session(user.sts.get_session_token()).s3.delete_object(Bucket=bucket, Key="a")
    user.assume(first).assume(second).s3.delete_object(Bucket=bucket, Key="b")
    run(f"user rm {user.name} --yes")

    expected = [(user.name, None), (user.name, "second/test")]
    for name in [user.name, user.access_key]:
        assert [(change["user"], change["assumed_role"]) for change in log(f"--user {name}")] == expected
    assert [change["object"] for change in log("--user second")] == ["b"]
    feed = json.loads(admin(ROOT, "GET", f"/{bucket}?cairn-changes=")[1])["changes"]
    assert [(change["user"], change["role"]) for change in feed] == expected, feed


def test_tenant_reads_only_its_own_trail():
    tenant, other = new_account(), new_account()
    buckets = [unique("bucket") for _ in range(3)]
    for caller, bucket in zip([tenant, other, ROOT], buckets):
        caller.s3.create_bucket(Bucket=bucket)
        caller.s3.put_object(Bucket=bucket, Key="object")
    account = tenant.arn.split(":")[4]
    cairn(f"user add helper --account {account}")
    for options in ["", "--audit", "--all --from 0", "--since 1h"]:
        own, by_administrator = log(options, tenant)
        assert (own["bucket"], own["access_key"], own["source"]) == (buckets[0], tenant.access_key, "127.0.0.1")
        assert (by_administrator["user"], by_administrator["access_key"], by_administrator["source"]) == ("cluster/root", None, None)
    assert log(f"--bucket {buckets[1]}", tenant) == []
    assert len(log(caller=new_user(allow("cairn:ReadLog"), root=tenant))) == 5
    for root in [tenant, ROOT]:
        assert "cairn:ReadLog" in run("log tail --audit", new_user(root=root), code=1).stderr


def test_text_of_a_client_cannot_forge_a_record():
    bucket = new_bucket()
    forged = '\n  99 2027-01-01T00:00:00.000Z root Identity: "\u202e\x7f\x9b2J; added root key'
    rule = {"ID": forged, "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    ROOT.s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    printed = run(f"log tail --audit --bucket {bucket}").stdout
    assert len(printed.splitlines()) == 2 and printed.isascii() and printed.replace("\n", "").isprintable(), printed
    assert log(f"--audit --bucket {bucket}")[1]["description"].isprintable()

    ROOT.iam.create_user(UserName="root")
    ROOT.iam.attach_user_policy(UserName="root", PolicyArn="arn:aws:iam::aws:policy/AmazonS3FullAccess")
    key = ROOT.iam.create_access_key(UserName="root")["AccessKey"]
    type(ROOT)(key["AccessKeyId"], key["SecretAccessKey"]).s3.delete_bucket(Bucket=bucket)
    assert log(f"--audit --bucket {bucket}")[-1]["user"] == "user/root"


def test_padding_cannot_hide_a_change():
    user, bucket = new_user(), new_bucket()
    padding = [{"import_key": {"access_key": "k" * 128, "secret_key": f"secret-{n}", "disabled": True}} for n in range(99)]
    for changes in [padding[:1], [*padding, {"import_key": {"access_key": "backdoor", "secret_key": "chosen-secret"}}]]:
        status, text = admin(ROOT, "POST", "/.cairn/v1/identities/change", {"kind": "user", "name": user.name, "changes": changes})
    assert status in (400, 409) and "several requests" in text, text

    padded = allow("s3:GetObject", [f"arn:aws:s3:::{bucket}/{n}" + "\x80" * 500 for n in range(10)], Principal={"AWS": user.arn})
    public = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal="*")
    ROOT.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [padded, public]}, ensure_ascii=False))
    assert log(f"--audit --bucket {bucket}")[-1]["description"].endswith("(too long to record, with an Allow for *)")


def test_flood_of_bucket_settings_leaves_the_other_records():
    tenant, bucket = new_account(), unique("bucket")
    tenant.s3.create_bucket(Bucket=bucket)
    user = new_user(allow("s3:PutBucketTagging"), root=tenant)
    for number in range(230):
        tags = [{"Key": f"{key:0128}", "Value": f"{number:0256}"} for key in range(50)]
        user.s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tags})
    descriptions = [record["description"] for record in log("--from 0", tenant)]
    assert descriptions[0] == f"created user {user.name}" and descriptions[2].startswith("added access key")
    assert "about buckets" in descriptions[3] and "created the bucket" not in descriptions


def test_long_trail_is_read_in_pages():
    tenant, bucket = new_account(), unique("bucket")
    tenant.s3.create_bucket(Bucket=bucket)
    for number in range(300):
        tenant.s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "n", "Value": str(number)}]})
    expected = [f"set the tags to n={number}" for number in range(300)]
    for caller in [tenant, ROOT]:
        for options, count in [("--from 0", 300), ("--since 1h", 300), ("", 100)]:
            records = log(f"--audit --bucket {bucket} {options}", caller)
            assert [record["description"] for record in records if "tags" in record["description"]] == expected[-count:], options
    assert "only the last 100" in run("log tail --audit", tenant).stderr


run_tests(globals())
