"""restic, a container registry and an Iceberg writer, with their default settings, and a record of what each has stored."""

import gzip
import hashlib
import json
import os
import random
import re
import shutil
import subprocess
import threading
import time
import traceback
import urllib.error
import urllib.request

import pyarrow
import pyarrow.compute
from nodes import HTTP, TIMEOUT_SECONDS, Endpoint, report, wait_until
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.expressions import In

RECENT_ITEMS = 4
PAUSE_SECONDS = 0.5


def digest(data):
    return hashlib.sha256(data).hexdigest()


class Application:
    """Within its context, stores numbered items (snapshots, images or batches of rows) in a thread, and deletes old ones.

    Each item is read and compared before it is deleted. Items whose number is a power of two are never deleted, so that the
    final verification reads data of every age. A failed operation may or may not have taken effect.
    """

    def __init__(self, home, endpoint, admin, seed):
        self.name = self.bucket = type(self).__name__.lower()
        self.home, self.log, self.endpoint = home / self.name, home / f"{self.name}.log", endpoint
        self.home.mkdir()
        self.random = random.Random(f"{seed} {self.name}")
        admin(f"bucket add {self.bucket}")
        exports = admin(f"user add {self.name} --bucket {self.bucket} --access read-write")
        variables = {name: re.search(f"{name}='(.*)'", exports)[1] for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]}
        self.key = tuple(variables.values())
        self.env = {"PATH": os.environ["PATH"], "HOME": self.home, "AWS_DEFAULT_REGION": "us-east-1", **variables}
        # The fingerprints of the items that may exist, the items that must exist, and those that may be partly deleted.
        self.fingerprints, self.required, self.deleting = {}, set(), set()
        self.last_begun = self.last_stored = self.stored = self.deleted = self.failures = self.longest_step = 0
        self.command = self.error = None
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.work)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        while self.thread.is_alive():
            if self.command:
                self.command.kill()
            self.thread.join(1)

    def finish(self):
        """Waits for the end of the current step."""
        self.stopping.set()
        wait_until(f"{self.name} has stopped", lambda: not self.thread.is_alive())
        self.raise_error()

    def raise_error(self):
        if self.error:
            raise RuntimeError(f"{self.name} has failed; see {self.log}") from self.error

    def run(self, *command):
        self.command = subprocess.Popen(command, cwd=self.home, env=self.env, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        output, errors = self.command.communicate(timeout=TIMEOUT_SECONDS)
        if self.command.returncode:
            raise ChildProcessError(f"{' '.join(command[:2])}: {errors.strip()}")
        return output

    def content(self):
        """Most items are small. A few need several extents, and the registry uploads those in several parts."""
        return self.random.randbytes(self.random.randrange(1000, 400_000) + (self.random.random() < 0.04) * 17_000_000)

    def work(self):
        progressed = time.monotonic()
        try:
            self.create()
            while not self.stopping.wait(PAUSE_SECONDS):
                has_succeeded = self.try_step()
                self.longest_step = max(self.longest_step, time.monotonic() - progressed)
                assert self.longest_step < TIMEOUT_SECONDS, f"no progress for {TIMEOUT_SECONDS} seconds"
                if has_succeeded:
                    progressed = time.monotonic()
        except Exception as error:
            self.error = error

    def try_step(self):
        try:
            self.store_next()
            if self.deleting or len(self.expirable(self.required)) >= 2 * RECENT_ITEMS:
                self.expire()
        except (AssertionError, subprocess.TimeoutExpired):
            raise
        except Exception as error:
            self.failures += 1
            report(f"    {self.name} reports {type(error).__name__}: {' '.join(str(error).split())[:200]}")
            with self.log.open("a") as log:
                print(time.strftime("== %FT%TZ", time.gmtime()), traceback.format_exc(), file=log)
            return False
        return True

    def store_next(self):
        self.last_begun = number = self.last_begun + 1
        self.fingerprints[number] = self.prepare(number)
        self.store(number)
        self.required.add(number)
        self.last_stored = number
        self.stored += 1

    def expirable(self, numbers):
        return sorted(number for number in numbers if number.bit_count() > 1)

    def expire(self):
        old = self.expirable(self.checked_listing())[:-RECENT_ITEMS]
        self.compare(old)
        self.required.difference_update(old)
        self.deleting.update(old)
        if old:
            self.delete(old)
        for number in old:
            del self.fingerprints[number]
        self.deleted += len(old)
        self.collect_garbage()
        self.deleting.clear()

    def checked_listing(self):
        present = self.listing()
        assert self.required <= present, f"{self.name} has lost the items {self.required - present}"
        assert present <= set(self.fingerprints), f"{self.name} has the deleted items {present - set(self.fingerprints)}"
        return present

    def compare(self, numbers):
        for number in set(numbers) - self.deleting:
            assert self.read(number) == self.fingerprints[number], f"item {number} of {self.name} differs from what was stored"

    def verify(self):
        """Reads everything from `self.endpoint`, and returns the numbers of the items."""
        present = self.checked_listing()
        self.compare(present)
        return present


class Restic(Application):
    """An item is a snapshot of a directory in which one file has changed."""

    def restic(self, line):
        return self.run("restic", *line.split(), "--repo", f"s3:{self.endpoint.url}/{self.bucket}")

    def fingerprint(self, directory):
        return {path.name: digest(path.read_bytes()) for path in (self.home / directory).iterdir()}

    def create(self):
        self.env["RESTIC_PASSWORD"] = "test"
        (self.home / "documents").mkdir()
        self.restic("init")
        self.failures_at_unlock = 0

    def prepare(self, number):
        (self.home / "documents" / str(self.random.randrange(6))).write_bytes(self.content())
        return self.fingerprint("documents")

    def store(self, number):
        # A command that has failed may have left its lock.
        if self.failures > self.failures_at_unlock:
            self.restic("unlock")
            self.failures_at_unlock = self.failures
        self.restic(f"backup documents --tag {number}")

    def listing(self):
        self.snapshots = {int(snapshot["tags"][0]): snapshot["id"] for snapshot in json.loads(self.restic("snapshots --json --no-lock"))}
        return set(self.snapshots)

    def read(self, number):
        self.restic(f"restore {self.snapshots[number]} --target restored --delete --no-lock --no-cache")
        return self.fingerprint("restored/documents")

    def delete(self, numbers):
        self.restic(f"forget {' '.join(self.snapshots[number] for number in numbers)}")

    def collect_garbage(self):
        self.restic("prune")

    def verify(self):
        # A standby refuses writes, and thus locks.
        self.restic("check --read-data --no-lock")
        return super().verify()


class Registry(Application):
    """An item is an image with a layer of its own, and one that all images share. See docs/how-to/applications.md."""

    server = None

    def __exit__(self, *_):
        super().__exit__()
        self.stop_server()

    def start_server(self):
        s3 = {"regionendpoint": self.endpoint.url, "forcepathstyle": True, "region": "us-east-1", "bucket": self.bucket}
        settings = {"version": "0.1", "http": {"addr": self.front.address}, "storage": {"s3": s3, "delete": {"enabled": True}}}
        (self.home / "registry.yml").write_text(json.dumps(settings))
        # The registry logs each request, and each test for an absent blob as an error, so only its last run is kept.
        with self.log.with_name("registry-server.log").open("w") as log:
            self.server = subprocess.Popen(["docker-registry", "serve", "registry.yml"], cwd=self.home, env=self.env, stdout=log, stderr=log)
        wait_until("the registry listens", self.is_listening)

    def is_listening(self):
        assert self.server.poll() is None, "the registry has exited"
        try:
            return self.get("") is not None
        except OSError:
            return False

    def stop_server(self):
        if self.server:
            self.server.kill()
            self.server.wait()

    def get(self, path):
        """Returns a document of the registry's API, or None if there is none."""
        request = urllib.request.Request(f"{self.front.url}/v2/{path}", headers={"Accept": "application/vnd.oci.image.manifest.v1+json"})
        try:
            with HTTP.open(request, timeout=TIMEOUT_SECONDS) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise

    def image(self, number):
        return f"docker://{self.front.address}/app:{number}"

    def write_layer(self, name):
        layer = gzip.compress(self.content(), compresslevel=0)
        (self.home / name).write_bytes(layer)
        return digest(layer)

    def create(self):
        self.front = Endpoint()
        self.base = self.write_layer("base.gz")
        self.start_server()

    def prepare(self, number):
        return [self.base, self.write_layer("top.gz")]

    def store(self, number):
        self.run("skopeo", "copy", "--dest-tls-verify=false", "tarball:base.gz:top.gz", self.image(number))

    def listing(self):
        # An interrupted push or deletion can leave a tag without a manifest.
        return {int(tag) for tag in self.get("app/tags/list")["tags"] if self.get(f"app/manifests/{tag}")}

    def read(self, number):
        pulled = self.home / "pulled"
        self.run("skopeo", "copy", "--src-tls-verify=false", self.image(number), f"dir:{pulled}")
        layers = json.loads((pulled / "manifest.json").read_text())["layers"]
        digests = [digest((pulled / layer["digest"].removeprefix("sha256:")).read_bytes()) for layer in layers]
        shutil.rmtree(pulled)
        return digests

    def delete(self, numbers):
        for number in numbers:
            self.run("skopeo", "delete", "--tls-verify=false", self.image(number))

    def collect_garbage(self):
        self.stop_server()
        try:
            self.run("docker-registry", "garbage-collect", "registry.yml")
        finally:
            self.start_server()

    def verify(self):
        self.stop_server()
        self.start_server()
        return super().verify()


class Iceberg(Application):
    """An item is a batch of rows in one table."""

    SCHEMA = pyarrow.schema({"batch": pyarrow.int64(), "offset": pyarrow.int64(), "data": pyarrow.binary()})

    def catalog(self):
        return RestCatalog("lake", uri=f"{self.endpoint.url}/_iceberg", warehouse=self.bucket, credential=":".join(self.key))

    def load_table(self):
        """Logs in again, like a periodic job. A switch of sites invalidates the temporary credentials."""
        self.table = self.catalog().load_table("db.rows")
        return self.table

    def fingerprint(self, rows):
        return digest(b"".join(rows.sort_by("offset")["data"].to_pylist()))

    def create(self):
        self.catalog().create_namespace("db")
        self.catalog().create_table("db.rows", self.SCHEMA)

    def prepare(self, number):
        data = self.content()
        rows = [{"batch": number, "offset": offset, "data": data[offset : offset + 1000]} for offset in range(0, len(data), 1000)]
        self.rows = pyarrow.Table.from_pylist(rows, self.SCHEMA)
        return self.fingerprint(self.rows)

    def store(self, number):
        self.load_table().append(self.rows)

    def listing(self):
        self.rows = self.load_table().scan().to_arrow()
        return set(self.rows["batch"].to_pylist())

    def read(self, number):
        return self.fingerprint(self.rows.filter(pyarrow.compute.field("batch") == number))

    def delete(self, numbers):
        self.table.delete(In("batch", numbers))

    def collect_garbage(self):
        """Expires the earlier snapshots. PyIceberg leaves their files, so this also does the work of Spark's `remove_orphan_files`."""
        current = self.table.current_snapshot()
        earlier = [snapshot.snapshot_id for snapshot in self.table.snapshots() if snapshot != current]
        self.table.maintenance.expire_snapshots().by_ids(earlier).commit()
        table = self.load_table()
        used = {table.metadata_location, current.manifest_list, *(entry.metadata_file for entry in table.metadata.metadata_log)}
        for manifest in current.manifests(table.io):
            used |= {manifest.manifest_path, *(entry.data_file.file_path for entry in manifest.fetch_manifest_entry(table.io))}
        s3, root = self.endpoint.client(key=self.key), f"s3://{self.bucket}/"
        for file in s3.list_objects_v2(Bucket=self.bucket, Prefix=f"{table.location().removeprefix(root)}/")["Contents"]:
            if root + file["Key"] not in used:
                s3.delete_object(Bucket=self.bucket, Key=file["Key"])
