"""Master key rotation and Vault. Usage: kms.py SCENARIO CAIRN STATE_DIR ARGUMENT..."""

import base64
import datetime
import hashlib
import json
import os
import pathlib
import subprocess
import sys
import urllib.request

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

CAIRN, STATE = sys.argv[2], pathlib.Path(sys.argv[3])
BUCKET = "encrypted"


def client(endpoint):
    key = json.loads((STATE / "credentials.json").read_text())
    return boto3.client(
        "s3",
        endpoint_url=endpoint,
        region_name="us-east-1",
        aws_access_key_id=key["access_key"],
        aws_secret_access_key=key["secret_key"],
        config=Config(retries={"total_max_attempts": 1}),
    )


def cairn(line, code=0):
    """Returns the JSON output of a command, or its error message."""
    done = subprocess.run([CAIRN, *line.split(), "--json", "--dir", STATE], capture_output=True, text=True)
    assert done.returncode == code, (line, done)
    return done.stdout + done.stderr if code == 1 else json.loads(done.stdout)


def usage():
    return [(key["name"], key["vault_version"], key["versions"], key["uploads"]) for key in cairn("kms status")["usage"]]


def fails(code, call, **arguments):
    try:
        call(Bucket=BUCKET, **arguments)
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error.response
    else:
        raise AssertionError(f"{call.__name__} {arguments} succeeded")


def under(key):
    return {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key}


class Objects:
    """Four versions under one master key, of which one is locked and two are noncurrent, and an upload in progress."""

    def __init__(self, s3, key):
        s3.create_bucket(Bucket=BUCKET, ObjectLockEnabledForBucket=True)
        until = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(days=1)
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}
        self.bodies, self.part = {}, os.urandom(1000)
        for name, size, more in [("a", 10, {}), ("a", 2 << 20, {}), ("deleted", 0, {}), ("locked", 100_000, lock)]:
            body = os.urandom(size)
            version = s3.put_object(Bucket=BUCKET, Key=name, Body=body, **under(key), **more)["VersionId"]
            self.bodies[name, version] = body
        s3.delete_object(Bucket=BUCKET, Key="deleted")
        s3.put_object(Bucket=BUCKET, Key="plain", Body=b"plain")
        upload = s3.create_multipart_upload(Bucket=BUCKET, Key="upload", **under(key))
        self.upload = {"Bucket": BUCKET, "Key": "upload", "UploadId": upload["UploadId"]}
        self.etag = s3.upload_part(PartNumber=1, Body=self.part, **self.upload)["ETag"]
        self.listing = s3.list_object_versions(Bucket=BUCKET)["Versions"]

    def check(self, s3, key):
        assert s3.list_object_versions(Bucket=BUCKET)["Versions"] == self.listing
        for (name, version), body in self.bodies.items():
            got = s3.get_object(Bucket=BUCKET, Key=name, VersionId=version)
            assert (got["Body"].read(), got["SSEKMSKeyId"]) == (body, key), name
            assert got["ETag"].strip('"') == hashlib.md5(body).hexdigest()
            assert ("ObjectLockMode" in got) == (name == "locked")
        assert s3.list_parts(**self.upload)["Parts"][0]["ETag"] == self.etag

    def complete(self, s3):
        s3.complete_multipart_upload(MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": self.etag}]}, **self.upload)
        assert s3.get_object(Bucket=BUCKET, Key="upload")["Body"].read() == self.part


def key_file(first_node, other_node):
    s3, path = client(first_node), STATE / "master.keys"
    old_line = path.read_text().splitlines()[-1] + "\n"
    old, new_line = old_line.split()[0], f"new {base64.b64encode(os.urandom(32)).decode()}\n"
    rewrap = f"kms rewrap --from {old} --to new"
    objects = Objects(s3, old)
    default = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": f"alias/{old}"}}
    s3.put_bucket_encryption(Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": [default]})
    assert "nothing was changed" in cairn(rewrap, code=1)

    path.write_text(new_line)
    cairn("kms reload")
    assert cairn("kms status", code=3)["missing"] == [old]
    assert any(f"master key {old} " in problem for problem in cairn("doctor", code=3)["problems"])

    path.write_text(f"{old} {new_line.split()[1]}\n")
    cairn("kms reload")
    assert [key["undecryptable"] for key in cairn("kms status", code=3)["usage"]] == [5]
    assert any("cannot decrypt 5 data keys" in problem for problem in cairn("doctor", code=3)["problems"])

    path.unlink()
    assert all(node["file_problem"] for node in cairn("kms status", code=3)["nodes"])
    assert any("would not start again" in problem for problem in cairn("doctor", code=3)["problems"])

    # A reload refuses to change the bytes of a loaded key, so the wrong one is unloaded first.
    path.touch(0o600)
    path.write_text(new_line)
    cairn("kms reload")
    path.write_text(old_line + new_line)
    assert [len(node["keys"]) for node in cairn("kms reload")["nodes"]] == [2, 2, 2]
    assert "no master key named" in cairn("kms rewrap --from misspelled --to new", code=1)
    plan = cairn(f"{rewrap} --dry-run")
    assert (plan["versions"], plan["uploads"], usage()) == (4, 1, [(old, None, 4, 1)]), plan

    # The defaults still name the old key.
    done = cairn(rewrap, code=3)
    left = done["result"]
    assert (done["rewrapped"], len(left["default_of_nodes"]), left["default_of_buckets"]) == (5, 3, [BUCKET]), done
    s3.delete_bucket_encryption(Bucket=BUCKET)
    path.write_text(new_line + old_line)
    cairn("kms reload")
    assert cairn(rewrap)["rewrapped"] == 0

    path.write_text(new_line)
    cairn("kms reload")
    assert usage() == [("new", None, 4, 1)]
    objects.check(client(other_node), "new")
    objects.complete(s3)
    cairn("audit")


def vault(endpoint, address):
    command = ["vault", "server", "-dev", "-dev-no-store-token", "-dev-root-token-id=root", "-log-level=error"]
    with subprocess.Popen([*command, f"-dev-listen-address={address}"], stdout=subprocess.PIPE, text=True) as server:
        try:
            unseal_key = next(line.split()[-1] for line in server.stdout if line.startswith("Unseal Key:"))
            with_vault(client(endpoint), address, server, unseal_key)
        finally:
            server.kill()


def with_vault(s3, address, server, unseal_key):
    def call(path, body=None, method="POST"):
        url, data = f"http://{address}/v1/{path}", json.dumps(body or {}).encode() if method == "POST" else None
        with urllib.request.urlopen(urllib.request.Request(url, data, {"X-Vault-Token": "root"}, method=method)) as got:
            return json.loads(got.read() or "{}")

    def assert_fails_closed(code):
        cairn("kms reload")
        fails(code, s3.get_object, Key="a")
        fails(code, s3.list_objects_v2)
        fails(code, s3.put_object, Key="refused", ServerSideEncryption="AES256")
        assert s3.get_object(Bucket=BUCKET, Key="plain")["Body"].read() == b"plain"
        assert cairn("kms status", code=3)["nodes"][0]["vault_problem"]

    call("sys/mounts/transit", {"type": "transit"})
    call("transit/keys/cairn")
    # Even a token that may create keys creates none.
    token_file = STATE.parent / "token"
    token_file.write_text("root\n")
    objects = Objects(s3, "file")
    for key in ["unknown", "..", "cairn?a=b", "../../keys/made", "%2e%2e"]:
        fails("KMS.NotFoundException", s3.put_object, Key="refused", **under(key))
    assert call("transit/keys", method="LIST")["data"]["keys"] == ["cairn"]

    # The policy in docs/how-to/keys.md.
    paths = {f"transit/{operation}/*": {"capabilities": ["update"]} for operation in ["datakey/plaintext", "decrypt"]}
    call("sys/policies/acl/cairn", {"policy": json.dumps({"path": paths})})
    token = call("auth/token/create", {"policies": ["cairn"]})["auth"]["client_token"]
    token_file.write_text(token)
    assert cairn("kms rewrap --from file --to cairn")["rewrapped"] == 5
    (STATE.parent / "master.keys").write_text(f"other {base64.b64encode(os.urandom(32)).decode()}\n")
    cairn("kms reload")
    objects.check(s3, "cairn")

    token_file.write_text("revoked")
    assert_fails_closed("AccessDenied")
    token_file.write_text(token)
    call("sys/seal")
    assert_fails_closed("ServiceUnavailable")
    assert any("Vault" in problem for problem in cairn("doctor", code=3)["problems"])
    call("sys/unseal", {"key": unseal_key})
    objects.check(s3, "cairn")

    call("transit/keys/cairn/rotate")
    assert cairn("kms rewrap --from cairn --to cairn")["result"]["vault_version"] == 2
    call("transit/keys/cairn/config", {"min_decryption_version": 2})
    cairn("kms reload")
    assert usage() == [("cairn", 2, 4, 1)]
    objects.check(s3, "cairn")
    objects.complete(s3)
    s3.put_object(Bucket=BUCKET, Key="default", Body=b"0123456789", ServerSideEncryption="AES256")
    s3.copy_object(Bucket=BUCKET, Key="copy", CopySource=f"{BUCKET}/default", **under("cairn"))
    cairn("kms reload")
    assert s3.get_object(Bucket=BUCKET, Key="copy", Range="bytes=2-4")["Body"].read() == b"234"

    server.kill()
    server.wait()
    assert_fails_closed("ServiceUnavailable")


{"key_file": key_file, "vault": vault}[sys.argv[1]](*sys.argv[4:])
print("all checks passed")
