"""An ordinary month, in compressed time. restic, a container registry and an Iceberg writer use a cluster throughout.

The cluster is upgraded, fills its disks and gets a standby. Then each week has faults, reboots, switches and the routine work of an operator.
The operator does only what `cairn status` or a guide says. At the end each application verifies its data at both sites.

The disks that fill are small filesystems in memory, so run this in a mount namespace: `unshare --user --map-root-user --mount python ...`.
After a failure, the directory with the logs is kept. The seed determines the events and the data, but not their timing.
"""

import argparse
import collections
import contextlib
import datetime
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
from botocore.exceptions import ClientError
from nodes import ROOT_VARIABLES, Endpoint, report, run, start, wait_until
from standby import is_primary
from upgrade import Site

WEEK = ["kill", "disk_goes_bad", "disk_fails", "switch", "switch", "reboot", "lock_and_history_expire", "revoke_key", "extract_folder"]
# How long the backup and the standby keep deleted data. With the defaults, nothing would be freed during the run.
RETENTION = "2m"
STORED_BYTES_MAX = 2 << 30
# The size of the first site's disks, before and after they have filled up.
SMALL_DISK, LARGE_DISK = "size=256M", "size=2G"


class Cluster(Site):
    """Four nodes behind a load balancer, and their faults."""

    def __init__(self, home, has_small_disks):
        home.mkdir()
        super().__init__(home)
        self.name, self.key = home.name, ROOT_VARIABLES
        self.has_small_disks, self.mounts = has_small_disks, []

    def directories(self, name, count):
        disks = super().directories(name, count)
        for disk in disks:
            if self.has_small_disks:
                run("mount", "-t", "tmpfs", "-o", SMALL_DISK, "none", disk)
                self.callback(run, "umount", "--lazy", disk)
                self.mounts.append(disk)
            (disk / "cairn").mkdir()
        return [disk / "cairn" for disk in disks]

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

    def advice(self, name, start):
        """Waits until the status has this problem, and a command that begins with `start` as its next step. Returns the step's commands."""
        commands = lambda status: [
            command.removeprefix("cairn ")
            for problem in status["problems"]
            if problem["name"] == name
            for command in problem["next"].split("`")[1::2]
        ]
        has_command = lambda status: any(command.startswith(start) for command in commands(status))
        found = commands(self.wait_for(f"the status advises `{start}` for {name}", has_command))
        return [command for command in found if command.startswith(start)]

    def wait_calm(self):
        needs_attention = lambda status: any(problem["severity"] in ["warning", "critical"] for problem in status["problems"])
        return self.wait_for("nothing needs attention", lambda status: status["fully_redundant"] and not needs_attention(status))

    def drive(self, path):
        return next(drive for drive in json.loads(self.cli("drive ls --json")) if drive["path"] == str(path))

    def damage(self, path, count):
        """Damages a few chunks, and lets a scrub find them. Returns whether the drive now counts as deteriorating."""
        for segment in path.glob("chunks/*.segment"):
            count -= damage_segment(segment, count)
        drive = self.drive(path)["id"]
        self.cli(f"scrub start {drive}")
        scrub = lambda reports: next(entry["scrub"] for entry in reports["drives"] if entry["drive"] == drive)
        self.wait_for("the scrub has finished", lambda reports: (found := scrub(reports)) and found["finished"], "scrub")
        problems = self.wait_redundant()["problems"]
        return any(problem["name"] == "drive-errors" and problem["severity"] == "warning" for problem in problems)

    def replace(self, node, old, problem):
        """Mounts a new disk, and runs the commands that the status gives."""
        if problem == "drive-errors" and node not in self.gateways:
            # A storage-only node replaces only a drive that has failed. The operator confirms the plan of the drain.
            commands = [self.advice(problem, "drive add")[0], self.advice(problem, "drive drain")[0] + " --yes"]
        else:
            commands = [self.advice(problem, "drive replace")[0]]
        new = Path(tempfile.mkdtemp(prefix=f"{node.log.stem}-disk-", dir=self.home)) / "cairn"
        new.mkdir()
        # A node restarts by itself if its log needed the drive.
        node.wait_ready()
        for command in commands:
            report(f"  cairn {command}")
            self.cli(command.replace(" DIR", f" {new}"))
        node.drives[node.drives.index(old)] = new

    def check_processes(self):
        for node in self.nodes:
            assert not node.has_exited(), f"the node has exited; see {node.log}"
            assert "panicked" not in node.log.read_text(), f"a thread has panicked; see {node.log}"


def damage_segment(path, limit):
    """Inverts a byte in the data of up to `limit` chunks, and returns their number. See docs/formats/journal.md."""
    count = 0
    with contextlib.suppress(FileNotFoundError), path.open("r+b", buffering=0) as file:
        for offset in range(0, path.stat().st_size, 4096):
            envelope = os.pread(file.fileno(), 64, offset)
            if count < limit and envelope.startswith(b"CAIRNREC") and random.random() < 0.2:
                name_bytes, header_bytes, body_bytes = struct.unpack(">9xB46xII", envelope)
                target = offset + 80 + name_bytes + header_bytes + random.randrange(body_bytes)
                os.pwrite(file.fileno(), bytes(byte ^ 0xFF for byte in os.pread(file.fileno(), 1, target)), target)
                count += 1
        os.fsync(file.fileno())
    return count


def error_of(request, **arguments):
    """The error code of an S3 request, or None if it succeeds."""
    try:
        request(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]


def now():
    return datetime.datetime.now(datetime.UTC)


class Month(contextlib.ExitStack):
    def __init__(self, home, options):
        super().__init__()
        self.home, self.options = home, options
        self.deadline = time.monotonic() + options.duration
        self.schedule = random.Random(options.seed)
        self.events = collections.Counter()
        self.primary, self.standby = self.sites = [self.enter_context(Cluster(home / name, name == "east")) for name in ["east", "west"]]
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
        assert version() > earlier

    def fill_disks(self):
        """A nightly job overwrites its file, and the history of its bucket fills the disks."""
        site, s3, body = self.primary, self.primary.front.client(), os.urandom(32 << 20)
        report("filling the disks")
        for line in "bucket add nightly", "bucket history nightly --window 7d", "backup exclude nightly --yes":
            site.cli(line)
        store = lambda: error_of(s3.put_object, Bucket="nightly", Key="dump", Body=body)
        wait_until("uploads are refused", lambda: store() == "InsufficientCapacity")
        discard, protect = site.advice("drive-full", "bucket history nightly")
        report(f"  cairn {discard}")
        site.cli(discard)
        wait_until("the history is gone", lambda: not self.history_bytes("nightly"))
        site.cli(protect)
        # A site with an excluded bucket cannot be paired.
        site.cli("backup include nightly")
        wait_until("uploads are accepted", lambda: store() is None)
        self.let_applications_work()
        # The status also offers this, and the applications need the space for the rest of the month.
        for disk in site.mounts:
            run("mount", "-o", f"remount,{LARGE_DISK}", disk)

    def history_bytes(self, bucket):
        return next(row for row in json.loads(self.primary.cli("du --json"))["entries"] if row["name"] == bucket)["history_bytes"]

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
        self.standby.running_gateway().wait_for_standby()
        self.standby.cli("standby promote")
        self.primary, self.standby = self.standby, self.primary
        assert is_primary(self.primary.front) and not is_primary(self.standby.front)

    def choose_drive(self):
        site = self.schedule.choice([self.primary, self.primary, self.standby])
        node = self.schedule.choice(site.nodes)
        drive = self.schedule.choice(node.drives)
        report(f"  {drive.parent.name} at {site.name}, the {'primary' if site is self.primary else 'standby'}")
        return site, node, drive

    def kill(self):
        site, node, _ = self.choose_drive()
        site.kill(node, self.let_applications_work)

    def disk_goes_bad(self):
        site, node, drive = self.choose_drive()
        while not site.damage(drive, 2):
            self.let_applications_work()
        site.replace(node, drive, "drive-errors")
        site.wait_calm()
        shutil.rmtree(drive)

    def disk_fails(self):
        site, node, drive = self.choose_drive()
        shutil.rmtree(drive.rename(drive.with_name("failed")))
        self.let_applications_work()
        site.replace(node, drive, "drive-failed")

    def reboot(self):
        """One site shuts down in order, and the other loses its power."""
        stopped, killed = self.schedule.sample(self.sites, 2)
        for node in killed.nodes:
            node.__exit__()
        for node in stopped.nodes:
            node.stop()
        start(*stopped.nodes, *killed.nodes)
        for endpoint in self.front, *(site.front for site in self.sites):
            wait_until("HAProxy is ready", endpoint.is_ready)

    def new_bucket(self, name, **options):
        bucket = f"{name}-{self.events.total()}"
        self.primary.front.client().create_bucket(Bucket=bucket, **options)
        return bucket

    def lock_and_history_expire(self):
        s3, bucket = self.primary.front.client(), self.new_bucket("records", ObjectLockEnabledForBucket=True)
        self.primary.cli(f"bucket history {bucket} --window 10s")
        until = now() + datetime.timedelta(seconds=15)
        stored = s3.put_object(Bucket=bucket, Key="contract", Body=os.urandom(200_000), ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
        version = {"Bucket": bucket, "Key": "contract", "VersionId": stored["VersionId"]}
        wait_until("the lock has ended", lambda: error_of(s3.delete_object, **version) != "AccessDenied")
        assert now() >= until - datetime.timedelta(seconds=1), "the lock has ended early"
        deleted = time.monotonic()
        wait_until("the standby has deleted it", lambda: error_of(self.standby.front.client().head_object, **version) == "404")
        restorable = lambda: json.loads(self.primary.cli(f"bucket restore {bucket} --dry-run --json"))["keys"]["restore"]
        wait_until("the history has expired", lambda: not restorable())
        assert time.monotonic() - deleted > 9, "the history has expired early"

    def revoke_key(self):
        """Follows "Rotate a key" in docs/how-to/identity.md."""
        bucket = self.new_bucket("shared")
        user = json.loads(self.primary.cli(f"user add {bucket} --bucket {bucket} --access read-only --json"))
        primary, standby = (site.front.client(key=(user["access_key"], user["secret_key"])).list_objects_v2 for site in [self.primary, self.standby])
        assert error_of(primary, Bucket=bucket) is None
        wait_until("the key works at the standby", lambda: error_of(standby, Bucket=bucket) is None)
        self.primary.cli(f"key rm {user['access_key']} --yes")
        assert error_of(primary, Bucket=bucket) == "InvalidAccessKeyId"
        wait_until("the standby refuses the key", lambda: error_of(standby, Bucket=bucket) == "InvalidAccessKeyId")

    def extract_folder(self):
        """Follows "From a backup" in docs/how-to/get-a-file-back.md."""
        site, bucket = self.primary, self.new_bucket("documents")
        files = {f"{number}.pdf": os.urandom(size) for number, size in enumerate([100, 80_000, 3_000_000])}
        for name, body in files.items():
            site.front.client().put_object(Bucket=bucket, Key=f"taxes/{name}", Body=body)
        site.cli("backup status --wait")
        before = now().isoformat(timespec="milliseconds")
        for name in files:
            site.front.client().delete_object(Bucket=bucket, Key=f"taxes/{name}")
        source = "--from", site.home / "backup", "--key-file", site.home / "backup.key"
        run(self.options.program, "extract", f"{bucket}/taxes", *source, "--to", before, "--output", self.home / "restored")
        assert {path.name: path.read_bytes() for path in (self.home / "restored" / bucket / "taxes").iterdir()} == files

    def settle(self):
        for site in self.sites:
            stored = site.wait_calm()["stored"]["bytes"]
            assert stored < STORED_BYTES_MAX, f"the applications' data has grown to {stored} bytes"
            site.check_processes()
        disk_usage = run("du", "-sm", self.home, codes=(0, 1)).stdout.split()[0]
        report(f"  nothing needs attention; the objects have {stored >> 20} MiB, and the run uses {disk_usage} MiB of disk space")
        self.let_applications_work(self.schedule.uniform(0, self.options.duration / 240))

    def run_weeks(self):
        """A week has every event, one at a time and in random order. The first week runs even if the time is up."""
        self.settle()
        while not self.events or time.monotonic() < self.deadline:
            for event in self.schedule.sample(WEEK, len(WEEK)):
                report(event.replace("_", " "))
                getattr(self, event)()
                self.events[event] += 1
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
        report("events: " + ", ".join(f"{count} {event}" for event, count in sorted(self.events.items())))
        for it in self.applications:
            counts = f"{it.stored} items stored, {it.deleted} deleted, {it.failures} operations failed"
            report(f"{it.name}: {counts}, at most {it.longest_step:.0f} s without progress")
            assert it.deleted, f"{it.name} has never deleted an item"


def duration(text):
    number, unit = re.fullmatch(r"(\d+)([smh])", text).groups()
    return int(number) * {"s": 1, "m": 60, "h": 3600}[unit]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("earlier", type=os.path.abspath, help="the program of the earlier release")
    parser.add_argument("--duration", type=duration, default="2h", help="no week begins after this time, such as 10m (default: 2h)")
    parser.add_argument("--seed", type=int, default=random.getrandbits(32))
    options = parser.parse_args()
    if missing := [name for name in ["haproxy", "restic", "docker-registry", "skopeo"] if not shutil.which(name)]:
        parser.error(f"install {', '.join(missing)}")
    os.environ |= {"no_proxy": "*", "AWS_EC2_METADATA_DISABLED": "true"}
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    random.seed(options.seed)
    home = Path(tempfile.mkdtemp(prefix="cairn-month-"))
    report(f"--seed {options.seed}, in {home}, at {time.strftime('%FT%TZ', time.gmtime())}")
    with Month(home, options) as month:
        for stage in month.begin, month.upgrade, month.fill_disks, month.pair, month.run_weeks, month.verify, month.summarize:
            stage()
    shutil.rmtree(home)
    report("all checks passed")


if __name__ == "__main__":
    main()
