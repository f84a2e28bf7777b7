"""The data path, compared with MinIO, nginx and OpenSSL in alternating turns. Needs those programs, curl and wrk.

    target/tmp/clients/venv/bin/python -B benches/data_path.py reads|cluster-reads|limits|latency|stages|many target/release/cairn

`cluster-reads` compares six processes of each. It moves to a network namespace, because MinIO refuses peers on loopback addresses.
"""

import contextlib
import ctypes
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

sys.path.append(str(Path(__file__).parents[1] / "tests/durability"))
from nodes import ROOT_KEY, ROOT_VARIABLES, Endpoint, Node, configure_cluster, run, start, wait_until

MIB = 1 << 20
TURNS = 5
MINIO_HOST = "192.0.2.1"
CLONE_NEWNET = 0x40000000
SCATTERED_PUTS = """
math.randomseed(os.time())
local body = io.open("/dev/urandom", "rb"):read(256)
function request()
  return wrk.format("PUT", string.format("/bench/%08x%08x", math.random(2^31 - 1), math.random(2^31 - 1)), nil, body)
end
"""


@contextlib.contextmanager
def running(*command, env=None):
    with subprocess.Popen(command, env={**os.environ, **(env or {})}, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
            assert process.poll() is None, f"{command} has ended"
        finally:
            process.terminate()


def directories(count):
    return [Path(tempfile.mkdtemp(dir=HOME)) for _ in range(count)]


def cairn(processes=1, **settings):
    nodes = [STACK.enter_context(Node(PROGRAM, state, directories(6 // processes), state.with_suffix(".log"))) for state in directories(processes)]
    for node in nodes:
        node.env = ROOT_VARIABLES | settings
    if processes > 1:
        configure_cluster(nodes)
    start(*nodes)
    if processes > 1:
        nodes[0].cli("profile set-default 4+2 --yes")
    nodes[0].client().create_bucket(Bucket="bench")
    return nodes[0]


def minio(processes=1):
    server = Endpoint()
    env = {"CI": "true", "MINIO_ROOT_USER": ROOT_KEY[0], "MINIO_ROOT_PASSWORD": ROOT_KEY[1], "MINIO_STORAGE_CLASS_STANDARD": "EC:2"}
    addresses, drives = [server.address], directories(6)
    if processes > 1:
        run("ip", "address", "add", MINIO_HOST, "dev", "lo")
        addresses = [f"{MINIO_HOST}:{9000 + number}" for number in range(processes)]
        server.url, drives = f"http://{addresses[0]}", [f"http://{address}{drive}" for address, drive in zip(addresses, drives)]
    for address in addresses:
        STACK.enter_context(running("minio", "server", "--address", address, *drives, env=env))
    run("curl", "-sf", "--retry", "9", "--retry-all-errors", f"{server.url}/minio/health/cluster")
    server.client().create_bucket(Bucket="bench")
    return server


def url(server, method, key):
    return server.client().generate_presigned_url(f"{method}_object", {"Bucket": "bench", "Key": key})


def random_file(size):
    path = HOME / str(size)
    path.write_bytes(os.urandom(size))
    os.sync()
    return path


def transfer(urls, upload=None):
    """Returns the seconds that curl needs, with up to eight streams."""
    arguments = [part for it in urls for part in [it, "-o", os.devnull, *(["-T", upload] if upload else [])]]
    started = time.monotonic()
    run("curl", "-sSf", *(["-Z", "--parallel-immediate", "--parallel-max", "8"] if len(urls) > 1 else []), *arguments)
    return time.monotonic() - started


def reads(processes=1):
    if processes > 1:
        assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0, "a network namespace needs root"
        run("ip", "link", "set", "lo", "up")
    servers = [cairn(processes), minio(processes)]
    for count, mib in [(1, 512), (32, 16)]:
        source = random_file(mib * MIB)
        rates = [[], []]
        for turn in range(TURNS):
            keys = [f"{mib}-{turn}-{number}" for number in range(count)]
            for server, turns in zip(servers, rates):
                transfer([url(server, "put", key) for key in keys], source)
                turns.append([count * mib / transfer([url(server, "get", key) for key in keys]) for _ in range(5)])
        print(f"{count} x {mib} MiB, read five times")
        print("  MiB/s       ", [round(median(it[read] for it in rates[0])) for read in range(5)])
        print("  of the first", [round(median(it[read] / it[0] for it in rates[0]), 2) for read in range(5)])
        print("  of MinIO    ", [round(median(ours[read] / theirs[read] for ours, theirs in zip(*rates)), 2) for read in range(5)])


def requests_per_second(target, options="-c64 -d5s"):
    report = run("wrk", "-t1", *options.split(), target).stdout
    assert "Non-2xx" not in report, report
    return float(re.search(r"Requests/sec: *(\S+)", report)[1])


def limits():
    node, nginx = cairn(), Endpoint()
    small, large = random_file(4096), random_file(512 * MIB)
    paths = "".join(f"{kind}_temp_path {HOME}/nginx;" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    HOME.chmod(0o755)
    (HOME / "nginx.conf").write_text(
        f"daemon off; worker_processes auto; pid {HOME}/pid; events {{}} "
        f"http {{ {paths} access_log off; sendfile on; server {{ listen {nginx.address}; root {HOME}; }} }}"
    )
    STACK.enter_context(running("nginx", "-e", "stderr", "-c", HOME / "nginx.conf"))
    # Concurrent small objects share a stripe, as most do.
    transfer([url(node, "put", str(number)) for number in range(64)], small)
    transfer([url(node, "put", "large")], large)
    for _ in range(50):
        transfer([url(node, "get", "large")])
    stream = lambda target: 5120 / sum(transfer([target]) for _ in range(10))
    md5 = lambda: float(run(*"openssl speed -seconds 1 -bytes 16384 md5".split()).stdout.split()[-1][:-1]) * 1000 / MIB
    for name, ours, theirs in [
        ("GET 4 KiB, of nginx", lambda: requests_per_second(url(node, "get", "40")), lambda: requests_per_second(f"{nginx.url}/{small.name}")),
        ("hot stream, of nginx", lambda: stream(url(node, "get", "large")), lambda: stream(f"{nginx.url}/{large.name}")),
        ("upload, of MD5", lambda: 512 / transfer([url(node, "put", os.urandom(4).hex())], large), md5),
    ]:
        turns = [(round(ours()), round(theirs())) for _ in range(TURNS)]
        print(f"{name}: {median(a / b for a, b in turns):.2f} {turns}")


def latency():
    node = cairn()
    bench = lambda line: node.json(f"bench {line} --keep --quiet")
    load = lambda line: running(PROGRAM, "bench", *line.split(), "--keep", "--endpoint", node.url, env=node.env)
    mixed = "mixed --mix 4/0/1/0 --size 4KiB --concurrency 64 --objects 256 --duration 5s"
    rate = round(bench(mixed)["operations_per_second"] / 3)
    bench("put --size 16MiB --objects 64")
    # Each has a generator of its own. With shared workers, a GET's latency would include the wait for a worker that a slow PUT holds.
    small = [f"get --objects 256 --rate {rate * 4 // 5}", f"put --rate {rate // 5}"]

    def measure(name):
        with ThreadPoolExecutor(len(small)) as pool:
            results = pool.map(lambda line: bench(f"{line} --size 4KiB --concurrency 64 --duration 5s"), small)
            found = {kind: it for result in results for kind, it in result["by_operation"].items()}
        print(f"{name:10}", *(f"{kind} p50 {it['p50_ms']:5.1f} p99 {it['p99_ms']:6.1f} p99.9 {it['p999_ms']:6.1f};" for kind, it in found.items()))

    print(f"{rate} requests a second; times in ms")
    for name, line in [("uploads", "put --size 64MiB"), ("downloads", "get --size 64MiB --objects 2"), ("listings", "list --size 1 --objects 1000")]:
        measure("quiet")
        with load(f"{line} --concurrency 2"):
            time.sleep(2)
            measure(name)
    measure("quiet")
    node.request("/.cairn/v1/scrub", {"bytes_per_second": 64 * MIB})
    measure("scrub")
    wait_until("the scrub ends", lambda: all(it["scrub"]["finished"] for it in node.request("/.cairn/v1/scrub")["drives"]))
    measure("quiet")
    node.cli(f"backup enable {directories(1)[0]} --key-file {HOME}/key --yes")
    measure("backup")


def thread_seconds(node):
    """The name and the CPU time of each thread, by its id."""
    threads = {}
    for thread in Path(f"/proc/{node.process.pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            threads[thread.name] = (thread / "comm").read_text().strip(), int((thread / "schedstat").read_text().split()[0]) / 1e9
    return threads


def stages():
    node = cairn()
    for load in ["put", "get --objects 256"]:
        before = thread_seconds(node)
        requests = node.json(f"bench {load} --size 4KiB --concurrency 512 --duration 10s --keep --quiet")["operations"]
        kinds = {}
        for thread, (name, seconds) in thread_seconds(node).items():
            kind = name if name.startswith("cairn") else name.split("-")[0]
            kinds.setdefault(kind, []).append((seconds - before.get(thread, (name, 0))[1]) / requests * 1e6)
        print(f"{load.split()[0].upper()} 4 KiB, µs for each request")
        for kind, micros in sorted(kinds.items()):
            print(f"  {kind:14} all threads {sum(micros):6.2f}, the busiest {max(micros):6.2f}")


def many():
    node = cairn(CAIRN_MEMORY="1GiB")
    node.client().delete_public_access_block(Bucket="bench")
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::bench/*"}
    node.client().put_bucket_policy(Bucket="bench", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    (HOME / "put.lua").write_text(SCATTERED_PUTS)
    objects = 0
    while objects < 10_000_000:
        rate = requests_per_second(node.url, f"-c256 -d60s --timeout 30s -s {HOME}/put.lua")
        objects = node.request("/.cairn/v1/status")["stored"]["objects"]
        peak = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]
        used = Counter()
        for path in (path for drive in node.drives for path in drive.iterdir()):
            used[path.name] += int(run("du", "-sk", path, codes=(0, 1)).stdout.split()[0]) >> 10
        print(f"{objects} objects: {rate:.0f}/s, {int(peak) >> 10} MiB resident; MiB on disk: {dict(+used)}")


if __name__ == "__main__":
    with contextlib.ExitStack() as STACK:
        HOME = Path(STACK.enter_context(tempfile.TemporaryDirectory()))
        PROGRAM = os.path.abspath(sys.argv[2])
        {"reads": reads, "cluster-reads": lambda: reads(6), "limits": limits, "latency": latency, "stages": stages, "many": many}[sys.argv[1]]()
