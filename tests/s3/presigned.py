"""Presigned URLs with SigV2 and SigV4. boto3 still uses SigV2 for a custom endpoint."""
import sys
import urllib.error
import urllib.request

import boto3
from botocore.config import Config


def forged(url, mark):
    """The URL with the first digit of its signature changed."""
    before, signature = url.split(mark)
    return before + mark + ("1" if signature[0] == "0" else "0") + signature[1:]


def client(version):
    return boto3.client("s3", endpoint_url=sys.argv[1], config=Config(s3={"addressing_style": "path"}, signature_version=version))


def fetch(url, data=None, method="GET", headers={}):
    """The status, body and headers of the response, including for errors."""
    try:
        response = urllib.request.urlopen(urllib.request.Request(url, data=data, method=method, headers=headers))
    except urllib.error.HTTPError as error:
        response = error
    return response.status, response.read(), response.headers


client("s3v4").create_bucket(Bucket="signed")
for version in ["s3", "s3v4"]:
    s3 = client(version)
    mark = "Signature=" if version == "s3" else "X-Amz-Signature="
    for key in ["plain", "dir/ü +%&?", "a//b", version]:
        params = {"Bucket": "signed", "Key": key}
        put = s3.generate_presigned_url("put_object", Params=params, ExpiresIn=60)
        assert mark in put, put
        # SigV2 signs the content type, so override urllib's default with the empty one that was signed.
        status, reply, _ = fetch(put, data=key.encode(), method="PUT", headers={"Content-Type": ""})
        assert status == 200, (version, key, reply)
        get = s3.generate_presigned_url("get_object", Params={**params, "ResponseContentType": "text/x-asked"}, ExpiresIn=60)
        status, body, headers = fetch(get)
        assert (status, body) == (200, key.encode()), (version, key, body)
        assert headers["Content-Type"] == "text/x-asked", headers
        # Changing any signed element invalidates the URL.
        for other in [get.replace("x-asked", "x-other"), forged(get, mark), get.replace("/signed/", "/other/"), get.split("?")[0]]:
            status, reply, _ = fetch(other)
            assert status == 403, (version, other, status, reply)
        assert fetch(get, method="DELETE")[0] == 403
    # Multipart uploads through presigned URLs.
    params = {"Bucket": "signed", "Key": f"parts-{version}"}
    upload = s3.create_multipart_upload(**params)["UploadId"]
    part = s3.generate_presigned_url("upload_part", Params={**params, "UploadId": upload, "PartNumber": 1}, ExpiresIn=60)
    status, reply, headers = fetch(part, data=b"a part", method="PUT", headers={"Content-Type": ""})
    assert status == 200, reply
    s3.complete_multipart_upload(**params, UploadId=upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": headers["ETag"]}]})
    assert s3.get_object(**params)["Body"].read() == b"a part"
# A SigV2 URL has an absolute expiry time.
expired = client("s3").generate_presigned_url("get_object", Params={"Bucket": "signed", "Key": "plain"}, ExpiresIn=-1)
status, reply, _ = fetch(expired)
assert status == 403 and b"AccessDenied" in reply, reply
print("all checks passed")
