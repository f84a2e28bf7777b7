"""Routing, signatures and parameters of the query APIs."""
import datetime
from unittest import mock

from botocore.auth import S3SigV4Auth, SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from fixtures import ENDPOINT, ROOT, Caller, fails, fetch, new_bucket, run_tests

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
IDENTITY = b"Action=GetCallerIdentity&Version=2011-06-15"


def signed(body=IDENTITY, service="sts", region="us-east-1", headers={}, path="/", signer=SigV4Auth):
    """The headers of a signed POST."""
    request = AWSRequest("POST", ENDPOINT + path, data=body, headers={**FORM, **headers})
    signer(ROOT.credentials, service, region).add_auth(request)
    return dict(request.headers)


def post(body, headers, path="/"):
    """The error code of the response, or None."""
    status, text = fetch(ENDPOINT + path, "POST", body, headers)
    return None if status == 200 else text.split("<Code>")[1].split("</Code>")[0]


def test_any_region_is_accepted():
    for region in ["", "aws-global", "eu-west-1"]:
        assert post(IDENTITY, signed(region=region)) is None, region


def test_the_signature_covers_the_body_and_the_query():
    assert post(b"Action=GetSessionToken", signed()) == "SignatureDoesNotMatch"
    assert post(IDENTITY, signed(), "/?DurationSeconds=900") == "SignatureDoesNotMatch"
    assert post(IDENTITY, signed(headers={"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"})) == "SignatureDoesNotMatch"


def test_a_signature_is_valid_for_one_service():
    assert post(IDENTITY, signed(service="s3")) == "SignatureDoesNotMatch"
    assert post(b"Action=ListUsers", signed(b"Action=ListUsers", "sts")) == "InvalidAction"
    request = AWSRequest("GET", f"{ENDPOINT}/{new_bucket()}", headers={"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"})
    SigV4Auth(ROOT.credentials, "sts", "us-east-1").add_auth(request)
    assert fetch(request.url, headers=dict(request.headers))[0] == 400


def test_the_host_must_be_signed():
    class WithoutHost(SigV4Auth):
        def headers_to_sign(self, request):
            headers = super().headers_to_sign(request)
            del headers["host"]
            return headers

    assert post(IDENTITY, signed(signer=WithoutHost)) == "IncompleteSignature"


def test_a_skewed_signature_is_refused():
    for minutes in [-20, 20]:
        skewed = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(minutes=minutes)
        with mock.patch("botocore.auth.get_current_datetime", return_value=skewed):
            assert post(IDENTITY, signed()) == "SignatureDoesNotMatch", minutes


def test_bad_credentials_are_refused():
    fails("SignatureDoesNotMatch", Caller(ROOT.access_key, "wrong").sts.get_caller_identity)
    fails("InvalidClientTokenId", Caller("unknown", "wrong").sts.get_caller_identity)
    for body in [IDENTITY, b"Action=ListUsers", b"Action=GetSessionToken"]:
        assert post(body, FORM) == "MissingAuthenticationToken"


def test_presigned_urls_are_accepted():
    request = AWSRequest("GET", f"{ENDPOINT}/?{IDENTITY.decode()}")
    SigV4QueryAuth(ROOT.credentials, "sts", "us-east-1", expires=60).add_auth(request)
    status, text = fetch(request.url)
    assert status == 200 and ROOT.arn in text, text
    assert fetch(request.url.replace("GetCallerIdentity", "GetSessionToken"))[0] == 403


def test_bad_parameters_are_refused():
    for body, code in [
        (b"Version=2011-06-15", "MissingAction"),
        (b"Action=GetFederationToken", "InvalidAction"),
        (b"Action=GetCallerIdentity&Version=2010-05-08", "InvalidAction"),
        (IDENTITY + b"&Action=GetSessionToken", "ValidationError"),
        (IDENTITY + b"&Unknown=%01", "ValidationError"),
        (IDENTITY + b"&Policy=%ff", "MalformedQueryString"),
        (b"Action=AssumeRole&PolicyArns.member.2.arn=arn:aws:iam::aws:policy/IAMReadOnlyAccess", "ValidationError"),
        (IDENTITY + b"&" * (128 * 1024 - len(IDENTITY) + 1), "EntityTooLarge"),
    ]:
        assert post(body, signed(body)) == code, body[:100]


def test_a_web_identity_cannot_choose_its_tags():
    body = b"Action=AssumeRoleWithWebIdentity&WebIdentityToken=abcd"
    assert post(body, FORM) == "InvalidIdentityToken"
    assert post(body + b"&Tags.member.1.Key=a&Tags.member.1.Value=b", FORM) == "ValidationError"


def test_s3_accepts_the_empty_region_of_iam_clients():
    request = AWSRequest("PUT", f"{ENDPOINT}/{new_bucket()}/key", data=b"content")
    S3SigV4Auth(ROOT.credentials, "s3", "").add_auth(request)
    assert fetch(request.url, "PUT", b"content", dict(request.headers))[0] == 200


def test_s3_requests_are_not_shadowed():
    bucket = new_bucket()
    assert bucket in [found["Name"] for found in ROOT.s3.list_buckets()["Buckets"]]
    assert "<ErrorResponse" not in fetch(ENDPOINT + "/", "POST", IDENTITY, {**FORM, "Host": f"{bucket}.localhost"})[1]


run_tests(globals())
