"""The rate of a rebuild beside four clients, with and without automatic throttling, on one server and on four nodes.

    target/tmp/clients/venv/bin/python -B benches/rebuild_share.py target/release/cairn [GIB]
"""

import contextlib
import os
import random
import shutil
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "tests/durability"))
from nodes import Node, configure_cluster, start, wait_until

PROGRAM = os.path.abspath(sys.argv[1])
OBJECTS = 64 * int(sys.argv[2] if len(sys.argv) > 2 else 4)
BODY = random.randbytes(2_000_000)


def client(s3, key, stop):
    """Writes and reads an object of 0.5 KB to 2 MB, and sleeps for 100 ms. Returns the latencies."""
    latencies = []
    while not stop.wait(0.1):
        started = time.monotonic()
        s3.put_object(Bucket="kept", Key=key, Body=BODY[: int(500 * 4000 ** random.random())])
        written = time.monotonic()
        s3.get_object(Bucket="kept", Key=key)["Body"].read()
        latencies += [written - started, time.monotonic() - written]
    return latencies


def rebuild(nodes, automatic):
    """Replaces the first drive of the last node."""
    first, last = nodes[0], nodes[-1]
    status = lambda: first.request("/.cairn/v1/status")
    first.cli("repair pause")
    first.cli(f"repair throttle --automatic {automatic}")
    path = last.drives[0]
    old = next(drive for drive in status()["drives"] if drive["path"] == str(path) and drive["state"] == "active")
    last.stop()
    shutil.rmtree(path)
    path.mkdir()
    start(last)
    last.cli(f"drive replace {old['id']} {path}")
    before = status()["repair"]["bytes_rebuilt"]
    stop = threading.Event()
    with ThreadPoolExecutor(4) as pool:
        clients = [pool.submit(client, nodes[number % len(nodes)].client(), f"client-{number}", stop) for number in range(4)]
        try:
            first.cli("repair resume")
            wait_until("the rebuild begins", lambda: status()["repair"]["bytes_rebuilt"] > before)
            started, before = time.monotonic(), status()["repair"]["bytes_rebuilt"]
            wait_until("the drive is rebuilt", lambda: all(it["id"] != old["id"] or not it["chunks"] for it in status()["drives"]))
            rate = (status()["repair"]["bytes_rebuilt"] - before) / (time.monotonic() - started) / 2**20
        finally:
            stop.set()
    latencies = sorted(latency for done in clients for latency in done.result())
    print(f"  throttle {automatic:3}: {rate:4.0f} MiB/s; p99 of {len(latencies)} requests: {latencies[len(latencies) * 99 // 100]:.3f} s", flush=True)
    wait_until("all is redundant", lambda: status()["fully_redundant"])
    return rate


for node_count, drive_count in [(1, 6), (4, 3)]:
    with tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as stack:
        nodes = []
        for number in range(node_count):
            drives = [Path(home, f"disk-{number}-{drive}") for drive in range(drive_count)]
            for drive in drives:
                drive.mkdir()
            nodes.append(stack.enter_context(Node(PROGRAM, Path(home, f"state-{number}"), drives, Path(home, f"{number}.log"))))
            nodes[-1].env |= {"CAIRN_MEMORY": "4GiB", "CAIRN_BACKUP_INTERVAL_SECONDS": "10"}
        if node_count > 1:
            configure_cluster(nodes)
        start(*nodes)
        nodes[0].cli(f"bench put --size 16MiB --concurrency 4 --objects {OBJECTS} --bucket kept --keep")
        rates = [rebuild(nodes, automatic) for automatic in ["on", "off"] * 2]
        print(f"{node_count} x {drive_count} drives: {sum(rates[::2]) / sum(rates[1::2]):.0%} of the unthrottled rate", flush=True)
