"""A pair of sites behind real connections: HAProxy with the guide's configuration, a slow link, and a firewall that restarts.

    python -B tests/durability/standby_links.py PROGRAM [CASE ...]
"""

import contextlib
import http.client
import http.server
import itertools
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, ReadTimeoutError
from nodes import HTTP, ROOT_KEY, Endpoint, Node, report, run, start, wait_until

GUIDE = Path(__file__).parents[2] / "docs/how-to/standby.md"
PROGRAM = os.path.abspath(sys.argv[1])
SDK_KEY = {"aws_access_key_id": ROOT_KEY[0], "aws_secret_access_key": ROOT_KEY[1]}
CREDENTIALS = {"AWS_ACCESS_KEY_ID": ROOT_KEY[0], "AWS_SECRET_ACCESS_KEY": ROOT_KEY[1], "AWS_DEFAULT_REGION": "us-east-1"}


def in_background(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()


class Link(Endpoint):
    """A TCP proxy to a site. All its responses share one bandwidth."""

    def __init__(self, site):
        super().__init__()
        self.site, self.bytes_per_second, self.generation, self.wire = site, None, 0, threading.Lock()
        in_background(self.accept, socket.create_server((self.host, 19000)))

    def forget_connections(self):
        self.generation += 1

    def accept(self, listener):
        while True:
            client, _ = listener.accept()
            try:
                server = socket.create_connection((self.site.host, 19000))
            except OSError:
                client.close()
                continue
            in_background(self.forward, client, server, self.generation, False)
            in_background(self.forward, server, client, self.generation, True)

    def forward(self, source, sink, generation, is_response):
        with contextlib.suppress(OSError):
            while data := source.recv(16384):
                if is_response and self.bytes_per_second:
                    with self.wire:
                        time.sleep(len(data) / self.bytes_per_second)
                    # Let another connection take the lock.
                    time.sleep(0.001)
                if generation == self.generation:
                    sink.sendall(data)
            if generation == self.generation:
                sink.shutdown(socket.SHUT_WR)


@contextlib.contextmanager
def pair(drives=1, flags=()):
    """Yields the primary, the standby, the link to the primary and a directory."""
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        directories = lambda count: [Path(tempfile.mkdtemp(dir=home)) for _ in range(count)]
        a, b = (stack.enter_context(Node(PROGRAM, *directories(1), directories(drives), home / f"{name}.log")) for name in "ab")
        a.settings += flags
        b.settings += flags
        start(a, b)
        link = Link(a)
        b.standby(f"follow {a.standby(f'allow {b.url} --own-url {link.url}')['token']}")
        for bucket in ["first", "second"]:
            a.client().create_bucket(Bucket=bucket)
        b.wait_for_standby()
        yield a, b, link, home


def succeeds(call):
    with contextlib.suppress(BotoCoreError, ClientError, OSError):
        call()
        return True
    return False


def has(site, bucket, key):
    return succeeds(lambda: site.client().head_object(Bucket=bucket, Key=key))


def seconds_until(what, condition):
    started = time.monotonic()
    wait_until(what, condition)
    report(f"{what} after {time.monotonic() - started:.1f} s")
    return time.monotonic() - started


def promote(site):
    """A site refuses the switch for some seconds after its start, while it checks its data."""
    command = [PROGRAM, "standby", "promote", "--dir", site.state]
    wait_until("the switch succeeds", lambda: subprocess.run(command, stdout=subprocess.DEVNULL).returncode == 0)


@contextlib.contextmanager
def haproxy(a, b, home, without=None):
    """Yields the endpoint of HAProxy with the guide's configuration, except for the line that begins with `without`."""
    front, settings = Endpoint(), GUIDE.read_text().split("```haproxy\n")[1].split("```")[0]
    for old, new in [("10.0.0.1:9000", a.address), ("10.0.0.2:9000", b.address), ("bind :9000", f"bind {front.address}")]:
        settings = settings.replace(old, new)
    if without:
        settings = settings.replace(without, "#")
    (home / "haproxy.cfg").write_text(settings)
    with subprocess.Popen(["haproxy", "-db", "-f", home / "haproxy.cfg"], stderr=subprocess.DEVNULL) as process:
        try:
            # Until its first health check, HAProxy also sends requests to the standby.
            wait_until("HAProxy is ready", lambda: all(succeeds(lambda: HTTP.open(f"{front.url}/health/primary")) for _ in range(2)))
            yield front
        finally:
            process.kill()


def early_error_behind_haproxy():
    """boto3 sends `Expect: 100-continue`, and no body after an error. The control shows that the guide's line is what prevents the hang."""
    with pair() as (a, b, _, home):
        for without in [None, "http-after-response"]:
            with haproxy(a, b, home, without) as front:
                config = Config(retries={"total_max_attempts": 1}, proxies={}, read_timeout=20)
                client = boto3.client("s3", "us-east-1", endpoint_url=front.url, config=config, **SDK_KEY)
                assert not succeeds(lambda: client.put_object(Bucket="absent", Key="a", Body=bytes(100_000)))
                try:
                    client.head_bucket(Bucket="first")
                    has_hung = False
                except ReadTimeoutError:
                    has_hung = True
                assert has_hung == bool(without), f"without {without}"


def switches_behind_haproxy():
    with pair() as (a, b, _, home), haproxy(a, b, home) as front:
        done, calls, failures = threading.Event(), itertools.count(), []
        (home / "file").write_bytes(os.urandom(100_000))
        client = boto3.client("s3", "us-east-1", endpoint_url=front.url, **SDK_KEY)

        def with_boto3(size):
            key, body = f"boto3-{size}", os.urandom(size)
            client.put_object(Bucket="first", Key=key, Body=body)
            client.delete_object(Bucket="first", Key=key)

        def with_cli():
            command = [sys.executable, "-m", "awscli", "--endpoint-url", front.url, "s3", "cp", home / "file", "s3://first/cli"]
            subprocess.run(command, env=os.environ | CREDENTIALS, check=True, stdout=subprocess.DEVNULL)

        def repeat(call):
            while not done.wait(0.02):
                next(calls)
                try:
                    call()
                except (BotoCoreError, ClientError, subprocess.CalledProcessError) as error:
                    failures.append(error)

        with ThreadPoolExecutor(3) as pool:
            writers = [pool.submit(repeat, call) for call in [lambda: with_boto3(100), lambda: with_boto3(2_000_000), with_cli]]
            try:
                for site in [b, a] * 5:
                    # Requests that the last switch has delayed must end before the next one.
                    time.sleep(8)
                    promote(site)
            finally:
                done.set()
        for writer in writers:
            writer.result()
        report(f"{len(failures)} of {next(calls)} calls failed in ten switches")
        assert not failures, failures


def slow_link():
    with pair() as (a, b, link, _):
        iam = a.client("iam")
        iam.create_user(UserName="leaver")
        key = iam.create_access_key(UserName="leaver")["AccessKey"]
        leaver = b.client("sts", (key["AccessKeyId"], key["SecretAccessKey"]))
        wait_until("the key works at the standby", lambda: succeeds(leaver.get_caller_identity))
        link.bytes_per_second = 700_000
        a.client().put_object(Bucket="first", Key="large", Body=os.urandom(40 << 20))
        wait_until("the object is on its way", lambda: b.request("/.cairn/v1/standby")["lag_seconds"] > 3)
        iam.delete_access_key(UserName="leaver", AccessKeyId=key["AccessKeyId"])
        a.client().put_object(Bucket="second", Key="small", Body=b"x")
        has_arrived = lambda: has(b, "second", "small") and not succeeds(leaver.get_caller_identity)
        assert seconds_until("the revocation and the small write arrived", has_arrived) < 5
        assert seconds_until("the large object arrived", lambda: has(b, "first", "large")) > 30


def key_with_many_large_versions():
    """The versions of the key do not fit in one message. That must not keep a removed policy in effect."""
    with pair() as (a, b, _, _):
        s3, url = a.client(), f"{b.url}/first/public"
        statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::first/*"}
        s3.put_bucket_policy(Bucket="first", Policy=json.dumps({"Statement": statement}))
        s3.put_bucket_versioning(Bucket="first", VersioningConfiguration={"Status": "Enabled"})
        s3.put_object(Bucket="first", Key="public", Body=b"x")
        wait_until("the standby serves the object", lambda: succeeds(lambda: HTTP.open(url)))
        headers = {"Metadata": {"padding": "x" * 2000}, "ContentDisposition": "x" * 2700, "CacheControl": "x" * 2700}
        tags = "&".join(f"{number}{'k' * 120}={'v' * 250}" for number in range(10))
        versions = [s3.put_object(Bucket="first", Key="many", Tagging=tags, **headers)["VersionId"] for _ in range(1760)]
        s3.delete_object(Bucket="first", Key="many", VersionId=versions[0])
        s3.delete_bucket_policy(Bucket="first")
        s3.put_object(Bucket="first", Key="later", Body=b"x")
        assert seconds_until("the revocation arrived", lambda: not succeeds(lambda: HTTP.open(url))) < 30
        wait_until("the bucket is still copied", lambda: has(b, "first", "later"))


def primary_finalized_first():
    with pair(flags=["--state-machine-version", "12"]) as (a, b, _, _):

        def upgrade(site):
            site.stop()
            del site.settings[-2:]
            start(site)

        upgrade(a)
        warning = "finalize the upgrade at the standby site first"
        assert warning in a.cli("upgrade finalize", codes=[1]), "the warning must precede the confirmation"
        a.cli("upgrade finalize --yes")
        a.client().put_object(Bucket="first", Key="later", Body=b"x")
        is_reported = lambda: "run `cairn upgrade finalize` there" in (b.request("/.cairn/v1/standby")["problem"] or "")
        wait_until("the standby reports the newer release", is_reported)
        assert not has(b, "first", "later")

        upgrade(b)
        assert warning not in run(PROGRAM, "upgrade", "finalize", "--yes", "--dir", b.state).stdout
        wait_until("the standby follows again", lambda: has(b, "first", "later"))


def restarted_firewall():
    with pair() as (a, b, link, _):
        link.forget_connections()
        a.client().put_object(Bucket="first", Key="later", Body=b"x")
        assert seconds_until("a write arrived", lambda: has(b, "first", "later")) < 45


def anonymous_downloads():
    with pair() as (a, b, _, _), contextlib.ExitStack() as stack:
        statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::second/*"}
        a.client().put_bucket_policy(Bucket="second", Policy=json.dumps({"Statement": statement}))
        a.client().put_object(Bucket="second", Key="film", Body=os.urandom(64 << 20))
        b.wait_for_standby()
        done = threading.Event()
        stack.callback(done.set)

        def download():
            while not done.is_set():
                with contextlib.suppress(OSError, http.client.HTTPException), HTTP.open(f"{a.url}/second/film") as response:
                    while not done.wait(0.1) and response.read(10_240):
                        pass

        for _ in range(60):
            in_background(download)
        a.client().put_object(Bucket="first", Key="private", Body=os.urandom(8 << 20))
        assert seconds_until("a private object arrived", lambda: has(b, "first", "private")) < 45


def read_only_primary():
    with pair(drives=2) as (a, _, _, _):
        # A mirror that loses a drive cannot write its log unless it can write its witness.
        wait_until("the witness is obstructed", lambda: succeeds(lambda: (a.state / "log-witness.json.new/obstacle").mkdir(parents=True)))
        (a.state / "log-witness.json").unlink(missing_ok=True)
        shutil.rmtree(a.drives[1])
        is_writable = lambda: succeeds(lambda: a.client().put_object(Bucket="first", Key="new", Body=b"x"))
        wait_until("the primary serves only reads", lambda: not is_writable() and a.is_ready() and not is_writable())
        assert not succeeds(lambda: HTTP.open(f"{a.url}/health/primary"))


def notifications():
    events = []

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            events.extend(json.loads(self.rfile.read(int(self.headers["content-length"]))).get("Records", []))
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_):
            pass

    def processed():
        """What a receiver that follows the guide makes of the events."""
        last, names = "", []
        for event in list(events):
            if (sequencer := event["s3"]["object"]["sequencer"]) > last:
                last = sequencer
                names.append(event["s3"]["object"]["key"] or event["eventName"])
        return names

    with pair() as (a, b, _, home), http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as receiver:
        in_background(receiver.serve_forever)
        (home / "signing.key").write_text(os.urandom(16).hex())
        a.cli(f"target add hook webhook http://127.0.0.1:{receiver.server_port}/ --secret-file {home}/signing.key")
        rule = {"QueueArn": "arn:cairn:sqs::hook:queue", "Events": ["s3:ObjectCreated:*"]}
        a.client().put_bucket_notification_configuration(Bucket="first", NotificationConfiguration={"QueueConfigurations": [rule]})
        written = []

        def write(site, count):
            for _ in range(count):
                written.append(str(len(written)))
                site.client().put_object(Bucket="first", Key=written[-1], Body=b"x")

        write(a, 500)
        promote(b)
        write(b, 20)
        wait_until("all events are processed", lambda: len(events) >= len(written))
        assert processed() == written, processed()
        a.wait_for_standby()
        b.__exit__()
        a.standby("promote --force --yes")
        written.append("cairn:Gap")
        write(a, 3)
        wait_until("the later events are processed", lambda: processed()[-1] == written[-1])
        assert processed() == written, processed()[-9:]


def iam_write_after_a_switch():
    with pair() as (a, b, _, _):
        promote(b)
        started = time.monotonic()
        try:
            a.client("iam").create_user(UserName="late")
        except ClientError as error:
            assert error.response["Error"]["Code"] == "ServiceUnavailable", error
        else:
            raise AssertionError("the former primary accepted a write")
        assert time.monotonic() - started >= 3, "the error must be delayed, so that retries outlast a load balancer's checks"


CASES = [
    switches_behind_haproxy,
    early_error_behind_haproxy,
    iam_write_after_a_switch,
    slow_link,
    key_with_many_large_versions,
    primary_finalized_first,
    restarted_firewall,
    anonymous_downloads,
    read_only_primary,
    notifications,
]

for case in CASES:
    if case.__name__ in sys.argv[2:] or not sys.argv[2:]:
        report(case.__name__)
        case()
