"""Two sites switch ten times under load. Then the primary is killed while restic and PyIceberg write, and returns.

    python -B tests/durability/standby.py PROGRAM
"""

import contextlib
import itertools
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pyarrow
from botocore.exceptions import ClientError
from nodes import HTTP, ROOT_KEY, Node, report, run, start, wait_until
from pyiceberg.catalog.rest import RestCatalog

SSE_C = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
LOCK = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": "2099-01-01T00:00:00Z"}


def is_primary(site):
    with contextlib.suppress(OSError), HTTP.open(f"{site.url}/health/primary"):
        return True
    return False


def read(site, version):
    found = site.client().get_object(Bucket="records", **version, **SSE_C)
    return [found["Body"].read(), *(found[name] for name in ["ETag", "LastModified", *LOCK])]


def switch(sites):
    sites[0].client().create_bucket(Bucket="records", ObjectLockEnabledForBucket=True)
    done, written = threading.Event(), []

    def write(number):
        for site in itertools.takewhile(lambda _: not done.is_set(), itertools.cycle(sites)):
            key, body = str(len(written) % 50), os.urandom([100, 200_000][number])
            try:
                version = site.client().put_object(Bucket="records", Key=key, Body=body, **SSE_C, **LOCK)["VersionId"]
                written.append(({"Key": key, "VersionId": version}, body))
            except ClientError as error:
                assert error.response["Error"]["Code"] in ["NotPrimary", "ServiceUnavailable"], error

    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        stack.callback(done.set)
        writers = [pool.submit(write, number) for number in range(2)]
        for turn in range(10):
            old, new = sites[turn % 2], sites[1 - turn % 2]
            old.client("iam").create_user(UserName=f"user-{turn}")
            key = old.client("iam").create_access_key(UserName=f"user-{turn}")["AccessKey"]
            new.wait_for_standby()
            started = time.monotonic()
            new.standby("promote")
            report(f"switched in {time.monotonic() - started:.1f} s, after {len(written)} writes")
            assert time.monotonic() - started < 10 and is_primary(new) and not is_primary(old)
            assert new.client("sts", (key["AccessKeyId"], key["SecretAccessKey"])).get_caller_identity()["Arn"].endswith(f"user-{turn}")
    for writer in writers:
        writer.result()
    sites[1].wait_for_standby()
    for version, body in written:
        first, second = (read(site, version) for site in sites)
        assert first == second and first[0] == body, version
    assert not any(site.standby("status")["unsent"] for site in sites)


def fail_over(a, b, home):
    env = {**os.environ, "AWS_ACCESS_KEY_ID": ROOT_KEY[0], "AWS_SECRET_ACCESS_KEY": ROOT_KEY[1], "RESTIC_PASSWORD": "test"}
    restic = lambda site, line: ["restic", "--no-cache", "-r", f"s3:{site.url}/restic", *line.split()]
    catalog = lambda site: RestCatalog("lake", uri=f"{site.url}/_iceberg", warehouse="lake", credential=":".join(ROOT_KEY))
    row = lambda number: pyarrow.table({"id": [number]})
    for bucket in ["restic", "lake", "plain"]:
        a.client().create_bucket(Bucket=bucket)
    catalog(a).create_namespace("db")
    table = catalog(a).create_table("db.rows", row(0).schema)
    table.append(row(0))
    run(*restic(a, "init"), env=env)
    run(*restic(a, f"backup {Path(__file__).parent}"), env=env)
    b.wait_for_standby()

    def repeat(write):
        """Returns the number of acknowledged writes."""
        for number in itertools.count():
            try:
                write(number)
            except Exception:
                assert is_killed.is_set()
                return number

    is_killed = threading.Event()
    (home / "large").write_bytes(os.urandom(512 << 20))
    # The standby falls behind, so that its next round is long.
    b.process.send_signal(signal.SIGSTOP)
    with ThreadPoolExecutor() as pool, subprocess.Popen(restic(a, f"backup -q {home}/large"), env=env, stderr=subprocess.DEVNULL) as backup:
        appends = pool.submit(repeat, lambda number: table.append(row(number + 1)))
        puts = pool.submit(repeat, lambda number: a.client().put_object(Bucket="plain", Key=str(number), Body=b"x"))
        # During a round, the ledger counts objects that a listing does not show yet.
        counted = lambda site: next(it["objects"] for it in site.request("/.cairn/v1/buckets")["buckets"] if it["name"] == "restic")
        try:
            wait_until("restic has written half of the file", lambda: counted(a) > 20)
            b.process.send_signal(signal.SIGCONT)
            wait_until("a round is running", lambda: counted(b) > b.client().list_objects_v2(Bucket="restic")["KeyCount"])
        finally:
            is_killed.set()
            a.__exit__()
            backup.kill()
    b.standby("promote --force --yes")
    run(*restic(b, "unlock --remove-all"), env=env)
    run(*restic(b, "check --read-data"), env=env)
    ids = sorted(catalog(b).load_table("db.rows").scan().to_arrow()["id"].to_pylist())
    assert ids == list(range(max(ids) + 1)) and max(ids) <= appends.result() + 1, ids
    catalog(b).load_table("db.rows").append(row(-1))

    start(a)
    assert a.standby("status")["role"] == "fenced"
    a.standby("follow --yes")
    a.wait_for_standby()
    aliases = {it["bucket"]: it["alias"] for it in a.standby("status")["unsent"]}
    for number in range(puts.result()):
        a.client().head_object(Bucket=aliases.get("plain", "plain"), Key=str(number))
    assert len(catalog(a).load_table("db.rows").scan().to_arrow()) == len(ids) + 1
    report(f"{list(aliases)} had unsent writes; all checks passed")


if __name__ == "__main__":
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        directories = lambda count: [Path(tempfile.mkdtemp(dir=home)) for _ in range(count)]
        program = os.path.abspath(sys.argv[1])
        a, b = (stack.enter_context(Node(program, *directories(1), directories(count), home / f"{count}.log")) for count in [6, 3])
        start(a, b)
        b.standby(f"follow {a.standby(f'allow {b.url}')['token']}")
        switch([a, b])
        fail_over(a, b, home)
