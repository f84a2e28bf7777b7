"""What boto3 does only with TLS: `aws-chunked` uploads without a signature, and the TLS version in a policy."""
import json
import socket
import ssl
import sys
import urllib.error
import urllib.parse
import urllib.request

import boto3
from botocore import UNSIGNED
from botocore.config import Config

endpoint, authority = sys.argv[1:]
s3 = boto3.client("s3", endpoint_url=endpoint, verify=authority)
s3.create_bucket(Bucket="public", ACL="public-read-write")
anonymous = boto3.client("s3", endpoint_url=endpoint, verify=authority, config=Config(signature_version=UNSIGNED))
for body in [b"", b"content", bytes(3 << 20)]:
    assert "ChecksumCRC32" in anonymous.put_object(Bucket="public", Key="k", Body=body)
    assert s3.get_object(Bucket="public", Key="k")["Body"].read() == body

everyone = {"Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::public/*"}
too_old = {"NumericLessThan": {"s3:TlsVersion": 1.3}}
statements = [{"Effect": "Allow", **everyone}, {"Effect": "Deny", **everyone, "Condition": too_old}]
s3.put_bucket_policy(Bucket="public", Policy=json.dumps({"Statement": statements}))
for version, expected in [(ssl.TLSVersion.TLSv1_2, 403), (ssl.TLSVersion.TLSv1_3, 200)]:
    context = ssl.create_default_context(cafile=authority)
    context.maximum_version = version
    try:
        status = urllib.request.urlopen(f"{endpoint}/public/k", context=context).status
    except urllib.error.HTTPError as error:
        status = error.status
    assert status == expected, (version, status)

# A client that prefers HTTP/2 gets HTTP/1.1.
context = ssl.create_default_context(cafile=authority)
context.set_alpn_protocols(["h2", "http/1.1"])
server = urllib.parse.urlsplit(endpoint)
with context.wrap_socket(socket.create_connection((server.hostname, server.port)), server_hostname=server.hostname) as connection:
    assert connection.selected_alpn_protocol() == "http/1.1"
print("all checks passed")
