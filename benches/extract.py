"""Measures `cairn extract` and the console's search on a server with a million objects of 10 KiB, and a backup of them.

    target/tmp/clients/venv/bin/python -B benches/extract.py target/release/cairn [OBJECTS]

It needs 30 GiB in TMPDIR. `aws s3 sync` would take an hour for those objects, so the comparison uses a second bucket in the same
backup. The time of each extraction includes restoring the metadata of both.
"""

import http.cookiejar
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "tests/durability"))
from nodes import ROOT_KEY, Node, report, start

PROGRAM = os.path.abspath(sys.argv[1])
OBJECTS = int(sys.argv[2]) if len(sys.argv) > 2 else 1_000_000
AWS_VARIABLES = {"AWS_ACCESS_KEY_ID": ROOT_KEY[0], "AWS_SECRET_ACCESS_KEY": ROOT_KEY[1]}
MIB = 2**20


def measure(*command):
    """Returns the seconds, the peak memory in MiB, and the output of a command."""
    started = time.monotonic()
    with subprocess.Popen(command, env=AWS_VARIABLES, stdout=subprocess.PIPE, text=True) as process:
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, command
    return time.monotonic() - started, usage.ru_maxrss / 1024, output


def upload(node, bucket, size, count):
    options = f"--bucket {bucket} --size {size} --objects {count} --concurrency 64 --duration 1h --keep --quiet --sign-body=false"
    measure(PROGRAM, "bench", "put", "--endpoint", node.url, *options.split())


def extract(home, path):
    source = ["--from", home / "backup", "--key-file", home / "backup.key"]
    seconds, memory, output = measure(PROGRAM, "extract", path, *source, "--output", home / "files", "--json")
    summary = json.loads(output.splitlines()[-1])
    read = f"{summary['metadata_bytes_read'] / MIB:.0f} MiB of metadata and {summary['data_bytes_read']:,} bytes of data"
    report(f"extract: {summary['written']:,} files in {seconds:.1f} s with {memory:.0f} MiB of memory, reading {read}")
    shutil.rmtree(home / "files")


def search(node, text):
    """Requests the steps of a search, as the page's script does."""
    console, _, token = node.json("console")["url"].partition("login?")
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar()))
    browser.addheaders = [("x-cairn-fetch", "user"), ("origin", console.rstrip("/"))]
    browser.open(console + "login-link", token.encode()).close()
    started, first, step = time.monotonic(), None, {"next": f"object-search-step?bucket=many&text={text}"}
    while step["next"] and not first:
        step = json.load(browser.open(console + step["next"]))
        first = step["rows"]
    peak = next(line.split()[1] for line in Path(f"/proc/{node.process.pid}/status").open() if line.startswith("VmHWM"))
    result = "the first results" if first else "a whole scan without a result"
    report(f"search: {result} in {time.monotonic() - started:.2f} s; the server's peak memory is {int(peak) / 1024:.0f} MiB")


def main(home):
    (home / "disk").mkdir()
    with Node(PROGRAM, home / "state", [home / "disk"], home / "node.log") as node:
        node.env["CAIRN_MEMORY"] = "2GiB"
        del node.env["CAIRN_BACKUP_INTERVAL_SECONDS"]
        start(node)
        for bucket, size, count in [("many", "10KiB", OBJECTS), ("mixed", "64KiB", 5000), ("mixed", "16MiB", 64)]:
            upload(node, bucket, size, count)
        node.cli(f"backup enable {home / 'backup'} --key-file {home / 'backup.key'}")
        measure(PROGRAM, "backup", "status", "--wait", "--endpoint", node.url)
        report(f"the backup has {sum(path.stat().st_size for path in home.glob('backup/**/*')) / MIB:,.0f} MiB")

        extract(home, "many/" + node.client().list_objects_v2(Bucket="many", MaxKeys=1)["Contents"][0]["Key"])
        extract(home, "mixed")
        aws = Path(sys.executable).with_name("aws")
        seconds, memory, _ = measure(aws, "s3", "sync", "s3://mixed", home / "files", "--endpoint-url", node.url, "--quiet")
        report(f"aws s3 sync: the same files in {seconds:.1f} s with {memory:.0f} MiB of memory")
        shutil.rmtree(home / "files")
        # Restart, so that the peak memory is that of the search.
        node.stop()
        start(node)
        for text in ["77", "absent"]:
            search(node, text)
    shutil.rmtree(home / "disk")
    extract(home, "many")


with tempfile.TemporaryDirectory() as directory:
    main(Path(directory))
