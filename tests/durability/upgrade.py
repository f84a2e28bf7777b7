"""Fills a standalone server and a cluster with the previous release, upgrades them, rolls back, upgrades again, finalizes and restores.
It does the same with a cluster and its standby, which then switch roles, and upgrades three nodes of six drives.

The cluster is under load behind HAProxy, and its clients never retry. After a failure, the directory with the logs is kept.
"""

import argparse
import base64
import contextlib
import http.server
import json
import os
import random
import re
import shutil
import subprocess
import tempfile
import threading
from pathlib import Path

from features import Features
from nodes import ROOT_KEY, TIMEOUT_SECONDS, Endpoint, Node, configure_cluster, report, run, start, wait_until
from writers import KINDS, Load, Multipart

LAYOUTS = ["standalone", "cluster", "pair", "wide"]
HAPROXY_EXAMPLE = Path(__file__).resolve().parents[2] / "deploy/compose/cluster/haproxy.cfg"


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.keys.update(record["s3"].get("object", {}).get("key") for record in message.get("Records", []))
        self.send_response_only(204)
        self.end_headers()


class Site(contextlib.ExitStack):
    """The installation under test, with a webhook and a remote server that stays on the earlier release."""

    def __init__(self, home):
        super().__init__()
        self.home = home
        self.features, self.writers = [], []
        self.secret = self.write_private("secret", ROOT_KEY[1])
        keys = "".join(f"{name} {base64.b64encode(os.urandom(32)).decode()}\n" for name in ["first", "second", "retired"])
        self.master_keys = self.write_private("master.keys", keys)

    def write_private(self, name, text):
        path = self.home / name
        path.touch(0o600)
        path.write_text(text)
        return path

    def directories(self, name, count):
        paths = [self.home / f"{name}-{number}" for number in range(count)]
        for path in paths:
            path.mkdir()
        return paths

    def add_node(self, program, name, drives):
        node = Node(program, self.home / name, self.directories(f"{name}-disk", drives), self.home / f"{name}.log")
        node.env |= {"CAIRN_MASTER_KEYS": self.master_keys, "CAIRN_BACKUP_INTERVAL_SECONDS": "5"}
        return self.enter_context(node)

    def standalone(self, program):
        self.front = self.add_node(program, "server", 12)
        self.front.env["CAIRN_METADATA_DRIVES"] = ",".join(map(str, self.directories("flash", 3)))
        self.nodes = self.gateways = [self.front]
        start(self.front)

    def cluster(self, program):
        self.nodes = [self.add_node(program, name, 3) for name in ["one", "two", "three", "storage"]]
        *self.gateways, storage = self.nodes
        configure_cluster(self.nodes)
        storage.settings[storage.settings.index("--listen")] = "--metrics"
        storage.settings += ["--roles", "storage"]
        self.start_cluster()

    def wide_cluster(self, program):
        self.nodes = self.gateways = [self.add_node(program, name, 6) for name in ["one", "two", "three"]]
        configure_cluster(self.nodes)
        self.start_cluster()

    def start_cluster(self):
        start(*self.nodes)
        self.front = Endpoint()
        self.balance("haproxy", self.front, [f"server {node.log.stem} {node.address} check" for node in self.gateways])

    def balance(self, name, endpoint, lines, *options):
        """Starts HAProxy at the endpoint, with the example's defaults and these lines. Returns its process."""
        defaults = re.search(r"^defaults\n(?: .*\n)+", HAPROXY_EXAMPLE.read_text(), re.MULTILINE)[0]
        lines = [defaults.replace("resolvers containers init-addr none", ""), "listen s3", f"bind {endpoint.address}", *lines, ""]
        with (self.home / f"{name}.log").open("w") as log:
            command = ["haproxy", "-n", "200", "-f", self.write_private(f"{name}.cfg", "\n".join(lines)), *options]
            process = self.enter_context(subprocess.Popen(command, stderr=log))
        self.callback(process.kill)
        wait_until("HAProxy is ready", endpoint.is_ready)
        return process

    def configure(self):
        node = self.gateways[0]
        self.remote = self.add_node(node.program, "remote", 1)
        start(self.remote)
        webhook = self.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Webhook))
        self.notified = webhook.keys = set()
        threading.Thread(target=webhook.serve_forever).start()
        self.callback(webhook.shutdown)
        self.wait_redundant()
        drives = [drive for node in self.nodes for drive in node.drives]
        for line in [
            f"drive set-class hdd {' '.join(map(str, drives[::3]))}",
            "profile add COLD 2+1 --drive-class hdd",
            "profile add LOCAL 4+2+2",
            f"backup enable {self.home}/backup --key-file {self.home}/backup.key",
            f"target add hook webhook http://127.0.0.1:{webhook.server_port} --secret-file {self.secret}",
            f"target add remote s3 {self.remote.url} --user {ROOT_KEY[0]} --secret-file {self.secret}",
        ]:
            node.cli(line)
        node.client().create_bucket(Bucket="access-logs")
        allow = {"Effect": "Allow", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::access-logs/*"}
        allow["Principal"] = {"Service": "logging.s3.amazonaws.com"}
        node.client().put_bucket_policy(Bucket="access-logs", Policy=json.dumps({"Statement": [allow]}))

    def replicate(self, node, bucket):
        self.remote.client().create_bucket(Bucket=bucket)
        node.cli(f"target add {bucket} s3 {self.remote.url}/{bucket} --user {ROOT_KEY[0]} --secret-file {self.secret}")
        node.cli(f"replication add {bucket} {bucket} --deletes")

    def new_writers(self):
        writers = [kind(self.front, f"w{len(self.writers)}") for kind in KINDS]
        self.writers += writers
        return writers

    @contextlib.contextmanager
    def load(self, writers):
        """Runs the writers within the context, and for two more steps."""
        with Load(writers, pause_seconds=1, read_back=True) as load:
            yield
            steps = [writer.steps + 2 for writer in writers]
            wait_until("all have written", lambda: load.errors or all(w.steps >= goal for w, goal in zip(writers, steps)))
        if load.errors:
            raise ExceptionGroup("requests have failed", load.errors)

    def write(self, writers):
        for writer in writers * 6:
            writer.step()
            writer.steps += 1

    def fill(self):
        self.features.append(Features(self, random.choice(self.gateways), f"f{len(self.features)}"))

    def wait_redundant(self):
        wait_until("redundancy is full", lambda: self.gateways[0].request("/.cairn/v1/status")["fully_redundant"])

    def check(self):
        for recorded in self.features + self.writers:
            recorded.check(random.choice(self.gateways))
        for features in self.features:
            features.check_delivery()
        self.wait_redundant()
        for line in "audit --physical", "backup status --wait", "backup verify":
            random.choice(self.gateways).cli(line)
        for node in self.nodes:
            assert "panicked" not in node.log.read_text(), node.log

    def restart(self, node, program):
        if len(self.nodes) > 1:
            random.choice(self.gateways).cli(f"node can-stop {node.peer} --wait")
        report(f"  restarting {node.log.stem}")
        node.stop()
        node.program = program
        start(node)

    def install(self, program, writers):
        """Restarts all nodes with this program, and uses every feature. A cluster also does so while its releases differ."""
        if len(self.nodes) == 1:
            self.restart(self.front, program)
            self.write(writers)
        else:
            for number, node in enumerate(random.sample(self.nodes, len(self.nodes))):
                with self.load(writers):
                    self.restart(node, program)
                if number == 1:
                    self.use_mixed_cluster()
        self.fill()
        self.check()

    def use_mixed_cluster(self):
        self.fill()
        for node in self.gateways:
            self.features[-1].check(node)
            node.cli("upgrade finalize --yes", codes=(1,))
            node.cli("status", codes=(0, 3))
        self.features[0].check_delivery()

    def finalize(self):
        node = random.choice(self.gateways)
        node.cli("upgrade finalize --yes")
        status = node.json("upgrade status")
        assert {entry["version_max"] for entry in status["nodes"]} == {status["version"]}, status

    def expect_refusal(self, earlier):
        for node in {self.nodes[0], self.nodes[-1]}:
            node.stop()
            current, node.program = node.program, earlier
            node.spawn()
            assert node.process.wait(TIMEOUT_SECONDS) != 0
            assert "upgrade this node" in node.log.read_text().rpartition("== starting")[2], node.log
            node.program = current
            start(node)

    def restore(self, location, earlier_copy=None):
        """Follows docs/how-to/disaster-recovery.md. `earlier_copy` first replaces the backup, when no node can write to it any more."""
        first, *others = self.nodes
        for node in reversed(self.nodes):
            node.stop()
        if earlier_copy:
            shutil.rmtree(location)
            earlier_copy.rename(location)
        first.offline(f"restore --from {location} --key-file {self.home}/backup.key --yes")
        first.spawn()
        wait_until("the restored node runs", lambda: first.cli("recover status", codes=(0, 1, 3)))
        for node in others:
            if node in self.gateways:
                node.offline("recover rejoin --yes")
            node.spawn()
        for node in self.nodes:
            node.wait_ready()
        wait_until("clients are served", self.front.is_ready)
        first.cli("recover status --wait")


def exercise(site, earlier, current):
    report("filling")
    site.configure()
    site.write(site.new_writers())
    site.fill()
    site.check()
    early_backup = shutil.copytree(site.home / "backup", site.home / "early-backup")
    early_features, early_writers = site.features[:], site.writers[:]
    # Each release overwrites the objects of the other, and completes its uploads.
    writers = site.new_writers()
    site.gateways[0].cli(f"bucket history {writers[0].bucket} --window 1m")
    site.replicate(site.gateways[0], writers[1].bucket)
    for stage, program in ("upgrading", current), ("rolling back", earlier), ("upgrading again", current):
        report(stage)
        site.install(program, writers)
    report("finalizing")
    with site.load(writers):
        site.finalize()
    site.fill()
    site.gateways[0].cli("migrate finish --wait --yes")
    site.gateways[0].cli(f"replication status {writers[1].bucket} --wait")
    writers[1].check(site.remote)
    report(f"starting the earlier release, after {sum(writer.steps for writer in writers)} steps of the load")
    site.expect_refusal(earlier)
    site.check()
    report("restoring the backup that both releases wrote")
    site.restore(site.home / "backup")
    for recorded in site.features + site.writers:
        recorded.check(site.gateways[-1])
    report("restoring the backup that the earlier release wrote")
    site.restore(site.home / "backup", early_backup)
    assert writers[0].bucket not in [bucket["Name"] for bucket in site.gateways[0].client().list_buckets()["Buckets"]]
    site.features, site.writers = early_features, early_writers
    site.gateways[0].cli("recover finish --yes")
    site.finalize()
    site.check()


def exercise_pair(primary, standby, earlier, current):
    """Follows docs/how-to/upgrade.md for a cluster with a standby. Each site also runs beside the other's earlier release."""
    standby.master_keys = primary.master_keys
    primary.cluster(earlier)
    standby.standalone(earlier)
    primary.wait_redundant()
    token = primary.gateways[0].standby(f"allow {standby.front.url} --own-url {primary.front.url}")["token"]
    standby.front.standby(f"follow {token}")
    # Unfinished uploads are not copied.
    writers = [writer for writer in primary.new_writers() if not isinstance(writer, Multipart)]

    def check(follower):
        follower.wait_for_standby()
        for writer in writers:
            writer.check(follower)
        for node in primary.nodes + standby.nodes:
            assert "panicked" not in node.log.read_text(), node.log

    for stage, program, sites in (
        ("upgrading", current, [standby, primary]),
        ("rolling back", earlier, [standby, primary]),
        ("upgrading again, the primary first", current, [primary, standby]),
    ):
        report(stage)
        for site in sites:
            for node in site.nodes:
                with primary.load(writers):
                    site.restart(node, program)
            check(standby.front)
    report("finalizing")
    for node in standby.front, primary.gateways[0]:
        with primary.load(writers):
            # With `--dir`, the command uses the site key.
            run(node.program, "upgrade", "finalize", "--yes", "--dir", node.state, env={})
        check(standby.front)
    report("switching the sites")
    wait_until("the standby is promoted", lambda: try_promote(standby.front))
    for writer in writers:
        writer.endpoint, writer.s3 = standby.front, standby.front.client()
    standby.write(writers)
    check(primary.gateways[0])
    for node in standby.front, primary.gateways[0]:
        assert not node.standby("status")["unsent"]
        run(node.program, "audit", "--physical", "--dir", node.state, env={})


def exercise_wide(site, earlier, current):
    """While one of these nodes is down, release 0.4.0 writes stripes that survive no node. The upgrade must finish regardless."""
    site.wide_cluster(earlier)
    site.wait_redundant()
    writers = site.new_writers()
    for node in site.nodes:
        report(f"upgrading {node.log.stem}")
        with site.load(writers):
            node.cli(f"node can-stop {node.peer} --wait --timeout {TIMEOUT_SECONDS}s")
            node.stop()
        node.program = current
        with site.load(writers):
            start(node)
    site.finalize()
    for node, other in zip(site.nodes, site.nodes[1:] + site.nodes):
        report(f"reading everything without {node.log.stem}")
        site.wait_redundant()
        node.stop()
        for writer in writers:
            writer.check(other)
        start(node)


def try_promote(node):
    """A switch is refused until the standby has checked its drives after its start."""
    return run(node.program, "standby", "promote", "--dir", node.state, env={}, codes=(0, 1)).returncode == 0


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("earlier", type=os.path.abspath, help="the program of the earlier release")
    parser.add_argument("current", type=os.path.abspath, nargs="?", default="target/debug/cairn")
    parser.add_argument("--only", nargs=1, choices=LAYOUTS, default=LAYOUTS)
    options = parser.parse_args()
    if options.only != ["standalone"] and not shutil.which("haproxy"):
        parser.error("the cluster needs haproxy")
    seed = int(os.environ.get("CAIRN_SEED", random.getrandbits(32)))
    for layout in options.only:
        home = Path(tempfile.mkdtemp(prefix="cairn-upgrade-"))
        report(f"{layout} in {home}, CAIRN_SEED={seed}")
        random.seed(seed)
        with Site(home) as site:
            if layout == "pair":
                (home / "standby").mkdir()
                exercise_pair(site, site.enter_context(Site(home / "standby")), options.earlier, options.current)
            elif layout == "wide":
                exercise_wide(site, options.earlier, options.current)
            else:
                getattr(site, layout)(options.earlier)
                exercise(site, options.earlier, options.current)
        shutil.rmtree(home)
    report("all checks passed")


if __name__ == "__main__":
    main()
