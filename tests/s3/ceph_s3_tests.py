"""Runs ceph/s3-tests against new servers and records the result of each test.

    git clone https://github.com/ceph/s3-tests
    cargo build --release --locked --bin cairn
    python3 tests/s3/ceph_s3_tests.py PATH/TO/s3-tests [--compare tests/s3/ceph_s3_tests.tsv] [-k EXPRESSION]

The tests are divided among `--jobs` servers. Each server is a `cairn dev` with its own directory, so concurrent tests do
not see each other's buckets. `--endpoint URL` uses an existing server instead, with the root key
in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.

The suite needs several users (main, alt, tenant, iam, ...). Each is the root of its own account, except that test_iam.py and
test_sts.py put policies on `alt`: for these files, it is an IAM user with AmazonS3FullAccess in the account of `iam` and `main`.
The web identity tests get their tokens from an issuer on port 8080, which needs the `openssl` program. There is no other setup
and no per-test workaround. `-p ceph_s3_tests_dialect` lets more of test_sts.py run; see that file. The committed table needs it.
Repeat `test_list_buckets_paginated` alone if it fails: a naming test on the same server can leave the bucket `foo.-bar` behind.

The lifecycle tests run only with `--lifecycle`, which runs no others. They get days of ten seconds and two more storage classes on drives of
their own. These tests mostly sleep, so use more `--jobs` than there are cores. One further server, with real days, runs the tests of
the `x-amz-expiration` header.

Output goes to `--out` (default: target/ceph-s3-tests): `table.tsv` with a line for each test, the servers' logs and pytest's
reports. The pinned clients are installed there, too, once. The exit code is 0, or 1 if `--compare` found a test that passed
before and does not pass now, or 2 if the suite could not be run.
"""
import argparse
import base64
import collections
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import uuid
import xml.etree.ElementTree as xml
from pathlib import Path

from ceph_s3_tests_issuer import issuer

ROOT = Path(__file__).resolve().parents[2]

# The files of the suite, by the configuration that they run with.
CONFIGURATIONS = {
    "s3": [f"s3tests/functional/test_{name}.py" for name in ("s3", "headers", "s3select", "sns", "utils")],
    "iam": [f"s3tests/functional/test_{name}.py" for name in ("iam", "sts")],
}
FILES = [file for files in CONFIGURATIONS.values() for file in files]

# The marks of the tests that `--lifecycle` selects.
LIFECYCLE = "lifecycle or lifecycle_expiration or lifecycle_transition or cloud_transition or cloud_restore or target_by_bucket"

# The versions that the suite runs with. boto3 is pinned in requirements.txt, as for the other tests.
PINNED = ["pytest==8.4.2", "pytest-timeout==2.4.0"]

# For `--lifecycle`: the length of a day, and the storage classes besides STANDARD with their geometries.
DAY_SECONDS = 10
CLASSES = {"LUKEWARM": "1+2", "FROZEN": "2+1"}

# A generous limit on server startup.
START_SECONDS = 60


# The master key names that the suite uses.
MASTER_KEYS = ["testkey-1", "testkey-2"]


class CannotRun(Exception):
    """The suite cannot be run; the message says why."""


def environment(out, checkout):
    """Returns a Python with the suite's dependencies, installed below `out` and reinstalled when a pin changes."""
    wanted = (ROOT / "tests/s3/requirements.txt").read_text() + "\n".join(PINNED) + "\n"
    python, receipt = out / "venv/bin/python", out / "installed.txt"
    if not receipt.exists() or receipt.read_text() != wanted:
        pins = out / "requirements.txt"
        pins.write_text(wanted)
        run([sys.executable, "-m", "venv", "--clear", out / "venv"])
        # tox is only a way to start the suite.
        suite = [line for line in (checkout / "requirements.txt").read_text().splitlines() if line.strip() != "tox"]
        (out / "suite.txt").write_text("\n".join(suite) + "\n")
        run([python, "-m", "pip", "install", "--quiet", "-r", pins, "-r", out / "suite.txt"])
        receipt.write_text(wanted)
    return python


def run(command, **options):
    """Runs a program and returns its stdout."""
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise CannotRun(f"{command[0]} ended with {done.returncode}: {(done.stderr or done.stdout).strip()[-2000:]}")
    return done.stdout


@contextlib.contextmanager
def server(binary, log, short_days):
    """Runs a temporary `cairn dev` and yields its endpoint and root key."""
    with tempfile.TemporaryDirectory(prefix="cairn-s3-tests-") as home, open(log, "w") as output:
        data = Path(home) / "data"
        data.mkdir(mode=0o700)
        keys = [f"{name} {base64.b64encode(os.urandom(32)).decode()}\n" for name in MASTER_KEYS]
        (data / "master.keys").write_text("".join(keys))
        # The logging tests wait 5.5 seconds for exactly one log object. A test whose requests take longer than this interval gets
        # two, and fails: on a busy machine that is test_bucket_logging_mpu_versioned_s, which uploads 60 MiB.
        command = [binary, "dev", "--dir", data, "--listen", "127.0.0.1:0", "--bucket-logging-seconds", "4"]
        command += ["--lifecycle-day", str(DAY_SECONDS)] if short_days else []
        child = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=output, text=True)
        watchdog = threading.Timer(START_SECONDS, child.kill)
        watchdog.start()
        try:
            found = next((match for line in child.stdout if (match := re.search(r"http://\S+", line))), None)
            watchdog.cancel()
            if found is None:
                raise CannotRun(f"{binary} did not come up; see {log}")
            # Drain the pipe so that the server never blocks on it.
            threading.Thread(target=child.stdout.read, daemon=True).start()
            key = json.loads((data / "credentials.json").read_text())
            yield found.group(), key["access_key"], key["secret_key"]
        finally:
            watchdog.cancel()
            child.send_signal(signal.SIGTERM)
            try:
                child.wait(timeout=30)
            except subprocess.TimeoutExpired:
                child.kill()
                child.wait()


# Prints the owner that S3 shows for the caller's account. With a name, also creates an IAM user and prints its key. Runs in the
# suite's Python environment.
PREPARE_ACCOUNT = """
import json, sys
import boto3
s3, iam = (boto3.client(service, endpoint_url=sys.argv[1], region_name="us-east-1") for service in ("s3", "iam"))
made = {"owner": s3.list_buckets()["Owner"]}
for name in sys.argv[2:]:
    iam.create_user(UserName=name)
    iam.attach_user_policy(UserName=name, PolicyArn="arn:aws:iam::aws:policy/AmazonS3FullAccess")
    key = iam.create_access_key(UserName=name)["AccessKey"]
    made[name] = {"access_key": key["AccessKeyId"], "secret_key": key["SecretAccessKey"], "user_id": name}
print(json.dumps(made))
"""


def with_key(access_key, secret_key):
    return {**without_aws(), "AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}


def add_classes(binary, endpoint, access_key, secret_key):
    """Puts the storage classes on half of the drives."""

    def cairn(*words):
        return json.loads(run([binary, *words, "--json", "--endpoint", endpoint], env=with_key(access_key, secret_key)))

    cairn("drive", "set-class", "hdd", *(drive["id"] for drive in cairn("drive", "ls")[::2]))
    for name, geometry in CLASSES.items():
        cairn("profile", "add", name, geometry, "--drive-class", "hdd")


def write_configs(paths, python, binary, web_identity, temporary, classes, endpoint, access_key, secret_key):
    """Writes the suite's configurations, including the owner ids that tests compare with listings."""

    def account(name, *user_names, default=False):
        """The settings for the root of a new account or of the default account, and for each of its new users."""
        key = {"access_key": access_key, "secret_key": secret_key}
        if not default:
            command = [binary, "account", "add", f"{name}-{uuid.uuid4().hex[:8]}", "--json", "--endpoint", endpoint]
            key = json.loads(run(command, env=with_key(access_key, secret_key)))
        command = [python, "-c", PREPARE_ACCOUNT, endpoint, *user_names]
        made = json.loads(run(command, env=with_key(key["access_key"], key["secret_key"])))
        root = {
            "access_key": key["access_key"],
            "secret_key": key["secret_key"],
            "user_id": made["owner"]["ID"],
            "display_name": made["owner"].get("DisplayName", ""),
            "email": f"{name}@example.org",
        }
        return root, *({**root, **made[user]} for user in user_names)

    # Only the default account may use an issuer on loopback. But after each test, the suite deletes all roles and providers of
    # `iam`, so the default account of an existing server is left alone, and the web identity tests fail there.
    iam, member = account("iam", "alt", default=temporary)
    host, port = re.fullmatch(r"http://([^:/]+):(\d+)/?", endpoint).groups()
    sections = {
        "DEFAULT": {"host": host, "port": port, "is_secure": "False", "ssl_verify": "False"},
        "fixtures": {"bucket prefix": "s3tests-{random}-"},
        # Without a configured region any location constraint is accepted, and buckets have none.
        "s3 main": {**account("main")[0], "api_name": "", "kms_keyid": MASTER_KEYS[0], "kms_keyid2": MASTER_KEYS[1]},
        "s3 alt": account("alt")[0],
        "s3 tenant": {**account("tenant")[0], "tenant": ""},
        "iam": iam,
        "iam root": account("iam-root")[0],
        "iam alt root": account("iam-alt-root")[0],
        "webidentity": web_identity,
    }
    sections["s3 main"] |= {"storage_classes": ",".join(classes), "lc_debug_interval": DAY_SECONDS}
    changes = {"s3": {}, "iam": {"s3 main": {**sections["s3 main"], **iam}, "s3 alt": member}}
    for configuration, path in paths.items():
        lines = []
        for name, values in {**sections, **changes[configuration]}.items():
            lines += [f"[{name}]", *(f"{key} = {value}" for key, value in values.items()), ""]
        path.write_text("\n".join(lines))


def collect(python, checkout, config, chosen):
    """The names of the tests, in the suite's order; `chosen` holds pytest's selection arguments."""
    command = [python, "-m", "pytest", "--collect-only", "-q", *chosen, *FILES]
    done = subprocess.run(
        [str(word) for word in command], cwd=checkout, env=suite_environment(config), capture_output=True, text=True
    )
    if done.returncode not in (0, 5):  # 5: nothing was chosen
        raise CannotRun(f"the tests cannot be collected:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return [line for line in done.stdout.splitlines() if "::" in line]


def without_aws():
    """The environment without the caller's AWS settings."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    return {**kept, "AWS_CONFIG_FILE": os.devnull, "PYTHONDONTWRITEBYTECODE": "1"}


def suite_environment(config):
    """The suite's environment, in which pytest also finds the plugins in this directory."""
    path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(ROOT / "tests/s3")]))
    return {**without_aws(), "S3TEST_CONF": str(config), "PYTHONPATH": path}


def run_share(python, checkout, config, names, report, seconds, plugins, running):
    """Runs some of the tests against one server; the process is appended to `running`."""
    # Ignore the suite's warnings about undeclared marks and deprecations.
    command = [
        python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-W", "ignore", *plugins,
        f"--timeout={seconds}", f"--junitxml={report}", "-o", "junit_logging=no", *names,
    ]  # fmt: skip
    with open(report.with_suffix(".log"), "w") as output:
        child = subprocess.Popen(
            [str(word) for word in command], cwd=checkout, env=suite_environment(config), stdout=output, stderr=output
        )
        running.append(child)
        code = child.wait()
    if code not in (0, 1):
        raise CannotRun(f"pytest ended with {code}; see {report.with_suffix('.log')}")


def first_line(text):
    """The first line of a reason, short enough for a table."""
    line = next((line.strip() for line in (text or "").splitlines() if line.strip()), "")
    return line.replace("\t", " ")[:300]


def read_report(report):
    """Each test's result and reason. A test whose cleanup failed does not count as passed."""
    results = {}
    for case in xml.parse(report).iter("testcase"):
        name = f"{case.get('classname').rsplit('.', 1)[-1]}::{case.get('name')}"
        result = ("passed", "")
        for kind, label in (("skipped", "skipped"), ("error", "error"), ("failure", "failed")):
            found = case.find(kind)
            if found is not None:
                result = (label, first_line(found.get("message")) or first_line(found.text))
        # A test that fails both its body and its cleanup appears twice. Keep the failure.
        if name not in results or results[name][0] != "failed":
            results[name] = result
    return results


def read_table(path):
    """Reads the result and reason of each test from an earlier table."""
    lines = path.read_text().splitlines()[1:]
    return {name: (result, why) for name, result, why in (line.split("\t") for line in lines)}


def short(name):
    """A test's name without the folders of its file."""
    file, test = name.split("::", 1)
    return f"{Path(file).stem}::{test}"


def summary(names, results):
    """Result counts per file."""
    files = collections.defaultdict(collections.Counter)
    for name in names:
        files[name.split("::")[0]][results[name][0]] += 1
    return [f"{file}: " + ", ".join(f"{count} {kind}" for kind, count in counts.most_common()) for file, counts in files.items()]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("checkout", type=Path, help="a checkout of ceph/s3-tests")
    parser.add_argument("--cairn", type=Path, default=ROOT / "target/debug/cairn", help="the program under test")
    parser.add_argument("--endpoint", help="use this existing server instead of starting new ones")
    parser.add_argument("--jobs", type=int, default=2, help="number of servers to divide the tests among")
    parser.add_argument("--timeout", type=int, default=1000, metavar="SECONDS", help="for each test; one sleeps for 900")
    parser.add_argument("--lifecycle", action="store_true", help="run only the lifecycle tests, on new servers")
    parser.add_argument("--out", type=Path, default=ROOT / "target/ceph-s3-tests")
    parser.add_argument("--compare", type=Path, metavar="TABLE", help="an earlier table; regressions are listed")
    parser.add_argument("--again", type=Path, metavar="TABLE", help="rerun only the tests that did not pass in TABLE")
    parser.add_argument("-k", metavar="EXPRESSION", help="select tests, as with pytest -k")
    parser.add_argument("-p", metavar="PLUGIN", action="append", default=[], help="a plugin for pytest")
    args = parser.parse_args()
    if args.lifecycle and args.endpoint:
        parser.error("--lifecycle needs servers of its own")
    # Stop the servers and remove their directories on SIGTERM, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(2))
    try:
        return conform(args)
    except CannotRun as error:
        print(f"ceph_s3_tests: {error}", file=sys.stderr)
        return 2


def conform(args):
    """Runs the selected tests, prints a summary and returns the exit code."""
    checkout, out = args.checkout.resolve(), args.out.resolve()
    if not (checkout / FILES[0]).exists():
        raise CannotRun(f"{checkout} is not a checkout of ceph/s3-tests")
    out.mkdir(parents=True, exist_ok=True)
    python = environment(out, checkout)
    jobs = 1 if args.endpoint else args.jobs + args.lifecycle
    chosen = ["-m", LIFECYCLE if args.lifecycle else f"not ({LIFECYCLE})", *(["-k", args.k] if args.k else [])]
    plugins = [word for plugin in args.p for word in ("-p", plugin)]
    with contextlib.ExitStack() as servers:
        configs = []
        try:
            web_identity = servers.enter_context(issuer())
        except (OSError, subprocess.CalledProcessError) as error:
            raise CannotRun(f"the token issuer needs port 8080 and the openssl program: {error}") from error
        for job in range(jobs):
            if args.endpoint:
                reach = (args.endpoint, os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
            else:
                short_days = args.lifecycle and job < args.jobs
                reach = servers.enter_context(server(args.cairn.resolve(), out / f"server-{job}.log", short_days))
            classes = CLASSES if args.lifecycle else {}
            if classes:
                add_classes(args.cairn.resolve(), *reach)
            configs.append({name: out / f"{name}-{job}.conf" for name in CONFIGURATIONS})
            write_configs(configs[-1], python, args.cairn.resolve(), web_identity, not args.endpoint, classes, *reach)
        names = collect(python, checkout, configs[0]["s3"], chosen)
        before = read_table(args.again) if args.again else {}
        kept = {name: before[short(name)] for name in names if before.get(short(name), ("",))[0] == "passed"}
        everything, names = names, [name for name in names if name not in kept]
        reports, failures, running = [], [], []
        shares = [names[job::jobs] for job in range(jobs)]
        if args.lifecycle:
            dated = [name for name in names if "expiration_header" in name]
            shares = [[name for name in names if name not in dated][job :: args.jobs] for job in range(args.jobs)] + [dated]

        def share(job):
            try:
                for configuration, files in CONFIGURATIONS.items():
                    some = [name for name in shares[job] if name.split("::")[0] in files]
                    if some:
                        config, report = configs[job][configuration], out / f"report-{configuration}-{job}.xml"
                        run_share(python, checkout, config, some, report, args.timeout, plugins, running)
                        reports.append(report)
            except CannotRun as error:
                failures.append(error)

        threads = [threading.Thread(target=share, args=(job,)) for job in range(jobs) if shares[job]]
        try:
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
        finally:
            for child in running:
                child.terminate()
        if failures:
            raise failures[0]

    results = {short(name): result for name, result in kept.items()}
    for report in reports:
        results.update(read_report(report))
    names = [short(name) for name in everything]
    missing = [name for name in names if name not in results]
    if missing:
        raise CannotRun(f"{len(missing)} tests have no result, including {missing[0]}")

    earlier = read_table(args.compare) if args.compare else {}
    table = ["test\tresult\treason"]
    for name in names:
        result, reason = results[name]
        table.append(f"{name}\t{result}\t{reason}")
    (out / "table.tsv").write_text("\n".join(table) + "\n")
    print("\n".join(summary(names, results)))
    print(f"each test: {out / 'table.tsv'}")
    regressions = [name for name in names if earlier.get(name, ("",))[0] == "passed" and results[name][0] != "passed"]
    gained = [name for name in names if earlier.get(name, ("passed",))[0] != "passed" and results[name][0] == "passed"]
    if args.compare:
        print(f"{len(gained)} newly passing, {len(regressions)} regressions")
        for name in regressions:
            print(f"  regression: {name}: {results[name][0]}: {results[name][1]}")
    return 1 if regressions else 0


if __name__ == "__main__":
    sys.exit(main())
