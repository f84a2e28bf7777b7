"""Rate limits and storage quotas, set with `cairn limit`."""
import json
import os
import subprocess
import time

from botocore.exceptions import ClientError
from fixtures import ENDPOINT, ROOT, allow, fails, new_account, new_bucket, new_role, new_user, run_tests, session, trust


def run_limit(*arguments, caller=ROOT):
    keys = {"AWS_ACCESS_KEY_ID": caller.access_key, "AWS_SECRET_ACCESS_KEY": caller.secret_key}
    command = [os.environ["CAIRN"], "limit", *arguments, "--json", "--endpoint", ENDPOINT]
    return subprocess.run(command, capture_output=True, text=True, env={**os.environ, **keys})


def limit(*arguments):
    done = run_limit(*arguments)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def assert_throttled(caller, bucket, scope):
    """Sends requests until the rate limit of `scope` refuses one."""
    for _ in range(200):
        try:
            caller.s3.get_object(Bucket=bucket, Key="key")["Body"].read()
        except ClientError as error:
            details, metadata = error.response["Error"], error.response["ResponseMetadata"]
            assert (details["Code"], metadata["HTTPStatusCode"]) == ("SlowDown", 503), error.response
            assert scope in details["Message"] and metadata["HTTPHeaders"]["retry-after"] == "1", error.response
            assert metadata["HTTPHeaders"]["x-amz-retry-after"] == "1000", error.response
            return
    raise AssertionError("no request was throttled")


def assert_not_throttled(caller, bucket):
    for _ in range(10):
        caller.s3.head_object(Bucket=bucket, Key="key")


def test_user_limit_covers_its_sessions_until_it_is_cleared():
    bucket, user = new_bucket("key"), new_user(allow(["s3:*", "sts:AssumeRole"]))
    sessions = [session(user.sts.get_session_token()), user.assume(new_role(trust(user.arn), allow("s3:*")))]
    assert_not_throttled(user, bucket)
    limit("set", "--user", user.name, "--requests", "1")
    for caller in [user, *sessions]:
        assert_throttled(caller, bucket, "caller")
    assert_not_throttled(ROOT, bucket)
    assert [found["requests"] for found in limit("list") if found["name"] == user.name] == [1]
    limit("rm", "--user", user.name)
    assert_not_throttled(user, bucket)


def test_denied_requests_do_not_use_up_the_limit_of_a_bucket():
    bucket, stranger = new_bucket("key"), new_user()
    limit("set", "--bucket", bucket, "--requests", "1")
    for _ in range(10):
        fails("AccessDenied", stranger.s3.get_object, Bucket=bucket, Key="key")
    ROOT.s3.head_object(Bucket=bucket, Key="key")
    assert_throttled(ROOT, bucket, "bucket")


def test_account_cannot_lift_its_own_limits():
    tenant = new_account()
    account = tenant.arn.split(":")[4]
    tenant.s3.create_bucket(Bucket="tenant")
    tenant.s3.put_object(Bucket="tenant", Key="key", Body=bytes(600))
    assert limit("set", "--account", account, "--bytes", "1000")["used_bytes"] == 600
    assert "account" in fails("QuotaExceeded", tenant.s3.put_object, Bucket="tenant", Key="more", Body=bytes(401))
    limit("set", "--account", account, "--requests", "1")
    assert run_limit("rm", "--account", account, caller=tenant).returncode == 1
    assert_throttled(tenant, "tenant", "account")
    assert limit("rm", "--account", account, "--requests")["bytes"] == 1000


def test_bandwidth_holds_for_objects_larger_than_the_burst():
    bucket, user, body = new_bucket(), new_user(allow("s3:*")), os.urandom(3 << 19)
    limit("set", "--user", user.name, "--bandwidth", "1MiB")
    s3, start = user.s3, time.monotonic()
    s3.put_object(Bucket=bucket, Key="key", Body=body)
    assert s3.get_object(Bucket=bucket, Key="key")["Body"].read() == body
    # 3 MiB, of which the first is the burst. Either direction alone would take half a second.
    assert time.monotonic() - start >= 1.9


def test_user_quota_counts_what_the_user_wrote():
    bucket, user = new_bucket("key"), new_user(allow(["s3:*", "sts:AssumeRole"]))
    role = user.assume(new_role(trust(user.arn), allow("s3:*")))
    user.s3.put_object(Bucket=bucket, Key="first", Body=bytes(600))
    limit("set", "--user", user.name, "--bytes", "1000")
    assert "user" in fails("QuotaExceeded", role.s3.put_object, Bucket=bucket, Key="second", Body=bytes(401))
    fails("QuotaExceeded", user.s3.copy_object, Bucket=bucket, Key="copy", CopySource=f"{bucket}/first")
    upload = {"Bucket": bucket, "Key": "parts"}
    upload["UploadId"] = user.s3.create_multipart_upload(**upload)["UploadId"]
    fails("QuotaExceeded", user.s3.upload_part, PartNumber=1, Body=bytes(401), **upload)
    role.s3.upload_part(PartNumber=1, Body=bytes(400), **upload)
    ROOT.s3.put_object(Bucket=bucket, Key="first", Body=bytes(5000))
    ROOT.iam.update_user(UserName=user.name, NewUserName="renamed")
    shown = limit("show", "--user", "renamed")
    assert (shown["bytes"], shown["used_bytes"], shown["used_objects"]) == (1000, 400, 2), shown


run_tests(globals())
