"""Small requests beside large transfers, on three nodes whose links carry 400 Mbit/s. It needs root, iproute2 and wrk.

    target/tmp/clients/venv/bin/python -B benches/shared_link.py target/release/cairn [QUEUE [CASE ...]]

QUEUE is how much each link buffers before it drops packets: `5ms` by default. The cases are alone, uploads, downloads, flood, connections and rebuild.
Each node has two drives, and its own network namespace. The clients run in that of the first node, so only the traffic between the
nodes is limited. Exits with 1 if a request fails or an election occurs while the small requests run.
"""

import contextlib
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "tests" / "durability"))
from nodes import ROOT_VARIABLES, run, wait_until

PROGRAM = os.path.abspath(sys.argv[1])
QUEUE = sys.argv[2] if len(sys.argv) > 2 else "5ms"
CASES = sys.argv[3:] or ["alone", "uploads", "downloads", "flood", "connections", "rebuild"]
NODES = [1, 2, 3]
SECONDS = 10
ENV = os.environ | ROOT_VARIABLES | {"CAIRN_MEMORY": "8GiB"}
ENDPOINT = ["--endpoint", "http://10.9.0.1:9000"]


def namespace(name):
    return f"cairn-{os.getpid()}-{name}"


def inside(node, *command):
    return ["ip", "netns", "exec", namespace(node), *map(str, command)]


def connect(stack):
    for name in ["switch", *NODES]:
        run("ip", "netns", "add", namespace(name))
        stack.callback(run, "ip", "netns", "delete", namespace(name))
    run(*inside("switch", *"ip link add name bridge up type bridge".split()))
    for node in NODES:
        run(*inside("switch", *f"ip link add name port{node} up master bridge type veth peer name eth netns {namespace(node)}".split()))
        for line in [
            "ip link set lo up",
            "ip link set eth up",
            f"ip address add 10.9.0.{node}/24 dev eth",
            f"tc qdisc add dev eth root tbf rate 400mbit burst 128k latency {QUEUE}",
        ]:
            run(*inside(node, *line.split()))


@contextlib.contextmanager
def running(node, *arguments, **options):
    with subprocess.Popen(inside(node, PROGRAM, *arguments), env=ENV, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def start_cluster(stack, home):
    peers, secret = ",".join(f"10.9.0.{node}:7000" for node in NODES), os.urandom(32).hex()
    for node in NODES:
        drives = [home / f"drive-{node}{letter}" for letter in "ab"]
        for drive in drives:
            drive.mkdir()
        settings = f"--listen 10.9.0.{node}:9000 --peer-listen 10.9.0.{node}:7000 --peers {peers} --cluster-secret {secret}".split()
        log = stack.enter_context(open(home / f"{node}.log", "w"))
        stack.enter_context(running(node, "server", *drives, "--state", home / f"state-{node}", *settings, stdout=log, stderr=log))
    wait_until("the cluster is healthy", lambda: run(*inside(1, PROGRAM, "status", *ENDPOINT), env=ENV, codes=range(4)).returncode == 0)
    wait_until("all drives are in use", lambda: cairn("status")["standard"] == "4+2")


def cairn(line, codes=(0, 3)):
    return json.loads(run(*inside(1, PROGRAM, *line.split(), *ENDPOINT, "--json"), env=ENV, codes=codes).stdout)


def dropped_packets():
    return sum(json.loads(run(*inside(node, *"tc -s -j qdisc show dev eth".split())).stdout)[0]["drops"] for node in NODES)


def measure(case):
    """Runs the two small loads, one after the other."""
    dropped, term = dropped_packets(), cairn("raft status")["term"]
    figures = []
    for name, load in [("GET", "get --objects 20 --rate 40"), ("PUT", "put --rate 20")]:
        result = cairn(f"bench {load} --size 64KiB --duration {SECONDS}s --quiet")
        (latency,) = result["by_operation"].values()
        figures.append(f"{name} p50 {latency['p50_ms']:6.1f} p99 {latency['p99_ms']:6.1f} ms;")
    bottlenecks = " ".join(node.get("bottleneck") or "-" for node in cairn("top")["nodes"])
    print(f"{case:10}", *figures, f"{dropped_packets() - dropped} packets dropped; bottlenecks: {bottlenecks}", flush=True)
    assert cairn("raft status")["term"] == term, "there was an election"


def beside(case, load):
    arguments = f"bench {load} --size 10MiB --concurrency 20 --duration {2 * SECONDS + 12}s --timeout 120s --keep --quiet --json".split()
    with running(1, *arguments, *ENDPOINT, stdout=subprocess.PIPE) as large:
        # A load of downloads first uploads its objects.
        time.sleep(4 if case == "uploads" else 9)
        measure(case)
        result = json.load(large.stdout)
        assert large.wait() == 0, result
        print(f"{'':10} the {case} reached {result['operations_per_second'] * 10:.1f} MiB/s", flush=True)


def flood():
    """Large uploads beside a client that cuts its data into small objects, and sends as many as it can."""
    options = f"--duration {2 * SECONDS}s --timeout 120s --keep --quiet"
    with running(1, *f"bench put --size 10MiB --concurrency 20 {options} --json".split(), *ENDPOINT, stdout=subprocess.PIPE) as large:
        small_rate = cairn(f"bench put --size 64KiB --concurrency 512 {options}")["operations_per_second"] / 16
        result = json.load(large.stdout)
        assert large.wait() == 0, result
    print(f"{'flood':10} small objects reached {small_rate:.1f} MiB/s, and the uploads {result['operations_per_second'] * 10:.1f} MiB/s", flush=True)


def connections():
    """Small writes through another node, while 4,000 connections keep the leader busy with requests that it refuses."""
    before = cairn("raft status")
    (host,) = [member["address"].split(":")[0] for member in before["members"] if member["role"] == "leader"]
    leader = int(host.split(".")[-1])
    other = leader % len(NODES) + 1
    resource.setrlimit(resource.RLIMIT_NOFILE, (8192, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    with subprocess.Popen(inside(leader, *f"wrk -t1 -c4000 -d{SECONDS + 4}s http://{host}:9000/bucket/key".split()), stdout=subprocess.DEVNULL) as load:
        time.sleep(3)
        line = f"bench put --size 1KiB --rate 20 --duration {SECONDS}s --keep --quiet --json --endpoint http://10.9.0.{other}:9000"
        latency = json.loads(run(*inside(other, PROGRAM, *line.split()), env=ENV).stdout)["by_operation"]["put"]
        assert load.wait() == 0
    print(f"connections at the leader: PUT p50 {latency['p50_ms']:6.1f} p99 {latency['p99_ms']:6.1f} ms", flush=True)
    assert cairn("raft status")["term"] == before["term"], "there was an election"


def rebuild(home):
    cairn("bench put --size 10MiB --concurrency 20 --objects 150 --duration 1h --timeout 120s --keep --quiet")
    old = next(drive for drive in cairn("status")["drives"] if drive["path"].endswith("drive-1b"))
    shutil.rmtree(old["path"])
    # The node's log was on that drive too. The next write makes it reopen its log, which interrupts it for some seconds.
    run(*inside(1, PROGRAM, *"bench put --objects 1 --quiet".split(), *ENDPOINT), env=ENV, codes=[0, 1])
    wait_until("the node serves again", lambda: run(*inside(1, PROGRAM, "status", *ENDPOINT), env=ENV, codes=range(4)).returncode == 3)
    (home / "new").mkdir()
    cairn(f"drive replace {old['id']} {home / 'new'}")
    rebuilt = lambda: cairn("status")["repair"]["bytes_rebuilt"]
    wait_until("the rebuild begins", rebuilt)
    before, started = rebuilt(), time.monotonic()
    measure("rebuild")
    print(f"{'':10} the rebuild reached {(rebuilt() - before) / (time.monotonic() - started) / 2**20:.1f} MiB/s", flush=True)


with contextlib.ExitStack() as stack:
    home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    connect(stack)
    start_cluster(stack, home)
    for case in CASES:
        match case:
            case "alone":
                measure(case)
            case "uploads":
                beside(case, "put")
            case "downloads":
                beside(case, "get --objects 20")
            case "flood":
                flood()
            case "connections":
                connections()
            case "rebuild":
                rebuild(home)
            case _:
                sys.exit(f"unknown case {case}")
