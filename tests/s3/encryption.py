"""Server-side encryption through boto3: request headers, presigned URLs, POST forms and bucket defaults."""
import base64
import hashlib
import io
import sys

import boto3
import urllib3
from botocore.config import Config
from botocore.exceptions import ClientError

s3 = boto3.client(
    "s3", endpoint_url=sys.argv[1], config=Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1})
)
s3.create_bucket(Bucket="secret")
THEIRS = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "0" * 32}
OTHER = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "1" * 32}


def expect_error(code, status, call, **arguments):
    try:
        call(Bucket="secret", **arguments)
    except ClientError as error:
        found = (error.response["Error"]["Code"], error.response["ResponseMetadata"]["HTTPStatusCode"])
        assert found == (code, status), found
        return
    raise AssertionError(f"{code} was expected")


def read(key, **arguments):
    return s3.get_object(Bucket="secret", Key=key, **arguments)


# `cairn dev` has a master key of its own.
for method in ["AES256", "aws:kms"]:
    assert s3.put_object(Bucket="secret", Key="ours", Body=b"text", ServerSideEncryption=method)["ServerSideEncryption"] == method
    got = read("ours")
    assert (got["ServerSideEncryption"], got["Body"].read()) == (method, b"text")
assert read("ours")["SSEKMSKeyId"].startswith("key-")
expect_error("KMS.NotFoundException", 400, s3.put_object, Key="k", Body=b"x", ServerSideEncryption="aws:kms", SSEKMSKeyId="none")

# SSE-C, also through the transfer manager, which uses multipart uploads.
body = bytes(range(256)) * 80_000
s3.upload_fileobj(io.BytesIO(body), "secret", "theirs", ExtraArgs=THEIRS)
found = io.BytesIO()
s3.download_fileobj("secret", "theirs", found, ExtraArgs=THEIRS)
assert found.getvalue() == body
expect_error("InvalidRequest", 400, s3.get_object, Key="theirs")
expect_error("AccessDenied", 403, s3.get_object, Key="theirs", **OTHER)
source = {f"CopySource{name}": value for name, value in THEIRS.items()}
s3.copy_object(Bucket="secret", Key="copy", CopySource={"Bucket": "secret", "Key": "theirs"}, **source, **OTHER)
assert read("copy", **OTHER)["Body"].read() == body

upload = {"Key": "parts", "UploadId": s3.create_multipart_upload(Bucket="secret", Key="parts", **THEIRS)["UploadId"]}
s3.upload_part(Bucket="secret", PartNumber=1, Body=b"x", **upload, **THEIRS)


def encoded(arguments):
    """boto3 encodes the key for most operations, and not for this one."""
    key = arguments["SSECustomerKey"].encode()
    md5 = base64.b64encode(hashlib.md5(key).digest()).decode()
    return {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": base64.b64encode(key).decode(), "SSECustomerKeyMD5": md5}


for arguments in [encoded(THEIRS), {}]:
    assert len(s3.list_parts(Bucket="secret", **upload, **arguments)["Parts"]) == 1
expect_error("InvalidRequest", 400, s3.list_parts, **upload, **encoded(OTHER))
s3.abort_multipart_upload(Bucket="secret", **upload)

# Bucket keys have no effect, because there is no external key service.
s3.put_object(Bucket="secret", Key="ours", Body=b"x", ServerSideEncryption="aws:kms", BucketKeyEnabled=True)

# Unsupported options are rejected instead of storing plaintext.
for arguments in [
    {"ServerSideEncryption": "aws:kms:dsse"},
    {"ServerSideEncryption": "aws:kms", "SSEKMSEncryptionContext": "e30="},
]:
    expect_error("NotImplemented", 501, s3.put_object, Key="k", Body=b"x", **arguments)
    expect_error("NotImplemented", 501, s3.create_multipart_upload, Key="k", **arguments)
expect_error("404", 404, s3.head_object, Key="k")

# Presigned URLs request encryption in the query or a signed header, and POST forms in a field.
WISH = {"x-amz-server-side-encryption": "AES256"}
for version in ["s3", "s3v4"]:
    signer = boto3.client("s3", endpoint_url=sys.argv[1], config=Config(signature_version=version, s3={"addressing_style": "path"}))
    url = signer.generate_presigned_url("put_object", {"Bucket": "secret", "Key": version, "ServerSideEncryption": "AES256"})
    assert urllib3.PoolManager().request("PUT", url, headers=WISH, body=b"x").status == 200
    assert read(version)["ServerSideEncryption"] == "AES256"
form = s3.generate_presigned_post("secret", "form", Fields=WISH, Conditions=[WISH])
fields = [(name, value) for name, value in form["fields"].items()] + [("file", ("f", b"x"))]
assert urllib3.PoolManager().request("POST", form["url"], fields=fields).status == 204
assert read("form")["ServerSideEncryption"] == "AES256"

# Default bucket encryption.
rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}, "BucketKeyEnabled": False}]
s3.put_bucket_encryption(Bucket="secret", ServerSideEncryptionConfiguration={"Rules": rules})
assert s3.get_bucket_encryption(Bucket="secret")["ServerSideEncryptionConfiguration"]["Rules"] == rules
assert s3.put_object(Bucket="secret", Key="k", Body=b"x")["ServerSideEncryption"] == "AES256"
s3.delete_bucket_encryption(Bucket="secret")
expect_error("ServerSideEncryptionConfigurationNotFoundError", 404, s3.get_bucket_encryption)
print("all checks passed")
