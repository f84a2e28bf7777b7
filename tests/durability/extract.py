"""`cairn extract` against real backups and drives. Each extracted tree is compared with what was uploaded.

    python tests/durability/extract.py PROGRAM [server|cluster]
"""

import base64
import contextlib
import datetime
import hashlib
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nodes import ROOT_KEY, Node, configure_cluster, report, run, start, wait_until

PROGRAM = os.path.abspath(sys.argv[1])
MIB = 1 << 20
HOSTILE_KEYS = ["../x", "../../y", "/etc/passwd", "a", "a/b", "A", "a//b", "./.", "x" * 700, "é" * 300, "a.cairn-file", ".cairn-extract/z"]


def tree(root):
    """The contents of all files below `root`, by relative path."""
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def fingerprint(*roots):
    def describe(path):
        return path.stat().st_mtime_ns, path.is_file() and hashlib.sha256(path.read_bytes()).digest()

    return {path: describe(path) for root in roots for path in [root, *root.rglob("*")]}


def key_of(path):
    """Reverses the rules of docs/reference/extract.md."""

    def name_of(name):
        name = name.removesuffix(".cairn-file")
        return urllib.parse.unquote(name.removesuffix(".cairn-escaped")) if name.endswith(".cairn-escaped") else name

    return "/".join(map(name_of, path.replace(".cairn-continued/", "").split("/")))


def objects_in(root):
    return {key_of(path): content for path, content in tree(root).items()}


def extract(*arguments, codes=(0,)):
    """Runs without any setting, and returns the events by their type."""
    events = {}
    for line in run(PROGRAM, "extract", *arguments, "--json", env={}, codes=codes).stdout.splitlines():
        event = json.loads(line)
        events.setdefault(event["type"], []).append(event)
    return events


def refusal(*arguments):
    return run(PROGRAM, "extract", *arguments, env={}, codes=(1,)).stderr


def skipped(events):
    return {f"{event['bucket']}/{event['key']}": event["reason"] for event in events.get("skipped", [])}


class Site:
    """A server or a cluster with six drives, and a record of what it has acknowledged."""

    def __init__(self, stack, home, node_count, backup_interval=1):
        self.home, self.objects, self.outputs = home, {}, 0
        self.drives = [home / f"disk-{number}" for number in range(6)]
        self.master_keys = home / "master.keys"
        home.mkdir()
        self.master_keys.touch(0o600)
        self.master_keys.write_text(f"first {base64.b64encode(os.urandom(32)).decode()}\n")
        self.nodes = []
        for number in range(node_count):
            node = Node(PROGRAM, home / f"state-{number}", self.drives[number::node_count], home / f"node-{number}.log")
            node.settings += ["--master-keys", self.master_keys]
            node.env["CAIRN_BACKUP_INTERVAL_SECONDS"] = str(backup_interval)
            self.nodes.append(stack.enter_context(node))
        for drive in self.drives:
            drive.mkdir()
        if node_count > 1:
            configure_cluster(self.nodes)
        start(*self.nodes)
        self.node, self.s3 = self.nodes[0], self.nodes[0].client()

    def put(self, path, body, **options):
        bucket, key = path.split("/", 1)
        self.s3.put_object(Bucket=bucket, Key=key, Body=body, **options)
        self.objects[path] = body

    def put_in_parts(self, path, parts, **options):
        name = dict(zip(["Bucket", "Key"], path.split("/", 1)))
        name["UploadId"] = self.s3.create_multipart_upload(**name, **options)["UploadId"]
        tags = [{"PartNumber": n, "ETag": self.s3.upload_part(**name, PartNumber=n, Body=part)["ETag"]} for n, part in enumerate(parts, 1)]
        self.s3.complete_multipart_upload(**name, MultipartUpload={"Parts": tags})
        self.objects[path] = b"".join(parts)

    def delete(self, path):
        self.s3.delete_object(**dict(zip(["Bucket", "Key"], path.split("/", 1))))
        del self.objects[path]

    def fill(self):
        for bucket in ["plain", "logs", "secret", "versioned", "hostile", "disk-0"]:
            self.s3.create_bucket(Bucket=bucket)
        self.node.cli("bucket compression logs on")
        self.s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda number: self.put(f"plain/many/{number}", random.randbytes(100 * number)), range(150)))
        self.put("plain/many-more", b"not in the folder")
        self.put("plain/report.txt", b"text", ContentType="text/plain", Metadata={"author": "ada"}, Tagging="kind=report")
        self.put("plain/large", random.randbytes(9 * MIB + 1))
        self.put_in_parts("plain/parts", [random.randbytes(5 * MIB + 3), b"end"])
        self.put("logs/app.log", b"".join(b"line %d\n" % number for number in range(600_000)))
        self.put("secret/small", b"hidden", ServerSideEncryption="AES256")
        self.put_in_parts("secret/parts", [random.randbytes(5 * MIB + 7), random.randbytes(70_000)], ServerSideEncryption="AES256")
        for body in [b"first", b"second"]:
            self.put("versioned/notes.txt", body)
        self.put("versioned/gone", b"behind a marker")
        self.delete("versioned/gone")
        for key in HOSTILE_KEYS:
            self.put(f"hostile/{key}", key.encode())

    def below(self, prefix):
        return {path: body for path, body in self.objects.items() if path.startswith(prefix)}

    def output(self):
        self.outputs += 1
        return self.home / "outputs" / str(self.outputs)

    def back_up(self, location, options=""):
        self.node.cli(f"backup enable {location} --key-file {self.home / 'backup.key'} {options}")
        self.node.cli("backup status --wait")
        return ["--from", location, "--key-file", self.home / "backup.key", *options.split()]

    def kill(self):
        for node in self.nodes:
            node.__exit__()


def check_everything(site, source):
    output = site.output()
    events = extract(*source, "--master-keys", site.master_keys, "--output", output)
    assert objects_in(output) == site.objects
    assert events["summary"][0]["written"] == len(site.objects) and not (output / ".cairn-extract").exists()
    assert {event["bucket"] for event in events["renamed"]} == {"hostile"}
    return events


def check_selections(site, source):
    for path, prefix in [("plain/many", "plain/many/"), ("s3://plain/many/", "plain/many/"), ("plain/large", "plain/large")]:
        output = site.output()
        extract(path, *source, "--output", output)
        assert tree(output) == site.below(prefix), path
    listed = extract("plain", *source)["object"]
    assert {f"plain/{it['key']}": it["bytes"] for it in listed} == {path: len(body) for path, body in site.below("plain/").items()}
    assert "had no object or folder" in refusal("plain/man", *source)

    output = site.output()
    extract("plain/report.txt", *source, "--metadata", "--output", output)
    head = site.s3.head_object(Bucket="plain", Key="report.txt")
    assert int((output / "plain/report.txt").stat().st_mtime) == head["LastModified"].timestamp()
    document = json.loads((output / "plain/report.txt.cairn-metadata.json").read_text())
    assert (document["metadata"], document["tags"]) == ({"author": "ada"}, {"kind": "report"})
    assert (document["headers"]["content-type"], document["etag"].strip('"')) == ("text/plain", head["ETag"].strip('"'))

    output = site.output()
    extract("versioned", *source, "--versions", "--output", output)
    files = sorted((re.sub(r"\.cairn-version-[^.]*", "(old)", path), content) for path, content in tree(output).items())
    assert files == [("versioned/gone(old)", b"behind a marker"), ("versioned/notes(old).txt", b"first"), ("versioned/notes.txt", b"second")]


def check_skipped_objects(site, source):
    output = site.output()
    assert skipped(extract(*source, "--output", output, codes=(3,))).keys() == site.below("secret/").keys()
    # A second run adds only what was missing.
    summary = extract(*source, "--master-keys", site.master_keys, "--output", output)["summary"][0]
    assert (summary["written"], summary["present"], objects_in(output)) == (2, len(site.objects) - 2, site.objects)

    output, outside = site.output(), site.output()
    (output / "plain").mkdir(parents=True)
    outside.mkdir()
    (output / "plain/many").symlink_to(outside)
    (output / "plain/large").symlink_to(outside / "large")
    (output / "plain/report.txt").write_text("mine")
    occupied = {*site.below("plain/many/"), "plain/large", "plain/report.txt"}
    assert skipped(extract("plain", *source, "--output", output, codes=(3,))).keys() == occupied
    assert not tree(outside) and (output / "plain/report.txt").read_text() == "mine"
    assert (output / "plain/parts").read_bytes() == site.objects["plain/parts"]


def check_interruption(site, source):
    """The signal is sent when the first renamed file is reported. Most of the data comes after that file."""
    for how in [signal.SIGKILL, signal.SIGTERM]:
        output = site.output()
        command = [PROGRAM, "extract", *source, "--master-keys", site.master_keys, "--output", output, "--json"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            next(line for line in process.stdout if b'"renamed"' in line)
            process.send_signal(how)
            process.stdout.read()
        files = {key_of(path): content for path, content in tree(output).items() if not path.startswith(".cairn-extract/")}
        assert files.items() <= site.objects.items()
        extract(*command[2:-1])
        assert objects_in(output) == site.objects


def check_replaced_working_directory(site, source):
    """Another user of the output directory puts a link in the place of the working directory."""
    output, trap = site.output(), site.output()
    victims = {f"temporary/{name}": b"mine" for name in ["moment.json", *range(300)]}
    (trap / "temporary").mkdir(parents=True)
    for path, content in victims.items():
        (trap / path).write_bytes(content)
    with subprocess.Popen([PROGRAM, "extract", *source, "--output", output], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        process.stdout.readline()
        process.send_signal(signal.SIGSTOP)
        # On a busy machine, the extraction may have finished already.
        with contextlib.suppress(FileNotFoundError):
            (output / ".cairn-extract").rename(output / "moved")
            (output / ".cairn-extract").symlink_to(trap)
        process.send_signal(signal.SIGCONT)
        process.stdout.read()
    assert tree(trap) == victims


def check_damage(site, source):
    copy = shutil.copytree(source[1], site.home / "damaged")
    pack = max(copy.glob("packs/*"), key=lambda path: path.stat().st_size)
    content = bytearray(pack.read_bytes())
    content[len(content) // 2] ^= 1
    pack.write_bytes(content)
    output = site.output()
    lost = skipped(extract("--from", copy, *source[2:], "--master-keys", site.master_keys, "--output", output, codes=(3,)))
    assert lost and objects_in(output) == {path: body for path, body in site.objects.items() if path not in lost}


def check_unreadable_pack(site, source):
    """Opening a link to itself fails with an I/O error, as reading a bad sector does. The retries take 13 seconds."""
    copy = shutil.copytree(source[1], site.home / "unreadable")
    pack = max(copy.glob("packs/*"), key=lambda path: path.stat().st_size)
    pack.unlink()
    pack.symlink_to(pack)
    output = site.output()
    lost = skipped(extract("--from", copy, *source[2:], "--master-keys", site.master_keys, "--output", output, codes=(3,)))
    assert lost and all(f"{pack.name} cannot be read" in reason for reason in lost.values()), lost
    assert objects_in(output) == {path: body for path, body in site.objects.items() if path not in lost}


def check_drives(site):
    assert "Stop its server first" in refusal("--drives", *site.drives)
    site.node.cli("backup status --wait")
    site.kill()
    before = fingerprint(*site.drives)
    for drives in [site.drives[:4], site.drives[2:]]:
        check_everything(site, ["--drives", *drives])
    # What cannot be read may be a drive with a later log.
    (unreadable := site.home / "unreadable-drive").mkdir()
    (unreadable / "drive.json").write_text("damaged")
    extract("logs", "--drives", *site.drives, unreadable, "--output", site.output(), codes=(3,))
    assert "BUCKET/PATH before --drives" in refusal("--drives", *site.drives, "plain/many")
    assert "must not change" in refusal("--drives", *site.drives, "--output", site.home)
    assert "Add more drives" in refusal("--drives", *site.drives[:1])
    assert "must not change" in refusal("--drives", *site.drives, "--output", site.drives[0] / "files")
    assert fingerprint(*site.drives) == before


def check_server(stack, home):
    site = Site(stack, home / "server", 1)
    site.fill()
    source = site.back_up(str(home / "backup"))
    for check in [check_everything, check_selections, check_skipped_objects, check_interruption, check_replaced_working_directory]:
        check(site, source)
        report(check.__name__)
    check_drives(site)
    before = fingerprint(home / "backup")
    check_everything(site, source)
    assert fingerprint(home / "backup") == before
    check_damage(site, source)
    check_unreadable_pack(site, source)

    # A server that stops cleanly leaves its last writes on the drives, although no backup was due.
    other = Site(stack, home / "other", 1, backup_interval=10)
    other.s3.create_bucket(Bucket="brief")
    other.put("brief/last", random.randbytes(MIB))
    other.node.stop()
    extract("--drives", *other.drives[1:5], "--output", output := other.output())
    assert tree(output) == other.objects
    assert "different clusters" in refusal("--drives", *site.drives[:4], other.drives[0])

    # If that copy of the metadata cannot be written, as on a full disk, the log shows that objects are missing.
    start(other.node)
    other.node.cli("backup disable --drives --yes")
    other.put("brief/later", b"only in the log")
    other.node.stop()
    [warning] = extract("--drives", *other.drives[1:5], "--output", other.output(), codes=(3,))["warning"]
    assert "has changes after" in warning["message"], warning


def check_cluster(stack, home):
    """The backup is in S3, and is read at an earlier time too."""
    site, remote = Site(stack, home / "cluster", 3), Site(stack, home / "remote", 1)
    remote.s3.create_bucket(Bucket="backups")
    site.fill()
    for name, text in zip(["access-key", "secret-key"], ROOT_KEY):
        (home / name).write_text(text)
    access = f"--s3-endpoint {remote.node.url} --s3-access-key-file {home / 'access-key'} --s3-secret-key-file {home / 'secret-key'}"
    source = site.back_up("s3://backups/cairn", access)
    check_everything(site, source)

    earlier, time_before = site.below("plain/"), datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(seconds=1)
    wait_until("the next second has begun", lambda: time.time() > time_before.timestamp() + 0.1)
    site.delete("plain/large")
    site.put("plain/report.txt", b"changed")
    customer_key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": os.urandom(32)}
    site.s3.put_object(Bucket="plain", Key="customer", Body=b"only for its owner", **customer_key)
    site.node.cli("backup status --wait")
    output = site.output()
    extract("plain", *source, "--to", time_before.strftime("%FT%TZ"), "--output", output)
    assert tree(output) == earlier
    output = site.output()
    assert "SSE-C" in skipped(extract("plain", *source, "--output", output, codes=(3,)))["plain/customer"]
    assert tree(output) == site.below("plain/")
    site.s3.delete_object(Bucket="plain", Key="customer")

    # Without new restore points, the end of the log can still be read.
    site.node.cli(f"backup enable s3://backups/cairn --key-file {site.home / 'backup.key'} {access} --no-data --yes")
    site.put("plain/late", random.randbytes(MIB))
    site.node.cli("backup status --wait")

    def is_late_object_listed():
        end = site.node.request("/.cairn/v1/backup/contents?target=external")["ranges"][-1]["last"]["index"]
        return "late" in [it["key"] for it in extract("plain", *source, "--to", str(end))["object"]]

    wait_until("the end of the log has the last object", is_late_object_listed)

    check_drives(site)
    list_backup = lambda: remote.s3.list_objects_v2(Bucket="backups")["Contents"]
    before = list_backup()
    extract("logs", *source, "--output", site.output())
    assert list_backup() == before


def main():
    checks = {"server": check_server, "cluster": check_cluster}
    for name in sys.argv[2:] or checks:
        with tempfile.TemporaryDirectory(prefix="cairn-extract-test-") as home, contextlib.ExitStack() as stack:
            checks[name](stack, Path(home))
    report("all checks passed")


if __name__ == "__main__":
    main()
