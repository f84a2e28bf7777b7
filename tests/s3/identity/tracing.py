"""`cairn trace`, the JSON access log in ACCESS_LOG, and server access logs that are delivered every second."""
import base64
import json
import os
import re
import shlex
import socket
import subprocess
import time
import urllib.parse
from pathlib import Path

from fixtures import ENDPOINT, ROOT, Caller, allow, fails, fetch, new_account, new_bucket, new_user, policy, run_tests, session, unique

LOG = Path(os.environ["ACCESS_LOG"])
SERVICE = {"Service": "logging.s3.amazonaws.com"}


def wait_for(find):
    deadline = time.monotonic() + 60
    while not (found := find()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return found


def logged(**fields):
    """The first record in the access log that has these fields."""

    def find():
        lines = LOG.read_text().split("\n")[:-1] if LOG.exists() else []
        return next((record for record in map(json.loads, lines) if fields.items() <= record.items()), None)

    return wait_for(find)


def trace(*arguments):
    """Starts a trace and waits until it is ready."""
    command = [os.environ["CAIRN"], "trace", "--for", "60s", "--endpoint", ENDPOINT, *arguments]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert "tracing requests on 1 of 1 node" in process.stderr.readline()
    return process


def output(process):
    text, errors = process.communicate()
    assert process.returncode == 0, errors
    return text


def permit_delivery(target, source, principal=SERVICE):
    condition = {"ArnLike": {"aws:SourceArn": f"arn:aws:s3:::{source}"}, "StringEquals": {"aws:SourceAccount": "000000000000"}}
    statement = allow("s3:PutObject", f"arn:aws:s3:::{target}/logs/*", Principal=principal, Condition=condition)
    ROOT.s3.put_bucket_policy(Bucket=target, Policy=policy(statement))


def enable(source, target, **settings):
    enabled = {"TargetBucket": target, "TargetPrefix": "logs/", **settings}
    ROOT.s3.put_bucket_logging(Bucket=source, BucketLoggingStatus={"LoggingEnabled": enabled})


def logged_pair(**settings):
    source, target = new_bucket("a"), new_bucket()
    permit_delivery(target, source)
    enable(source, target, **settings)
    return source, target


def log_objects(target):
    keys = [entry["Key"] for entry in ROOT.s3.list_objects_v2(Bucket=target, Prefix="logs/").get("Contents", [])]
    return {key: ROOT.s3.get_object(Bucket=target, Key=key) for key in keys}


def delivered(target, expected):
    """The text of all log objects, once it contains `expected`."""

    def find():
        text = "".join(response["Body"].read().decode() for response in log_objects(target).values())
        return expected in text and text

    return wait_for(find)


def undelivered():
    return int(re.search(r'dropped_total\{consumer="bucket_logging"\} (\d+)', fetch(os.environ["METRICS"])[1])[1])


def test_trace_and_access_log_agree_on_a_denial():
    bucket, user = new_bucket("a"), new_user(allow("s3:GetObject"))
    running = trace("--json", "--user", user.name, "--status", "4xx", "--count", "1")
    request_id = user.s3.get_object(Bucket=bucket, Key="a")["ResponseMetadata"]["RequestId"]
    fails("NoSuchKey", ROOT.s3.get_object, Bucket=bucket, Key="missing")
    fails("AccessDenied", user.s3.put_object, Bucket=bucket, Key="b", Body=b"")
    record = json.loads(output(running))
    expected = {"arn": user.arn, "access_key": user.access_key, "operation": "PutObject", "bucket": bucket, "key": "b"}
    assert expected.items() <= record.items() and record["source"] == "127.0.0.1", record
    assert record["error_code"] == "AccessDenied" and record["reason"].endswith("no identity policy allows it"), record
    assert logged(request_id=record["request_id"]) == record
    assert logged(request_id=request_id)["sent_bytes"] == len(b"content")


def test_identity_changes_name_their_target():
    subprocess.run([os.environ["CAIRN"], "group", "add", "audited", "--endpoint", ENDPOINT], check=True, capture_output=True)
    assert logged(resource="arn:aws:iam::000000000000:group/audited")["operation"] == "iam:CreateGroup"


def test_reasons_that_the_client_does_not_get():
    bucket, user = new_bucket("a"), new_user(allow("s3:DeleteObject", "arn:aws:s3:::*/allowed"))
    assert fetch(f"{ENDPOINT}/{bucket}/a", method="HEAD")[0] == 403
    record = logged(bucket=bucket, arn="anonymous")
    assert record["error_code"] == "AccessDenied" and "no policy or ACL" in record["reason"], record
    user.s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in ["allowed", "x", "y"]]})
    reason = logged(bucket=bucket, operation="DeleteObjects", status=200)["reason"]
    assert f"{bucket}/x" in reason and reason.endswith("(and 1 more denials)"), reason
    fails("SignatureDoesNotMatch", Caller(user.access_key, "wrong").s3.list_buckets)
    assert logged(access_key=user.access_key, error_code="SignatureDoesNotMatch", arn=None)["reason"]
    fails("AccessDenied", user.iam.list_users)
    assert "iam:ListUsers" in logged(user=user.name, operation="iam:ListUsers")["reason"]


def test_trace_requires_its_action():
    user = new_user(allow("s3:*"))
    keys = {"AWS_ACCESS_KEY_ID": user.access_key, "AWS_SECRET_ACCESS_KEY": user.secret_key}
    command = [os.environ["CAIRN"], "trace", "--for", "1s", "--endpoint", ENDPOINT]
    assert subprocess.run(command, env=keys, capture_output=True).returncode == 1
    assert logged(user=user.name, operation="cairn:GetTrace", status=403)["reason"]


def test_trace_escapes_control_characters():
    bucket = new_bucket()
    running = trace("--bucket", bucket, "--errors", "--count", "1")
    fetch(f"{ENDPOINT}/{bucket}/a%0A%1B%5B31m")
    text = output(running)
    assert text.count("\n") == 1 and "\x1b" not in text and "a\\n" in text, text


def test_aborted_download_is_recorded():
    bucket, size = new_bucket(), 32 << 20
    ROOT.s3.put_object(Bucket=bucket, Key="large", Body=bytes(size), ACL="public-read")
    address = urllib.parse.urlsplit(ENDPOINT)
    with socket.create_connection((address.hostname, address.port)) as connection:
        connection.sendall(f"GET /{bucket}/large HTTP/1.1\r\nHost: {address.netloc}\r\n\r\n".encode())
        assert connection.recv(12) == b"HTTP/1.1 200"
    record = logged(bucket=bucket, operation="GetObject")
    assert record["aborted"] and record["sent_bytes"] < size, record


def test_no_output_contains_a_secret():
    source, target = logged_pair()
    temporary, customer_key = session(new_user(allow("s3:*")).sts.get_session_token()), b"k" * 32
    running = trace("--json", "--bucket", source, "--count", "5")
    secrets = [temporary.token, temporary.secret_key, base64.b64encode(customer_key).decode(), ROOT.secret_key]
    for version in ["s3v4", "s3"]:
        client = temporary.client("s3", signature_version=version)
        url = client.generate_presigned_url("get_object", Params={"Bucket": source, "Key": "a"})
        secrets += [value for name, value in urllib.parse.parse_qsl(url.split("?")[1]) if name.endswith("Signature")]
        assert fetch(url, headers={"Referer": url})[0] == 200
    fetch(f"{ENDPOINT}/{source}/a?" + urllib.parse.urlencode({"x-amz-server-side-encryption-customer-key": secrets[2]}))
    # A client that confuses its key id and its secret.
    fails("InvalidAccessKeyId", Caller(re.sub(r"\W", "", ROOT.secret_key), "x").s3.get_object, Bucket=source, Key="a")
    secrets.append(re.sub(r"\W", "", ROOT.secret_key))
    temporary.s3.put_object(Bucket=source, Key="last", Body=b"x", SSECustomerAlgorithm="AES256", SSECustomerKey=customer_key)
    logged(bucket=source, key="last")
    text = urllib.parse.unquote(output(running) + LOG.read_text() + delivered(target, " last "))
    assert "QueryString" in text and "X-Amz-" not in text
    assert not [secret for secret in secrets if secret in text]


def test_access_log_is_private_and_survives_rotation():
    LOG.rename(LOG.with_suffix(".1"))
    logged(bucket=new_bucket())
    assert LOG.stat().st_mode & 0o777 == LOG.with_suffix(".1").stat().st_mode & 0o777 == 0o600


def test_logging_target_is_validated():
    source, target, foreign = new_bucket(), new_bucket(), unique("foreign")
    new_account().s3.create_bucket(Bucket=foreign, ACL="log-delivery-write")
    fails("InvalidTargetBucketForLogging", enable, source, "missing")
    fails("InvalidTargetBucketForLogging", enable, source, foreign)
    fails("AccessDenied", enable, source, target)
    for permitted, principal in [("another", SERVICE), (source, "*")]:
        permit_delivery(target, permitted, principal)
        fails("AccessDenied", enable, source, target)
    permit_delivery(target, source)
    fails("MalformedXML", enable, source, target, TargetObjectKeyFormat={"PartitionedPrefix": {"PartitionDateSource": "x"}})
    enable(source, target)
    assert ROOT.s3.get_bucket_logging(Bucket=source)["LoggingEnabled"]["TargetBucket"] == target
    ROOT.s3.put_bucket_logging(Bucket=source, BucketLoggingStatus={})
    assert "LoggingEnabled" not in ROOT.s3.get_bucket_logging(Bucket=source)


def test_log_objects_have_the_format_of_aws():
    source, target = logged_pair(TargetObjectKeyFormat={"PartitionedPrefix": {"PartitionDateSource": "EventTime"}})
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    ROOT.s3.put_bucket_encryption(Bucket=target, ServerSideEncryptionConfiguration={"Rules": [rule]})
    request_id = ROOT.s3.put_object(Bucket=source, Key="a b", Body=b"12345")["ResponseMetadata"]["RequestId"]
    ROOT.s3.copy_object(Bucket=target, Key="copy", CopySource=f"{source}/a")
    ROOT.s3.delete_objects(Bucket=source, Delete={"Objects": [{"Key": "a"}]})
    for operation in ["REST.COPY.OBJECT_GET a ", "REST.POST.MULTI_OBJECT_DELETE - ", "BATCH.DELETE.OBJECT a "]:
        delivered(target, operation)
    lines = [shlex.split(re.sub(r"[][]", '"', line)) for line in delivered(target, request_id).splitlines()]
    assert all(len(fields) == 26 for fields in lines), lines
    put = next(fields for fields in lines if fields[5] == request_id)
    assert put[:2] + put[3:5] == ["000000000000", source, "127.0.0.1", "000000000000"], put
    assert put[6:13] == ["REST.PUT.OBJECT", "a%20b", f"PUT /{source}/a%20b HTTP/1.1", "200", "-", "-", "5"], put
    for key, response in log_objects(target).items():
        assert re.fullmatch(rf"logs/0{{12}}/us-east-1/{source}/\d{{4}}/\d\d/\d\d/[\d-]{{10}}-00-00-00-[0-9A-F]{{16}}", key), key
        assert response["ServerSideEncryption"] == "AES256"


def test_each_delivery_is_authorized():
    source, target = logged_pair()
    ROOT.s3.delete_bucket_policy(Bucket=target)
    before = undelivered()
    ROOT.s3.head_object(Bucket=source, Key="a")
    wait_for(lambda: undelivered() == before + 1)
    permit_delivery(target, source)
    ROOT.s3.get_object(Bucket=source, Key="a")["Body"].read()
    assert "REST.HEAD" not in delivered(target, "REST.GET.OBJECT")
    [(key, response)] = log_objects(target).items()
    assert response["Metadata"] == {"dropped-records": "1"}

    # A new bucket with the target's name is not the target.
    ROOT.s3.delete_object(Bucket=target, Key=key)
    ROOT.s3.delete_bucket(Bucket=target)
    ROOT.s3.create_bucket(Bucket=target, ACL="log-delivery-write")
    ROOT.s3.head_object(Bucket=source, Key="a")
    wait_for(lambda: undelivered() == before + 2)
    assert not log_objects(target)


def test_deliveries_are_not_logged():
    bucket = new_bucket()
    permit_delivery(bucket, bucket)
    enable(bucket, bucket)
    assert "REST.PUT.OBJECT" not in delivered(bucket, "REST.GET.OBJECT logs")


run_tests(globals())
