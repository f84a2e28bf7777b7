"""Cuts the power of real filesystems under real servers. Everything that was acknowledged must survive, without an operator.

Each drive, the state and the backup have a filesystem of their own, so that a sync of one does not make another durable.
The script needs root, and runs in private mount and PID namespaces.
"""

import argparse
import contextlib
import os
import random
import re
import sys
import tempfile
import time
from pathlib import Path

from filesystems import Filesystem, enter_namespaces
from nodes import HTTP, ROOT_VARIABLES, Node, configure_cluster, report, run, start, wait_until
from writers import KINDS, Inline, Load, Packed, Writer

# A private tmpfs. It has the images, so nothing is left behind if the script is killed.
HOME = Path("/run")
LIBRARY = HOME / "syncs.so"


class Site(contextlib.ExitStack):
    """Nodes that lose power together."""

    def __init__(self, options, drives, nodes=1):
        super().__init__()
        self.kind = options.filesystem
        self.home = Path(self.enter_context(tempfile.TemporaryDirectory(dir=HOME)))
        self.trap = self.home / "trap"
        self.filesystems, self.nodes, self.writers = [], [], []
        self.mounts = self.enter_context(contextlib.ExitStack())
        self.system = self.mount("system")
        for name in "abc"[:nodes]:
            paths = [self.new_drive(f"disk-{name}{number}") for number in range(drives)]
            node = Node(options.program, self.system / name, paths, self.home / f"node-{name}.log")
            node.env |= {"LD_PRELOAD": LIBRARY, "SYNC_TRAP": self.trap, "DIRECT_IO": "off"}
            node.env |= {"CAIRN_SESSION_SECONDS": "10", "CAIRN_METRICS": f"{node.host}:19200"}
            self.nodes.append(self.enter_context(node))
        if nodes > 1:
            configure_cluster(self.nodes)
        self.first = self.nodes[0]
        self.push(self.print_logs)

    def print_logs(self, failure, *_):
        for log in self.home.glob("*.log") if failure else []:
            print(log.name, *log.read_text().splitlines()[-30:], sep="\n", file=sys.stderr)

    def mount(self, name):
        self.filesystems.append(self.mounts.enter_context(Filesystem(self.kind, self.home / name)))
        return self.home / name

    def new_drive(self, name):
        drive = self.mount(name) / "drive"
        drive.mkdir()
        run("sync", "--file-system", drive)
        return drive

    def set_trap(self, count, pattern="*"):
        self.trap.write_text(f"{count} {pattern}")

    def is_trapped(self):
        return any(node.has_exited() for node in self.nodes)

    def cut_power(self, commit_probability=0.5):
        # The processes must not react to I/O errors, which a power failure does not let them see.
        processes = [node.process for node in self.nodes if node.process]
        for process in processes:
            process.kill()
        for filesystem in self.filesystems:
            if random.random() < commit_probability:
                filesystem.commit_journal()
            filesystem.shut_down()
        for process in processes:
            assert process.wait() in (0, -9), "a node has failed before the power did"
        for filesystem in self.filesystems:
            filesystem.remount()
        self.trap.unlink(missing_ok=True)
        # Direct I/O is what production uses, but only buffered I/O reveals every missing sync.
        for node in self.nodes:
            node.env["DIRECT_IO"] = "on" if node.env["DIRECT_IO"] == "off" else "off"

    def write(self, kinds=(Inline, Packed)):
        """Adds a writer of each kind, and lets it make a few steps."""
        for kind in kinds:
            writer = kind(random.choice(self.nodes), f"w{len(self.writers)}")
            for writer.steps in range(4):
                writer.step()
            self.writers.append(writer)

    def interrupt(self, writers, pattern=None, syncs_max=6):
        """Cuts the power under load: before a sync of a matching path, or else at a random time."""
        steps = [writer.steps for writer in writers]
        with Load(writers) as load:
            wait_until("all have written", lambda: load.errors or all(w.steps > before for w, before in zip(writers, steps)))
            assert not load.errors, load.errors
            if pattern:
                self.set_trap(random.randint(1, syncs_max), pattern)
                wait_until(f"{pattern} is synced", self.is_trapped)
            else:
                time.sleep(random.uniform(0, 0.3))
            self.cut_power()

    def interrupt_start(self, count):
        """Cuts the power before a sync of the start. Returns False if the start had fewer syncs."""
        self.set_trap(count)
        for node in self.nodes:
            node.spawn()
        wait_until("the start ends", lambda: self.is_trapped() or all(node.is_ready() for node in self.nodes))
        trapped = self.is_trapped()
        self.cut_power()
        return trapped

    def repeat_until_complete(self, line, counts):
        """Interrupts an offline command later each time. The power also fails once it has succeeded."""
        for count in counts:
            self.set_trap(count)
            done = self.first.offline(line, codes=(0, -9))
            self.cut_power()
            if done.returncode == 0:
                return

    def restart_and_check(self):
        start(*self.nodes)
        for writer in self.writers:
            writer.check(random.choice(self.nodes))
        self.first.cli("audit --physical")

    def check_nothing_rebuilt(self):
        """Parity hides the loss of one drive's chunks from the reads, and repair can hide it from the audit."""
        metrics = HTTP.open(f"http://{self.first.env['CAIRN_METRICS']}/metrics").read().decode()
        assert not re.search(r"^cairn_repair_chunks_rebuilt\S* [1-9]", metrics, re.MULTILINE), "chunks had to be rebuilt"


class Filler(Writer):
    """Fills the memtable, which causes checkpoints and the packing of inline objects."""

    def step(self):
        self.put(str(self.steps % 150), 60_000)


def sync_counts(options):
    count = 0
    while True:
        count += random.randint(1, options.stride)
        yield count


def each_write(options):
    with Site(options, drives=3) as site:
        start(*site.nodes)
        site.write(KINDS)
        for writer in site.writers:
            for pattern in random.sample(["*", None], 2):
                site.interrupt([writer], pattern)
                site.restart_and_check()
                site.check_nothing_rebuilt()


def concurrent_writes(options):
    for drives, nodes in (1, 1), (2, 1), (6, 1), (1, 3):
        with Site(options, drives, nodes) as site:
            start(*site.nodes)
            site.write(KINDS)
            for pattern in None, "*/chunks/*", "*/log/*":
                site.interrupt(site.writers, pattern)
                if pattern:
                    site.interrupt_start(random.randint(1, 10 * drives))
                site.restart_and_check()


def checkpoints(options):
    with Site(options, drives=3) as site:
        start(*site.nodes)
        site.write([Filler])
        for pattern in "*/runs/run-*", "*/runs", "*/log":
            site.interrupt(site.writers, pattern, syncs_max=3)
            site.restart_and_check()
        write_until_checkpoint(site)
        site.cut_power()
        site.restart_and_check()


def write_until_checkpoint(site):
    def checkpoint_index():
        return site.first.request("/.cairn/v1/raft")["checkpoint_index"]

    before = checkpoint_index()
    with Load(site.writers) as load:
        wait_until("there is a checkpoint", lambda: load.errors or checkpoint_index() > before)
    assert not load.errors, load.errors


def has_only_secret(node):
    """A server cannot distinguish this state from unmounted disks, so it requires --form. It has acknowledged nothing yet."""
    return (node.state / "cluster.json").exists() and not any((drive / "drive.json").exists() for drive in node.drives)


def first_start(options):
    for drives, nodes in (1, 1), (2, 1), (3, 1), (1, 3):
        for count in sync_counts(options):
            with Site(options, drives, nodes) as site:
                trapped = site.interrupt_start(count)
                settings = site.first.settings
                if trapped and nodes == 1 and has_only_secret(site.first):
                    site.first.settings = [*settings, "--form"]
                start(*site.nodes)
                site.first.settings = settings
                site.write([Packed])
                site.cut_power()
                site.restart_and_check()
            if not trapped:
                break
        report(f"the first start of {nodes} x {drives} drives has fewer than {count} syncs")


def key_files(options):
    """The generated root key works only with the cluster secret of the first start."""
    with Site(options, drives=1) as site:
        node = site.first
        node.env = {name: value for name, value in node.env.items() if name not in ROOT_VARIABLES}
        start(node)
        files = [node.state / "cluster.json", node.state / "credentials.json"]
        wait_until("the root key is saved", files[1].exists)
        node.stop()
        contents = [file.read_bytes() for file in files]
        site.cut_power()
        assert [file.read_bytes() for file in files] == contents
        start(node)


def conversion(options):
    with Site(options, drives=1) as site:
        node = site.first
        start(node)
        site.write()
        node.stop()
        node.offline(f"node convert --dir {node.state} --peer-listen {node.peer}")
        node.settings = ["--config", node.state / "node.toml"]
        # The second failure strikes the files that the first start has written.
        for _ in range(2):
            site.cut_power(commit_probability=1)
            site.restart_and_check()


def drive_changes(options):
    with Site(options, drives=3) as site:
        node = site.first
        start(node)
        site.write(KINDS)
        added = site.new_drive("added")
        for count in sync_counts(options):
            site.set_trap(count)
            node.cli(f"drive add {added}", codes=(0, 1))
            trapped = not node.is_ready()
            site.cut_power()
            site.restart_and_check()
            if str(added) in node.cli("drive ls"):
                break
            assert trapped, "the drive cannot be added"
        site.set_trap(random.randint(1, 3), "*/added/drive/chunks/*")
        drain = f"drive drain {node.drives[0]} --yes"
        is_acknowledged = "started draining" in node.cli(drain, codes=(0, 1))
        wait_until("chunks are moved", site.is_trapped)
        site.cut_power()
        site.restart_and_check()
        # Background work also writes chunks, so the power may have failed before the drain began.
        if not is_acknowledged:
            node.cli(drain, codes=(0, 1))
        wait_until("the drain ends", lambda: str(node.drives[0]) not in node.cli("drive ls"))
        site.cut_power()
        run("rm", "-r", node.drives[0])
        site.restart_and_check()


def backup(options):
    with Site(options, drives=3) as site:
        node = site.first
        location = f"{site.mount('backup')}/files --key-file {site.system}/backup.key"
        start(node)
        site.write()
        node.cli(f"backup enable {location} --data")
        for pattern in None, "*/backup/files", "*/backup/files/*", "*/backup/files/*":
            site.interrupt(site.writers, pattern)
            site.restart_and_check()
        node.cli("backup status --wait")
        node.cli("backup verify --all")
        site.cut_power()
        node.settings = [site.new_drive("new"), "--state", site.system / "new", "--listen", node.address]
        site.repeat_until_complete(f"restore --from {location} --geometry 1+0 --yes", sync_counts(options))
        start(node)
        for writer in site.writers:
            writer.check(node)


def recovery(options):
    with Site(options, drives=3) as site:
        start(site.first)
        site.write()
        site.first.cli("backup status --wait")
        site.cut_power()
        site.repeat_until_complete("recover --scan --yes", sync_counts(options))
        site.restart_and_check()
        site.first.cli("recover status --wait")
        site.first.cli("recover finish --yes")
        site.interrupt(site.writers)
        site.restart_and_check()


def control(options):
    """The checks must fail if the syncs of any kind of file are skipped, and pass if none are."""
    for pattern in "nothing", "*/log/*", "*/chunks/*", "*/disk-a0/drive/chunks/*", "*/runs/run-*", "*cluster*":
        with Site(options, drives=3) as site:
            site.first.env["SKIP_SYNCS"] = pattern
            start(site.first)
            site.write([Filler])
            if "run-" in pattern:
                write_until_checkpoint(site)
            site.write()
            site.cut_power(commit_probability=0)
            try:
                site.restart_and_check()
                site.check_nothing_rebuilt()
            except Exception as error:
                assert pattern != "nothing"
                report(f"without the syncs of {pattern}: {' '.join(str(error).split())[-200:]}")
            else:
                assert pattern == "nothing", f"the missing syncs of {pattern} were not noticed"


SCENARIOS = [control, each_write, concurrent_writes, checkpoints, first_start, key_files]
SCENARIOS += [conversion, drive_changes, backup, recovery]


def main():
    scenarios = {scenario.__name__: scenario for scenario in SCENARIOS}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("filesystem", choices=["ext4", "xfs", "btrfs", "ext4-bigalloc"])
    parser.add_argument("--only", nargs="+", choices=scenarios, default=scenarios)
    parser.add_argument("--stride", type=int, default=16, help="with 1, first starts and commands are interrupted at every sync")
    options = parser.parse_args()
    enter_namespaces(HOME)
    seed = int(os.environ.get("CAIRN_SEED", random.getrandbits(32)))
    run("cc", "-shared", "-fPIC", "-o", LIBRARY, Path(__file__).with_name("syncs.c"))
    for name in options.only:
        report(f"{name} on {options.filesystem}, CAIRN_SEED={seed}")
        random.seed(seed)
        scenarios[name](options)
    report("all checks passed")


if __name__ == "__main__":
    main()
