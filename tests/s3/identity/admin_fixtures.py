"""The `cairn` command and the admin API, for any caller."""
import json
import os
import subprocess

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest

from fixtures import ENDPOINT, ROOT, Caller, fetch


def run(line, caller=ROOT, code=0, stdin=""):
    """Runs a command whose arguments contain no spaces, and asserts its exit code."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CAIRN_ROOT_")}
    environment.update(AWS_ACCESS_KEY_ID=caller.access_key, AWS_SECRET_ACCESS_KEY=caller.secret_key)
    environment.update(AWS_SESSION_TOKEN=caller.token or "")
    command = [os.environ["CAIRN"], *line.split(), "--endpoint", ENDPOINT]
    done = subprocess.run(command, env=environment, input=stdin, capture_output=True, text=True)
    assert done.returncode in (code if isinstance(code, tuple) else (code,)), done
    return done


def cairn(line, caller=ROOT, **options):
    return json.loads(run(f"{line} --json", caller, **options).stdout)


def holder(made):
    return Caller(made["access_key"], made["secret_key"], name=made.get("user", made.get("name")), arn=made.get("arn"))


def admin(caller, method, path, body=None):
    data = json.dumps(body).encode() if body is not None else None
    request = AWSRequest(method, ENDPOINT + path, data=data)
    S3SigV4Auth(caller.credentials, "s3", "us-east-1").add_auth(request)
    return fetch(request.url, method, data, {**request.headers, "Content-Type": "application/json"})


def log(options="", caller=ROOT):
    """The output of `cairn log tail`."""
    return [json.loads(line) for line in run(f"log tail --json {options}".strip(), caller).stdout.splitlines()]
