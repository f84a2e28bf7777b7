"""Uses features of the previous release, and records reads whose results no upgrade, rollback or restore may change."""

import contextlib
import datetime
import json
import os
import tomllib

from botocore.exceptions import ClientError

from nodes import HTTP, ROOT_KEY, wait_until
from writers import digest

CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
OBJECTS = {
    "headers": {"ContentType": "text/plain", "CacheControl": "no-cache", "Metadata": {"color": "red"}, "Tagging": "a=b"},
    "checksum \u00e4+%": {"ChecksumAlgorithm": "SHA256"},
    "public": {"ACL": "public-read"},
    "local-groups": {"StorageClass": "LOCAL"},
    "cold": {"StorageClass": "COLD"},
    "sse-s3": {"ServerSideEncryption": "AES256"},
    "sse-kms": {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "second"},
    "sse-c": CUSTOMER_KEY,
}
LIFECYCLE_RULE = {
    "ID": "old",
    "Status": "Enabled",
    "Filter": {"Prefix": ""},
    "Expiration": {"Days": 90},
    "Transitions": [{"Days": 30, "StorageClass": "COLD"}],
    "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2},
}
ENCRYPTION_RULE = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
SETTINGS = {
    "bucket_cors": {"CORSConfiguration": {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}},
    "bucket_website": {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}}},
    "bucket_lifecycle_configuration": {"LifecycleConfiguration": {"Rules": [LIFECYCLE_RULE]}},
    "bucket_encryption": {"ServerSideEncryptionConfiguration": {"Rules": [ENCRYPTION_RULE]}},
    "bucket_ownership_controls": {"OwnershipControls": {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}},
    "public_access_block": {"PublicAccessBlockConfiguration": {"BlockPublicAcls": True}},
}


def call(client, operation, arguments):
    """Returns the response with the digest of its body, or the error code."""
    try:
        response = getattr(client, operation)(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    del response["ResponseMetadata"]
    if "Body" in response:
        response["Body"] = digest(response["Body"].read())
    return response


class Features:
    """One set of buckets and identities, whose names begin with the prefix. Commands go to `node`, and requests to `site.front`."""

    def __init__(self, site, node, prefix):
        self.site, self.node, self.prefix = site, node, prefix
        self.s3 = site.front.client()
        self.reads = []
        for fill in self.objects, self.locks, self.settings, self.history, self.identities, self.migration, self.targets:
            fill(f"{prefix}-{fill.__name__}")
        self.exported, self.program = self.export(node), node.program

    def record(self, operation, error=None, service="s3", key=ROOT_KEY, **arguments):
        result = call(self.site.front.client(service, key), operation, arguments)
        assert result == error if error else isinstance(result, dict), f"{operation} {arguments}: {result}"
        self.reads.append((service, key, operation, arguments, result))
        return result

    def expect(self, bucket, name, body, **arguments):
        assert self.record("get_object", Bucket=bucket, Key=name, ChecksumMode="ENABLED", **arguments)["Body"] == digest(body)

    def put(self, bucket, name, size=70_000, **arguments):
        body = os.urandom(size)
        return body, self.s3.put_object(Bucket=bucket, Key=name, Body=body, **arguments).get("VersionId")

    def objects(self, bucket):
        self.s3.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter")
        self.s3.delete_public_access_block(Bucket=bucket)
        for kind, arguments in OBJECTS.items():
            for size in 100, 70_000, 1_100_000:
                body, _ = self.put(bucket, f"{kind}/{size}", size, **arguments)
                self.expect(bucket, f"{kind}/{size}", body, **(CUSTOMER_KEY if kind == "sse-c" else {}))
        body, _ = self.put(bucket, "rewrapped", ServerSideEncryption="aws:kms", SSEKMSKeyId="retired")
        self.node.cli("kms rewrap --from retired --to second")
        self.expect(bucket, "rewrapped", body)
        body, _ = self.put(bucket, "source")
        target = {"Bucket": bucket, "Key": "copied-part"}
        target["UploadId"] = self.s3.create_multipart_upload(ServerSideEncryption="AES256", **target)["UploadId"]
        part = self.s3.upload_part_copy(PartNumber=1, CopySource=f"{bucket}/source", CopySourceRange="bytes=0-999", **target)
        parts = [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]
        self.s3.complete_multipart_upload(MultipartUpload={"Parts": parts}, **target)
        self.expect(bucket, "copied-part", body[:1000], PartNumber=1)
        self.presigned = self.s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "source"}, 43_200), body
        self.record("put_object", "PreconditionFailed", Bucket=bucket, Key="source", IfNoneMatch="*")
        self.record("get_object_tagging", Bucket=bucket, Key="headers/100")
        self.record("get_object_acl", Bucket=bucket, Key="public/100")
        self.record("list_objects_v2", Bucket=bucket)

    def locks(self, bucket):
        self.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
        until = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=2)
        for lock in {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}, {"ObjectLockLegalHoldStatus": "ON"}:
            body, version = self.put(bucket, "record", **lock)
            self.expect(bucket, "record", body, VersionId=version)
            self.record("delete_object", "AccessDenied", Bucket=bucket, Key="record", VersionId=version)
        self.s3.delete_object(Bucket=bucket, Key="record")
        self.record("get_object", "NoSuchKey", Bucket=bucket, Key="record")
        self.record("list_object_versions", Bucket=bucket)

    def settings(self, bucket):
        self.s3.create_bucket(Bucket=bucket)
        logging = {"BucketLoggingStatus": {"LoggingEnabled": {"TargetBucket": "access-logs", "TargetPrefix": bucket}}}
        for name, arguments in (SETTINGS | {"bucket_logging": logging}).items():
            getattr(self.s3, f"put_{name}")(Bucket=bucket, **arguments)
            self.record(f"get_{name}", Bucket=bucket)
        self.expect(bucket, "index.html", self.put(bucket, "index.html")[0])
        self.node.cli(f"limit set --bucket {bucket} --objects 1")
        self.record("put_object", "QuotaExceeded", Bucket=bucket, Key="second")

    def history(self, bucket):
        self.s3.create_bucket(Bucket=bucket)
        self.node.cli(f"bucket history {bucket} --window 7d --feed 24h")
        first, _ = self.put(bucket, "object")
        self.node.cli(f"snapshot create {bucket} first --protected")
        self.node.cli(f"snapshot schedule {bucket} --every 1h --keep 24")
        second, _ = self.put(bucket, "object")
        commit = {"members": [{"op": "copy", "key": "copy", "source": "object"}]}
        index = self.site.front.request(f"/{bucket}?cairn-commit=", commit)["index"]
        self.node.cli(f"bucket fork {bucket} {bucket}-fork --at first --wait")
        self.node.cli(f"bucket rewind {bucket} --to first --yes --wait")
        self.expect(f"{bucket}--i{index}-s3alias", "copy", second)
        for name in bucket, f"{bucket}--first-s3alias", f"{bucket}-fork":
            self.expect(name, "object", first)
        self.changes = self.read_changes(self.node)

    def identities(self, name):
        def add(line):
            created = self.node.json(line)
            return created["access_key"], created["secret_key"]

        bucket = f"{self.prefix}-objects"
        readable = {"Bucket": bucket, "Key": "source"}
        self.node.cli(f"group add {name} --bucket {bucket} --access read-only")
        user, tenant = add(f"user add {name} --group {name}"), add(f"account add {name}")
        disabled = add(f"key add {name}")
        self.node.cli(f"key disable {disabled[0]}")
        self.node.cli(f"limit set --user {name} --requests 200 --bytes 1GiB")
        self.node.cli(f"role add {name} --trust-user {name} --bucket {bucket} --access read-only")
        sts = self.site.front.client("sts", user)
        assumed = sts.assume_role(RoleArn=f"arn:aws:iam::000000000000:role/{name}", RoleSessionName="test")["Credentials"]
        session = assumed["AccessKeyId"], assumed["SecretAccessKey"], assumed["SessionToken"]
        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObjectTagging", "Resource": f"arn:aws:s3:::{bucket}/source"}
        self.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [deny]}))
        for key in user, session:
            self.record("get_object", key=key, **readable)
            self.record("get_object_tagging", "AccessDenied", key=key, **readable)
            self.record("delete_object", "AccessDenied", key=key, **readable)
        self.record("get_object", "InvalidAccessKeyId", key=disabled, **readable)
        self.record("get_object", "AccessDenied", key=tenant, **readable)
        self.site.front.client("s3", tenant).create_bucket(Bucket=name)
        self.record("get_bucket_acl", key=tenant, Bucket=name)
        provider = self.site.front.client("iam").create_open_id_connect_provider(Url=f"https://{name}.invalid", ClientIDList=["a"])
        self.record("get_open_id_connect_provider", service="iam", OpenIDConnectProviderArn=provider["OpenIDConnectProviderArn"])

    def migration(self, bucket):
        """The migration stays unfinished, so that another release continues it."""
        source = self.site.remote.client()
        source.create_bucket(Bucket=bucket)
        source.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        for size in 100, 200_000:
            body = os.urandom(size)
            source.put_object(Bucket=bucket, Key="object", Body=body)
        self.node.cli(f"migrate start remote {bucket} --yes")
        self.node.cli("migrate status --wait")
        self.expect(bucket, "object", body)
        assert len(self.record("list_object_versions", Bucket=bucket)["Versions"]) == 2

    def targets(self, bucket):
        self.s3.create_bucket(Bucket=bucket)
        self.site.replicate(self.node, bucket)
        self.node.cli(f"notification add {bucket} hook --event s3:ObjectCreated:*")
        self.record("get_bucket_replication", Bucket=bucket)
        self.record("get_bucket_notification_configuration", Bucket=bucket)

    def read_changes(self, node):
        """Omits null fields, because a later release may add fields for which earlier changes have no value."""
        changes = node.request(f"/{self.prefix}-history?cairn-changes=")["changes"]
        return [{name: value for name, value in change.items() if value is not None} for change in changes]

    def export(self, node):
        tables = tomllib.loads(node.cli("export"))
        return {(kind, name): value for kind in tables for name, value in tables[kind].items() if name.startswith(self.prefix)}

    def check(self, node):
        for service, key, operation, arguments, expected in self.reads:
            found = call(node.client(service, key), operation, arguments)
            assert found == expected, f"{operation} {arguments} returned\n{expected}\nand now returns\n{found}"
        exported, expected_export = self.export(node), dict(self.exported)
        if node.program == self.site.remote.program != self.program:
            # The earlier release exports the grants of the later one as inline policies. The reads above have checked their effect.
            for kind in "groups", "roles":
                del exported[kind, f"{self.prefix}-identities"], expected_export[kind, f"{self.prefix}-identities"]
        for found, expected in (self.read_changes(node), self.changes), (exported, expected_export):
            assert found == expected, f"{expected}\nhas become\n{found}"
        url, body = self.presigned
        assert HTTP.open(url).read() == body

    def check_delivery(self):
        bucket, name = f"{self.prefix}-targets", os.urandom(8).hex()
        body, _ = self.put(bucket, name)
        wait_until(f"the webhook has an event of {bucket}", lambda: name in self.site.notified)

        def is_replicated():
            with contextlib.suppress(ClientError):
                return self.site.remote.client().get_object(Bucket=bucket, Key=name)["Body"].read() == body

        wait_until(f"{bucket} is replicated", is_replicated)
