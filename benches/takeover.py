#!/usr/bin/env python3
"""Measures a takeover of four MinIO drives: the time to the first GET, and the copy against `cairn migrate` from the running MinIO."""

import argparse
import contextlib
import http.client
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from idle import KEY, START_SECONDS_MAX, Client, free_port

DRIVES = "drive-{1...4}"
ENV = {
    "PATH": os.environ["PATH"],
    "MINIO_CI_CD": "on",
    "CAIRN_CONSOLE": "off",
    "CAIRN_IMPORT_RESERVE_PERCENT": "0",
    **dict.fromkeys(["MINIO_ROOT_USER", "AWS_ACCESS_KEY_ID", "CAIRN_TARGET_USER"], KEY[0]),
    **dict.fromkeys(["MINIO_ROOT_PASSWORD", "AWS_SECRET_ACCESS_KEY", "CAIRN_TARGET_SECRET"], KEY[1]),
}


@contextlib.contextmanager
def server(home, command, path="/"):
    """Yields the server's port once a GET of the path has succeeded."""
    port = free_port()
    deadline = time.monotonic() + START_SECONDS_MAX
    command = [*command, "--address", f"127.0.0.1:{port}"]
    with open(home / "log", "a") as log, subprocess.Popen(command, cwd=home, env={**ENV, "HOME": home}, stdout=log, stderr=log) as process:
        try:
            while True:
                with contextlib.suppress(OSError, http.client.HTTPException, AssertionError):
                    Client("127.0.0.1", KEY, port=port).request("GET", path)
                    break
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{command[0]} did not start:\n{(home / 'log').read_text()}")
                time.sleep(0.005)
            yield port
        finally:
            process.kill()


def measure(args, home, objects, size):
    def cairn(port, command):
        return json.loads(subprocess.check_output([args.cairn, *command.split(), "--json", "--endpoint", f"http://127.0.0.1:{port}"], env=ENV))

    def remove_store():
        for directory in [*home.glob("drive-*/.cairn"), *home.glob("new")]:
            shutil.rmtree(directory)
        os.sync()

    minio = [args.minio, "server", DRIVES]
    with server(home, minio) as port:
        client = Client("127.0.0.1", KEY, port=port)
        client.request("PUT", "/bucket")
        client.request("PUT", "/bucket/~last", b"x")
        cairn(port, f"bench put --bucket bucket --objects {objects} --size {size} --duration 30m --keep")
    rounds = []
    for _ in range(args.rounds):
        remove_store()
        started = time.monotonic()
        with server(home, [args.cairn, "server", DRIVES], "/bucket/~last") as port:
            first_get = time.monotonic() - started
            assert cairn(port, "migrate status --wait")[0]["equal"] == objects + 1
            takeover = time.monotonic() - started
        remove_store()
        with server(home, minio) as source, server(home, [args.cairn, "server", f"new/{DRIVES}", "--state", "new/state"]) as port:
            cairn(port, f"target add old s3 http://127.0.0.1:{source}")
            started = time.monotonic()
            assert cairn(port, "migrate start old --yes --wait")[0]["equal"] == objects + 1
            rounds.append((first_get, takeover, time.monotonic() - started))
    return map(statistics.median, zip(*rounds))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("cairn", type=os.path.abspath, help="path of the cairn program")
    parser.add_argument("--minio", default="minio", help="name or absolute path of the minio program")
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds, whose median is reported")
    args = parser.parse_args()
    for objects, size in [(1000, "4KiB"), (50_000, "4KiB"), (64, "16MiB")]:
        with tempfile.TemporaryDirectory() as home:
            first_get, takeover, migration = measure(args, Path(home), objects, size)
        print(f"{objects} x {size}: first GET {first_get:.2f} s, takeover {takeover:.1f} s, from the running MinIO {migration:.1f} s", flush=True)


if __name__ == "__main__":
    main()
