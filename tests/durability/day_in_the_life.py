"""restic, a container registry and an Iceberg writer use a cluster that is upgraded, gets a standby, and then suffers faults.

At the end each application verifies its data at both sites. After a failure, the directory with the logs is kept.
The seed determines the events and the data, but not their timing.
"""

import argparse
import collections
import contextlib
import json
import os
import random
import re
import shlex
import shutil
import signal
import struct
import sys
import tempfile
import time
from pathlib import Path

from applications import Iceberg, Registry, Restic
from nodes import ROOT_VARIABLES, Endpoint, report, run, start, wait_until
from standby import is_primary
from upgrade import Site

EVENTS = ["upgrade", "kill", "damage", "replacement", "switch to east", "switch to west"]
# How long the backup and the standby keep deleted data. With the defaults, nothing would be freed during the run.
RETENTION = "2m"
STORED_BYTES_MAX = 2 << 30


class Cluster(Site):
    """Four nodes behind a load balancer, and their faults."""

    def __init__(self, home):
        home.mkdir()
        super().__init__(home)
        self.name, self.key = home.name, ROOT_VARIABLES

    def add_node(self, *arguments):
        node = super().add_node(*arguments)
        node.env["CAIRN_LOG"] = "info,openraft=warn"
        return node

    def running_gateway(self):
        return next(node for node in self.gateways if not node.has_exited())

    def cli(self, line):
        node = self.running_gateway()
        return run(node.program, *shlex.split(line), "--endpoint", node.url, env=self.key).stdout

    def pair(self, line):
        """Runs a pairing command. From then on the site key is used, because no other key can administer a standby."""
        result = json.loads(self.cli(f"standby {line} --keep {RETENTION} --json"))
        self.key = dict(zip(ROOT_VARIABLES, [result["site_access_key"], result["site_secret_key"]]))
        return result["token"]

    def enable_backup(self):
        self.cli(f"backup enable {self.home}/backup --key-file {self.home}/backup.key --data --window {RETENTION}")

    def wait_for(self, what, condition, document="status"):
        """Polls the admin API until the condition holds, and returns the document."""
        last = None

        def holds():
            nonlocal last
            try:
                last = self.running_gateway().request(f"/.cairn/v1/{document}")
                if condition(last):
                    return True
            except OSError as error:
                # A node does not respond while it opens its drives again.
                last = str(error)
            time.sleep(0.5)

        try:
            wait_until(f"{what} at {self.name}", holds)
        finally:
            (self.home / f"last-{document}.json").write_text(json.dumps(last, indent=1))
        return last

    def wait_redundant(self):
        return self.wait_for("redundancy is full", lambda status: status["fully_redundant"])

    def kill(self, node, meanwhile):
        self.cli(f"node can-stop {node.peer} --wait")
        node.__exit__()
        self.wait_for("the node is missed", lambda status: not status["fully_redundant"])
        meanwhile()
        report("  starting it again")
        start(node)

    def damage(self, drive):
        rebuilt = self.wait_redundant()["repair"]["chunks_rebuilt"]
        count = sum(map(damage_segment, drive.glob("chunks/*.segment")))
        report(f"  {count} chunks are damaged")
        [started] = json.loads(self.cli(f"scrub start {self.drive_id(drive)} --json"))["drives"]
        scrub = lambda reports: next(entry["scrub"] for entry in reports["drives"] if entry["drive"] == started["drive"])
        self.wait_for("the scrub has found damage", lambda it: (found := scrub(it)) and found["finished"] and found["damaged"], "scrub")
        self.wait_for("chunks are rebuilt", lambda status: status["repair"]["chunks_rebuilt"] != rebuilt)

    def drive_id(self, path):
        return next(drive["id"] for drive in json.loads(self.cli("drive ls --json")) if drive["path"] == str(path))

    def replace(self, node, old, meanwhile):
        old_id, new = self.drive_id(old), Path(tempfile.mkdtemp(prefix=f"{node.log.stem}-disk-", dir=self.home))
        shutil.rmtree(old.rename(self.home / "failed-disk"))
        self.wait_for("the drive has failed", lambda status: old_id in status["verdict"]["failed_drives"])
        meanwhile()
        # A node restarts by itself if its log needed the drive.
        node.wait_ready()
        self.cli(f"drive replace {old_id} {new} --node {node.peer}")
        for paths in node.drives, node.settings:
            paths[paths.index(old)] = new

    def check_processes(self):
        for node in self.nodes:
            assert not node.has_exited(), f"the node has exited; see {node.log}"
            assert "panicked" not in node.log.read_text(), f"a thread has panicked; see {node.log}"


def damage_segment(path):
    """Inverts a byte in the data of about half of the chunks, and returns their number. See docs/formats/journal.md."""
    count = 0
    with contextlib.suppress(FileNotFoundError), path.open("r+b", buffering=0) as file:
        for offset in range(0, path.stat().st_size, 4096):
            envelope = os.pread(file.fileno(), 64, offset)
            if envelope.startswith(b"CAIRNREC") and random.random() < 0.5:
                name_bytes, header_bytes, body_bytes = struct.unpack(">9xB46xII", envelope)
                target = offset + 80 + name_bytes + header_bytes + random.randrange(body_bytes)
                os.pwrite(file.fileno(), bytes(byte ^ 0xFF for byte in os.pread(file.fileno(), 1, target)), target)
                count += 1
        os.fsync(file.fileno())
    return count


class Day(contextlib.ExitStack):
    def __init__(self, home, options):
        super().__init__()
        self.home, self.options = home, options
        self.deadline = time.monotonic() + options.duration
        self.schedule = random.Random(options.seed)
        self.events = collections.Counter()
        self.primary, self.standby = self.sites = [self.enter_context(Cluster(home / name)) for name in ["east", "west"]]
        self.front = Endpoint()

    def servers(self, site, options=""):
        return [f"server {site.name}-{node.log.stem} {node.address} check {options}" for node in site.gateways]

    def let_applications_work(self, seconds=0):
        """Waits for this long, and then until each application has stored an item that it began after the call."""
        until, begun = time.monotonic() + seconds, [application.last_begun for application in self.applications]

        def have_stored():
            for application in self.applications:
                application.raise_error()
            return all(application.last_stored > number for application, number in zip(self.applications, begun))

        while time.monotonic() < until:
            have_stored()
            time.sleep(0.5)
        wait_until("each application has stored an item", have_stored)

    def begin(self):
        report("starting east with the earlier release")
        self.primary.cluster(self.options.earlier)
        self.primary.wait_redundant()
        self.primary.enable_backup()
        self.balancer = self.primary.balance("front", self.front, self.servers(self.primary))
        arguments = self.home, self.front, self.primary.cli, self.options.seed
        self.applications = [self.enter_context(kind(*arguments)) for kind in [Restic, Registry, Iceberg]]
        self.let_applications_work(self.options.duration / 20)

    def upgrade(self):
        version = lambda: json.loads(self.primary.cli("upgrade status --json"))["version"]
        earlier = version()
        report("upgrading")
        for node in self.schedule.sample(self.primary.nodes, len(self.primary.nodes)):
            self.primary.restart(node, self.options.program)
            self.let_applications_work()
        self.primary.finalize()
        report(f"finalized the upgrade from state machine version {earlier} to {version()}")
        self.events["upgrade"] += version() > earlier

    def pair(self):
        report("pairing west as the standby")
        self.standby.master_keys = self.primary.master_keys
        self.standby.cluster(self.options.program)
        token = self.primary.pair(f"allow {self.standby.front.url} --own-url {self.primary.front.url}")
        self.standby.pair(f"follow {token}")
        self.standby.enable_backup()
        self.standby.running_gateway().wait_for_standby()
        # The earlier release has no /health/primary, so HAProxy is reloaded only now. For a moment after a switch, the last
        # checks of both sites have succeeded. With `backup`, only one site gets requests, so that no client reads stale data.
        lines = ["option httpchk GET /health/primary", "option allbackups", *self.servers(self.primary), *self.servers(self.standby, "backup")]
        self.primary.balance("front-paired", self.front, lines, "-sf", str(self.balancer.pid))

    def switch(self):
        report(f"switch to {self.standby.name}")
        self.standby.running_gateway().wait_for_standby()
        self.standby.cli("standby promote")
        self.primary, self.standby = self.standby, self.primary
        assert is_primary(self.primary.front) and not is_primary(self.standby.front)
        self.events[f"switch to {self.primary.name}"] += 1

    def inject(self, fault):
        site = self.schedule.choice([self.primary, self.primary, self.standby])
        node = self.schedule.choice(site.nodes)
        drive = self.schedule.choice(node.drives)
        role = "primary" if site is self.primary else "standby"
        report(f"{fault}: {node.log.stem if fault == 'kill' else drive.name} at {site.name}, the {role}")
        if fault == "kill":
            site.kill(node, self.let_applications_work)
        elif fault == "damage":
            site.damage(drive)
        else:
            site.replace(node, drive, self.let_applications_work)
        self.events[fault] += 1

    def settle(self):
        for site in self.sites:
            stored = site.wait_redundant()["stored"]["bytes"]
            assert stored < STORED_BYTES_MAX, f"the applications' data has grown to {stored} bytes"
            site.check_processes()
        disk_usage = run("du", "-sm", self.home, codes=(0, 1)).stdout.split()[0]
        report(f"  fully redundant; the objects have {stored >> 20} MiB, and the run uses {disk_usage} MiB of disk space")
        self.let_applications_work(self.schedule.uniform(0, self.options.duration / 240))

    def run_rounds(self):
        """A round has every event, one at a time and in random order. The first round runs even if the time is up."""
        self.settle()
        while not self.events["kill"] or time.monotonic() < self.deadline:
            for event in self.schedule.sample(["kill", "damage", "replacement", "switch", "switch"], 5):
                if event == "switch":
                    self.switch()
                else:
                    self.inject(event)
                self.settle()

    def verify(self):
        for application in self.applications:
            application.finish()
        self.standby.running_gateway().wait_for_standby()
        for application in self.applications:
            application.endpoint = self.primary.front
            at_primary = application.verify()
            application.endpoint = self.standby.front
            at_standby = application.verify()
            assert at_primary == at_standby, f"{application.name} has {at_primary} at the primary, and {at_standby} at the standby"
            report(f"{application.name} has verified {len(at_primary)} items at both sites")
        for site in self.sites:
            site.wait_redundant()
            for line in "audit --physical", "backup status --wait", "backup verify --all", "status":
                site.cli(line)
            assert not json.loads(site.cli("standby status --json"))["unsent"], f"{site.name} has unsent writes"
            site.check_processes()
            report(f"{site.name} is healthy, and its audit and its backup are clean")

    def summarize(self):
        report("events: " + ", ".join(f"{self.events[event]} {event}" for event in EVENTS))
        for it in self.applications:
            counts = f"{it.stored} items stored, {it.deleted} deleted, {it.failures} operations failed"
            report(f"{it.name}: {counts}, at most {it.longest_step:.0f} s without progress")
        missing = [event for event in EVENTS if not self.events[event]]
        missing += [f"deletion by {application.name}" for application in self.applications if not application.deleted]
        assert not missing, f"these events never happened: {', '.join(missing)}"


def duration(text):
    number, unit = re.fullmatch(r"(\d+)([smh])", text).groups()
    return int(number) * {"s": 1, "m": 60, "h": 3600}[unit]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("earlier", type=os.path.abspath, help="the program of the earlier release")
    parser.add_argument("--duration", type=duration, default="2h", help="no round of events begins after this time, such as 10m (default: 2h)")
    parser.add_argument("--seed", type=int, default=random.getrandbits(32))
    options = parser.parse_args()
    if missing := [name for name in ["haproxy", "restic", "docker-registry", "skopeo"] if not shutil.which(name)]:
        parser.error(f"install {', '.join(missing)}")
    os.environ |= {"no_proxy": "*", "AWS_EC2_METADATA_DISABLED": "true"}
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    random.seed(options.seed)
    home = Path(tempfile.mkdtemp(prefix="cairn-day-"))
    report(f"--seed {options.seed}, in {home}, at {time.strftime('%FT%TZ', time.gmtime())}")
    with Day(home, options) as day:
        for stage in day.begin, day.upgrade, day.pair, day.run_rounds, day.verify, day.summarize:
            stage()
    shutil.rmtree(home)
    report("all checks passed")


if __name__ == "__main__":
    main()
