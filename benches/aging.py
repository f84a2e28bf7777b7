"""Checks that a busy server does not age: one client overwrites 16 small objects, one commit at a time, on one server and on three nodes.

    target/tmp/clients/venv/bin/python -B benches/aging.py target/release/cairn [COMMITS [NODES]]

A million commits are the default. The last tenth is compared with the first tenth of a second, new installation, after the logs of both
have reached their limit. The two take turns, so that a change in the speed of the machine affects both. Set TMPDIR to an ext4 loop
device of 4 GiB that is mounted with nobarrier: that avoids waiting for syncs, and checkpoints are more frequent on a small drive.
Exits with 1 if anything grows by a quarter or more.
"""

import contextlib
import os
import statistics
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
STARTS = 8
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

    def measured_step(self):
        """Returns the disk space, the memory and the CPU time for a request, each summed over the nodes."""
        before = sum(map(cpu_seconds, self.nodes))
        self.step()
        cpu = (sum(map(cpu_seconds, self.nodes)) - before) / STEP
        disk = sum(allocated_bytes(node.drives[0]) for node in self.nodes)
        memory = sum(proc_field(node, "status", "VmRSS:") for node in self.nodes)
        return disk / MIB, memory / 1024, cpu * 1e6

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


@contextlib.contextmanager
def installation(node_count):
    """Yields the load of a new installation whose log has reached its limit."""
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
        load = Load(nodes)
        load.client.request("PUT", "/aging")
        load.until_purged()
        load.until_purged()
        yield load


def measure(node_count):
    with installation(node_count) as old:
        for _ in range(COMMITS * 9 // 10 // STEP):
            old.step()
        with installation(node_count) as new:
            old.client.connection.close()
            turns = [(new.measured_step(), old.measured_step()) for _ in range(COMMITS // 10 // STEP)]
            figures = []
            for load, steps in zip([new, old], zip(*turns)):
                load.client.connection.close()
                disk, memory, cpu = zip(*steps)
                # A start scans the newest segment of the log, so one start reads up to twice as much as the next.
                starts = [load.restart() for _ in range(STARTS)]
                print("read by each start, MiB:", *(f"{read:.1f}" for read in starts))
                figures.append([max(disk), max(memory), statistics.mean(cpu), statistics.mean(starts)])
    print(f"{node_count} node(s), {COMMITS} commits")
    names = ["disk space, MiB", "resident memory, MiB", "CPU for a request, µs", "read by a start, MiB"]
    for name, first, last in zip(names, *figures):
        print(f"  {name:24}{first:9.1f}{last:9.1f}{last / first:7.2f}", flush=True)
    return all(last < GROWTH_MAX * first for first, last in zip(*figures))


results = [measure(node_count) for node_count in NODE_COUNTS]
sys.exit(not all(results))
