"""Server processes, and their clients."""

import functools
import json
import os
import random
import shlex
import subprocess
import time
import urllib.request

import boto3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials

ROOT_KEY = "root", os.urandom(20).hex()
ROOT_VARIABLES = {"CAIRN_ROOT_ACCESS_KEY": ROOT_KEY[0], "CAIRN_ROOT_SECRET_KEY": ROOT_KEY[1]}
TIMEOUT_SECONDS = 300
STARTED = time.monotonic()
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def report(text):
    print(f"{time.monotonic() - STARTED:5.0f}s {text}", flush=True)


def wait_until(what, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(0.1)


def run(*command, env=None, codes=(0,)):
    done = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode in codes, f"{' '.join(map(str, command))} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done


class Endpoint:
    """An S3 endpoint. Each has a loopback address of its own, so that no other test takes its ports during a restart."""

    def __init__(self):
        self.host = "127.{}.{}.{}".format(*random.SystemRandom().sample(range(1, 255), 3))
        self.address = f"{self.host}:19000"
        self.url = f"http://{self.address}"

    @functools.cache
    def client(self, service="s3", key=ROOT_KEY):
        """A client that never retries."""
        config = Config(retries={"total_max_attempts": 1}, proxies={}, max_pool_connections=32, signature_version="v4")
        credentials = dict(zip(["aws_access_key_id", "aws_secret_access_key", "aws_session_token"], key))
        return boto3.client(service, "us-east-1", endpoint_url=self.url, config=config, **credentials)

    def request(self, target, document=None):
        """Sends a GET, or a POST with a JSON document, to one of Cairn's own APIs."""
        body = document and json.dumps(document).encode()
        request = AWSRequest("POST" if body else "GET", self.url + target, {"content-type": "application/json"}, body)
        S3SigV4Auth(Credentials(*ROOT_KEY), "s3", "us-east-1").add_auth(request)
        with HTTP.open(urllib.request.Request(request.url, body, dict(request.headers)), timeout=TIMEOUT_SECONDS) as response:
            return json.load(response)

    def is_ready(self):
        try:
            HTTP.open(f"{self.url}/health/ready", timeout=10).close()
        except OSError:
            return False
        return True


class Node(Endpoint):
    """A standalone server or a node of a cluster. Leaving its context kills it."""

    def __init__(self, program, state, drives, log):
        super().__init__()
        self.program, self.state, self.drives, self.log = program, state, drives, log
        self.peer = f"{self.host}:17000"
        self.process = None
        # The smallest memory budget has the smallest memtable, and thus the most checkpoints.
        self.env = {**ROOT_VARIABLES, "CAIRN_MEMORY": "512MiB", "CAIRN_BACKUP_INTERVAL_SECONDS": "1"}
        self.settings = [*drives, "--state", state, "--listen", self.address]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process:
            self.process.kill()
            self.process.wait()

    def spawn(self):
        with self.log.open("a") as log:
            print(f"== starting {self.program}", file=log, flush=True)
            command = [self.program, "server", *self.settings]
            self.process = subprocess.Popen(command, env=self.env, stdout=subprocess.DEVNULL, stderr=log)

    def has_exited(self):
        return self.process.poll() is not None

    def wait_ready(self):
        wait_until(f"{self.log.stem} is ready", lambda: self.has_exited() or self.is_ready())
        assert not self.has_exited(), f"{self.log.stem} does not start:\n{self.log.read_text()[-1500:]}"

    def stop(self):
        self.process.terminate()
        assert self.process.wait(TIMEOUT_SECONDS) == 0, f"{self.log.stem} did not stop cleanly"

    def cli(self, line, codes=(0,)):
        return run(self.program, *shlex.split(line), "--endpoint", self.url, env=self.env, codes=codes).stdout

    def standby(self, line):
        """Runs `cairn standby` on the server, where it finds the site key."""
        command = [self.program, "standby", *shlex.split(line), "--dir", self.state, "--json"]
        return json.loads(subprocess.run(command, cwd=self.state, stdout=subprocess.PIPE, check=True, timeout=TIMEOUT_SECONDS).stdout)

    def wait_for_standby(self):
        """Waits until the standby has everything that the primary has now."""
        started = time.monotonic()
        is_recent = lambda status: not status["first_copy"] and status["lag_seconds"] + 1 < time.monotonic() - started
        wait_until("the standby has caught up", lambda: is_recent(self.request("/.cairn/v1/standby")))

    def json(self, line):
        return json.loads(self.cli(f"{line} --json"))

    def offline(self, line, codes=(0,)):
        """Runs a command that takes the settings of the stopped server."""
        return run(self.program, *shlex.split(line), *self.settings, env=self.env, codes=codes)


def configure_cluster(nodes):
    """The first three nodes form the cluster, and any others join it."""
    peers, secret = ",".join(node.peer for node in nodes[:3]), os.urandom(32).hex()
    for node in nodes:
        node.settings += ["--peers", peers, "--peer-listen", node.peer, "--cluster-secret", secret]


def start(*nodes):
    for node in nodes:
        node.spawn()
    for node in nodes:
        node.wait_ready()
