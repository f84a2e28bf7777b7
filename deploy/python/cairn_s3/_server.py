"""Runs `cairn dev --temp`, and creates, forks and deletes its buckets.

pytest imports this module in every run, so boto3 is imported only where it is used.
"""

import contextlib
import importlib.metadata
import itertools
import json
import os
import selectors
import subprocess
import tempfile
import time
from urllib.parse import quote

DISTRIBUTION = "cairn-s3"
HOST = "127.0.0.1"
DEFAULT_REGION = "us-east-1"
# Other variables could give the server the settings of a real installation.
INHERITED_VARIABLES = ["CAIRN_LOG", "CAIRN_PORTABLE", "HOME", "LD_LIBRARY_PATH", "PATH", "TMPDIR"]
LOG_BYTES_MAX = 16 * 1024
FORK_POLL_SECONDS = 0.02
KILL_SECONDS = 30

running_endpoints = set()


class Error(Exception):
    """The server or one of its operations has failed, or a request to another server was blocked."""


class Server:
    """A server that runs during a `with` block. Afterwards, its data is removed.

    Each subdirectory of `seed` becomes a bucket. `args` are further arguments of `cairn dev`. `timeout` limits the
    start, the stop, a fork, the deletion of a bucket and the wait for a response, in seconds.
    """

    endpoint: str
    access_key: str
    secret_key: str
    region: str

    def __init__(self, seed=None, *, args=(), timeout: float = 60):
        self._args = [*args] if seed is None else ["--seed", os.path.abspath(seed), *args]
        for flag in ["--listen", "--tls-cert"]:
            if flag_value(self._args, flag):
                raise Error(f"{flag} is not supported: the server uses HTTP on a free port of {HOST}")
        self.region = flag_value(self._args, "--region") or DEFAULT_REGION
        self._timeout = timeout
        self._process = None

    def __enter__(self) -> "Server":
        if self._process is not None:
            raise Error("a Server can be started only once")
        options = ["--json", f"--exit-with-parent={os.getpid()}", f"--listen={HOST}:0"]
        with contextlib.ExitStack() as stack, tempfile.TemporaryDirectory() as key_directory:
            if not any(str(arg).startswith("--root-") for arg in self._args):
                options += random_key_arguments(key_directory)
            # A pipe would block the server when it is full.
            self._log = stack.enter_context(tempfile.TemporaryFile())
            self._process = subprocess.Popen(
                [find_program(), "dev", "--temp", *options, *self._args],
                env={name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=self._log,
                # After Ctrl-C, the caller's clean-up code still needs the server.
                start_new_session=True,
            )
            stack.enter_context(self._process.stdout)
            stack.callback(self._stop)
            ready = self._wait_until_ready()
            self.endpoint = ready["endpoint"]
            self.access_key = ready["access_key"]
            self.secret_key = ready["secret_key"]
            running_endpoints.add(self.endpoint)
            stack.callback(running_endpoints.discard, self.endpoint)
            self._s3 = stack.enter_context(contextlib.closing(self.client()))
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        with self._stack:
            self._check_running()

    def client(self, service: str = "s3"):
        """A new boto3 client for this server, whatever endpoint, profile or proxy the user has configured."""
        import boto3
        import botocore.config
        import botocore.session

        fixed = {"profile": None, "config_file": os.devnull, "credentials_file": os.devnull}
        session = botocore.session.Session({name: (None, None, value, None) for name, value in fixed.items()})
        config = botocore.config.Config(
            proxies={},
            defaults_mode="legacy",
            use_fips_endpoint=False,
            use_dualstack_endpoint=False,
            signature_version="s3v4" if service == "s3" else None,
            connect_timeout=self._timeout,
            read_timeout=self._timeout,
            retries={"mode": "standard", "total_max_attempts": 3},
        )
        session = boto3.Session(self.access_key, self.secret_key, region_name=self.region, botocore_session=session)
        return session.client(service, endpoint_url=self.endpoint, config=config)

    def environment(self) -> dict[str, str]:
        """A copy of `os.environ` in which this server replaces the user's settings for AWS and Cairn."""
        return environment_for(self.endpoint, self.access_key, self.secret_key, self.region)

    def log(self) -> str:
        """The end of the server's log."""
        start = max(0, os.fstat(self._log.fileno()).st_size - LOG_BYTES_MAX)
        return os.pread(self._log.fileno(), LOG_BYTES_MAX, start).decode(errors="replace")

    def create_bucket(self) -> str:
        """Creates an empty bucket, and returns its name."""
        self._check_running()
        name = new_bucket_name()
        self._s3.create_bucket(Bucket=name)
        return name

    def fork(self, source: str) -> str:
        """Creates a bucket with the present objects of `source`, without copying their data, and returns its name."""
        self._check_running()
        if self._admin("GET", f"history/settings?bucket={quote(source, safe='')}")["settings"] is None:
            # A fork needs history. With this window, the source keeps no old objects.
            self._admin("POST", "history/settings", {"bucket": source, "settings": {"window_seconds": 0}})
        name = new_bucket_name()
        deadline = time.monotonic() + self._timeout
        job = self._admin("POST", "history/fork", {"bucket": source, "name": name})
        while job["state"] == "running" and time.monotonic() < deadline:
            time.sleep(FORK_POLL_SECONDS)
            job = self._admin("GET", f"history/job?bucket={name}")
        if job["state"] != "finished" or job["refused"]:
            raise self._error(f"the fork of {source} has failed or timed out: {job}")
        return name

    def delete_bucket(self, name: str) -> bool:
        """Deletes a bucket with all its contents, if it exists. Returns False if a lock or a policy prevents that."""
        self._check_running()
        deadline = time.monotonic() + self._timeout
        try:
            while time.monotonic() < deadline:
                page = self._s3.list_object_versions(Bucket=name)
                versions = page.get("Versions", []) + page.get("DeleteMarkers", [])
                if not versions:
                    self._s3.delete_bucket(Bucket=name)
                    return True
                # DeleteObjects cannot name a key with characters that XML forbids.
                objects = [{"Key": version["Key"], "VersionId": version["VersionId"]} for version in versions]
                batch = [item for item in objects if item["Key"].isprintable()]
                if batch:
                    result = self._s3.delete_objects(Bucket=name, Delete={"Objects": batch, "Quiet": True})
                    if any(error["Code"] == "AccessDenied" for error in result.get("Errors", [])):
                        return False
                for item in objects:
                    if not item["Key"].isprintable():
                        self._s3.delete_object(Bucket=name, **item)
        except self._s3.exceptions.ClientError as error:
            code = error.response["Error"]["Code"]
            if code not in ["NoSuchBucket", "AccessDenied"]:
                raise
            return code == "NoSuchBucket"
        raise self._error(f"bucket {name} was not empty after {self._timeout} s of deleting")

    def _admin(self, method, path, document=None):
        from http.client import HTTPConnection

        from botocore.auth import S3SigV4Auth
        from botocore.awsrequest import AWSRequest
        from botocore.credentials import Credentials

        path = f"/.cairn/v1/{path}"
        body = None if document is None else json.dumps(document).encode()
        request = AWSRequest(method, self.endpoint + path, {"content-type": "application/json"}, body)
        S3SigV4Auth(Credentials(self.access_key, self.secret_key), "s3", self.region).add_auth(request)
        connection = HTTPConnection(self.endpoint.removeprefix("http://"), timeout=self._timeout)
        with contextlib.closing(connection):
            connection.request(method, path, body, dict(request.headers))
            response = connection.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise Error(f"{method} {path} returned {response.status}: {text}")
        return json.loads(text)

    def _wait_until_ready(self):
        deadline = time.monotonic() + self._timeout
        line = b""
        with selectors.DefaultSelector() as selector:
            selector.register(self._process.stdout, selectors.EVENT_READ)
            while not line.endswith(b"\n"):
                if not selector.select(deadline - time.monotonic()):
                    raise self._error(f"the server was not ready within {self._timeout} s")
                data = self._process.stdout.read1()
                if not data:
                    raise self._error(f"the server could not start (exit code {self._process.wait(self._timeout)})")
                line += data
        return json.loads(line)

    def _stop(self):
        self._process.terminate()
        try:
            self._process.wait(self._timeout)
        except subprocess.TimeoutExpired:
            # The next temporary server removes the directory.
            self._process.kill()
            self._process.wait(KILL_SECONDS)

    def _check_running(self):
        if self._process is None or self._log.closed:
            raise Error("the server runs only in a `with` block")
        if self._process.poll() is not None:
            raise self._error(f"the server has stopped unexpectedly (exit code {self._process.returncode})")

    def _error(self, message):
        return Error(f"{message}\n{self.log()}".rstrip())


def environment_for(endpoint, access_key, secret_key, region):
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "CAIRN_"))}
    no_proxy = os.environ.get("no_proxy") or os.environ.get("NO_PROXY") or HOST
    if no_proxy != "*" and HOST not in no_proxy.split(","):
        no_proxy += f",{HOST}"
    return variables | {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ACCESS_KEY_ID": access_key,
        "AWS_SECRET_ACCESS_KEY": secret_key,
        "AWS_REGION": region,
        "AWS_DEFAULT_REGION": region,
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        # Clients that use the Rust library object_store need this.
        "AWS_ALLOW_HTTP": "true",
        "AWS_EC2_METADATA_DISABLED": "true",
        # Otherwise a `cairn` command without --endpoint would use a server that is installed on this machine.
        "CAIRN_DIR": "/nonexistent",
        "NO_PROXY": no_proxy,
        "no_proxy": no_proxy,
    }


def flag_value(args, flag):
    """The value of `--flag VALUE` or `--flag=VALUE`, or None."""
    words = [word for arg in map(str, args) for word in (arg.split("=", 1) if arg.startswith("--") else [arg])]
    return dict(itertools.pairwise(words)).get(flag)


def random_key_arguments(directory):
    """The default key is public, and other users can read command lines."""
    arguments = []
    for name in ["root-access-key", "root-secret-key"]:
        path = os.path.join(directory, name)
        with open(path, "x", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(os.urandom(16).hex())
        arguments.append(f"--{name}-file={path}")
    return arguments


def find_program():
    """The program of this package. PATH could have another version, or none if the environment is not activated."""
    for file in importlib.metadata.files(DISTRIBUTION) or []:
        if file.name == "cairn":
            return file.locate()
    raise Error(f"the package {DISTRIBUTION} lacks the program cairn: install it again")


def new_bucket_name():
    return f"test-{os.urandom(8).hex()}"
