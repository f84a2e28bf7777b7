#!/usr/bin/env python3
"""Compares Cairn with MinIO in one run: time to the first PUT, idle memory and idle CPU. Needs Linux."""

import argparse
import contextlib
import ctypes
import http.client
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests" / "deploy"))
from s3_client import Client

KEY = ("benchmark", "benchmark-secret")
START_SECONDS_MAX = 60


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def first_put(process, port, log):
    deadline = time.monotonic() + START_SECONDS_MAX
    while True:
        client = Client("127.0.0.1", KEY, port=port)
        with contextlib.closing(client.connection):
            try:
                client.request("PUT", "/bucket")
            except (OSError, http.client.HTTPException, AssertionError) as error:
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{process.args[0]} did not start: {error}\n{log.read_text()}")
            else:
                client.request("PUT", "/bucket/object", b"x" * 1024)
                return
        time.sleep(0.005)


@contextlib.contextmanager
def server(name, args):
    """Starts a server on empty drives. Yields its process id and the milliseconds until it had stored an object."""
    with tempfile.TemporaryDirectory() as home:
        port = free_port()
        address = f"127.0.0.1:{port}"
        drives = [f"{home}/drive-{number}" for number in range(args.drives)]
        env = {"PATH": os.environ["PATH"], "HOME": home, "TMPDIR": home}
        if name == "minio":
            command = [args.minio, "server", *drives, "--address", address, "--console-address", f"127.0.0.1:{free_port()}"]
            env.update(MINIO_ROOT_USER=KEY[0], MINIO_ROOT_PASSWORD=KEY[1], MINIO_UPDATE="off")
            if args.drives > 1:
                # Permits drives on the system disk.
                env.update(MINIO_CI_CD="on")
        elif args.temp:
            command = [args.cairn, "dev", "--temp", "--listen", address, "--root-access-key", KEY[0], "--root-secret-key", KEY[1]]
        else:
            command = [args.cairn, "server", *drives, "--state", f"{home}/state", "--listen", address]
            env.update(CAIRN_ROOT_ACCESS_KEY=KEY[0], CAIRN_ROOT_SECRET_KEY=KEY[1])
        log = Path(home, "log")
        started = time.monotonic()
        with log.open("w") as output, subprocess.Popen(command, env=env, stdout=output, stderr=output) as process:
            try:
                first_put(process, port, log)
                yield process.pid, 1000 * (time.monotonic() - started)
                if process.poll() is not None:
                    sys.exit(f"{name} has exited:\n{log.read_text()}")
            finally:
                process.kill()


def cpu_ms(pid):
    """Includes threads that have ended. The ticks in /proc are too coarse."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return 1000 * time.clock_gettime(clock.value)


def resident_mib(pid):
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("cairn", help="path of the cairn program")
    parser.add_argument("--minio", default="minio", help="path of the minio program")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--temp", action="store_true", help="measure `cairn dev --temp` instead of `cairn server`")
    mode.add_argument("--drives", type=int, default=1, help="number of drives of each server")
    parser.add_argument("--starts", type=int, default=5, help="number of starts, whose median is reported")
    parser.add_argument("--settle", type=float, default=60, help="seconds between the PUT and the idle period")
    parser.add_argument("--seconds", type=float, default=120, help="length of the idle period")
    args = parser.parse_args()

    starts = {"cairn": [], "minio": []}
    for _ in range(args.starts):
        for name, times in starts.items():
            with server(name, args) as (_, milliseconds):
                times.append(milliseconds)
    with server("cairn", args) as (cairn, _), server("minio", args) as (minio, _):
        time.sleep(args.settle)
        before = {pid: cpu_ms(pid) for pid in (cairn, minio)}
        time.sleep(args.seconds)
        cpu = [(cpu_ms(pid) - used) / args.seconds for pid, used in before.items()]
        memory = [resident_mib(pid) for pid in before]

    print(f"{'':28}{'Cairn':>9}{'MinIO':>9}{'ratio':>8}{'target':>8}")
    for label, (ours, theirs), target in [
        ("time to the first PUT, ms", map(statistics.median, starts.values()), 1 / 3),
        ("idle resident memory, MiB", memory, 1 / 2),
        ("idle CPU, ms per second", cpu, 3),
    ]:
        ratio = ours / theirs
        print(f"{label:28}{ours:9.2f}{theirs:9.2f}{ratio:8.2f}{target:8.2f}  {'met' if ratio <= target else 'missed'}")


if __name__ == "__main__":
    main()
