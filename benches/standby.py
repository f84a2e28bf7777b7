"""A standby 40 ms from its primary: the lag, the cost, the first copy and a failover. Needs rclone.

    target/tmp/clients/venv/bin/python -B benches/standby.py target/release/cairn
"""

import asyncio
import contextlib
import os
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import data_path
from data_path import ROOT_KEY, Endpoint, cairn, run, wait_until

ONE_WAY_SECONDS = 0.020
TURNS = 3
PUTS = "bench put --size 4KiB --concurrency 64 --keep --quiet"


def distant(node):
    """Returns the URL of a proxy that delays everything."""
    proxy = Endpoint()

    async def forward(reader, writer):
        later = asyncio.get_running_loop().call_later
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 20):
                later(ONE_WAY_SECONDS, writer.write, data)
        later(ONE_WAY_SECONDS, writer.close)

    async def connect(reader, writer):
        with contextlib.suppress(ConnectionError):
            upstream = await asyncio.open_connection(*node.address.split(":"), limit=1 << 20)
            await asyncio.gather(forward(reader, upstream[1]), forward(upstream[0], writer))

    async def serve():
        await (await asyncio.start_server(connect, *proxy.address.split(":"))).serve_forever()

    threading.Thread(target=asyncio.run, args=[serve()], daemon=True).start()
    return proxy.url


def timed(work):
    started = time.monotonic()
    work()
    return time.monotonic() - started


def add_standby(a):
    """Returns it, and the seconds of its first copy."""
    b = cairn()
    b.client().delete_bucket(Bucket="bench")
    b.standby(f"follow {a.standby(f'allow {distant(b)} --own-url {distant(a)}')['token']}")
    return b, timed(lambda: wait_until("the first copy ends", lambda: not b.request("/.cairn/v1/standby")["first_copy"]))


def fail_over(a, b):
    b.wait_for_standby()
    a.__exit__()
    seconds = timed(lambda: (b.standby("promote --force --yes"), b.client().put_object(Bucket="bench", Key="first")))
    print(f"failover with {b.request('/.cairn/v1/status')['stored']['objects']} objects: {seconds:.3f} s")
    b.__exit__()


def small_objects():
    alone, a = cairn(), cairn()
    b, _ = add_standby(a)
    rate = round(alone.json(f"{PUTS} --duration 5s")["operations_per_second"] / 2)
    cpu = lambda node: sum(map(int, Path(f"/proc/{node.process.pid}/stat").read_text().split()[13:15]))
    for _ in range(TURNS):
        costs, lags = [], []
        for node in [alone, a]:
            before = cpu(node)
            with ThreadPoolExecutor() as pool:
                load = pool.submit(node.json, f"{PUTS} --duration 15s --rate {rate}")
                while not load.done():
                    lags.append(b.request("/.cairn/v1/standby")["lag_seconds"])
                    time.sleep(0.25)
            b.wait_for_standby()
            costs.append((cpu(node) - before) / load.result()["operations"])
        achieved = load.result()["operations_per_second"]
        print(f"{achieved:.0f} of {rate} PUTs a second: lag below {max(lags) + 1} s, {costs[1] / costs[0]:.2f} times the CPU time")
    a.json(f"{PUTS} --objects {max(1, 200_000 - a.request('/.cairn/v1/status')['stored']['objects'])} --duration 250s")
    fail_over(a, b)
    a = cairn()
    a.json(f"{PUTS} --objects 1000")
    fail_over(a, add_standby(a)[0])


def first_copy():
    a, other = cairn(), cairn()
    data_path.transfer([data_path.url(a, "put", str(number)) for number in range(16)], data_path.random_file(64 << 20))
    remote = lambda url: f":s3,provider=Other,access_key_id={ROOT_KEY[0]},secret_access_key={ROOT_KEY[1]},endpoint='{url}':bench"
    for turn in range(TURNS):
        theirs = timed(lambda: run("rclone", "copy", remote(distant(a)), f"{remote(other.url)}/{turn}"))
        b, ours = add_standby(a)
        print(f"first copy of 1 GiB: {ours:.1f} s, {theirs / ours:.2f} times as fast as rclone")
        b.__exit__()
        a.standby("rm --yes")


if __name__ == "__main__":
    data_path.PROGRAM = os.path.abspath(sys.argv[1])
    for benchmark in [small_objects, first_copy]:
        with contextlib.ExitStack() as data_path.STACK:
            data_path.HOME = Path(data_path.STACK.enter_context(tempfile.TemporaryDirectory()))
            benchmark()
