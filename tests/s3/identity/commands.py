"""`cairn user`, `key`, `group`, `role`, `policy` and `account`, and the authorization of the admin API."""
import json

from admin_fixtures import admin, cairn, holder, run
from fixtures import ENDPOINT, ROOT, allow, fails, fetch, new_bucket, policy, run_tests, unique


def add_user(options="", caller=ROOT):
    return holder(cairn(f"user add {unique('user')} {options}", caller))


def denied(call, **parameters):
    return fails("AccessDenied", call, **parameters)


def endpoints():
    """The method, a path and the action of every endpoint but those on a bucket, which tests/chaos/history.rs checks."""
    paths = json.loads(admin(ROOT, "GET", "/.cairn/v1/openapi.json")[1])["paths"]
    for path, operations in paths.items():
        if path.startswith("/.cairn/v1/history/"):
            continue
        for method, operation in operations.items():
            yield method.upper(), path.replace("{", "").replace("}", ""), operation["x-cairn-action"]


def upload_in_parts(s3, **target):
    upload = s3.create_multipart_upload(**target)["UploadId"]
    etag = s3.upload_part(**target, UploadId=upload, PartNumber=1, Body=b"part")["ETag"]
    s3.list_parts(**target, UploadId=upload)
    s3.complete_multipart_upload(**target, UploadId=upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    s3.abort_multipart_upload(**target, UploadId=s3.create_multipart_upload(**target)["UploadId"])


def test_read_write_key_can_do_that_and_nothing_else():
    bucket, other = new_bucket(), new_bucket("a")
    ROOT.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    app = add_user(f"--bucket {bucket} --access read-write")
    s3, target = app.s3, {"Bucket": bucket, "Key": "a"}
    version = s3.put_object(**target, Body=b"content", Tagging="a=b")["VersionId"]
    assert s3.get_object(**target, VersionId=version)["Body"].read() == b"content"
    s3.copy_object(Bucket=bucket, Key="b", CopySource=target)
    upload_in_parts(s3, **target)
    for call in s3.head_bucket, s3.get_bucket_location, s3.list_objects_v2, s3.list_object_versions, s3.list_multipart_uploads:
        call(Bucket=bucket)
    assert [listed["Name"] for listed in s3.list_buckets()["Buckets"]] == [bucket]

    assert "no identity policy allows it" in denied(s3.get_object, Bucket=other, Key="a")
    denied(s3.put_object, Bucket=other, Key="a")
    denied(s3.list_objects_v2, Bucket=other)
    fails("403", s3.head_bucket, Bucket=other)
    denied(s3.copy_object, **target, CopySource={"Bucket": other, "Key": "a"})
    denied(s3.create_bucket, Bucket=unique("bucket"))
    for call in s3.delete_bucket, s3.get_bucket_policy, s3.delete_bucket_policy, s3.get_bucket_acl, s3.delete_bucket_lifecycle:
        denied(call, Bucket=bucket)
    denied(s3.put_bucket_versioning, Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    denied(s3.put_bucket_acl, Bucket=bucket, ACL="public-read")
    denied(s3.put_object_acl, **target, ACL="public-read")
    denied(s3.put_object, **target, ACL="public-read")
    denied(s3.put_object_legal_hold, **target, LegalHold={"Status": "ON"})
    for line in "status", "user list", f"key add {app.name}", f"user grant {app.name} --policy AdministratorAccess":
        assert "is not authorized to perform" in run(line, app, code=1).stderr

    s3.delete_object(**target, VersionId=version)
    assert "Errors" not in s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "b"}]})


def test_keys_handle_the_acls_of_private_files_and_the_refusal_of_a_public_one_has_advice():
    bucket = new_bucket("a")
    target, copy = {"Bucket": bucket, "Key": "a"}, {"Bucket": bucket, "Key": "b"}
    reader, app = add_user(f"--bucket {bucket} --access read-only"), add_user(f"--bucket {bucket} --access read-write")
    private = reader.s3.get_object_acl(**target)
    assert "grant" not in denied(reader.s3.put_object_acl, **target, ACL="private")
    # These are the requests with which Flysystem moves a file, and sets its visibility.
    app.s3.get_object_acl(**target)
    app.s3.copy_object(**copy, CopySource=target, ACL="private")
    app.s3.put_object_acl(**copy, ACL="private")

    everyone = "http://acs.amazonaws.com/groups/global/AllUsers"
    document = {"Owner": private["Owner"], "Grants": [{"Grantee": {"Type": "Group", "URI": everyone}, "Permission": "READ"}]}
    denied(app.s3.put_object_acl, **copy, AccessControlPolicy=document)
    denied(app.s3.put_object, **copy, GrantRead=f"uri={everyone}")
    fails("UnexpectedContent", app.s3.put_object_acl, **copy, ACL="private", AccessControlPolicy=document)
    fails("InvalidRequest", app.s3.put_object, **copy, ACL="private", GrantRead=f"uri={everyone}")
    assert fetch(f"{ENDPOINT}/{bucket}/b")[0] == 403

    advice = denied(app.s3.put_object, **copy, ACL="public-read")
    run(advice.split("`")[1].removeprefix("cairn "))
    app.s3.put_object(**copy, ACL="public-read")
    assert fetch(f"{ENDPOINT}/{bucket}/b")[0] == 200
    assert "grant" not in denied(app.s3.put_object, **copy, ACL="public-read-write")
    denied(app.s3.put_bucket_acl, Bucket=bucket, ACL="public-read")


def test_advice_for_a_public_acl_names_the_account_of_the_user():
    account, bucket = unique("account"), unique("bucket")
    owner = holder(cairn(f"account add {account}")).s3
    owner.create_bucket(Bucket=bucket)
    app = add_user(f"--account {account} --bucket {bucket} --access read-write")
    owner.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"BlockPublicAcls": True})
    assert "grant" not in denied(app.s3.put_object, Bucket=bucket, Key="a", ACL="public-read"), "the advice would not help"
    owner.delete_public_access_block(Bucket=bucket)
    advice = denied(app.s3.put_object, Bucket=bucket, Key="a", ACL="public-read")
    run(advice.split("`")[1].removeprefix("cairn "))
    app.s3.put_object(Bucket=bucket, Key="a", ACL="public-read")


def test_read_only_write_only_and_later_grants():
    bucket = new_bucket("a")
    user, target = add_user(f"--bucket {bucket} --access read-only"), {"Bucket": bucket, "Key": "a"}
    user.s3.get_object(**target)["Body"].read()
    for call in user.s3.put_object, user.s3.delete_object, user.s3.create_multipart_upload, user.s3.delete_object_tagging:
        denied(call, **target)
    run(f"user grant {user.name} --bucket {bucket} --access write-only")
    user.s3.head_bucket(Bucket=bucket)
    upload_in_parts(user.s3, **target)
    denied(user.s3.get_object, **target)
    denied(user.s3.delete_object, **target)
    denied(user.s3.list_objects_v2, Bucket=bucket)
    run(f"user grant {user.name} --bucket {bucket} --access none")
    denied(user.s3.put_object, **target)


def test_prefix_is_literal_and_limits_listings():
    bucket = new_bucket("a*$/in", "ab$/out", "a*$out")
    s3 = add_user(f"--bucket {bucket}/a*$ --access read-write").s3
    s3.head_bucket(Bucket=bucket)
    s3.get_object(Bucket=bucket, Key="a*$/in")["Body"].read()
    assert [listed["Key"] for listed in s3.list_objects_v2(Bucket=bucket, Prefix="a*$/")["Contents"]] == ["a*$/in"]
    for key in "ab$/out", "a*$out":
        denied(s3.get_object, Bucket=bucket, Key=key)
    for prefix in {}, {"Prefix": "a"}, {"Prefix": "ab$/"}:
        denied(s3.list_objects_v2, Bucket=bucket, **prefix)


def test_user_is_added_atomically_and_removed_after_confirmation():
    assert "does not exist" in run("user add half --bucket photos --access read-only --group missing", code=1).stderr
    run("user show half", code=1)
    added = run("user add early --bucket later --access read-only")
    assert "warning: bucket later does not exist" in added.stderr
    assert all(line.startswith(("# ", "export AWS_")) for line in added.stdout.splitlines()), added.stdout
    key = cairn("user show early")["keys"][0]["access_key"]
    asked = run("user remove early", code=1)
    assert key in asked.stdout and "bucket-later" in asked.stdout and "--yes" in asked.stderr
    run("user remove early --yes")
    assert key not in run("key list").stdout and "early" not in run("user list").stdout


def test_keys_are_disabled_and_rotated():
    old = add_user("--policy AdministratorAccess")
    new = holder(cairn(f"key add {old.name} --expires 1h"))
    assert "signs this request" in run(f"key remove {old.access_key} --yes", old, code=1).stderr
    run(f"key disable {old.access_key}", new)
    fails("InvalidAccessKeyId", old.s3.list_buckets)
    keys = {key["access_key"]: (key["active"], bool(key["expires_ms"])) for key in cairn(f"key list {old.name}")}
    assert keys == {old.access_key: (False, False), new.access_key: (True, True)}
    run(f"key enable {old.access_key}")
    old.s3.list_buckets()
    for line in "key add --root", f"key disable {ROOT.access_key}":
        assert "only the root" in run(line, new, code=1).stderr
    run(f"key remove {old.access_key} --yes --force", old)
    fails("InvalidAccessKeyId", old.s3.list_buckets)


def test_groups_policies_and_checks():
    bucket, user = new_bucket("a"), add_user()
    run("policy add readers -", stdin=policy(allow("s3:ListBucket")))
    run("group add team")
    run("policy attach readers --group team")
    run(f"group add-user team {user.name}")
    check = f"policy check {user.name} GetObject {bucket}/a"
    assert "no identity policy" in run(check, code=1).stdout
    office = {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}, "DateGreaterThan": {"aws:CurrentTime": "2020-01-01T00:00:00Z"}}
    for _ in range(6):
        run("policy update readers -", stdin=policy(allow("s3:GetObject", Sid="Office", Condition=office)))
    shown = cairn("policy show readers")
    assert (shown["version"], shown["used_by"]) == (7, ["group team"])
    run(check, code=1)
    check += " --context aws:SourceIp=10.1.2.3"
    assert cairn(check)["reason"] == "statement 1 (Office) of policy readers allows it"
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    ROOT.s3.put_bucket_policy(Bucket=bucket, Policy=policy(statement))
    assert cairn(check, code=1)["reason"] == "statement 1 of the bucket policy denies it"
    assert "not an action" in run(f"policy check {user.name} GetObjct {bucket}/a", code=1).stderr
    for line in "policy remove readers --yes", "group remove team --yes":
        assert "cannot be deleted" in run(line, code=1).stderr
    for line in f"group rm-user team {user.name}", "policy detach readers --group team", "group remove team --yes":
        run(line)
    run("policy remove readers --yes")


def test_roles_and_temporary_credentials():
    bucket, ada, grace = new_bucket("a"), add_user(), add_user()
    arn = cairn(f"role add restore --trust-user {ada.name} --bucket {bucket} --access read-only --policy CairnReadOnlyAccess")["arn"]
    session = ada.assume(arn)
    session.s3.get_object(Bucket=bucket, Key="a")["Body"].read()
    run("bucket ls", session)
    fails("AccessDenied", grace.assume, arn)
    run(f"role set-trust restore --trust-user {grace.name}")
    run("role revoke-sessions restore")
    assert "revoked" in run("bucket ls", session, code=1).stderr
    fails("AccessDenied", ada.assume, arn)
    grace.assume(arn)
    run("role set-trust restore --trust-oidc https://ci.example.org --subject repo:*")
    (statement,) = json.loads(cairn("role show restore")["document"])["Statement"]
    assert statement["Condition"] == {"StringLike": {"ci.example.org:sub": ["repo:*"]}}
    run("role remove restore --yes")


def test_read_only_operator_inspects_everything_and_changes_nothing():
    bucket, operator, user = new_bucket("a"), add_user("--policy CairnReadOnlyAccess"), add_user()
    for line in "status", "doctor":
        run(line, operator, code=(0, 3))
    lists = [f"{noun} list" for noun in ("user", "key", "group", "role", "policy", "account")]
    shows = [f"user show {user.name}", "policy show AdministratorAccess", "account show default", "bucket ls", "drive ls"]
    for line in lists + shows + [f"policy check {operator.name} cairn:GetStatus *"]:
        assert ROOT.secret_key not in run(line, operator).stdout
    for method, path, action in endpoints():
        if action != "identity":
            status, text = admin(operator, method, path)
            is_read = action.startswith(("cairn:Get", "cairn:List", "cairn:Plan", "cairn:Check"))
            assert (status == 403) != (method == "GET" and is_read), (method, path, status, text)
            assert status != 403 or action in text, text
    for line in [
        "user add x", "group add x", f"role add x --trust-user {user.name}", "account add x", "key add --root",
        f"key add {user.name}", f"key disable {user.access_key}", f"key remove {user.access_key} --yes",
        f"user grant {operator.name} --bucket {bucket} --access read-only", f"policy attach IAMFullAccess --user {operator.name}",
        f"user revoke-sessions {user.name}", f"user remove {user.name} --yes",
    ]:
        assert "is not authorized to perform" in run(line, operator, code=1).stderr
    denied(operator.s3.get_object, Bucket=bucket, Key="a")


def test_other_account_cannot_reach_the_cluster_or_the_default_account():
    bucket, victim = new_bucket("a"), add_user()
    made = cairn("account add tenant")
    tenant = holder(made)
    powerful = add_user("--policy AdministratorAccess", tenant)
    assert powerful.arn.startswith(f"arn:aws:iam::{made['id']}:")
    assert [user["name"] for user in cairn("user list --account tenant")] == [powerful.name]
    for caller in tenant, powerful:
        for method, path, action in [*endpoints(), ("GET", "/.cairn/v1/nothing", ""), ("HEAD", "/.cairn/v1/status", "")]:
            # Every account may ask for its own usage and trail. usage.py and trail_readers.py check that it sees no more.
            is_filtered = "/usage/" in path or path.endswith("/log")
            assert action == "identity" or is_filtered or admin(caller, method, path)[0] == 403, (method, path)
        for line in [
            "user list", "key list", "key add --root", "user add x", f"key add {victim.name}", f"user show {victim.name}",
            f"policy check {victim.name} GetObject {bucket}/a",
        ]:
            assert "only the default account" in run(f"{line} --account default", caller, code=1).stderr
        removal = {"kind": "user", "name": victim.name, "account": "default"}
        assert admin(caller, "POST", "/.cairn/v1/identities/remove", removal)[0] == 403
        assert "does not exist" in run(f"key disable {victim.access_key}", caller, code=1).stderr
        assert "another account" in run(f"policy check {powerful.name} GetObject {bucket}/a", caller, code=1).stderr
    assert "no policy or ACL" in run(f"policy check {powerful.name} GetObject {bucket}/a --account tenant", code=1).stdout
    run("account remove tenant --yes", code=1)
    run(f"user remove {powerful.name} --account tenant --yes")
    run("account remove tenant --yes")
    fails("InvalidAccessKeyId", tenant.s3.list_buckets)


run_tests(globals())
