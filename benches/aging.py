"""Checks that a busy server does not age: one client overwrites 16 small objects, one commit at a time, on one server and on three nodes.

    target/tmp/clients/venv/bin/python -B benches/aging.py target/release/cairn [COMMITS [NODES]]

A million commits are the default. The first tenth is compared with the last, after the log has reached its limit. Set TMPDIR to an
ext4 loop device of 2 GiB that is mounted with nobarrier: that avoids waiting for syncs, and checkpoints are more frequent on a small drive.
Use an idle machine, because other load can triple the CPU time. Exits with 1 if anything grows by a quarter or more.
"""

import contextlib
import os
import sys
import tempfile
from pathlib import Path

sys.path += [str(Path(__file__).parents[1] / "tests" / name) for name in ["durability", "deploy"]]
from nodes import ROOT_KEY, Node, configure_cluster, start
from s3_client import Client

PROGRAM = os.path.abspath(sys.argv[1])
COMMITS = int(sys.argv[2]) if len(sys.argv) > 2 else 1_000_000
NODE_COUNTS = [int(sys.argv[3])] if len(sys.argv) > 3 else [1, 3]
STEP = 500
GROWTH_MAX = 1.25
MIB = 2**20


def proc_field(node, file, name):
    lines = Path(f"/proc/{node.process.pid}/{file}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(name))


def cpu_seconds(node):
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(") ", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def allocated_bytes(directory):
    total = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


class Load:
    def __init__(self, nodes):
        self.nodes = nodes
        self.client = Client(nodes[0].host, ROOT_KEY, port=19000)

    def step(self):
        for number in range(STEP):
            self.client.request("PUT", f"/aging/{number % 16}", os.urandom(100))

    def run(self, commits):
        """Returns the peaks of disk space and memory, and the CPU time for a request, each summed over the nodes."""
        disk, memory, cpu = 0, 0, sum(map(cpu_seconds, self.nodes))
        for _ in range(commits // STEP):
            self.step()
            disk = max(disk, sum(allocated_bytes(node.drives[0]) for node in self.nodes))
            memory = max(memory, sum(proc_field(node, "status", "VmRSS:") for node in self.nodes))
        cpu = (sum(map(cpu_seconds, self.nodes)) - cpu) / commits
        return {"disk space, MiB": disk / MIB, "resident memory, MiB": memory / 1024, "CPU for a request, µs": cpu * 1e6}

    def until_purged(self):
        """Writes until the last node has purged its log, which it does after a checkpoint."""
        before, log = 0, self.nodes[-1].drives[0] / "log"
        while (size := allocated_bytes(log)) > before - MIB:
            before = size
            self.step()

    def restart(self):
        """Kills and starts the nodes just after a checkpoint, so that each start has the same work. Returns the MiB that one has read."""
        self.until_purged()
        for node in self.nodes:
            node.process.kill()
            node.process.wait()
        start(*self.nodes)
        self.client.connection.close()
        return proc_field(self.nodes[-1], "io", "rchar:") / MIB


def measure(nodes):
    load = Load(nodes)
    load.client.request("PUT", "/aging")
    load.until_purged()
    first_start = load.restart()
    load.until_purged()
    first = load.run(COMMITS // 10) | {"read by a start, MiB": first_start}
    load.run(COMMITS * 8 // 10)
    last = load.run(COMMITS // 10)
    last["read by a start, MiB"] = load.restart()
    print(f"{len(nodes)} node(s), {COMMITS} commits")
    for name in first:
        print(f"  {name:24}{first[name]:9.1f}{last[name]:9.1f}{last[name] / first[name]:7.2f}", flush=True)
    return all(last[name] < GROWTH_MAX * first[name] for name in first)


results = []
for node_count in NODE_COUNTS:
    with tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as stack:
        nodes = []
        for number in range(node_count):
            node = Node(PROGRAM, Path(home, f"state-{number}"), [Path(home, f"disk-{number}")], Path(home, f"{number}.log"))
            node.drives[0].mkdir()
            # Without backups, whose retention takes a day to reach its limit.
            node.env |= {"CAIRN_LOG_RETENTION_MIB": "64", "CAIRN_BACKUP_INTERVAL_SECONDS": "86400"}
            nodes.append(stack.enter_context(node))
        if node_count > 1:
            configure_cluster(nodes)
        start(*nodes)
        results.append(measure(nodes))
sys.exit(not all(results))
