"""What a tenant does to the pools and names of a node does not affect another account. Access logs are due after an hour."""
import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor, as_completed

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest

from fixtures import ENDPOINT, ROOT, Caller, allow, fetch, new_account, policy, run_tests, unique


def logged_buckets(owner, count):
    """A target bucket, and the buckets that log to it."""
    target = unique("logs")
    owner.s3.create_bucket(Bucket=target)
    delivery = allow("s3:PutObject", f"arn:aws:s3:::{target}/*", Principal={"Service": "logging.s3.amazonaws.com"})
    owner.s3.put_bucket_policy(Bucket=target, Policy=policy(delivery))
    buckets = [unique("logged") for _ in range(count)]
    for bucket in buckets:
        owner.s3.create_bucket(Bucket=bucket)
        status = {"LoggingEnabled": {"TargetBucket": target, "TargetPrefix": ""}}
        owner.s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus=status)
    return target, buckets


def log_lines(owner, bucket, count, key="%" * 1000):
    """The default key makes a line of more than 3 kB."""
    owner.s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key}] * count, "Quiet": True})


def first_log_objects(owner, target):
    deadline = time.monotonic() + 60
    while not (entries := owner.s3.list_objects_v2(Bucket=target).get("Contents")):
        assert time.monotonic() < deadline, "no log was delivered"
        time.sleep(0.1)
    return entries


def test_full_log_buffer_is_delivered_early_and_keeps_the_records_of_other_accounts():
    tenant = new_account()
    target, [bucket] = logged_buckets(ROOT, 1)
    tenant_target, tenant_buckets = logged_buckets(tenant, 40)
    for name in tenant_buckets:
        log_lines(tenant, name, 280)
    log_lines(tenant, tenant_buckets[0], 20, key="k")
    ROOT.s3.put_object(Bucket=bucket, Key="evidence")
    # A full batch is due at once.
    log_lines(ROOT, bucket, 400)
    logs = [ROOT.s3.get_object(Bucket=target, Key=entry["Key"]) for entry in first_log_objects(ROOT, target)]
    assert all("dropped-records" not in log["Metadata"] for log in logs)
    first_log_objects(tenant, tenant_target)


def list_users_like_mc(caller):
    request = AWSRequest("GET", f"{ENDPOINT}/minio/admin/v3/list-users", headers={"User-Agent": "MinIO (linux; amd64)"})
    S3SigV4Auth(caller.credentials, "s3", "").add_auth(request)
    return fetch(request.url, headers=dict(request.headers))[0]


def test_full_queue_for_key_derivation_admits_another_account():
    tenant = new_account()
    with ThreadPoolExecutor(40) as pool:
        calls = [pool.submit(list_users_like_mc, tenant) for _ in range(40)]
        assert any(call.result() == 503 for call in as_completed(calls))
        assert list(pool.map(list_users_like_mc, [ROOT] * 3)) == [200] * 3


def choose_key(caller, key):
    """The error of giving the user `app` a key with this id, or None."""
    keys = {"AWS_ACCESS_KEY_ID": caller.access_key, "AWS_SECRET_ACCESS_KEY": caller.secret_key, "SECRET": "chosen-secret"}
    file = f"[users.app]\nkeys.{json.dumps(key)}.secret_env = 'SECRET'"
    command = [os.environ["CAIRN"], "apply", "-", "--endpoint", ENDPOINT]
    done = subprocess.run(command, input=file, capture_output=True, text=True, env={**os.environ, **keys})
    return done.stderr.replace(key, "KEY") if done.returncode else None


def test_tenant_chooses_key_ids_only_with_the_suffix_of_its_account():
    tenant = new_account()
    account = tenant.arn.split(":")[4]
    tenant.iam.create_user(UserName="app")
    assert choose_key(ROOT, "taken-id") is None
    errors = {choose_key(tenant, key) for key in ["taken-id", "free-id", "id@000000000000"]}
    assert len(errors) == 1 and f"@{account}" in min(errors), errors
    assert choose_key(tenant, f"app@{account}") is None
    assert Caller(f"app@{account}", "chosen-secret").sts.get_caller_identity()["Account"] == account


run_tests(globals())
