"""Temporary credentials from STS, in every way that a request can be signed."""
import datetime
import io
import zlib
from base64 import b64encode

from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from fixtures import ENDPOINT, ROOT, Caller, allow, fails, fetch, new_bucket, new_role, new_user, policy, run_tests, session, trust

BUCKET, USER = new_bucket("existing"), new_user()
ROLE = new_role(trust(USER.arn), allow("s3:*", f"arn:aws:s3:::{BUCKET}*"), name="writer")
SESSION = USER.assume(ROLE)


def content(key):
    return ROOT.s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()


def send(caller, method, path, body, headers, signer=S3SigV4Auth, service="s3"):
    request = AWSRequest(method, ENDPOINT + path, data=body, headers=headers)
    signer(caller.credentials, service, "us-east-1").add_auth(request)
    return fetch(request.url, method, body, dict(request.headers))


def test_a_role_session_has_its_own_identity():
    assert SESSION.sts.get_caller_identity()["Arn"] == "arn:aws:sts::000000000000:assumed-role/writer/test"
    fails("AccessDenied", USER.s3.get_object, Bucket=BUCKET, Key="existing")
    fails("AccessDenied", new_user().assume, ROLE)


def test_the_role_limits_the_duration():
    issued = USER.sts.assume_role(RoleArn=ROLE, RoleSessionName="test", DurationSeconds=900)["Credentials"]
    assert issued["Expiration"] <= datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=900)
    fails("ValidationError", USER.assume, ROLE, DurationSeconds=3601)


def test_the_trust_policy_can_require_an_external_id():
    role = new_role(trust(USER.arn, Condition={"StringEquals": {"sts:ExternalId": "expected"}}), allow("s3:*"))
    fails("AccessDenied", USER.assume, role, ExternalId="other")
    USER.assume(role, ExternalId="expected")


def test_a_session_token_has_the_permissions_of_its_user():
    temporary = session(new_user(allow("s3:GetObject")).sts.get_session_token())
    temporary.s3.get_object(Bucket=BUCKET, Key="existing")
    fails("AccessDenied", temporary.s3.list_objects_v2, Bucket=BUCKET)


def test_assume_role_without_a_role_narrows_the_caller():
    body = b"Action=AssumeRole&PolicyArns.member.1.arn=arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
    _, text = send(ROOT, "POST", "/", body, {}, SigV4Auth, "sts")
    narrowed = Caller(*(text.split(f"{name}>")[1][:-2] for name in ["AccessKeyId", "SecretAccessKey", "SessionToken"]))
    narrowed.s3.get_object(Bucket=BUCKET, Key="existing")
    fails("AccessDenied", narrowed.s3.delete_object, Bucket=BUCKET, Key="existing")


def test_a_session_that_does_not_fit_in_a_token_is_refused():
    role = new_role(trust(USER.arn, ["sts:AssumeRole", "sts:TagSession"]), allow("s3:*"))
    tags = [{"Key": str(number), "Value": "v" * 256} for number in range(50)]
    fails("PackedPolicyTooLarge", USER.assume, role, Tags=tags, Policy=policy(allow("s3:*")))


def test_presigned_urls():
    for version in ["s3v4", "s3"]:
        s3, where = SESSION.client("s3", signature_version=version), {"Bucket": BUCKET, "Key": version}
        put = s3.generate_presigned_url("put_object", Params=where)
        assert fetch(put, "PUT", b"presigned", {"Content-Type": ""})[0] == 200, version
        get = s3.generate_presigned_url("get_object", Params=where)
        assert fetch(get) == (200, "presigned"), version
        without_token = "&".join(pair for pair in get.split("&") if SESSION.token not in pair)
        assert without_token != get and fetch(without_token)[0] in (400, 403), version


def test_post_forms():
    for version in ["s3v4", "s3"]:
        form = SESSION.client("s3", signature_version=version).generate_presigned_post(BUCKET, f"form-{version}")
        parts = [f'name="{name}"\r\n\r\n{value}' for name, value in form["fields"].items()]
        parts.append('name="file"; filename="file"\r\n\r\nposted')
        body = "".join(f"--boundary\r\nContent-Disposition: form-data; {part}\r\n" for part in parts) + "--boundary--\r\n"
        status, text = fetch(form["url"], "POST", body.encode(), {"Content-Type": "multipart/form-data; boundary=boundary"})
        assert status == 204 and content(f"form-{version}") == b"posted", (version, text)


def test_multipart_uploads():
    where = {"Bucket": BUCKET, "Key": "parts"}
    upload = SESSION.s3.create_multipart_upload(**where)["UploadId"]
    # An upload outlives the session that began it.
    s3 = USER.assume(ROLE).s3
    etag = s3.upload_part(**where, UploadId=upload, PartNumber=1, Body=io.BytesIO(b"a part"))["ETag"]
    s3.complete_multipart_upload(**where, UploadId=upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    assert content("parts") == b"a part"


def test_streaming_uploads():
    checksum = b64encode(zlib.crc32(b"streamed").to_bytes(4, "big"))
    headers = {
        "Content-Encoding": "aws-chunked",
        "X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "X-Amz-Decoded-Content-Length": "8",
        "X-Amz-Trailer": "x-amz-checksum-crc32",
    }
    body = b"8\r\nstreamed\r\n0\r\nx-amz-checksum-crc32:" + checksum + b"\r\n\r\n"
    status, text = send(SESSION, "PUT", f"/{BUCKET}/streamed", body, headers, SigV4Auth)
    assert status == 200 and content("streamed") == b"streamed", text


def test_s3_control_authorizes_sessions_and_users():
    path, headers = f"/v20180820/tags/arn%3Aaws%3As3%3A%3A%3A{BUCKET}", {"x-amz-account-id": "000000000000"}
    body = b"<TagResourceRequest><Tags><Tag><Key>k</Key><Value>v</Value></Tag></Tags></TagResourceRequest>"
    reader = new_user(allow("s3:GetBucketTagging"))
    assert send(SESSION, "POST", path, body, headers)[0] == 204
    for caller in [SESSION, reader]:
        assert "<Key>k</Key>" in send(caller, "GET", path, None, headers)[1]
    assert send(USER, "GET", path, None, headers)[0] == 403
    assert send(reader, "DELETE", path + "?tagKeys=k", None, headers)[0] == 403
    assert send(SESSION, "DELETE", path + "?tagKeys=k", None, headers)[0] == 204


run_tests(globals())
