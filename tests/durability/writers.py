"""Clients that each repeat one kind of write in a bucket of their own, and remember what was acknowledged."""

import hashlib
import os
import random
import threading
from unittest.mock import ANY

# The threads must not consume the seeded sequence, which selects the faults.
RANDOM = random.Random()


def digest(body):
    return hashlib.sha256(body).hexdigest()[:16]


class Writer:
    """A subclass defines `step`, which calls `change`. `observe` reads the state back from a server."""

    def __init__(self, endpoint, prefix):
        self.endpoint, self.s3 = endpoint, endpoint.client()
        self.bucket = f"{prefix}-{type(self).__name__.lower()}"
        self.acknowledged = {}
        # The state if the request without a response has taken effect.
        self.attempted = {}
        self.steps = 0
        self.s3.create_bucket(Bucket=self.bucket)

    def change(self, changes, request, **arguments):
        """Sends a request that must make all of these changes or none. A value of None is a deletion."""
        self.attempted = {name: value for name, value in (self.acknowledged | changes).items() if value is not None}
        response = request(**arguments)
        self.acknowledged = self.attempted
        return response

    def put(self, key, size):
        body = os.urandom(size)
        self.change({key: digest(body)}, self.s3.put_object, Bucket=self.bucket, Key=key, Body=body)

    def read(self, s3, key, **arguments):
        return digest(s3.get_object(Bucket=self.bucket, Key=key, **arguments)["Body"].read())

    def observe(self, endpoint):
        s3 = endpoint.client()
        return {entry["Key"]: self.read(s3, entry["Key"]) for entry in s3.list_objects_v2(Bucket=self.bucket).get("Contents", [])}

    def check(self, endpoint):
        found = self.observe(endpoint)
        assert found in (self.acknowledged, self.attempted), f"{self.bucket} has {found}, but {self.acknowledged} was acknowledged"
        self.acknowledged = self.attempted = found


class Inline(Writer):
    def step(self):
        self.put(str(self.steps % 12), RANDOM.choice([0, 100, 4000, 60_000]))


class Packed(Writer):
    def step(self):
        self.put(str(self.steps % 6), RANDOM.randrange(70_000, 500_000))


class Large(Writer):
    def step(self):
        # Some objects have more than one extent.
        self.put(str(self.steps % 2), 17 << 20 if self.steps % 8 == 1 else 1_500_000)


class Copy(Writer):
    def step(self):
        self.put("source", 100_000)
        key = str(self.steps % 3)
        changes = {key: self.acknowledged["source"]}
        self.change(changes, self.s3.copy_object, Bucket=self.bucket, Key=key, CopySource=f"{self.bucket}/source")


class Delete(Writer):
    def step(self):
        key = str(self.steps % 3)
        if key in self.acknowledged:
            self.change({key: None}, self.s3.delete_object, Bucket=self.bucket, Key=key)
        else:
            self.put(key, 80_000)


class Rename(Writer):
    def step(self):
        self.put("source", 1000)
        changes = {"source": None, "target": self.acknowledged["source"]}
        self.change(changes, self.s3.rename_object, Bucket=self.bucket, Key="target", RenameSource="source")


class Commit(Writer):
    def step(self):
        texts = {key: os.urandom(RANDOM.choice([10, 50_000])).hex() for key in "abc"}
        members = [{"op": "put", "key": key, "text": text} for key, text in texts.items()]
        changes = {key: digest(text.encode()) for key, text in texts.items()}
        self.change(changes, self.endpoint.request, target=f"/{self.bucket}?cairn-commit=", document={"members": members})


class Multipart(Writer):
    """Each step is one request, so an upload continues after a restart with the parts from before it."""

    def step(self):
        state, target = self.acknowledged, {"Bucket": self.bucket, "Key": "object"}
        if "upload" not in state:
            self.parts = {1: os.urandom(5 << 20), 2: os.urandom(1000)}
            created = self.change({"upload": ANY}, self.s3.create_multipart_upload, **target)
            self.acknowledged["upload"] = created["UploadId"]
            return
        target["UploadId"] = state["upload"]
        for number, body in self.parts.items():
            if number not in state:
                etag = f'"{hashlib.md5(body).hexdigest()}"'
                self.change({number: etag}, self.s3.upload_part, PartNumber=number, Body=body, **target)
                return
        parts = [{"PartNumber": number, "ETag": state[number]} for number in self.parts]
        changes = {"upload": None, 1: None, 2: None, "object": digest(b"".join(self.parts.values()))}
        self.change(changes, self.s3.complete_multipart_upload, MultipartUpload={"Parts": parts}, **target)

    def observe(self, endpoint):
        s3, found = endpoint.client(), super().observe(endpoint)
        for upload in s3.list_multipart_uploads(Bucket=self.bucket).get("Uploads", []):
            parts = s3.list_parts(Bucket=self.bucket, Key="object", UploadId=upload["UploadId"]).get("Parts", [])
            found |= {"upload": upload["UploadId"]} | {part["PartNumber"]: part["ETag"] for part in parts}
        return found


class Versions(Writer):
    """The state maps the digest of each version to its id."""

    def __init__(self, endpoint, prefix):
        super().__init__(endpoint, prefix)
        self.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})

    def step(self):
        target = {"Bucket": self.bucket, "Key": "object"}
        if len(self.acknowledged) >= 8:
            content, version = RANDOM.choice(list(self.acknowledged.items()))
            self.change({content: None}, self.s3.delete_object, VersionId=version, **target)
        body = os.urandom(RANDOM.choice([100, 90_000]))
        stored = self.change({digest(body): ANY}, self.s3.put_object, Body=body, **target)
        self.acknowledged[digest(body)] = stored["VersionId"]

    def observe(self, endpoint):
        s3 = endpoint.client()
        ids = [version["VersionId"] for version in s3.list_object_versions(Bucket=self.bucket).get("Versions", [])]
        found = {self.read(s3, "object", VersionId=version): version for version in ids}
        assert len(found) == len(ids), f"a write to {self.bucket} has created two versions"
        return found


class Configuration(Writer):
    def __init__(self, endpoint, prefix):
        super().__init__(endpoint, prefix)
        self.step()

    def step(self):
        tags = [{"Key": "value", "Value": os.urandom(8).hex()}]
        self.change({"tags": tags}, self.s3.put_bucket_tagging, Bucket=self.bucket, Tagging={"TagSet": tags})

    def observe(self, endpoint):
        return {"tags": endpoint.client().get_bucket_tagging(Bucket=self.bucket)["TagSet"]}


class Users(Writer):
    def step(self):
        iam, name = self.endpoint.client("iam"), f"{self.bucket}-{self.steps % 5}"
        if name in self.acknowledged:
            self.change({name: None}, iam.delete_user, UserName=name)
        else:
            self.change({name: True}, iam.create_user, UserName=name)

    def observe(self, endpoint):
        users = endpoint.client("iam").list_users()["Users"]
        return {user["UserName"]: True for user in users if user["UserName"].startswith(self.bucket)}


KINDS = Writer.__subclasses__()


class Load:
    """Within its context, runs each writer in a thread until its first error. Between steps it pauses, and can read back."""

    def __init__(self, writers, pause_seconds=0, read_back=False):
        self.writers, self.pause_seconds, self.read_back = writers, pause_seconds, read_back
        self.errors = []
        self.stopping = threading.Event()
        self.threads = [threading.Thread(target=self.repeat, args=[writer]) for writer in writers]

    def repeat(self, writer):
        try:
            while not self.stopping.wait(RANDOM.uniform(0, 2 * self.pause_seconds)):
                writer.step()
                writer.steps += 1
                if self.read_back and writer.steps % 3 == 0:
                    writer.check(writer.endpoint)
        except Exception as error:
            self.errors.append(error)

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        for thread in self.threads:
            thread.join()
