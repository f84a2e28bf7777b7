"""Fills a real filesystem, deletes three objects of every four, and fills it again. Nine tenths of the deleted objects must fit.

The script needs root, and runs in private mount and PID namespaces.
"""

import argparse
import itertools
import json
import os
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from botocore.exceptions import ClientError, ConnectionClosedError
from filesystems import MKFS, Filesystem, enter_namespaces
from nodes import Node, report, run, start, wait_until

HOME = Path("/run")
BODY = random.randbytes(4 << 20)


def body(key):
    return key.encode() + BODY


def fill(node, numbers, refusals=(507,)):
    """Returns the keys that four clients have stored before they were refused with one of these statuses."""

    def write(_):
        keys = []
        for key in map(str, numbers):
            try:
                node.client().put_object(Bucket="space", Key=key, Body=body(key))
            except ConnectionClosedError:
                return keys
            except ClientError as error:
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] in refusals, error
                return keys
            keys.append(key)

    with ThreadPoolExecutor(4) as pool:
        return sorted(itertools.chain(*pool.map(write, range(4))), key=int)


def preallocate(drive):
    """Stores each segment as release 0.2.0 did."""
    for segment in drive.glob("chunks/*.segment"):
        contents = segment.read_bytes()
        with segment.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, len(contents))
            file.write(contents)
        run("sync", "--file-system", segment)


# Cairn sees the quota of its own subvolume, and not that of a group above it.
QUOTAS = {
    "quota": ["quota enable", "quota rescan -w", "qgroup limit 500M"],
    "hidden-quota": ["quota enable", "qgroup create 1/1", "qgroup assign 0/5 1/1", "quota rescan -w", "qgroup limit 500M 1/1"],
}


def check(program, kind, variant):
    home = HOME / variant
    home.mkdir()
    with Filesystem(kind, home / "disk", 1 << 30), Node(program, home / "state", [home / "disk"], home / "node.log") as node:
        (home / "disk/@eaDir").mkdir()
        for command in QUOTAS.get(variant, []):
            run("btrfs", *command.split(), home / "disk")
        start(node)
        assert node.cli("status", codes=(0, 3)).count("cannot reserve space") == (kind == "btrfs"), node.cli("status")
        node.client().create_bucket(Bucket="space")
        if variant == "quota":
            assert json.loads(node.cli("status --json", codes=(0, 3)))["drives"][0]["available_bytes"] < 500 << 20
        numbers = itertools.count()
        keys = fill(node, numbers)
        assert "full" in node.cli("status", codes=(0, 3)).lower()
        if variant == "preallocated":
            node.stop()
            preallocate(home / "disk")
            start(node)
        kept = keys[::4]
        deleted = [key for key in keys if key not in kept]
        for key in deleted:
            node.client().delete_object(Bucket="space", Key=key)
        report(f"{kind}: deleted {len(deleted)} of {len(keys)} objects")
        again = []

        def fits():
            key = random.choice(kept)
            assert node.client().get_object(Bucket="space", Key=key)["Body"].read() == body(key)
            # A write gets 503 while deleted data is about to be freed.
            again.extend(fill(node, numbers, refusals=(503, 507)))
            return len(again) >= 0.9 * len(deleted) > 50

        try:
            wait_until("the deleted space is back", fits)
        finally:
            report(f"{kind}: {len(again)} fit again\n{node.log.read_text()[-1500:]}")
        node.process.kill()
        node.process.wait()
        start(node)
        for key in kept + again:
            assert node.client().get_object(Bucket="space", Key=key)["Body"].read() == body(key)
        node.cli("audit --physical")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("filesystem", choices=MKFS)
    options = parser.parse_args()
    enter_namespaces(HOME)
    for variant in ["plain", "preallocated", *QUOTAS] if options.filesystem == "btrfs" else ["plain"]:
        check(options.program, options.filesystem, variant)
    report("all checks passed")


if __name__ == "__main__":
    main()
